//! How long clients waited for their answers, as counters that only grow. The engine reads no clock for it: requests say when they
//! came, and every turn begins with the time.

use std::time::Duration;

/// Upper bounds of the classes in microseconds: from what a device in memory takes to what clients give up on.
pub const BOUNDS_US: [u64; 15] = [
    50, 100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000,
    5_000_000, 30_000_000,
];

/// A histogram of request latencies. Its counters only increase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// How many answers took at most as long as the bound in the same place, and longer than the one before; the last ones
    /// took longer than all bounds.
    pub counts: [u64; BOUNDS_US.len() + 1],
    /// What all of them took together, in microseconds.
    pub sum_us: u64,
}

/// Those of a volume, by what was asked for.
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

    /// How many there were.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_counts_where_its_bound_is_the_first_that_holds_it() {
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
