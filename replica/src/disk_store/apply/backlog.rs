//! Decides how much of the log the next apply pass covers, and how large a backlog writers may keep
//! (ADR 0136).
//!
//! - A pass frees its part of the log only at its end, and a crash repeats it. A large backlog is
//!   therefore applied in *steps*, each of which is a pass over the oldest part of the log.
//! - A large backlog merges more writes, but is read back. Under a sustained load of large writes that
//!   hardly merge, passes therefore keep it *in the cache*, unless that slows the writers down.

use crate::disk_store::{apply::throttle::UNPACED_BYTES_MAX, token::IoPurpose};
use holdfast_types::BLOCK_BYTES;

/// A pass covers at most this part of the log. Smaller steps would merge fewer writes.
const STEP_OF_LOG: f64 = 0.25;
/// It also covers at most this part of the free space, so that a crash at its end leaves the rest.
const STEP_OF_FREE: f64 = 0.5;

/// A load is sustained once passes run beside the writers for this percentage of the time. They need
/// not hurry for that, because the clients or another replica may set a rate that they keep up with.
const SUSTAINED_PERCENT: u64 = 50;
/// The load of a cached backlog counts as sustained down to this percentage. Its passes read nothing.
const STILL_SUSTAINED_PERCENT: u64 = 33;
/// Writes count as large from this mean number of blocks. Smaller ones are limited by requests, of
/// which reading back takes few.
const LARGE_BLOCKS: u64 = 3;
/// Writes hardly merge if a pass stores at least this percentage of their payload.
const UNMERGED_PERCENT: u64 = 75;
/// A pass relies on the log if it reads at least this percentage of the payload back.
const READ_BACK_PERCENT: u64 = 25;
/// The limit on the charge, as a multiple of the cache. A pass evicts as it goes, so only half of the
/// charge is cached at a time.
const LIMIT_PER_CACHE_BYTE: u64 = 2;
/// While the backlog shrinks towards the cache, the limit is this percentage of it. A pass then admits
/// about three quarters of what it applies.
const SHRINKING_PERCENT: u64 = 190;
/// The rate with a cached backlog is measured over at least this many ticks.
const TRIAL_TICKS: u64 = 50;
/// A measurement is slow below this percentage of the rate with a large backlog.
const KEPT_PERCENT: u64 = 95;
/// The trial fails after this many slow measurements in a row. A single one may include the end of
/// the shrinking, or a change of the load.
const SLOW_MEASUREMENTS: u32 = 3;
/// A trial that has failed is repeated after this long. A cached backlog also grows again after this
/// long, because only a large one shows whether the writes have begun to merge.
const RETRY_MS: u64 = 30 * 60_000;

/// What the writers and the disk did between the ends of two passes.
#[derive(Clone, Copy, Debug, Default)]
struct PassCost {
    ticks: u64,
    /// The ticks at which a pass ran beside writers.
    applying_ticks: u64,
    /// The ticks at which records waited for the pass.
    paced_ticks: u64,
    writes: u64,
    payload_bytes: u64,
    read_bytes: u64,
    written_bytes: u64,
}

impl PassCost {
    fn suits_the_cache(self) -> bool {
        self.writes > 0
            && self.payload_bytes >= self.writes * LARGE_BLOCKS * BLOCK_BYTES as u64
            && self.written_bytes * 100 >= self.payload_bytes * UNMERGED_PERCENT
    }

    fn reads_back(self) -> bool {
        self.read_bytes * 100 >= self.payload_bytes * READ_BACK_PERCENT
    }

    fn bytes_per_tick(self) -> u64 {
        self.payload_bytes / self.ticks.max(1)
    }

    /// Whether this store held the writers below the given rate. A low rate alone is no evidence,
    /// because the clients or the slowest replica set it for all replicas.
    fn has_paced_below(self, bytes_per_tick: u64) -> bool {
        self.paced_ticks * 2 >= self.ticks
            && self.bytes_per_tick() * 100 < bytes_per_tick * KEPT_PERCENT
    }
}

#[derive(Clone, Copy, Debug)]
enum Mode {
    /// The backlog may fill the log, and does so at least until the given time.
    WriteBack { until_ms: u64 },
    /// The backlog shrinks to the cache, or is within it.
    Cached {
        /// The limit on the charge for the running pass.
        limit: u64,
        /// The rate of the last pass with a large backlog.
        bytes_per_tick_before: u64,
        /// The number of slow measurements since the last one that was not.
        slow: u32,
        until_ms: u64,
    },
}

/// The size of a disk store's backlog.
#[derive(Debug)]
pub(crate) struct Backlog {
    mode: Mode,
    /// The limit on the charge that keeps the backlog in the cache.
    cached_limit: u64,
    cost: PassCost,
}

impl Backlog {
    pub(super) fn new(cache_bytes: u64) -> Self {
        Self {
            mode: Mode::WriteBack { until_ms: 0 },
            cached_limit: cache_bytes.saturating_mul(LIMIT_PER_CACHE_BYTE),
            cost: PassCost::default(),
        }
    }

    /// Returns the limit on the charge by which writers are paced. Credits follow `unapplied_max`.
    pub(super) fn limit(&self, unapplied_max: u64) -> u64 {
        match self.mode {
            Mode::WriteBack { .. } => unapplied_max,
            Mode::Cached { limit, .. } => limit.min(unapplied_max),
        }
    }

