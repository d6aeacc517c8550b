//! Taking records: into the log and the index at once, into the WAL at the end of the turn
//! (`intake`), acknowledged when they are on stable storage (`journal`).
//!
//! Small writes go into the WAL with their payload. Writes of whole slots go
//! straight into slots of the data area (`fresh`).

use super::{
    clock::Clock,
    health::Health,
    intake::Outgoing,
    journal::Journal,
    jump::Jumps,
    log::Step,
    record::{LogOp, LogRecord},
    replica::VolIx,
    replicas::Replicas,
    storage::Storage,
};
use holdfast_types::{Lsn, VolumeId};
use holdfast_wire::{Append, Record, RecordOp, Refusal};

/// Takes records, and the word of what is committed.
pub(super) struct Appender<'a> {
    pub(super) replicas: &'a mut Replicas,
    pub(super) journal: &'a mut Journal,
    pub(super) storage: &'a mut Storage,
    pub(super) clock: &'a mut Clock,
    pub(super) jumps: &'a Jumps,
    pub(super) health: &'a Health,
}

impl Appender<'_> {
    /// Takes the new records out of an append, or refuses all of it.
    pub(super) fn try_append(&mut self, append: &mut Append) -> Result<(), Refusal> {
        let at = self.replicas.serving(append.volume)?;
        if self.health.has_failed() {
            return Err(Refusal::DiskFailed);
        }
        let Some(volume) = self.replicas.get(at) else { return Err(Refusal::Unknown) };
        if volume.suspect {
            return Err(Refusal::Suspect);
        }
        let accepted = volume.log.accept(volume.history, append)?;
        self.may_take(at, volume, &append.records[accepted.known..])?;
        let plenty = self.may_place(at, &append.records[accepted.known..])?;
        for record in append.records.drain(..).skip(accepted.known) {
            self.take_record(at, record, plenty);
        }
        let Some(volume) = self.replicas.get_mut(at) else { unreachable!("it was just there") };
        let before = volume.log.settled();
        volume.log.step(Step::Match(append.session, accepted.last));
        volume.log.step(Step::Commit(append.commit_lsn));
        self.settled_since(at, before);
        self.replicas.ack_later(at);
        Ok(())
    }

    pub(super) fn commit_to(&mut self, volume: VolumeId, commit: Lsn) {
        let Ok(at) = self.replicas.serving(volume) else { return };
        let Some(volume) = self.replicas.get_mut(at) else { return };
        let before = volume.log.settled();
        volume.log.step(Step::Commit(commit));
        self.settled_since(at, before);
    }

    fn settled_since(&mut self, at: VolIx, before: Lsn) {
        if let Some(left) = self.replicas.settled_since(at, before, self.journal.limits()) {
            self.storage.space.share_grew_from(left);
        }
    }

    /// `plenty`: there are slots for all that comes with it, also fresh ones.
    fn take_record(&mut self, at: VolIx, record: Record, plenty: bool) {
        let lsn = record.lsn;
        let op = match record.op {
            RecordOp::Write { range, data, crcs } if plenty => {
                self.journal.fresh.place_write(self.storage, at, lsn, range, data, crcs)
            }
            RecordOp::Write { range, data, crcs } => {
                LogOp::Write { range, crcs, payload: Some(data) }
            }
            RecordOp::Discard { range } => LogOp::Discard { range },
            RecordOp::EpochStart => LogOp::EpochStart,
            RecordOp::Resize { blocks } => LogOp::Resize { blocks },
        };
        let record = LogRecord { epoch: record.epoch, op, logged: None };
        let charge = self.replicas.push(at, lsn, record, self.storage);
        self.journal.intake.send(Outgoing::Record { volume: at, lsn, charge });
        self.clock.note_activity();
    }
}
