//! The WAL, with all that is on its way to stable storage: entries (`intake`), data in fresh slots
//! (`fresh`), and how much of both its ring allows.

use super::{
    control::Control,
    fresh::Fresh,
    intake::{Intake, Pending},
    record::Logged,
    replicas::Replicas,
};
use holdfast_types::BLOCK_BYTES;
use holdfast_wal::{Config, EntryId, Ring, Start, Wal};

/// A log without indexes is read whole at a restart: there the unapplied limit is this part of
/// the ring at most.
const RING_PER_UNAPPLIED: u64 = 4;
/// What is unsettled has to fit into the ring twice, or nothing behind it would ever be logged.
const RING_PER_UNSETTLED: u64 = 2;

/// What may be unapplied.
#[derive(Debug)]
pub(super) struct Limits {
    /// The limit in force: the option's, or what the ring allows.
    pub(super) unapplied_max: u64,
    /// What the WAL takes when nothing in it is needed.
    pub(super) ring_capacity: u64,
    /// The option's.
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

    /// What may be unsettled, since it has to fit into the ring a second time.
    pub(super) fn unsettled_max(&self) -> u64 {
        self.ring_capacity / RING_PER_UNSETTLED
    }
}

/// What an empty ring takes, as [`Wal::free_bytes`] counts: a segment is kept
/// back, and each may lose the rest that its last record does not fit.
fn ring_capacity(config: Config) -> u64 {
    let lost = (BLOCK_BYTES + holdfast_types::RECORD_BYTES_MAX) as u64;
    let kept_back = config.segment();
    (u64::from(config.segments) * (config.segment() - lost)).saturating_sub(kept_back)
}

/// See the module's documentation.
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

    /// Whether nothing is on its way.
    pub(super) fn is_idle(&self) -> bool {
        self.intake.is_empty() && self.fresh.is_empty() && self.wal.is_idle()
    }

    /// The log goes on in another ring, and the limits follow it.
    pub(super) fn move_to(&mut self, ring: Ring, start: &Start, flushes: bool) {
        self.wal.move_to(ring, start);
        self.wal.set_flushing(flushes);
        self.limits = Limits::of(self.wal.ring(), self.limits.wanted_max);
    }

    /// A damaged log begins again at `start`, with nothing in it.
    pub(super) fn restart(&mut self, start: &Start) {
        self.wal.restart(start);
        self.intake.forget_entries(self.intake.entries_since_cut());
    }

    /// Takes up what the WAL has made durable, in order, as far as the next control: that is for
    /// the caller, who asks again then. `upto`: the entries below the round's cut.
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
