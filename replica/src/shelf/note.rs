//! Notes: what is committed, said in the log before a round applies it.
//!
//! An engine says what is committed, and the replica keeps that in memory; each entry
//! of the log says how far it was when the entry was made. Were a round to go by
//! memory, power that goes in the middle of it would leave some slots as of its target and
//! others as of the checkpoint before, and recovery, which knows less to be committed than
//! the round did, could not bring all of them to the same point: reads are
//! right, since the log has the newer versions, but none of those slots can be
//! shown to a replica that catches up until an engine has come and said again what
//! is committed.
//!
//! So a round applies no further than the log says. While a volume is written to, its
//! records say it as they come; for what came last, a note does. It goes into
//! a frame that would be written anyway, for the round's mark.

use super::{
    intake::Pending,
    journal::Journal,
    log::{Step, VolumeLog},
    meta::{Body, Meta},
    replicas::Replicas,
};
use holdfast_wal::EntryId;

/// The log has been cut: what lies below will not be read once a checkpoint has the cut.
pub(super) fn cut_known(replicas: &mut Replicas) {
    for volume in replicas.iter_mut() {
        volume.log.step(Step::Cut);
    }
}

/// A checkpoint has the cut.
pub(super) fn start_known(replicas: &mut Replicas) {
    for volume in replicas.iter_mut() {
        volume.log.step(Step::Start);
    }
}

/// Logs what is committed of each volume that could be applied further than the log says,
/// and is `worth` it; the last note, if any. A note is no entry that makes the next round
/// worth while. Where the ring is full, the volume waits for another round.
pub(super) fn note_commits(
    replicas: &Replicas,
    journal: &mut Journal,
    worth: impl Fn(&VolumeLog) -> bool,
) -> Option<EntryId> {
    let mut last = None;
    for (at, volume) in replicas.numbered() {
        let (log, replica) = (&volume.log, volume.replica);
        // Behind its deletion it would be nobody's.
        if volume.deleted.is_some() || log.appliable() <= log.known() || !worth(log) {
            continue;
        }
        let committed = log.settled();
        let meta = Meta::new(replica, Body::Note { committed });
        let note = Pending::Note { volume: at, committed };
        if let Ok(entry) = journal.intake.log_for_round(&mut journal.wal, &meta, &[], None, note) {
            last = Some(entry);
        }
    }
    last
}
