//! A token bucket, represented as the time at which the consumed tokens will have been refilled.
//!
//! A request may start whenever the bucket is not in debt, and pays afterwards. A request of any
//! size therefore starts eventually, and small ones cannot starve it.

use std::time::{Duration, Instant};

/// The burst of a limit without an allowance. It makes up for late timers and uneven clients.
const BURST_MIN: Duration = Duration::from_millis(50);
/// The burst of background reads, which only makes up for late timers.
const SMOOTH_BURST: Duration = Duration::from_millis(3);
/// Debt beyond this is forgiven. Replies then keep arriving more often than the 5 s after which an
/// iSCSI initiator suspects its connection.
pub(super) const DEBT_MAX: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(super) struct TokenBucket {
    /// Tokens per second, or 0 for no limit.
    rate: u64,
    burst: Duration,
    /// The time at which the bucket is full again, or `None` if nothing was taken.
    full_at: Option<Instant>,
}

impl TokenBucket {
    /// Sets the limit. A new limit starts with a full bucket.
    pub(super) fn configure(&mut self, rate: u64, burst: Duration) {
        let burst = burst.max(BURST_MIN);
        if (rate, burst) != (self.rate, self.burst) {
            *self = Self { rate, burst, full_at: None };
        }
    }

    /// Changes the rate of a bucket without a burst allowance, and keeps its debt.
    pub(super) fn set_smooth_rate(&mut self, rate: u64) {
        *self = Self { rate, burst: SMOOTH_BURST, full_at: self.full_at.filter(|_| rate > 0) };
    }

    pub(super) fn is_limited(&self) -> bool {
        self.rate > 0
    }

    /// Returns the time at which the debt is paid, if there is any.
    pub(super) fn in_debt_until(&self, now: Instant) -> Option<Instant> {
        let debt = self.full_at?.saturating_duration_since(now + self.burst);
        (!debt.is_zero()).then(|| now + debt)
    }

    /// Takes tokens behind those that others have reserved. [`DEBT_MAX`] applies to this call alone.
    pub(super) fn reserve(&mut self, tokens: u64, now: Instant) {
        let Some(ns) = tokens.saturating_mul(1_000_000_000).checked_div(self.rate) else { return };
        let cost = Duration::from_nanos(ns).min(DEBT_MAX);
        self.full_at = Some(self.full_at.map_or(now, |at| at.max(now)) + cost);
    }

    #[inline]
    pub(super) fn take(&mut self, tokens: u64, now: Instant) {
        let Some(ns) = tokens.saturating_mul(1_000_000_000).checked_div(self.rate) else { return };
        let full_at = self.full_at.map_or(now, |at| at.max(now)) + Duration::from_nanos(ns);
        self.full_at = Some(full_at.min(now + self.burst + DEBT_MAX));
    }
}
