//! A machine's clock: its own offset, and a rate that is off by a bounded amount.
//! It shows whole milliseconds and never goes back while the machine is up.

use crate::rng::SimRng;

/// The maximum clock drift in parts per million, which is the most that time synchronisation may
/// slew a clock (adjtimex(2)). A node's clock is not slewed, and quartz stays within 100 ppm. But
/// nodes of the first release use a slewed clock, and leases must be safe with them too.
pub const DRIFT_PPM_MAX: u64 = 100_000;
/// The maximum initial offset between clocks. Each clock counts from its machine's boot.
const OFFSET_MS_MAX: u64 = 10_000_000;

/// The clock of one machine.
#[derive(Clone, Copy, Debug)]
pub struct SimClock {
    /// The clock's reading at simulated time `since_ns`.
    shown_ns: u64,
    since_ns: u64,
    /// The nanoseconds that the clock advances per million simulated nanoseconds.
    rate: u64,
}

impl SimClock {
    /// A clock that began at simulated time `now_ns`, as after a boot.
    #[must_use]
    pub fn draw(rng: &mut SimRng, now_ns: u64) -> Self {
        let shown_ns = rng.within(0..OFFSET_MS_MAX * 1_000_000);
        // Only the two extreme rates are drawn, because they are the worst case.
        let rate = 1_000_000 - DRIFT_PPM_MAX + 2 * DRIFT_PPM_MAX * rng.within(0..2);
        Self { shown_ns, since_ns: now_ns, rate }
    }

    /// Returns the reading in milliseconds at simulated time `now_ns`.
    #[must_use]
    pub fn ms(&self, now_ns: u64) -> u64 {
        self.ns(now_ns) / 1_000_000
    }

    /// Returns the reading in nanoseconds at simulated time `now_ns`.
    #[must_use]
    pub fn ns(&self, now_ns: u64) -> u64 {
        let passed = u128::from(now_ns.saturating_sub(self.since_ns)) * u128::from(self.rate);
        self.shown_ns + (passed / 1_000_000) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn clocks_drift_apart_by_no_more_than_the_bound() {
        let mut rng = SimRng::new(1);
        let (start, hour) = (5_000_000_000, 3_600_000_000_000);
        let most = hour * DRIFT_PPM_MAX / 1_000_000;
        let clocks = (0..100).map(|_| SimClock::draw(&mut rng, start));
        let passed = clocks.map(|clock| clock.ns(start + hour) - clock.ns(start));
        let passed: BTreeSet<_> = passed.collect();
        assert_eq!(passed, BTreeSet::from([hour - most, hour + most]));
    }
}