    /// Plans a pass that starts with this `usage` of the log, and this `charge`. Returns the fraction
    /// of the backlog that it should cover, if it is a step.
    pub(super) fn begin_pass(&mut self, usage: f64, charge: u64) -> Option<f64> {
        if let Mode::Cached { limit, .. } = &mut self.mode {
            *limit = self.cached_limit.max(charge / 100 * SHRINKING_PERCENT);
        }
        let step = STEP_OF_LOG.min((1.0 - usage).max(0.0) * STEP_OF_FREE);
        (step < usage).then(|| step / usage)
    }

    /// Whether the backlog is on its way into the cache.
    pub(super) fn is_shrinking(&self) -> bool {
        matches!(self.mode, Mode::Cached { limit, .. } if limit > self.cached_limit)
    }

    pub(super) fn count_writes(&mut self, (writes, blocks): (u64, u64)) {
        self.cost.writes += writes;
        self.cost.payload_bytes += blocks * BLOCK_BYTES as u64;
    }

    #[inline]
    pub(crate) fn count_io(&mut self, purpose: IoPurpose, bytes: usize) {
        match purpose {
            IoPurpose::ApplyRead | IoPurpose::Readback => self.cost.read_bytes += bytes as u64,
            IoPurpose::ApplyWrite | IoPurpose::ReadbackWrite => {
                self.cost.written_bytes += bytes as u64
            }
            _ => {}
        }
    }

    /// `is_applying` says whether a pass runs beside writers.
    pub(crate) fn tick(&mut self, is_applying: bool, is_paced: bool) {
        self.cost.ticks += 1;
        self.cost.paced_ticks += u64::from(is_paced);
        self.cost.applying_ticks += u64::from(is_applying);
        // A burst after a lull must find the whole log.
        if self.cost.ticks >= TRIAL_TICKS && self.is_cached() && !self.is_sustained() {
            self.mode = Mode::WriteBack { until_ms: 0 };
        }
    }

    fn is_sustained(&self) -> bool {
        let percent = if self.is_cached() { STILL_SUSTAINED_PERCENT } else { SUSTAINED_PERCENT };
        self.cost.applying_ticks * 100 >= self.cost.ticks * percent
    }

    pub(super) fn is_cached(&self) -> bool {
        matches!(self.mode, Mode::Cached { .. })
    }

    /// Chooses the size of the backlog by the cost of the passes that have ended.
    pub(super) fn end_pass(&mut self, now_ms: u64) {
        let cost = self.cost;
        if self.is_cached() && cost.ticks < TRIAL_TICKS {
            return;
        }
        let suits_the_cache = self.is_sustained() && cost.suits_the_cache();
        self.cost = PassCost::default();
        let can_shrink = self.cached_limit > UNPACED_BYTES_MAX;
        self.mode = match self.mode {
            Mode::WriteBack { until_ms }
                if now_ms >= until_ms && can_shrink && suits_the_cache && cost.reads_back() =>
            {
                let (bytes_per_tick_before, until_ms) = (cost.bytes_per_tick(), now_ms + RETRY_MS);
                Mode::Cached { limit: u64::MAX, bytes_per_tick_before, slow: 0, until_ms }
            }
            Mode::Cached { until_ms, .. } if now_ms >= until_ms || !suits_the_cache => {
                Mode::WriteBack { until_ms: 0 }
            }
            Mode::Cached { limit, bytes_per_tick_before, slow, until_ms } => {
                let is_slow = !self.is_shrinking() && cost.has_paced_below(bytes_per_tick_before);
                match if is_slow { slow + 1 } else { 0 } {
                    SLOW_MEASUREMENTS => Mode::WriteBack { until_ms: now_ms + RETRY_MS },
                    slow => Mode::Cached { limit, bytes_per_tick_before, slow, until_ms },
                }
            }
            mode => mode,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Runs a pass over 16 MiB in writes of 16 KiB, which are read back unless they are cached.
    fn pass(backlog: &mut Backlog, charge_mib: u64, ticks: u64, tick: impl Fn(&mut Backlog)) {
        backlog.begin_pass(0.4, charge_mib * MIB);
        backlog.count_writes((1024, 4096));
        backlog.count_io(IoPurpose::ApplyWrite, 16 << 20);
        backlog.count_io(IoPurpose::ApplyRead, if backlog.is_cached() { 0 } else { 16 << 20 });
        (0..ticks).for_each(|_| tick(backlog));
        backlog.end_pass(0);
    }

    #[test]
    fn a_backlog_enters_the_cache_when_passes_run_half_of_the_time_and_stays_down_to_a_third() {
        let mut backlog = Backlog::new(64 * MIB);
        for (percent, is_cached) in [(45, false), (55, true), (40, true), (30, false), (40, false)]
        {
            pass(&mut backlog, 40, 100, |it| it.tick(it.cost.ticks < percent, false));
            assert_eq!(backlog.is_cached(), is_cached, "{percent}");
        }
    }

    #[test]
    fn a_backlog_leaves_the_cache_only_if_it_keeps_pacing_writers_to_a_lower_rate() {
        // The charge in MiB, the ticks for the same writes, and whether the writers are paced.
        let (shrinking, as_fast) = ((200, 130, true), (40, 102, true));
        let (slow, slow_elsewhere) = ((40, 130, true), (40, 130, false));
        for (third, stays) in
            [(shrinking, true), (as_fast, true), (slow_elsewhere, true), (slow, false)]
        {
            let mut backlog = Backlog::new(64 * MIB);
            for (charge_mib, ticks, is_paced) in [(200, 100, true), slow, slow, third] {
                pass(&mut backlog, charge_mib, ticks, |it| it.tick(true, is_paced));
            }
            assert_eq!(backlog.is_cached(), stays, "{third:?}");
        }
    }
}
