//! Exponential backoff with jitter. It only computes delays, and the caller does the waiting.

use fastrand::Rng;
use std::time::Duration;

/// A sequence of retry delays that doubles from a first delay up to a maximum.
///
/// Jitter shortens each delay by up to half, so that clients that failed together do not retry
/// together. It never lengthens a delay, so the maximum remains an upper bound.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    failures: u32,
    jitter: Option<Rng>,
}

impl Backoff {
    /// Returns a backoff with random jitter.
    #[must_use]
    pub fn new(first: Duration, max: Duration) -> Self {
        Self { jitter: Some(Rng::new()), ..Self::without_jitter(first, max) }
    }

    /// Returns a backoff for code that the simulator drives, which must be deterministic.
    #[must_use]
    pub const fn without_jitter(first: Duration, max: Duration) -> Self {
        Self { first, max, failures: 0, jitter: None }
    }

    /// Counts a failure and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.first.saturating_mul(2_u32.saturating_pow(self.failures)).min(self.max);
        self.failures = self.failures.saturating_add(1);
        match &mut self.jitter {
            Some(rng) => delay - (delay / 2).mul_f64(rng.f64()),
            None => delay,
        }
    }

    /// Changes the maximum for later delays, for callers whose limit depends on the last error.
    pub fn set_max(&mut self, max: Duration) {
        self.max = max;
    }

    /// Returns the number of failures since the last reset.
    #[must_use]
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Restarts from the first delay, after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const FIRST: Duration = Duration::from_millis(100);
    const MAX: Duration = Duration::from_millis(500);

    #[test]
    fn delays_double_up_to_the_maximum_and_restart_after_a_reset() {
        let mut backoff = Backoff::without_jitter(FIRST, MAX);
        assert_eq!([(); 4].map(|()| backoff.next_delay().as_millis()), [100, 200, 400, 500]);
        assert!((0..100).all(|_| backoff.next_delay() == MAX));
        backoff.reset();
        assert_eq!((backoff.next_delay(), backoff.failures()), (FIRST, 1));
    }

    #[test]
    fn jitter_spreads_clients_within_the_upper_half_of_each_delay() {
        let mut exact = Backoff::without_jitter(FIRST, MAX);
        let mut clients: Vec<_> = (0..100).map(|_| Backoff::new(FIRST, MAX)).collect();
        for _ in 0..40 {
            let limit = exact.next_delay();
            let delays: BTreeSet<_> = clients.iter_mut().map(Backoff::next_delay).collect();
            assert!(delays.iter().all(|delay| (limit / 2..=limit).contains(delay)), "{delays:?}");
            assert!(delays.len() > 90, "{delays:?}");
        }
    }
}
