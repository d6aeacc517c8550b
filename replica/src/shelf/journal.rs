//! Combines the WAL with the writes in progress, both entries (`intake`) and fresh-slot data
//! (`fresh`), and derives the backpressure limits from the size of the ring.

use super::{
    control::Control,
    fresh::Fresh,
    intake::{Intake, Pending},
    record::Logged,
    replicas::Replicas,
};
use holdfast_types::BLOCK_BYTES;
use holdfast_wal::{Config, EntryId, Ring, Start, Wal};

/// A WAL without indexes is read in full at restart, so its unapplied limit is capped at the ring
/// size divided by this value.
const RING_PER_UNAPPLIED: u64 = 4;
/// Unsettled records must fit in the ring twice so that they can be carried forward. Otherwise
/// nothing after them could ever be logged.
const RING_PER_UNSETTLED: u64 = 2;

/// Limits on the amount of unapplied data.
#[derive(Debug)]
pub(super) struct Limits {
    /// The effective limit: the configured one, capped by the ring size.
    pub(super) unapplied_max: u64,
    /// The usable capacity of an empty ring.
    pub(super) ring_capacity: u64,
    /// The configured limit.
    wanted_max: u64,
}

impl Limits {
    fn of(ring: &Ring, wanted_max: u64) -> Self {
        let ring_capacity = ring_capacity(ring.config);
        let most = match ring.indexed {
            true => ring_capacity,
            false => ring.config.ring_bytes() / RING_PER_UNAPPLIED,
        };
        Self { unapplied_max: wanted_max.min(most), ring_capacity, wanted_max }
    }

    /// Returns the limit on unsettled data, which must fit in the ring twice.
    pub(super) fn unsettled_max(&self) -> u64 {
        self.ring_capacity / RING_PER_UNSETTLED
    }
}

/// Returns the capacity of an empty ring as [`Wal::free_bytes`] counts it. One segment is reserved,
/// and each segment may waste a tail that is too short for the next record.
fn ring_capacity(config: Config) -> u64 {
    let lost = (BLOCK_BYTES + holdfast_types::RECORD_BYTES_MAX) as u64;
    let kept_back = config.segment();
    (u64::from(config.segments) * (config.segment() - lost)).saturating_sub(kept_back)
}

/// The WAL and all writes that are not yet durable.
pub(super) struct Journal {
    pub(super) wal: Wal,
    pub(super) intake: Intake,
    pub(super) fresh: Fresh,
    limits: Limits,
}

impl Journal {
    pub(super) fn new(wal: Wal, intake: Intake, unapplied_bytes_max: u64) -> Self {
        let limits = Limits::of(wal.ring(), unapplied_bytes_max);
        Self { wal, intake, fresh: Fresh::default(), limits }
    }

    pub(super) fn limits(&self) -> &Limits {
        &self.limits
    }

    #[cfg(test)]
    pub(super) fn limits_mut(&mut self) -> &mut Limits {
        &mut self.limits
    }

    pub(super) fn ring_used(&self) -> u64 {
        self.limits.ring_capacity.saturating_sub(self.wal.free_bytes())
    }

    /// Whether no write is queued or in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.intake.is_empty() && self.fresh.is_empty() && self.wal.is_idle()
    }

    /// Switches the WAL to another ring and recomputes the limits.
    pub(super) fn move_to(&mut self, ring: Ring, start: &Start, flushes: bool) {
        self.wal.move_to(ring, start);
        self.wal.set_flushing(flushes);
        self.limits = Limits::of(self.wal.ring(), self.limits.wanted_max);
    }

    /// Restarts a damaged WAL empty at `start`.
    pub(super) fn restart(&mut self, start: &Start) {
        self.wal.restart(start);
        self.intake.forget_entries(self.intake.entries_since_cut());
    }

    /// Processes newly durable entries in order. Stops at a control entry and returns it, and the
    /// caller handles it and calls again. `upto` is the last entry below the apply pass's cut.
    #[must_use]
    pub(super) fn take_durable(
        &mut self,
        replicas: &mut Replicas,
        upto: EntryId,
    ) -> Option<Control> {
        let durable = self.wal.durable();
        while let Some((entry, pending)) = self.intake.pop_durable(durable) {
            let above_cut = entry > upto;
            match pending {
                Pending::Record { volume, lsn, committed } => {
                    replicas.commit_durable(volume, committed, above_cut);
                    replicas.record_durable(volume, lsn, entry);
                }
                Pending::Carried { volume, lsn, of, payload_at, committed } => {
                    replicas.commit_durable(volume, committed, above_cut);
                    replicas.carried_durable(volume, lsn, of, Logged { entry, payload_at });
                }
                Pending::Note { volume, committed } => {
                    replicas.commit_durable(volume, committed, above_cut);
                }
                Pending::Control(control) => return Some(control),
            }
        }
        None
    }
}
