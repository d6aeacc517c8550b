//! Snapshots in the replication protocol (ADR 0052): the log records, the requests that a replica
//! answers about its snapshots, and the list of maps that a catch-up source sends.
//!
//! A node must not send any of this until the cluster's feature level is 4.

use holdfast_types::{BlockMask, BlockNo, Epoch, HistoryId, Lsn, SlotNo, SnapshotId, StripeId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The maximum size of a snapshot's label, which fits a WAL frame header and a volume page.
pub const SNAPSHOT_LABEL_BYTES_MAX: usize = 1024;

/// The number of reverts that a replica remembers, which is what fits its volume page.
pub const REVERTS_MAX: usize = 16;

/// The first protocol version in which a sink accepts [`SourceMaps::reverts`].
pub const REVERTS_SINCE: u16 = 7;

/// The epoch of the records that a clone inherits. The clone's first engine has a higher epoch.
pub const CLONE_EPOCH: Epoch = Epoch::new(1);

/// A log record that changes a volume's snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotOp {
    /// Freezes the volume as of this record. An id is logged at most once.
    Create {
        /// The new snapshot.
        id: SnapshotId,
        /// Opaque bytes that replicas keep, at most [`SNAPSHOT_LABEL_BYTES_MAX`].
        label: Arc<[u8]>,
    },
    /// Deletes a snapshot, if it exists.
    Delete {
        /// The snapshot to delete.
        id: SnapshotId,
    },
    /// Replaces the volume's content with a snapshot's. The size and all snapshots stay.
    Revert {
        /// The snapshot, which must exist.
        id: SnapshotId,
    },
}

impl SnapshotOp {
    /// Updates a list of snapshots for this operation, logged at `lsn` and not applied yet.
    pub fn replay(
        &self,
        list: &mut Vec<SnapshotReport>,
        lsn: Lsn,
        history: HistoryId,
        blocks: u64,
    ) {
        match self {
            Self::Create { id, label } => {
                let (id, label) = (*id, label.to_vec());
                list.push(SnapshotReport {
                    id,
                    lsn,
                    history,
                    blocks,
                    label,
                    parent: None,
                    applied: false,
                });
            }
            Self::Delete { id } => list.retain(|snapshot| snapshot.id != *id),
            Self::Revert { .. } => {}
        }
    }
}

/// One snapshot of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotReport {
    /// The id under which the snapshot was logged.
    pub id: SnapshotId,
    /// The LSN of the record that created the snapshot.
    pub lsn: Lsn,
    /// The volume's history when the snapshot was stored.
    pub history: HistoryId,
    /// The volume's size at that LSN.
    pub blocks: u64,
    /// The opaque label that the snapshot was created with.
    pub label: Vec<u8>,
    /// The nearest ancestor among the volume's snapshots. It is `None` until `applied` is set.
    pub parent: Option<SnapshotId>,
    /// Whether the snapshot is in the slot store. Otherwise its committed record is in the log.
    pub applied: bool,
}

/// A request to one replica about its snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotRequest {
    /// Lists the slots that differ between two snapshots, without reading data.
    Changes {
        /// The snapshot to compare with, which may be older or newer. `None` is an empty volume.
        base: Option<SnapshotId>,
        /// The snapshot that is compared with `base`.
        target: SnapshotId,
        /// The first slot to compare.
        from: SlotNo,
    },
    /// Measures the space that only this snapshot holds.
    Usage {
        /// The snapshot to measure.
        snapshot: SnapshotId,
    },
    /// Reads one stored block and verifies its checksum.
    ReadBlock {
        /// The snapshot to read.
        snapshot: SnapshotId,
        /// The block, which must hold data.
        block: BlockNo,
    },
    /// Rewrites a block in place, if `data` matches the checksum that the snapshot records.
    RepairBlock {
        /// The snapshot to repair.
        snapshot: SnapshotId,
        /// The damaged block.
        block: BlockNo,
        /// The result of `ReadBlock` on another replica.
        data: Vec<u8>,
    },
    /// Lists the blocks that two snapshots do not share, without reading data. It needs feature
    /// level 7.
    ChangedBlocks {
        /// The snapshot to compare with, which may be older or newer.
        base: SnapshotId,
        /// The snapshot that is compared with `base`.
        target: SnapshotId,
        /// The slots to compare.
        slots: Vec<SlotNo>,
    },
}

