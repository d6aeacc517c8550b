//! The clients' normal latency on one disk, against which a feedback loop judges its own effect.
//!
//! Engines report latency relative to its lowest recent value, which a noisy disk rarely reaches.
//! Whatever they report while the loop is at its minimum has other causes, and counts as normal.

/// The number of ticks for which the loop must be at its minimum before a report counts as normal.
/// A report covers the last two ticks.
const SETTLED_TICKS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct ReferenceLatency {
    /// The normal slowdown, in percent above the lowest latency.
    excess_percent: u64,
    ticks_at_minimum: u32,
}

impl ReferenceLatency {
    /// Takes the slowdown of one tick, and returns it as a percentage of the normal latency.
    pub(super) fn compare(&mut self, slowdown_percent: u64, is_at_minimum: bool) -> u64 {
        self.ticks_at_minimum =
            if is_at_minimum { SETTLED_TICKS.min(self.ticks_at_minimum + 1) } else { 0 };
        let (found, normal) = (slowdown_percent.max(100), 100 + self.excess_percent);
        if found < normal {
            self.excess_percent -= (normal - found).div_ceil(8);
        } else if self.ticks_at_minimum == SETTLED_TICKS {
            // The step is bounded, so that a single stall does not become the baseline.
            self.excess_percent += ((found - normal) / 2).min(normal / 4);
        }
        found * 100 / (100 + self.excess_percent)
    }
}
