//! Whether a shard stays awake after a turn (ADR 0036).
//!
//! To sleep and be woken takes about as long as a turn, and a request meets that several times. So
//! a busy shard looks for news a little longer. That must cost nothing where it is idle, and must not lose it
//! the processor: beside others that never sleep, one that is woken comes first, and one that yields comes last.

use std::time::{Duration, Instant};

/// A shard is busy when so many turns in a row
const BUSY_TURNS: u32 = 8;
/// came within this of the one before.
const BUSY_GAP: Duration = Duration::from_micros(500);
/// Who gets the processor back later than this has lost it for a time slice,
const CROWDED: Duration = Duration::from_micros(600);
/// and sleeps for so many times as long: that bounds the share of time that is lost,
const ABSTAIN_TIMES: u32 = 100;
/// up to this: the process may have been stopped.
const ABSTAIN_MAX: Duration = Duration::from_millis(500);
/// So much of it is forgiven: now and then something runs on every machine.
const FORGIVEN: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Debug)]
pub(super) struct Vigil {
    length: Duration,
    turned: Instant,
    looked: Instant,
    brisk_turns: u32,
    /// When all time that was lost is made up for.
    owes_until: Instant,
}

impl Vigil {
    /// Stays awake for `length` at a time; never if that is zero.
    pub(super) fn new(length: Duration, now: Instant) -> Self {
        Self { length, turned: now, looked: now, brisk_turns: 0, owes_until: now }
    }

    /// A turn has ended. Whether to look for news.
    pub(super) fn begins(&mut self, now: Instant) -> bool {
        let is_brisk = now - self.turned < BUSY_GAP;
        self.brisk_turns = if is_brisk { BUSY_TURNS.min(self.brisk_turns + 1) } else { 0 };
        (self.turned, self.looked) = (now, now);
        !self.length.is_zero()
            && self.brisk_turns == BUSY_TURNS
            && self.owes_until <= now + FORGIVEN
    }

    /// The processor was offered to others, and is back. Whether to look once more.
    pub(super) fn goes_on(&mut self, now: Instant) -> bool {
        let away = now - std::mem::replace(&mut self.looked, now);
        if away > CROWDED {
            self.owes_until = self.owes_until.max(now) + ABSTAIN_MAX.min(away * ABSTAIN_TIMES);
        }
        away <= CROWDED && now - self.turned < self.length
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: Duration = Duration::from_micros(1);

    /// The share of `turns` turns' time that is spent awake in vain. A look takes `look`, and news come `gap` after the last.
    fn share_awake(length: Duration, turns: u32, gap: Duration, look: Duration) -> f64 {
        let start = Instant::now();
        let (mut vigil, mut now, mut awake) = (Vigil::new(length, start), start, Duration::ZERO);
        for _ in 0..turns {
            now += gap;
            let mut looks = vigil.begins(now);
            while looks {
                (now, awake) = (now + look, awake + look);
                looks = vigil.goes_on(now);
            }
        }
        awake.div_duration_f64(now - start)
    }

    #[test]
    fn only_a_busy_shard_stays_awake_and_no_longer_than_it_may() {
        assert!((0.24..0.25).contains(&share_awake(50 * US, 1000, 150 * US, US)));
        assert!(share_awake(50 * US, 1000, 1000 * US, US) <= 0.0);
        assert!(share_awake(Duration::ZERO, 1000, 150 * US, US) <= 0.0);
    }

    #[test]
    fn on_a_crowded_processor_it_seldom_tries() {
        let lost = share_awake(50 * US, 1_000_000, 100 * US, 3000 * US);
        assert!((0.005..0.011).contains(&lost), "{lost}");
    }
}
