//! A read-only inventory of the replicas on a stopped disk, for recovery after the catalogue has
//! been lost.

use crate::{
    disk_store::{EntryBody, EntryMeta, MetaOp},
    inspect::{InspectError, read_log},
    store::SlotStore,
};
use holdfast_io::Disk;
use holdfast_types::{DiskId, Epoch, HistoryId, Lsn, ReplicaId, StripeId};
use holdfast_wire::snapshot::SnapshotReport;
use std::{collections::BTreeMap, sync::Arc};

/// A replica, as of the last entry of its disk's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InventoriedReplica {
    /// The volume that the replica belongs to.
    pub stripe: StripeId,
    /// The id of the replica.
    pub replica: ReplicaId,
    /// The volume's history.
    pub history: HistoryId,
    /// Size in blocks, or 0 if no record has set it yet.
    pub blocks: u64,
    /// Highest epoch promised.
    pub promised: Epoch,
    /// Epoch of the last record.
    pub last_epoch: Epoch,
    /// The last record.
    pub last: Lsn,
    /// Whether the replica is unreliable, because it may have lost acknowledged records or its
    /// catch-up was unfinished.
    pub doubtful: bool,
    /// The opaque label that the node stored with the replica.
    pub replica_label: Arc<[u8]>,
    /// The replica's snapshots up to `last`, oldest first. The newest may not be committed.
    pub snapshots: Vec<SnapshotReport>,
}

/// The inventory of a stopped disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InventoriedDisk {
    /// The id in the disk's superblock.
    pub disk: DiskId,
    /// The disk's replicas in order of volume id, excluding deleted ones.
    pub replicas: Vec<InventoriedReplica>,
}

/// Lists the replicas on a stopped disk.
///
/// # Errors
/// The slot store or the WAL cannot be read.
pub fn left_on(disk: &mut dyn Disk) -> Result<InventoriedDisk, InspectError> {
    let (id, stored) = SlotStore::stored(disk)?;
    let log = read_log(disk)?;
    let is_damaged = log.mark > log.end;
    let replica = |(state, snapshots): (crate::store::VolumeState, Vec<SnapshotReport>)| {
        let left = InventoriedReplica {
            stripe: state.stripe,
            replica: state.replica,
            history: state.history,
            blocks: state.blocks,
            promised: state.promised,
            last_epoch: state.applied_epoch,
            last: state.applied,
            doubtful: state.suspect
                || state.fetched > state.applied
                || state.torn != crate::store::Torn::No
                || is_damaged,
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
    replicas.sort_by_key(|left| left.stripe);
    Ok(InventoriedDisk { disk: id, replicas })
}

/// Replays one WAL entry onto the inventory. Entries must be passed in log order.
fn take(
    all: &mut BTreeMap<ReplicaId, InventoriedReplica>,
    replica: ReplicaId,
    body: EntryBody,
    damaged: bool,
) {
    if let EntryBody::Create { stripe, history, blocks, .. } = body {
        let (promised, last_epoch, last, replica_label) = Default::default();
        let doubtful = damaged;
        all.entry(replica).or_insert(InventoriedReplica {
            stripe,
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
