//! Carry-forward. Records below an apply pass's cut that cannot be applied yet are logged again, so
//! that one stalled volume never pins the WAL.
//!
//! A copy replaces its original once it is durable. Until then, reads and recovery use the
//! original. Payload that is no longer cached is first read back from the WAL.

use crate::disk_store::{
    apply::log_migration::LogMigration,
    state::{
        clock::TickClock,
        health::ApplyFailure,
        journal::Journal,
        output::OutputQueues,
        record::{LogOp, record_crcs, record_meta},
        replica::{ReplicaNo, is_logged_upto},
        replicas::ReplicaTable,
        wal_queue::PendingWalEntry,
    },
    token::{IoPurpose, token},
};
use holdfast_io::{Buf, DiskError, Op, OpResult};
use holdfast_types::{
    BLOCK_BYTES, Lsn, block_crc,
    mutant::{self, Mutant},
};
use holdfast_wal::{AppendError, Entry, EntryId};
use slab::Slab;

/// Maximum number of payloads being read back at once (4 MiB).
const CARRY_READS_MAX: usize = 16;
/// The fraction of a segment, as a divisor, that carry-forward leaves free for promises and epoch
/// starts. A new engine needs those entries to settle and empty a ring that repeated crashes have
/// filled with copies. With 64 MiB segments, the reserve holds 2048 frames.
const KEPT_FOR_EPOCHS_DIVISOR: u64 = 8;

/// The progress of carry-forward in the current pass.
#[derive(Debug, Default)]
pub(crate) struct CarryForward {
    /// The volume being scanned. `lsn` is the last record examined in it.
    volume: u32,
    lsn: Lsn,
    tasks: Slab<CarryTask>,
    /// Tasks whose payload has been read back.
    ready: Vec<usize>,
}

#[derive(Debug)]
struct CarryTask {
    replica_no: ReplicaNo,
    lsn: Lsn,
    of: EntryId,
    payload: Option<Buf>,
}

/// The reason that carry-forward is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CarryStall {
    /// Carry-forward is waiting for disk I/O.
    Waits,
    /// The log has no space for a copy.
    Full,
}

impl CarryForward {
    pub(crate) fn begin(&mut self) {
        (self.volume, self.lsn) = (0, Lsn::ZERO);
    }
}

/// Carries records forward.
pub(crate) struct CarryForwarder<'a> {
    pub(crate) carry: &'a mut CarryForward,
    pub(crate) journal: &'a mut Journal,
    pub(crate) log_migration: &'a mut LogMigration,
    pub(crate) out: &'a mut OutputQueues,
    pub(crate) replicas: &'a ReplicaTable,
    pub(crate) clock: &'a TickClock,
    /// The last entry below the cut.
    pub(crate) upto: EntryId,
}

