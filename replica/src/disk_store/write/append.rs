//! The start of a replica's write path. Records enter the in-memory log and the index at once, go
//! to the WAL at the end of the turn (`submit`), and are acknowledged once durable (`journal`).
//!
//! Small writes are stored in the WAL with their payload. Writes of whole slots go directly to
//! newly allocated slots in the data area (`fresh`).

use crate::disk_store::{
    rebuild::tasks::PeerTasks,
    state::{
        clock::TickClock,
        health::DiskStoreHealth,
        journal::Journal,
        log::LogTransition,
        record::{LogOp, LogRecord},
        replica::ReplicaNo,
        replicas::ReplicaTable,
        storage::Storage,
        wal_queue::OutboxItem,
    },
};
use holdfast_types::{Lsn, StripeId};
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
        let replica_no = self.replicas.serving(append.stripe)?;
        if self.health.has_failed() {
            return Err(Refusal::DiskFailed);
        }
        let Some(replica) = self.replicas.get(replica_no) else { return Err(Refusal::Unknown) };
        if replica.suspect {
            return Err(Refusal::Suspect);
        }
        let accepted = replica.log.accept(replica.history, append)?;
        self.may_take(replica_no, replica, &append.records[accepted.known..])?;
        let ranges = append.records[accepted.known..].iter().filter_map(Record::range);
        replica.index.prefetch(ranges.map(|range| range.start.slot()));
        let plenty = self.has_slots_for(replica_no, &append.records[accepted.known..])?;
        if append.records.len() > accepted.known
            && let Some(replica) = self.replicas.get_mut(replica_no)
        {
            replica.abandon_pass(&mut self.storage.store);
        }
        for record in append.records.drain(..).skip(accepted.known) {
            self.take_record(replica_no, record, plenty);
        }
        let Some(replica) = self.replicas.get_mut(replica_no) else {
            unreachable!("the replica was looked up above")
        };
        let before = replica.log.settled();
        replica.log.step(LogTransition::Match(append.session, accepted.last));
        replica.log.step(LogTransition::Commit(append.commit_lsn));
        self.settled_since(replica_no, before);
        self.replicas.ack_later(replica_no);
        Ok(())
    }

    pub(crate) fn commit_to(&mut self, stripe: StripeId, commit: Lsn) {
        let Ok(replica_no) = self.replicas.serving(stripe) else { return };
        let Some(replica) = self.replicas.get_mut(replica_no) else { return };
        let before = replica.log.settled();
        replica.log.step(LogTransition::Commit(commit));
        self.settled_since(replica_no, before);
    }

    fn settled_since(&mut self, replica_no: ReplicaNo, before: Lsn) {
        if let Some(left) = self.replicas.settled_since(replica_no, before, self.journal.limits()) {
            self.storage.space.wal_quota_grew_from(left);
        }
    }

    /// Adds one record to the log and queues it for the WAL. `plenty` means that there are enough
    /// free slots for the whole append, including fresh slots.
    fn take_record(&mut self, replica_no: ReplicaNo, record: Record, plenty: bool) {
        let lsn = record.lsn;
        let payload_bytes = match &record.op {
            RecordOp::Write { data, .. } => data.len() as u32,
            _ => 0,
        };
        self.journal.wal_queue.unwritten.add(payload_bytes);
        let op = match record.op {
            RecordOp::Write { range, data, crcs } if plenty => {
                self.journal.fresh.route_write(self.storage, replica_no, lsn, range, data, crcs)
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
        let charge = self.replicas.push(replica_no, lsn, record, self.storage);
        self.journal.wal_queue.send(OutboxItem::Record { replica_no, lsn, charge, payload_bytes });
        self.clock.note_activity();
    }
}
