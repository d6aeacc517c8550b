//! Accounting for unapplied records, and the in-memory cache of their payload.

use crate::disk_store::state::{
    record::{LogOp, LogRecord},
    replica::{ReplicaNo, carry_charge, is_logged},
    replicas::ReplicasByNumber,
};
use holdfast_io::{Buf, PoolStats};
use holdfast_types::Lsn;
use holdfast_wal::EntryId;
use std::collections::VecDeque;

/// Length that the list of evictable payloads must reach before it is first swept.
const CACHE_SWEEP_MIN: usize = 4096;
/// The cache leaves the size of the buffer arena divided by this for new requests.
const ARENA_FREE_DIVISOR: usize = 3;

/// Payload of unapplied records in memory.
#[derive(Debug)]
pub(crate) struct PayloadCache {
    /// Durable, and so evictable, payloads, oldest first. Some entries may be stale.
    droppable: VecDeque<(ReplicaNo, Lsn, EntryId)>,
    sweep_at: usize,
    bytes_max: u64,
}

/// Sums over all unapplied records, in bytes.
#[derive(Debug, Default)]
pub(crate) struct UnappliedTotals {
    /// The total charge against the unapplied limit.
    pub(crate) unapplied: u64,
    /// Number of volumes with unapplied records.
    pub(crate) active: u64,
    /// The part of `unapplied` that is settled.
    pub(crate) settled: u64,
    /// WAL space that may be needed to carry the unsettled records forward.
    pub(crate) carry: u64,
    /// The charge of the records that are queued for the WAL.
    pub(crate) outgoing: u64,
    /// Payload in memory.
    pub(crate) cached: u64,
}

/// One volume's part of [`UnappliedTotals`].
#[derive(Debug, Default)]
pub(crate) struct ReplicaTotals {
    pub(crate) unapplied: u64,
    pub(crate) settled: u64,
}

impl UnappliedTotals {
    /// Returns a sum that grows by a record's charge when it arrives, and again when it settles.
    pub(crate) fn backlog(&self) -> u64 {
        self.unapplied + self.settled
    }

    /// Accounts for a new, unsettled record, and returns its charge.
    pub(crate) fn add(&mut self, totals: &mut ReplicaTotals, op: &LogOp) -> u64 {
        if let LogOp::Write { payload: Some(payload), .. } = op {
            self.cached += payload.len() as u64;
        }
        let charge = op.charge();
        self.unapplied += charge;
        self.active += u64::from(totals.unapplied == 0);
        totals.unapplied += charge;
        charge
    }

    /// Accounts for newly settled records with a total charge of `charge`.
    pub(crate) fn settle(&mut self, totals: &mut ReplicaTotals, charge: u64) {
        self.settled += charge;
        totals.settled += charge;
    }

    /// Removes the charge of a record that leaves the log.
    pub(crate) fn remove(&mut self, totals: &mut ReplicaTotals, record: &LogRecord, settled: bool) {
        let charge = record.op.charge();
        self.unapplied -= charge;
        totals.unapplied -= charge;
        self.active -= u64::from(totals.unapplied == 0);
        if settled {
            self.settled -= charge;
            totals.settled -= charge;
        } else if is_logged(record) {
            self.carry -= carry_charge(record);
        }
        if let LogOp::Write { payload: Some(payload), .. } = &record.op {
            self.cached -= payload.len() as u64;
        }
    }
}

impl PayloadCache {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { droppable: VecDeque::new(), sweep_at: CACHE_SWEEP_MIN, bytes_max }
    }

    /// Makes a record's payload evictable, because it is durable in `entry` and can be read back.
    pub(crate) fn note_durable(
        &mut self,
        replica_no: ReplicaNo,
        lsn: Lsn,
        entry: EntryId,
        op: &LogOp,
    ) {
        if let LogOp::Write { payload: Some(_), .. } = op {
            self.droppable.push_back((replica_no, lsn, entry));
        }
    }

    /// Drops payload that can be read back from the WAL, oldest first, until the rest fits the
    /// cache. The cache shrinks while requests or other disks need the buffers of `pool`.
    pub(crate) fn trim(
        &mut self,
        all: &mut ReplicasByNumber,
        counts: &mut UnappliedTotals,
        pool: PoolStats,
    ) {
        let wanted = pool.arena_bytes_used + pool.arena_bytes / ARENA_FREE_DIVISOR;
        let missing = wanted.saturating_sub(pool.arena_bytes) as u64;
        let bytes_max = self.bytes_max.min(counts.cached.saturating_sub(missing));
        while counts.cached > bytes_max {
            let Some((replica_no, lsn, entry)) = self.droppable.pop_front() else { break };
            if let Some(payload) = cached_payload(all, replica_no, lsn, entry) {
                let bytes = payload.take().map_or(0, |payload| payload.len() as u64);
                counts.cached -= bytes;
            }
        }
        // Most stale entries are at the front. Those behind a stalled volume's entries are swept
        // when the list has doubled in length.
        while let Some((replica_no, lsn, entry)) = self.droppable.front().copied()
            && cached_payload(all, replica_no, lsn, entry).is_none()
        {
            self.droppable.pop_front();
        }
        if self.droppable.len() > self.sweep_at {
            self.droppable.retain(|(replica_no, lsn, entry)| {
                cached_payload(all, *replica_no, *lsn, *entry).is_some()
            });
            self.sweep_at = (2 * self.droppable.len()).max(CACHE_SWEEP_MIN);
        }
    }
}

fn cached_payload(
    all: &mut ReplicasByNumber,
    replica_no: ReplicaNo,
    lsn: Lsn,
    entry: EntryId,
) -> Option<&mut Option<Buf>> {
    let record = all.get_mut(replica_no)?.log.record_mut(lsn)?;
    if record.logged?.entry != entry {
        return None;
    }
    match &mut record.op {
        LogOp::Write { payload, .. } if payload.is_some() => Some(payload),
        _ => None,
    }
}
