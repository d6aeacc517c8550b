//! Applies the records that create a snapshot or revert to one.
//!
//! They are applied at the start of a volume's batch, when a checkpoint has stored every earlier
//! record and no slot is being written. The record leaves the log at once, so the list of snapshots
//! always matches the applied LSN. The batch's checkpoint stores both.

use crate::disk_store::state::{
    log::LogTransition,
    record::LogOp,
    replica::{Reach, Replica, ReplicaNo},
    replicas::ReplicaTable,
    storage::Storage,
};
use crate::store::{NotReady, SlotStore, Unreadable};
use holdfast_types::{Lsn, SnapshotId, StripeId};
use holdfast_wire::snapshot::{FrozenMap, SnapshotOp};

/// The result of [`apply_leading`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leading {
    /// The next record is of another kind, or has to wait for a checkpoint.
    Done,
    /// A map is being loaded.
    Waits,
    /// The replica cannot perform the record. The caller must abandon it and call again.
    Lost(StripeId),
}

/// Applies the snapshot records at the front of a log, as far as they are within `reach`.
pub(crate) fn apply_leading(
    replica_no: ReplicaNo,
    reach: Reach,
    replicas: &mut ReplicaTable,
    storage: &mut Storage,
) -> Leading {
    let mut is_first = true;
    while let Some(replica) = replicas.get(replica_no) {
        let (log, store) = (&replica.log, &mut storage.store);
        let lsn = log.applied().next();
        let is_due = lsn <= log.appliable().min(log.known())
            && (is_first || store.dirty_bytes() < store.dirty_limit());
        let record = log.record(lsn).filter(|record| is_due && reach.covers(log, lsn, record));
        let Some(LogOp::Snapshot(op)) = record.map(|record| &record.op) else { break };
        if let Some(stopped) = perform(replica, lsn, op, store) {
            return stopped;
        }
        if let Some(replica) = replicas.get_mut(replica_no) {
            replica.log.step(LogTransition::Floor(lsn));
        }
        replicas.trim_log(replica_no, lsn, &mut 1, &mut 0);
        replicas.finish_snapshot_ops(storage);
        is_first = false;
    }
    Leading::Done
}

/// Changes the maps for one record. Returns the reason if the record cannot be applied now.
pub(crate) fn perform(
    replica: &Replica,
    lsn: Lsn,
    op: &SnapshotOp,
    store: &mut SlotStore,
) -> Option<Leading> {
    match op {
        _ if replica.map_lost => None,
        // A deletion takes effect when its record leaves the log.
        SnapshotOp::Delete { .. } => None,
        // A catch-up has fetched this snapshot, or has skipped it because it is deleted.
        SnapshotOp::Create { .. }
            if lsn < replica.fetched || lsn <= store.parent_lsn(replica.stripe) =>
        {
            None
        }
        _ if !store.can_add_map() => Some(give_up(replica, "the disk has too many snapshots")),
        SnapshotOp::Create { .. } if !store.is_stored(replica.stripe) => Some(Leading::Done),
        SnapshotOp::Create { id, label } => {
            let map = FrozenMap {
                id: *id,
                stripe: replica.stripe,
                history: replica.history,
                lsn,
                since: store.since(replica.stripe),
                blocks: replica.log.blocks_at(lsn),
                parent: None,
                label: Some(label.to_vec()),
            };
            store.freeze(replica.stripe.into(), &map);
            None
        }
        SnapshotOp::Revert { id } => revert(replica, lsn, *id, store),
    }
}

fn revert(replica: &Replica, lsn: Lsn, id: SnapshotId, store: &mut SlotStore) -> Option<Leading> {
    if !store.is_listed(replica.stripe, id) {
        return Some(give_up(replica, "it lacks the snapshot that the volume was reverted to"));
    }
    match store.prepare_fork(id) {
        Ok(()) => {
            store.revert(replica.stripe, id, lsn);
            None
        }
        Err(NotReady::Loading) => Some(Leading::Waits),
        Err(NotReady::Unreadable(Unreadable::Damaged)) => {
            Some(give_up(replica, "the map of the snapshot to revert to is damaged"))
        }
        Err(NotReady::Unreadable(Unreadable::Disk(error))) => {
            store.fail(error);
            Some(Leading::Waits)
        }
    }
}

fn give_up(replica: &Replica, cause: &str) -> Leading {
    tracing::error!(volume = %replica.stripe, replica = %replica.id, "the replica must be rebuilt, because {cause}");
    Leading::Lost(replica.stripe)
}
