//! Combines the WAL with the writes in progress, both entries (`wal_queue`) and fresh-slot data
//! (`fresh`), and derives the backpressure limits from the size of the ring.

use crate::disk_store::state::{
    control_op::ControlOp,
    cut_points::{CutPoint, CutPoints},
    fresh::FreshWrites,
    record::WalLocation,
    replicas::ReplicaTable,
    wal_queue::{PendingWalEntry, WalQueue},
};
use holdfast_types::BLOCK_BYTES;
use holdfast_wal::{EntryId, RecoveryStart, Ring, RingConfig, Wal};

/// A WAL without indexes is read in full at restart, so its unapplied limit is capped at the ring
/// size divided by this value.
const RING_PER_UNAPPLIED: u64 = 4;
/// A block is charged for a frame header of its own, but usually shares one. Small writes can fill a
/// ring with indexes only if its unapplied limit is this many times its size.
const CHARGE_PER_RING_BYTE: u64 = 2;
/// Unsettled records must fit in the ring twice so that they can be carried forward. Otherwise
/// nothing after them could ever be logged.
const RING_PER_UNSETTLED: u64 = 2;
/// Unapplied bytes tolerated beyond twice the limit, for when several engines spend the same
/// credits.
const OVERRUN_BYTES_MAX: u64 = 64 << 20;

/// Limits on the amount of unapplied data.
#[derive(Debug)]
pub(crate) struct UnappliedLimits {
    /// The effective limit: the configured one, capped by the ring size.
    pub(crate) unapplied_max: u64,
    /// The usable capacity of an empty ring.
    pub(crate) ring_capacity: u64,
    /// The configured limit.
    wanted_max: u64,
}

impl UnappliedLimits {
    fn of(ring: &Ring, wanted_max: u64) -> Self {
        let ring_capacity = ring_capacity(ring.config);
        let most = match ring.indexed {
            true => CHARGE_PER_RING_BYTE * ring_capacity,
            false => ring.config.ring_bytes() / RING_PER_UNAPPLIED,
        };
        Self { unapplied_max: wanted_max.min(most), ring_capacity, wanted_max }
    }

    /// Returns the charge above which appends are rejected, whatever their credits.
    pub(crate) fn admitted_max(&self) -> u64 {
        2 * self.unapplied_max + OVERRUN_BYTES_MAX
    }

    /// Returns the limit on unsettled data, which must fit in the ring twice.
    pub(crate) fn unsettled_max(&self) -> u64 {
        self.ring_capacity / RING_PER_UNSETTLED
    }
}

/// Returns the capacity of an empty ring as [`Wal::free_bytes`] counts it. One segment is reserved,
/// and each segment may waste a tail that is too short for the next record.
fn ring_capacity(config: RingConfig) -> u64 {
    let lost = (BLOCK_BYTES + holdfast_types::RECORD_BYTES_MAX) as u64;
    let kept_back = config.segment();
    (u64::from(config.segments) * (config.segment() - lost)).saturating_sub(kept_back)
}

/// The WAL and all writes that are not yet durable.
pub(crate) struct Journal {
    pub(crate) wal: Wal,
    pub(crate) wal_queue: WalQueue,
    pub(crate) fresh: FreshWrites,
    pub(crate) cut_points: CutPoints,
    limits: UnappliedLimits,
    /// The unapplied limit that takes effect between two apply passes.
    pub(crate) next_limit: Option<u64>,
}

impl Journal {
    pub(crate) fn new(
        wal: Wal,
        wal_queue: WalQueue,
        cut_points: CutPoints,
        unapplied_bytes_max: u64,
    ) -> Self {
        let limits = UnappliedLimits::of(wal.ring(), unapplied_bytes_max);
        Self { wal, wal_queue, fresh: FreshWrites::default(), cut_points, limits, next_limit: None }
    }

    /// Returns the boundary after the last frame.
    pub(crate) fn head(&self) -> CutPoint {
        let (upto, entries) = (self.wal_queue.framed_upto(), self.wal_queue.entries_below_cut());
        CutPoint { start: self.wal.cut(), upto, entries }
    }

    /// Remembers the head if the WAL has entered another segment.
    #[inline]
    pub(crate) fn add_cut_point(&mut self) {
        if self.cut_points.is_due(self.wal.cut().position) {
            self.cut_points.add(self.wal.ring().config, self.head());
        }
    }

    /// Frees the WAL below `start`, which held this many `entries`.
    pub(crate) fn recycle(&mut self, start: &RecoveryStart, entries: u64) {
        self.wal.recycle(start.position);
        self.wal_queue.forget_entries(entries);
        self.cut_points.forget(start.position, entries);
    }

    pub(crate) fn adopt_next_limit(&mut self) {
        if let Some(wanted_max) = self.next_limit.take() {
            self.limits = UnappliedLimits::of(self.wal.ring(), wanted_max);
        }
    }

    pub(crate) fn limits(&self) -> &UnappliedLimits {
        &self.limits
    }

    #[cfg(test)]
    pub(crate) fn limits_mut(&mut self) -> &mut UnappliedLimits {
        &mut self.limits
    }

    pub(crate) fn ring_used(&self) -> u64 {
        self.limits.ring_capacity.saturating_sub(self.wal.free_bytes())
    }

    /// Whether no write is queued or in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.wal_queue.is_empty() && self.fresh.is_empty() && self.wal.is_idle()
    }

    /// Switches the WAL to another ring and recomputes the limits.
    pub(crate) fn move_to(&mut self, ring: Ring, start: &RecoveryStart, flushes: bool) {
        self.wal.move_to(ring, start);
        self.wal.set_flushing(flushes);
        self.cut_points = CutPoints::new(ring.config, start.position);
        self.limits = UnappliedLimits::of(self.wal.ring(), self.limits.wanted_max);
    }

    /// Restarts a damaged WAL empty at `start`.
    pub(crate) fn restart(&mut self, start: &RecoveryStart) {
        self.wal.restart(start);
        self.cut_points = CutPoints::new(self.wal.ring().config, start.position);
        self.wal_queue.forget_entries(self.wal_queue.entries_since_cut());
    }

    /// Processes newly durable entries in order. Stops at a control entry and returns it, and the
    /// caller handles it and calls again. `upto` is the last entry below the apply pass's cut.
    #[must_use]
    pub(crate) fn take_durable(
        &mut self,
        replicas: &mut ReplicaTable,
        upto: EntryId,
    ) -> Option<ControlOp> {
        let durable = self.wal.durable();
        while let Some((entry, pending)) = self.wal_queue.pop_durable(durable) {
            let above_cut = entry > upto;
            match pending {
                PendingWalEntry::Record { replica_no, lsn, committed, payload_bytes } => {
                    self.wal_queue.unwritten.release(payload_bytes);
                    replicas.commit_durable(replica_no, committed, above_cut);
                    replicas.record_durable(replica_no, lsn, entry);
                }
                PendingWalEntry::Carried { replica_no, lsn, of, payload_at, committed } => {
                    replicas.commit_durable(replica_no, committed, above_cut);
                    replicas.carried_durable(
                        replica_no,
                        lsn,
                        of,
                        WalLocation { entry, payload_at },
                    );
                }
                PendingWalEntry::Note { replica_no, committed } => {
                    replicas.commit_durable(replica_no, committed, above_cut);
                }
                PendingWalEntry::Control(control) => return Some(control),
            }
        }
        None
    }
}
