//! Measures the depth and the latency of a volume's client requests.
//!
//! Both follow from the integral of the depth over time (Little's law), which advances once per
//! turn. Latency counts from the start of a request, so it excludes the engine's own throttling.

use holdfast_wire::REQUEST_DEPTH;
use std::time::Instant;

const MS: u64 = 1_000_000;
/// The interval between the reports of a busy volume. It bounds how long other volumes can slow
/// down a new client.
const REPORT_NS: u64 = 10 * MS;
/// The interval for a volume that is mostly idle, whose reports would outnumber its requests.
const QUIET_REPORT_NS: u64 = 200 * MS;
/// The depth below which a volume counts as mostly idle.
const QUIET_DEPTH: u32 = REQUEST_DEPTH / 10;
/// Latency is averaged over at least this long.
const LATENCY_NS: u64 = 100 * MS;
/// The length of a baseline period. The lowest latency is remembered for one to two periods. Disks
/// pause their background work more often than that, and a lasting change of the workload becomes
/// the new baseline.
const BASELINE_NS: u64 = 15_000 * MS;

#[derive(Clone, Copy, Debug)]
pub(super) enum Direction {
    Read,
    Write,
}

/// The load during one report interval.
#[derive(Clone, Copy, Debug)]
pub(super) struct LoadSample {
    /// The mean depth, including the requests that waited for a share.
    pub(super) depth: u32,
    /// The part of `depth` that is due to writes.
    pub(super) write_depth: u32,
    pub(super) slowdown_percent: u32,
}

/// The requests of one direction.
#[derive(Debug, Default)]
struct Flow {
    depth: u32,
    /// The integral of `depth` over the report interval, in depth times nanoseconds.
    area: u64,
    /// The same for the requests that waited for a share.
    waiting_area: u64,
    /// The integral of `depth` over the latency interval. The next field is the total depth of the
    /// requests that ended in that interval.
    latency_area: u64,
    ended: u64,
    /// The lowest latency of the current and of the previous baseline period.
    lowest_ns: [Option<u64>; 2],
}

impl Flow {
    /// Ends a latency interval. Returns its latency as a percentage of the lowest, and the depth of
    /// the requests that ended in it.
    fn take_slowdown(&mut self) -> Option<(u64, u64)> {
        let latency_ns = self.latency_area.checked_div(self.ended)?.max(1);
        self.latency_area = 0;
        self.lowest_ns[0] = Some(self.lowest_ns[0].map_or(latency_ns, |it| it.min(latency_ns)));
        let percent =
            latency_ns.saturating_mul(100) / self.lowest_ns.into_iter().flatten().min()?;
        Some((percent.min(u32::MAX.into()), std::mem::take(&mut self.ended)))
    }
}

#[derive(Debug, Default)]
pub(super) struct LoadMeter {
    now: Option<Instant>,
    /// Indexed by [`Direction`].
    flows: [Flow; 2],
    /// The time since the report interval, the latency interval and the baseline period began.
    report_ns: u64,
    latency_ns: u64,
    baseline_ns: u64,
    /// The time since the last report.
    silent_ns: u64,
    slowdown_percent: u32,
}

impl LoadMeter {
    pub(super) fn now(&self) -> Option<Instant> {
        self.now
    }

    /// Returns the depth of the requests in flight.
    pub(super) fn depth(&self) -> u32 {
        self.flows[0].depth + self.flows[1].depth
    }

    pub(super) fn started(&mut self, direction: Direction, depth: u32) {
        self.flows[direction as usize].depth += depth;
    }

    pub(super) fn ended(&mut self, direction: Direction, depth: u32) {
        let flow = &mut self.flows[direction as usize];
        flow.depth -= depth;
        flow.ended += u64::from(depth);
    }

    /// Integrates up to `now`, and returns the nanoseconds since the last call. The depth
    /// `waiting` has waited for a share meanwhile.
    #[inline]
    pub(super) fn advance(&mut self, now: Instant, waiting: Option<(Direction, u64)>) -> u64 {
        let before = self.now.replace(now).unwrap_or(now);
        let ns = now.saturating_duration_since(before).as_nanos() as u64;
        for flow in &mut self.flows {
            flow.area = flow.area.saturating_add(ns.saturating_mul(flow.depth.into()));
        }
        if let Some((direction, depth)) = waiting {
            let area = &mut self.flows[direction as usize].waiting_area;
            *area = area.saturating_add(ns.saturating_mul(depth));
        }
        self.report_ns += ns;
        ns
    }

    pub(super) fn is_due(&self) -> bool {
        self.report_ns >= REPORT_NS
    }

    /// Ends the report interval. Returns its load if that is worth a report, or if one is `needed`.
    pub(super) fn take_sample(&mut self, needed: bool) -> Option<LoadSample> {
        let ns = std::mem::take(&mut self.report_ns);
        let [reads, writes] = self.flows.each_mut().map(|flow| {
            flow.latency_area = flow.latency_area.saturating_add(flow.area);
            u128::from(std::mem::take(&mut flow.area))
                + u128::from(std::mem::take(&mut flow.waiting_area))
        });
        self.measure_latency(ns);
        let mean = |area: u128| u32::try_from(area.div_ceil(ns.into())).unwrap_or(u32::MAX);
        let (depth, write_depth) = (mean(reads + writes), mean(writes));
        self.silent_ns += ns;
        let is_worth = depth >= QUIET_DEPTH || depth > 0 && self.silent_ns >= QUIET_REPORT_NS;
        (is_worth || needed).then(|| {
            self.silent_ns = 0;
            LoadSample { depth, write_depth, slowdown_percent: self.slowdown_percent }
        })
    }

    fn measure_latency(&mut self, ns: u64) {
        self.baseline_ns += ns;
        if self.baseline_ns >= BASELINE_NS {
            self.baseline_ns = 0;
            self.flows.iter_mut().for_each(|flow| flow.lowest_ns = [None, flow.lowest_ns[0]]);
        }
        self.latency_ns += ns;
        if self.latency_ns >= LATENCY_NS {
            self.latency_ns = 0;
            let (mut sum, mut all) = (0_u128, 0_u128);
            for (percent, ended) in self.flows.iter_mut().filter_map(Flow::take_slowdown) {
                sum += u128::from(percent) * u128::from(ended);
                all += u128::from(ended);
            }
            self.slowdown_percent =
                sum.checked_div(all).map_or(self.slowdown_percent, |it| it as u32);
        }
    }
}
