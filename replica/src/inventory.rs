//! What the replicas on a stopped disk say of themselves: for the day on which nobody else knows.
//! Nothing here changes a byte.

use crate::{
    disk_store::{EntryBody, EntryMeta, MetaOp},
    inspect::{InspectError, read_log},
    store::SlotStore,
};
use holdfast_io::Disk;
use holdfast_types::{DiskId, Epoch, HistoryId, Lsn, ReplicaId, VolumeId};
use holdfast_wire::snapshot::SnapshotReport;
use std::{collections::BTreeMap, sync::Arc};

/// A replica, as of the last entry of its disk's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InventoriedReplica {
    /// Of which volume.
    pub volume: VolumeId,
    /// The id of the replica.
    pub replica: ReplicaId,
    /// The volume's history.
    pub history: HistoryId,
    /// Size in blocks; 0 where no record said it yet.
    pub blocks: u64,
    /// Highest epoch promised.
    pub promised: Epoch,
    /// Epoch of the last record.
    pub last_epoch: Epoch,
    /// The last record.
    pub last: Lsn,
    /// It may have lost what it acknowledged, or was being filled: it vouches for nothing.
    pub doubtful: bool,
    /// What was given to be kept with it.
    pub replica_label: Arc<[u8]>,
    /// Its snapshots up to `last`, oldest first. The newest may not be committed.
    pub snapshots: Vec<SnapshotReport>,
}

/// What is on a stopped disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InventoriedDisk {
    /// The disk.
    pub disk: DiskId,
    /// Its replicas, by volume; those that were deleted are not among them.
    pub replicas: Vec<InventoriedReplica>,
}

/// Reads a stopped disk.
///
/// # Errors
/// Its store or its log cannot be read.
pub fn left_on(disk: &mut dyn Disk) -> Result<InventoriedDisk, InspectError> {
    let (id, stored) = SlotStore::stored(disk)?;
    let log = read_log(disk)?;
    let is_damaged = log.mark > log.end;
    let replica = |(state, snapshots): (crate::store::VolumeState, Vec<SnapshotReport>)| {
        let left = InventoriedReplica {
            volume: state.volume,
            replica: state.replica,
            history: state.history,
            blocks: state.blocks,
            promised: state.promised,
            last_epoch: state.applied_epoch,
            last: state.applied,
            doubtful: state.suspect || state.fetched > state.applied || is_damaged,
            replica_label: state.replica_label,
            snapshots,
        };
        (left.replica, left)
    };
    let mut replicas: BTreeMap<ReplicaId, InventoriedReplica> =
        stored.into_iter().map(replica).collect();
    let entries = log.frames.iter().flat_map(|frame| &frame.entries);
    for EntryMeta { replica, body, .. } in
        entries.filter_map(|entry| EntryMeta::decode(&entry.meta).ok())
    {
        take(&mut replicas, replica, body, is_damaged);
    }
    let mut replicas: Vec<_> = replicas.into_values().collect();
    replicas.sort_by_key(|left| left.volume);
    Ok(InventoriedDisk { disk: id, replicas })
}

/// One entry of the log, in order.
fn take(
    all: &mut BTreeMap<ReplicaId, InventoriedReplica>,
    replica: ReplicaId,
    body: EntryBody,
    damaged: bool,
) {
    if let EntryBody::Create { volume, history, blocks, .. } = body {
        let (promised, last_epoch, last, replica_label) = Default::default();
        let doubtful = damaged;
        all.entry(replica).or_insert(InventoriedReplica {
            volume,
            replica,
            history,
            blocks,
            promised,
            last_epoch,
            last,
            doubtful,
            replica_label,
            snapshots: Vec::new(),
        });
        return;
    }
    let Some(left) = all.get_mut(&replica) else { return };
    match body {
        EntryBody::Record { lsn, epoch, op, .. } => {
            if lsn > left.last {
                if let MetaOp::Snapshot(op) = &op {
                    op.replay(&mut left.snapshots, lsn, left.history, left.blocks);
                }
                (left.last, left.last_epoch) = (lsn, epoch);
            }
            if let MetaOp::Resize { blocks } = op {
                left.blocks = left.blocks.max(blocks);
            }
        }
        EntryBody::Promise { epoch } => left.promised = left.promised.max(epoch),
        EntryBody::Truncate { epoch, last } => {
            left.promised = left.promised.max(epoch);
            left.last = left.last.min(last);
            left.snapshots.retain(|snapshot| snapshot.applied || snapshot.lsn <= last);
        }
        EntryBody::History { epoch, history } => {
            left.promised = left.promised.max(epoch);
            left.history = history;
        }
        EntryBody::Delete { .. } => {
            all.remove(&replica);
        }
        EntryBody::Create { .. } | EntryBody::Note { .. } => {}
    }
}
