//! Fair shares of a disk. The WAL and the device serve requests in arrival order, so a volume's
//! throughput is proportional to its queue depth, and its latency grows with the total depth. A
//! share is therefore a limit on depth: relative to its weight, no volume may have a deeper queue
//! than the lightest busy one. If that volume is very light, the disk would be underused. The limit
//! therefore has a floor, which rises for as long as that volume does not slow down.

use super::{PROBE_EVERY_MS, PROBE_MS, reference::ReferenceLatency};
use holdfast_types::{IdMap, Qos, StripeId};
use holdfast_wire::{ClientLoad, REQUEST_DEPTH};
use std::ops::RangeInclusive;

/// The range of the *floor*: the queue depth that a volume is allowed when it competes with a
/// volume of equal weight at queue depth 1. With a higher floor, weights would have no effect at
/// ordinary queue depths.
const FLOOR: RangeInclusive<u64> = 2 * REQUEST_DEPTH as u64..=32 * REQUEST_DEPTH as u64;
/// The floor rises by one request per tick while the lightest volume's latency is within this
/// percentage of its normal latency, and is halved otherwise.
const SLOWDOWN_MAX_PERCENT: u64 = 115;
/// The floor is at least the depth of the apply passes divided by this. Every request queues behind
/// those, so a lower floor would starve one volume and hardly help the other.
const APPLY_DEPTH_DIVISOR: u64 = 4;
/// A volume is limited only if it exceeds its share by more than this. Similar volumes would
/// otherwise limit each other because of noise.
const TOLERANCE_PERCENT: u64 = 125;
/// Clients that together wait for the disk for less than a tenth of the time count proportionally
/// less. Their few samples are noisy, and a slowdown costs them little.
const QUIET_DEPTH: u64 = REQUEST_DEPTH as u64 / 10;
/// A volume limits others for this long after its report. A busy engine reports at least once a tick.
pub(super) const BUSY_MS: u64 = 250;
/// A report is forgotten after this long.
const REPORT_MS: u64 = 1000;

#[derive(Clone, Copy, Debug)]
struct Report {
    load: ClientLoad,
    at_ms: u64,
}

/// The limit that one volume imposes on the others: `depth` for every `weight` units of their
/// weight.
#[derive(Clone, Copy, Debug)]
struct Allowance {
    depth: u64,
    weight: u64,
}

impl Allowance {
    /// A mostly idle volume loses little time to other volumes, so it allows them a greater depth.
    fn of(load: ClientLoad, floor: u64) -> Option<Self> {
        let busy = u64::from(load.depth.min(REQUEST_DEPTH));
        let least = (floor * u64::from(REQUEST_DEPTH)).checked_div(busy)?;
        Some(Self { depth: least.max(load.depth.into()), weight: load.weight.max(1).into() })
    }

    fn for_weight(self, weight: u32) -> u64 {
        self.depth * u64::from(weight) / self.weight
    }

    fn is_below(self, other: Self) -> bool {
        self.depth * other.weight < other.depth * self.weight
    }
}

/// The latest report of each volume that uses the disk.
#[derive(Debug, Default)]
pub(super) struct FairShares {
    reports: IdMap<StripeId, Report>,
    /// The busy volume that imposes the tightest limit on the others.
    lightest: Option<(StripeId, Allowance)>,
    /// How far the floor has risen above its minimum.
    floor_raised: u64,
    /// When the floor last returned to its minimum for a probe, or for lack of a second volume.
    floor_reset_ms: u64,
    reference: ReferenceLatency,
    /// The requests that apply passes keep in flight without regard to the WAL.
    pub(super) apply_depth: u64,
}

impl FairShares {
    pub(super) fn is_empty(&self) -> bool {
        self.reports.is_empty()
    }

    /// Returns the number of volumes that have reported a load in the last second.
    pub(super) fn len(&self) -> usize {
        self.reports.len()
    }

    /// Returns the weight that a volume has reported, or the default.
    pub(super) fn weight(&self, stripe: StripeId) -> u32 {
        self.reports.get(&stripe).map_or(Qos::default().weight, |report| report.load.weight)
    }

    /// Records a volume's load, and returns the limit on its depth if it needs one.
    pub(super) fn report(
        &mut self,
        stripe: StripeId,
        load: ClientLoad,
        now_ms: u64,
    ) -> Option<u32> {
        self.reports.insert(stripe, Report { load, at_ms: now_ms });
        match self.lightest {
            Some((lightest, _)) if lightest == stripe => self.find_lightest(now_ms),
            lightest => self.lightest = self.lighter(lightest, stripe, load),
        }
        let share = self.lightest?.1.for_weight(load.weight.max(1));
        let is_over = u64::from(load.depth) * 100 > share.saturating_mul(TOLERANCE_PERCENT);
        u32::try_from(share).ok().filter(|_| is_over)
    }

    /// Forgets old reports, and takes one step of the floor's feedback loop.
    pub(super) fn tick(&mut self, now_ms: u64) {
        self.reports.retain(|_, report| now_ms < report.at_ms + REPORT_MS);
        if self.reports.len() < 2 || now_ms >= self.floor_reset_ms + PROBE_EVERY_MS {
            self.floor_reset_ms = now_ms;
        }
        let lightest = self.lightest.and_then(|(stripe, _)| self.reports.get(&stripe));
        let is_at_minimum = self.floor_raised == 0;
        let slowdown = lightest
            .map(|it| self.reference.compare(it.load.slowdown_percent.into(), is_at_minimum));
        self.floor_raised = match slowdown {
            _ if now_ms < self.floor_reset_ms + PROBE_MS => 0,
            Some(percent) if percent <= SLOWDOWN_MAX_PERCENT => {
                self.floor_raised + u64::from(REQUEST_DEPTH)
            }
            _ => self.floor_raised / 2,
        }
        .min(FLOOR.end() - FLOOR.start());
        self.find_lightest(now_ms);
    }

    fn find_lightest(&mut self, now_ms: u64) {
        let busy = self.reports.iter().filter(|(_, report)| now_ms < report.at_ms + BUSY_MS);
        self.lightest = busy.fold(None, |best, (stripe, it)| self.lighter(best, *stripe, it.load));
    }

    fn lighter(
        &self,
        best: Option<(StripeId, Allowance)>,
        stripe: StripeId,
        load: ClientLoad,
    ) -> Option<(StripeId, Allowance)> {
        let is_lighter = |it: &Allowance| best.is_none_or(|(_, best)| it.is_below(best));
        let beside_passes = self.apply_depth * u64::from(REQUEST_DEPTH) / APPLY_DEPTH_DIVISOR;
        let floor = (FLOOR.start() + self.floor_raised).max(beside_passes).min(*FLOOR.end());
        let allowance = Allowance::of(load, floor);
        allowance.filter(is_lighter).map(|it| (stripe, it)).or(best)
    }

    /// Returns the mean slowdown of the volumes that have clients, each weighted by the part of the
    /// time for which it waits for the disk.
    pub(super) fn slowdown_percent(&self) -> Option<u64> {
        let (mut sum, mut weights) = (0, 0);
        for Report { load, .. } in self.reports.values() {
            let busy = u64::from(load.depth.min(REQUEST_DEPTH));
            sum += busy * u64::from(load.slowdown_percent.saturating_sub(100));
            weights += busy;
        }
        (weights > 0).then(|| 100 + sum / weights.max(QUIET_DEPTH))
    }
}
