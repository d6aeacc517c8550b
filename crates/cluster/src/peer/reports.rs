//! What a node reports to its peers about its disks, engines and replicas. The encoding is
//! positional, except that of [`NodeReport`] and its [`StaleVolume`]s, so a released type never changes.

use super::{IoCounters, Obstacle, RecoveryReport};
use holdfast_api::types::{ReplicaState, VolumeState};
use holdfast_engine::runtime::CatchUpStatus;
use holdfast_meta::{LabelReport, Volume};
use holdfast_replica::VolumeReport;
use holdfast_types::{
    BlockMask, DiskId, Epoch, Generation, HistoryId, Lsn, NodeId, ReplicaId, SLOT_BLOCKS, SlotNo,
    StripeId, VolumeId,
};
use serde::{Deserialize, Serialize};

/// A replica of a volume that the catalogue does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrphanReplica {
    pub disk: DiskId,
    pub label: LabelReport,
}

/// A slot's blocks and their checksums.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotChecksums {
    pub slot: SlotNo,
    /// Which blocks are present.
    pub mask: BlockMask,
    /// The checksums of the present blocks, in address order.
    pub crcs: Vec<u32>,
}

impl SlotChecksums {
    /// The checksum of a block, if it is present.
    pub fn crc(&self, block: usize) -> Option<u32> {
        let bits = u32::from(self.mask);
        if block >= SLOT_BLOCKS || bits & (1 << block) == 0 {
            return None;
        }
        let below = (bits & ((1 << block) - 1)).count_ones() as usize;
        self.crcs.get(below).copied()
    }
}

/// The state of a node's disks, engines and replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    pub version: String,
    pub disks: Vec<DiskReport>,
    /// This list and the next travel beside the tagged fields.
    #[serde(skip)]
    pub engines: Vec<EngineReport>,
    #[serde(skip)]
    pub replicas: Vec<ReplicaReport>,
    /// Stripes attached here that are not served, and why.
    pub waiting: Vec<(StripeId, Obstacle)>,
    /// The volumes of the engines by id, but only while the node applies no changes of the catalogue.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stale_volumes: Vec<StaleVolume>,
}

/// How a node serves a volume from a catalogue that may be out of date.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleVolume {
    pub volume: VolumeId,
    /// The relays and restricted nodes that it admits.
    pub remote_users: Vec<NodeId>,
    /// Whether a client other than a relay is connected.
    pub has_clients: bool,
}

impl NodeReport {
    pub fn stale_volume(&self, volume: VolumeId) -> Option<&StaleVolume> {
        self.stale_volumes
            .get(self.stale_volumes.binary_search_by_key(&volume, |it| it.volume).ok()?)
    }

    /// The remote users of `volume` that its engine on this node refuses, because the node has missed
    /// their arrival.
    pub fn missed_users(&self, volume: &Volume) -> Vec<NodeId> {
        let Some(stale) = self.stale_volume(volume.id) else { return Vec::new() };
        volume.remote_users().filter(|it| !stale.remote_users.contains(it)).collect()
    }

    /// Why a stripe that is attached to the node is not served.
    pub fn obstacle(&self, stripe: StripeId) -> Option<&Obstacle> {
        self.waiting.iter().find(|(id, _)| *id == stripe).map(|(_, obstacle)| obstacle)
    }

    /// The engine of a stripe, if there is one.
    pub fn engine(&self, stripe: StripeId) -> Option<&EngineReport> {
        let at = self.engines.binary_search_by_key(&stripe, |engine| engine.stripe).ok()?;
        self.engines.get(at)
    }

    /// A replica, if the node holds it.
    pub fn replica(&self, replica: ReplicaId) -> Option<&ReplicaReport> {
        self.replicas.get(self.replicas.binary_search_by_key(&replica, |held| held.replica).ok()?)
    }

    /// Whether the node holds a replica on a drive that lacks another part. Such a drive is reported
    /// as failed, but its open parts still serve.
    pub fn is_on_surviving_part(&self, replica: ReplicaId) -> bool {
        let is_open = |part: DiskId| self.disks.iter().any(|it| it.disk == part);
        self.replica(replica).is_some_and(|held| !held.disk.drive().parts().all(is_open))
    }

    /// Prepares a received report for [`Self::engine`] and [`Self::replica`].
    pub fn sorted(mut self) -> Self {
        self.engines.sort_by_key(|engine| engine.stripe);
        self.replicas.sort_by_key(|held| held.replica);
        self
    }
}

/// The state of a disk on the reporting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReport {
    pub disk: DiskId,
    pub path: String,
    pub capacity_bytes: u64,
    pub backend: String,
    pub free_bytes: u64,
    pub wal_free_bytes: u64,
    pub failure: Option<String>,
    pub recovery: RecoveryReport,
}

/// The state of an engine on the reporting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineReport {
    pub stripe: StripeId,
    pub state: VolumeState,
    /// Whether clients can open the volume, which they cannot with a maintenance engine.
    pub serving: bool,
    pub epoch: Epoch,
    pub generation: Generation,
    pub commit: Lsn,
    pub last: Lsn,
    pub size_bytes: u64,
    pub read_only: bool,
    pub sessions: u64,
    pub in_flight: u64,
    pub counters: IoCounters,
    pub members: Vec<MemberReport>,
}

