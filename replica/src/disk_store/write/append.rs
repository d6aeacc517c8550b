//! The start of a replica's write path. Records enter the in-memory log and the index at once, go
//! to the WAL at the end of the turn (`wal_queue`), and are acknowledged once durable (`journal`).
//!
//! Small writes are stored in the WAL with their payload. Writes of whole slots go directly to
//! newly allocated slots in the data area (`direct`).

use crate::disk_store::{
    clock::TickClock,
    health::DiskStoreHealth,
    log::LogTransition,
    rebuild::tasks::PeerTasks,
    record::{LogOp, LogRecord},
    replica::VolIx,
    replicas::ReplicaTable,
    storage::Storage,
    write::journal::Journal,
    write::wal_queue::OutboxItem,
};
use holdfast_types::{Lsn, VolumeId};
use holdfast_wire::{Append, Record, RecordOp, Refusal};

/// Handles appends and commit notifications.
pub(crate) struct Appender<'a> {
    pub(crate) replicas: &'a mut ReplicaTable,
    pub(crate) journal: &'a mut Journal,
    pub(crate) storage: &'a mut Storage,
    pub(crate) clock: &'a mut TickClock,
    pub(crate) peers: &'a PeerTasks,
    pub(crate) health: &'a DiskStoreHealth,
}

impl Appender<'_> {
    /// Accepts the records of an append that the log does not yet hold, or rejects the whole
    /// append.
    pub(crate) fn try_append(&mut self, append: &mut Append) -> Result<(), Refusal> {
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
        let ranges = append.records[accepted.known..].iter().filter_map(Record::range);
        volume.index.prefetch(ranges.filter_map(|range| Some(range.slots().next()?.0)));
        let plenty = self.has_slots_for(at, &append.records[accepted.known..])?;
        if append.records.len() > accepted.known
            && let Some(volume) = self.replicas.get_mut(at)
        {
            volume.abandon_pass(&mut self.storage.store);
        }
        for record in append.records.drain(..).skip(accepted.known) {
            self.take_record(at, record, plenty);
        }
        let Some(volume) = self.replicas.get_mut(at) else {
            unreachable!("the replica was looked up above")
        };
        let before = volume.log.settled();
        volume.log.step(LogTransition::Match(append.session, accepted.last));
        volume.log.step(LogTransition::Commit(append.commit_lsn));
        self.settled_since(at, before);
        self.replicas.ack_later(at);
        Ok(())
    }

    pub(crate) fn commit_to(&mut self, volume: VolumeId, commit: Lsn) {
        let Ok(at) = self.replicas.serving(volume) else { return };
        let Some(volume) = self.replicas.get_mut(at) else { return };
        let before = volume.log.settled();
        volume.log.step(LogTransition::Commit(commit));
        self.settled_since(at, before);
    }

    fn settled_since(&mut self, at: VolIx, before: Lsn) {
        if let Some(left) = self.replicas.settled_since(at, before, self.journal.limits()) {
            self.storage.space.wal_quota_grew_from(left);
        }
    }

    /// Adds one record to the log and queues it for the WAL. `plenty` means that there are enough
    /// free slots for the whole append, including fresh slots.
    fn take_record(&mut self, at: VolIx, record: Record, plenty: bool) {
        let lsn = record.lsn;
        let op = match record.op {
            RecordOp::Write { range, data, crcs } if plenty => {
                self.journal.fresh.route_write(self.storage, at, lsn, range, data, crcs)
            }
            RecordOp::Write { range, data, crcs } => {
                LogOp::Write { range, crcs, payload: Some(data) }
            }
            RecordOp::Discard { range } => LogOp::Discard { range },
            RecordOp::Snapshot(op) => LogOp::Snapshot(op),
            RecordOp::EpochStart => LogOp::EpochStart,
            RecordOp::Resize { blocks } => LogOp::Resize { blocks },
        };
        let record = LogRecord { epoch: record.epoch, op, logged: None };
        let charge = self.replicas.push(at, lsn, record, self.storage);
        self.journal.wal_queue.send(OutboxItem::Record { volume: at, lsn, charge });
        self.clock.note_activity();
    }
}
