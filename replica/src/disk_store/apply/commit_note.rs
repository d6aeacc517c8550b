//! Commit notes, which record the commit LSN in the WAL before an apply pass relies on it.
//!
//! A replica keeps the engine's commit LSN in memory, and each record's WAL entry stores the value
//! at the time it was logged. If a pass used the in-memory value, a power loss during the pass
//! would leave some slots at its target and others at the previous checkpoint. Recovery would know
//! a lower commit LSN and could not bring them to a common point. Reads would still be correct,
//! because the WAL has the newer versions, but those slots could not be served to a catch-up until
//! an engine reported the commit LSN again.
//!
//! A pass therefore applies only what the WAL records as committed. While a volume is being
//! written, later records carry that information. A note covers the last ones, and shares the frame
//! that the pass writes for its durable mark anyway.

use crate::disk_store::{
    meta::{EntryBody, EntryMeta},
    state::{
        journal::Journal,
        log::{LogTransition, ReplicaLog},
        replicas::ReplicaTable,
        wal_queue::PendingWalEntry,
    },
};
use holdfast_wal::EntryId;

/// Tells each log that the WAL was cut. Entries below the cut will not be replayed once a
/// checkpoint stores it.
pub(crate) fn notify_wal_cut(replicas: &mut ReplicaTable) {
    for replica in replicas.iter_mut() {
        replica.log.step(LogTransition::Cut);
    }
}

/// Tells each log that a checkpoint has stored the cut.
pub(crate) fn notify_cut_stored(replicas: &mut ReplicaTable) {
    for replica in replicas.iter_mut() {
        replica.log.step(LogTransition::Start);
    }
}

/// Logs a note for each volume that `worth` selects and that could be applied beyond the commit LSN
/// in the WAL. Returns the last note's id. Notes do not count as work for the next pass. If the
/// ring is full, the volume waits for another pass.
pub(crate) fn note_commits(
    replicas: &ReplicaTable,
    journal: &mut Journal,
    worth: impl Fn(&ReplicaLog) -> bool,
) -> Option<EntryId> {
    let mut last = None;
    for (replica_no, replica) in replicas.numbered() {
        let (log, replica_id) = (&replica.log, replica.id);
        // Skip deleted replicas. A note after the deletion entry would refer to a replica that no
        // longer exists.
        if replica.deleted.is_some() || log.appliable() <= log.known() || !worth(log) {
            continue;
        }
        let committed = log.settled();
        let meta = EntryMeta::new(replica_id, EntryBody::Note { committed });
        let note = PendingWalEntry::Note { replica_no, committed };
        if let Ok(entry) =
            journal.wal_queue.log_for_apply_pass(&mut journal.wal, &meta, &[], None, note)
        {
            last = Some(entry);
        }
    }
    last
}