impl CarryForwarder<'_> {
    /// Logs copies and starts the reads that they need. Returns `Ok` when nothing is left to carry.
    pub(crate) fn carry_more(&mut self) -> Result<(), CarryStall> {
        while let Some(number) = self.carry.ready.pop() {
            let Some(task) = self.carry.tasks.get_mut(number) else { continue };
            let (replica_no, lsn, of, payload) =
                (task.replica_no, task.lsn, task.of, task.payload.clone());
            if let Err(stuck) = self.log_copy(replica_no, lsn, of, payload) {
                self.carry.ready.push(number);
                return Err(stuck);
            }
            self.carry.tasks.try_remove(number);
        }
        while self.replicas.was_assigned(ReplicaNo(self.carry.volume)) {
            let replica_no = ReplicaNo(self.carry.volume);
            let Some((lsn, of)) = self.next_to_carry(replica_no) else {
                self.carry.volume += 1;
                self.carry.lsn = Lsn::ZERO;
                continue;
            };
            // A record that cannot be applied yet postpones the move to a new ring.
            if !mutant::active(Mutant::LogLeftUnapplied) {
                self.log_migration.postpone(self.clock.now_ms());
            }
            self.carry_one(replica_no, lsn, of)?;
            self.carry.lsn = lsn;
        }
        if self.carry.tasks.is_empty() { Ok(()) } else { Err(CarryStall::Waits) }
    }

    fn next_to_carry(&self, replica_no: ReplicaNo) -> Option<(Lsn, EntryId)> {
        let replica = self.replicas.get(replica_no).filter(|replica| replica.deleted.is_none())?;
        if mutant::active(Mutant::CarrySkipped) {
            return None;
        }
        let mut lsn = self.carry.lsn.max(replica.log.applied());
        loop {
            lsn = lsn.next();
            let record = replica.log.record(lsn)?;
            if let Some(logged) = record.logged
                && is_logged_upto(record, self.upto)
            {
                return Some((lsn, logged.entry));
            }
        }
    }

    /// Starts to carry a record.
    fn carry_one(
        &mut self,
        replica_no: ReplicaNo,
        lsn: Lsn,
        of: EntryId,
    ) -> Result<(), CarryStall> {
        let Some(record) =
            self.replicas.get(replica_no).and_then(|replica| replica.log.record(lsn))
        else {
            return Ok(());
        };
        match &record.op {
            LogOp::Write { payload: Some(payload), .. } => {
                let payload = Some(payload.clone());
                self.log_copy(replica_no, lsn, of, payload)
            }
            LogOp::Write { range, payload: None, .. } => {
                let Some(payload_at) = record.logged.and_then(|logged| logged.payload_at) else {
                    unreachable!("a payload is evicted only once it is durable")
                };
                if self.carry.tasks.len() >= CARRY_READS_MAX {
                    return Err(CarryStall::Waits);
                }
                let ring = self.journal.wal.ring();
                let (file, offset) = (ring.file, ring.offset(payload_at));
                let buf = self.out.pool.alloc(range.bytes() as usize);
                let task = CarryTask { replica_no, lsn, of, payload: None };
                let task = self.carry.tasks.insert(task);
                self.out.ops.push(token(IoPurpose::Carry, task, 0), Op::Read { file, offset, buf });
                Ok(())
            }
            _ => self.log_copy(replica_no, lsn, of, None),
        }
    }

    pub(crate) fn carry_read(
        &mut self,
        number: usize,
        result: Result<OpResult, DiskError>,
    ) -> Result<(), ApplyFailure> {
        let read = match result? {
            OpResult::Read(buf) => buf.freeze(),
            other => unreachable!("a read ended as {other:?}"),
        };
        let Some(task) = self.carry.tasks.get_mut(number) else {
            unreachable!("a read completed without a task")
        };
        let record = self
            .replicas
            .get(task.replica_no)
            .and_then(|replica| replica.log.record(task.lsn))
            .filter(|record| record.logged.is_some_and(|logged| logged.entry == task.of));
        if let Some(record) = record {
            let crcs = record_crcs(record);
            let bytes = crcs.len() * BLOCK_BYTES;
            let bad = read[..bytes]
                .chunks_exact(BLOCK_BYTES)
                .zip(crcs)
                .position(|(block, crc)| block_crc(block) != *crc);
            if let Some(bad) = bad {
                let payload_at = record.logged.and_then(|logged| logged.payload_at);
                let at = payload_at.map_or(0, |at| self.journal.wal.ring().offset(at));
                return Err(ApplyFailure::Payload(at + (bad * BLOCK_BYTES) as u64));
            }
            task.payload = Some(read.slice(0..bytes));
        }
        self.carry.ready.push(number);
        Ok(())
    }

    /// Logs a copy of a record, unless the record has been removed in the meantime.
    fn log_copy(
        &mut self,
        replica_no: ReplicaNo,
        lsn: Lsn,
        of: EntryId,
        payload: Option<Buf>,
    ) -> Result<(), CarryStall> {
        let Some(replica) = self.replicas.get(replica_no) else { return Ok(()) };
        // Skip a deleted replica. If a copy followed its deletion entry, recovery would replay it
        // without its predecessors.
        if replica.deleted.is_some() {
            return Ok(());
        }
        let Some(record) = replica.log.record(lsn) else { return Ok(()) };
        if record.logged.is_none_or(|logged| logged.entry != of) {
            return Ok(());
        }
        let committed = replica.log.settled();
        let meta = record_meta(replica.id, lsn, committed, record, true);
        let bytes = Entry::ring_bytes(payload.as_ref().map_or(0, |payload| payload.len()) as u64);
        let Journal { wal, wal_queue, .. } = self.journal;
        let kept = wal.ring().config.segment() / KEPT_FOR_EPOCHS_DIVISOR;
        if wal.free_reserved_bytes() < bytes + kept {
            return Err(CarryStall::Full);
        }
        let copy = PendingWalEntry::Carried { replica_no, lsn, of, payload_at: None, committed };
        // The copy need not wait for data in fresh slots, which became durable with the original
        // entry.
        match wal_queue.log_for_apply_pass(wal, &meta, record_crcs(record), payload, copy) {
            Ok(_) => Ok(()),
            Err(AppendError::Full) => Err(CarryStall::Full),
            Err(AppendError::Failed | AppendError::Damaged) => Err(CarryStall::Waits),
        }
    }
}