/// How a volume is used.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    /// One entry for each client host.
    pub clients: Vec<ClientReport>,
    /// Warnings about the volume's contents, such as a sector size mismatch.
    pub notes: Vec<String>,
}

/// A machine's connections to a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientReport {
    /// The host's IP address, or a description if it is the local machine.
    pub machine: String,
    pub connected_s: u64,
    pub connections: u64,
}

/// A replica as its engine sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    pub replica: ReplicaId,
    pub node: NodeId,
    pub state: ReplicaState,
    pub matched: Lsn,
}

/// The state of a replica on the reporting node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub stripe: StripeId,
    pub replica: ReplicaId,
    pub disk: DiskId,
    pub blocks: u64,
    pub last: Lsn,
    pub commit: Lsn,
    pub applied: Lsn,
    pub fetched: Lsn,
    pub suspect: bool,
}

/// The progress of a replica that is being rebuilt on the reporting node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildReport {
    /// The work that is done, in bytes. Releases before 0.6 count slots.
    pub work_done: u64,
    /// The estimate of all work in the same unit, or zero while only records are needed.
    pub work_total: u64,
    /// The amount of data copied so far.
    pub bytes: u64,
    /// The time since the rebuild started.
    pub elapsed_ms: u64,
}

impl From<&CatchUpStatus> for RebuildReport {
    fn from(CatchUpStatus { progress, for_ms, .. }: &CatchUpStatus) -> Self {
        let (bytes, work_total) = (progress.bytes, progress.expected_bytes);
        Self { work_done: bytes, work_total, bytes, elapsed_ms: *for_ms }
    }
}

/// The state of one replica, which determines what could be recovered from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurvivingState {
    pub history: HistoryId,
    /// The last record of the replica's log.
    pub last: LogEnd,
    /// The last record that a recovery from this replica would keep. A damaged log is truncated to
    /// the records that are known to be committed.
    pub recoverable: LogEnd,
    /// The highest LSN that the replica knows to be committed.
    pub commit: Lsn,
    /// Whether the log may have lost acknowledged records.
    pub damaged: bool,
    /// Whether an unfinished rebuild or a reset may have left blocks newer than `recoverable`.
    pub mixed: bool,
}

impl SurvivingState {
    /// Whether the replica is intact, and knows that the records up to `lsn` are committed.
    pub fn holds(&self, history: HistoryId, lsn: Lsn) -> bool {
        self.history == history && self.commit >= lsn && !self.damaged && !self.mixed
    }

    /// This state as the evidence that the catalogue weighs before a deletion.
    pub fn of_replica(&self, replica: ReplicaId) -> holdfast_meta::ReplicaState {
        holdfast_meta::ReplicaState {
            replica,
            history: self.history,
            last: self.last.lsn,
            last_epoch: self.last.epoch,
            commit: self.commit,
            intact: !self.damaged && !self.mixed,
        }
    }

    pub fn of(held: &VolumeReport) -> Self {
        let end = |lsn: Lsn| {
            let span = held.epochs.iter().rev().find(|span| span.first <= lsn);
            LogEnd { epoch: span.map_or(Epoch::ZERO, |span| span.epoch), lsn }
        };
        let recoverable = if held.suspect { held.commit_lsn } else { held.last_lsn };
        Self {
            history: held.history,
            last: end(held.last_lsn),
            recoverable: end(recoverable),
            commit: held.commit_lsn,
            damaged: held.suspect,
            mixed: held.fetched_lsn > recoverable || held.map_lost,
        }
    }
}

/// A log position. Its order, by epoch and then by LSN, decides which log is more up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogEnd {
    pub epoch: Epoch,
    pub lsn: Lsn,
}

/// An entry in a node's event log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalEvent {
    /// The event's sequence number on its node.
    pub number: u64,
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// One sentence that begins with the event's subject, such as a volume.
    pub what: String,
}

/// The result of a volume's last scrub, and the progress of the current one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubRecord {
    /// The Unix time at which the last scrub ended, or else at which this node first saw the
    /// volume.
    pub at_s: u64,
    /// The number of blocks compared, or 0 before the first scrub.
    pub blocks: u64,
    /// The number of corrupt block copies that were repaired.
    pub repaired: u64,
    /// The number of other differences between replicas, including blocks that could not be
    /// repaired.
    pub different: u64,
    /// The progress of a scrub that is running or queued.
    pub percent: Option<u8>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_that_is_not_present_has_no_checksum() {
        let sum = SlotChecksums {
            slot: SlotNo::new(3),
            mask: 0b1000_0000_0000_0101,
            crcs: vec![10, 12, 25],
        };
        let all: Vec<_> = (0..17).map(|block| sum.crc(block)).collect();
        assert_eq!((all[0], all[1], all[2], all[15]), (Some(10), None, Some(12), Some(25)));
        assert_eq!(all.iter().flatten().count(), 3);
    }
}