/// The reply to a [`SnapshotRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotReply {
    /// One page of the reply to `Changes`.
    Changes {
        /// The first slot and the length of each changed run, in address order.
        runs: Vec<(SlotNo, u64)>,
        /// The slot to continue from, or `None` at the end.
        next: Option<SlotNo>,
    },
    /// The data bytes that deleting the snapshot would free on this replica.
    Usage(u64),
    /// The stored bytes of a block, which are ciphertext in an encrypted volume.
    Block(Vec<u8>),
    /// The block is durably rewritten.
    Repaired,
    /// The blocks that may differ, for each of the requested slots.
    ChangedBlocks(Vec<BlockMask>),
}

/// The maps of a catch-up source. The list is empty if the volume has no snapshots, is not a clone,
/// and was never reverted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceMaps {
    /// The LSN of the head's last revert, or of the snapshot that it was cloned from.
    pub since: Lsn,
    /// The head's parent, as an index into `frozen`.
    pub parent: Option<u32>,
    /// The volume's snapshots, and every ancestor of a snapshot or of the head. Parents precede
    /// their children.
    pub frozen: Vec<FrozenMap>,
    /// The volume's recent reverts, oldest first. If there are any, the frame has a kind of its own.
    #[serde(skip)]
    pub reverts: Vec<Revert>,
}

/// A revert, which is remembered after its snapshot is deleted (ADR 0014).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revert {
    /// The LSN of the revert's record.
    pub at: Lsn,
    /// The LSN of the snapshot that the volume was reverted to.
    pub to: Lsn,
    /// That snapshot's [`FrozenMap::since`].
    pub since: Lsn,
}

impl Revert {
    /// Iterates over the revert at `at` and the earlier ones that led to its snapshot, newest first.
    pub fn chain(reverts: &[Self], mut at: Lsn) -> impl Iterator<Item = Self> {
        reverts.iter().rev().copied().filter(move |revert| {
            let is_next = revert.at == at;
            if is_next {
                at = revert.since;
            }
            is_next
        })
    }
}

/// A frozen map of a catch-up source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrozenMap {
    /// The snapshot that the map was frozen for.
    pub id: SnapshotId,
    /// The snapshot's volume. The ancestors of a clone belong to other volumes.
    pub stripe: StripeId,
    /// The history that `lsn` belongs to.
    pub history: HistoryId,
    /// The LSN of the snapshot's record.
    pub lsn: Lsn,
    /// The volume was not reverted between this LSN and `lsn`, so every state in between is an
    /// ancestor of this map.
    pub since: Lsn,
    /// The volume's size at `lsn`.
    pub blocks: u64,
    /// The map's parent, as an index into the same list.
    pub parent: Option<u32>,
    /// The label, if the map is a snapshot of the requested volume that is not deleted.
    pub label: Option<Vec<u8>>,
}

/// The map whose slots a sink requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceMap {
    /// A map from [`SourceMaps::frozen`].
    Frozen(SnapshotId),
    /// The head. If the head descends from snapshots newer than the sink's data, the source serves
    /// the oldest such snapshot instead.
    Head {
        /// [`SourceMaps::since`]. The request fails if the volume has been reverted again.
        since: Lsn,
    },
}

impl SourceMaps {
    /// Returns whether the list is empty, in which case the catch-up is compatible with releases
    /// that lack snapshots.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.since == Lsn::ZERO && self.frozen.is_empty()
    }

    /// Whether all parents precede their children, and all LSNs are in order and at most `applied`.
    #[must_use]
    pub fn is_well_formed(&self, applied: Lsn) -> bool {
        let follows = |parent: Option<u32>, before: usize, lsn: Lsn| {
            parent.is_none_or(|at| {
                self.frozen[..before].get(at as usize).is_some_and(|map| map.lsn < lsn)
            })
        };
        self.since <= applied
            && self.reverts.len() <= REVERTS_MAX
            && self.reverts.is_sorted_by(|a, b| a.at < b.at)
            && self
                .reverts
                .iter()
                .all(|it| it.since < it.to && it.to < it.at && it.at <= self.since)
            && follows(self.parent, self.frozen.len(), applied.next())
            && self.frozen.iter().enumerate().all(|(at, map)| {
                map.since < map.lsn
                    && map.lsn <= applied
                    && map.blocks <= crate::body::BLOCKS_MAX
                    && map
                        .label
                        .as_ref()
                        .is_none_or(|label| label.len() <= SNAPSHOT_LABEL_BYTES_MAX)
                    && follows(map.parent, at, map.lsn)
            })
    }
}
