//! Request latency histograms. The engine reads no clock for them: each request carries its arrival
//! time, and each turn starts with a tick.

use std::time::Duration;

/// The upper bounds of the buckets in microseconds, from the latency of a RAM disk to a typical
/// client timeout.
pub const BOUNDS_US: [u64; 15] = [
    50, 100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000,
    5_000_000, 30_000_000,
];

/// A histogram of request latencies. Its counters only increase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// The number of requests per bucket, not cumulative. Bucket `i` ends at `BOUNDS_US[i]`
    /// inclusive, and the last bucket has no upper bound.
    pub counts: [u64; BOUNDS_US.len() + 1],
    /// The sum of all latencies in microseconds.
    pub sum_us: u64,
}

/// A volume's latency histograms by request type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latencies {
    /// Reads answered with data.
    pub reads: Histogram,
    /// Writes acknowledged.
    pub writes: Histogram,
    /// Flushes answered.
    pub flushes: Histogram,
}

impl Histogram {
    pub(super) fn note(&mut self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.counts[BOUNDS_US.partition_point(|bound| *bound < us)] += 1;
        self.sum_us = self.sum_us.saturating_add(us);
    }

    /// Returns the total number of requests.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_is_counted_in_the_first_bucket_that_fits() {
        let mut histogram = Histogram::default();
        for us in [0, 50, 51, 30_000_000, 30_000_001] {
            histogram.note(Duration::from_micros(us));
        }
        histogram.note(Duration::MAX);
        let mut expected = [0; 16];
        (expected[0], expected[1], expected[14], expected[15]) = (2, 1, 1, 2);
        assert_eq!((histogram.counts, histogram.count()), (expected, 6));
        assert_eq!(histogram.sum_us, u64::MAX);
    }
}
