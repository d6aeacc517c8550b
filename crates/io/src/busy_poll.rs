//! Decides whether a thread busy-polls after a turn (one iteration of its event loop) instead of
//! sleeping (ADR 0036).
//!
//! Sleeping and waking takes about as long as a turn, and one request incurs that several times. A
//! busy thread therefore polls briefly. It does not poll when idle. It also backs off when the CPU
//! is contended, because the scheduler favours a thread that wakes from sleep over one that yields.

use std::time::{Duration, Instant};

/// The number of consecutive closely spaced turns after which a thread counts as busy.
const BUSY_TURNS: u32 = 8;
/// The maximum gap between turns that counts as closely spaced. It covers the time that one
/// database client spends between two commits.
const BUSY_GAP: Duration = Duration::from_millis(2);
/// A yield that takes longer than this has lost a time slice to another thread.
const CONTENDED_YIELD: Duration = Duration::from_micros(600);
/// Each lost time slice adds this multiple of its length to the backoff, which bounds the fraction
/// of time lost.
const SUSPEND_FACTOR: u32 = 100;
/// The maximum backoff for one lost time slice, since the whole process may have been stopped.
const SUSPEND_MAX: Duration = Duration::from_millis(500);
/// The backoff that may accumulate before polling stops, so that occasional preemption does not
/// disable it.
const BACKOFF_ALLOWANCE: Duration = Duration::from_secs(2);

/// The busy-poll policy of one thread, such as a shard.
#[derive(Debug)]
pub struct BusyPoll {
    length: Duration,
    last_turn: Instant,
    last_poll: Instant,
    rapid_turns: u32,
    /// The time at which the accumulated backoff ends.
    suspended_until: Instant,
}

impl BusyPoll {
    /// Creates a policy that polls for `length` at a time. Zero disables polling.
    #[must_use]
    pub fn new(length: Duration, now: Instant) -> Self {
        Self { length, last_turn: now, last_poll: now, rapid_turns: 0, suspended_until: now }
    }

    /// Records the end of a turn. Returns whether to start polling.
    pub fn should_start(&mut self, now: Instant) -> bool {
        let is_rapid = now - self.last_turn < BUSY_GAP;
        self.rapid_turns = if is_rapid { BUSY_TURNS.min(self.rapid_turns + 1) } else { 0 };
        (self.last_turn, self.last_poll) = (now, now);
        !self.length.is_zero()
            && self.rapid_turns == BUSY_TURNS
            && self.suspended_until <= now + BACKOFF_ALLOWANCE
    }

    /// Records the return from a yield. Returns whether to keep polling.
    pub fn should_continue(&mut self, now: Instant) -> bool {
        let yield_time = now - std::mem::replace(&mut self.last_poll, now);
        if yield_time > CONTENDED_YIELD {
            self.suspended_until =
                self.suspended_until.max(now) + SUSPEND_MAX.min(yield_time * SUSPEND_FACTOR);
        }
        yield_time <= CONTENDED_YIELD && now - self.last_turn < self.length
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: Duration = Duration::from_micros(1);

    /// Returns the fraction of time spent polling in vain over `turns` turns. Each poll takes
    /// `look`, and new work arrives `gap` after polling stops.
    fn share_awake(length: Duration, turns: u32, gap: Duration, look: Duration) -> f64 {
        let start = Instant::now();
        let (mut busy_poll, mut now, mut awake) =
            (BusyPoll::new(length, start), start, Duration::ZERO);
        for _ in 0..turns {
            now += gap;
            let mut looks = busy_poll.should_start(now);
            while looks {
                (now, awake) = (now + look, awake + look);
                looks = busy_poll.should_continue(now);
            }
        }
        awake.div_duration_f64(now - start)
    }

    #[test]
    fn only_a_busy_shard_polls_and_only_for_the_configured_time() {
        assert!((0.24..0.25).contains(&share_awake(50 * US, 1000, 150 * US, US)));
        assert!((0.04..0.05).contains(&share_awake(50 * US, 1000, 1000 * US, US)));
        assert!(share_awake(50 * US, 1000, 3000 * US, US) <= 0.0);
        assert!(share_awake(Duration::ZERO, 1000, 150 * US, US) <= 0.0);
    }

    #[test]
    fn polling_backs_off_under_cpu_contention() {
        let lost = share_awake(50 * US, 1_000_000, 100 * US, 3000 * US);
        assert!((0.005..0.011).contains(&lost), "{lost}");
    }
}
