//! The engine's notion of the current time.

use std::time::Instant;

/// The most that one gap between ticks adds to [`Time::awake_ms`]: a little more than the shard's
/// tick interval.
const AWAKE_STEP_MS_MAX: u64 = 125;

/// The time of the latest tick.
#[derive(Debug, Default)]
pub(super) struct Time {
    pub(super) now: Option<Instant>,
    /// The boot clock in milliseconds, used for leases.
    pub(super) boot_ms: u64,
    /// A clock that stops while the engine is idle or its thread does not run. It measures how late
    /// a member is, because the engine cannot receive an answer during such a gap.
    pub(super) awake_ms: u64,
}

impl Time {
    /// Moves the millisecond clocks on, and returns the milliseconds since the previous tick.
    pub(super) fn advance(&mut self, boot_ms: u64) -> u64 {
        let gap_ms = boot_ms.saturating_sub(self.boot_ms);
        self.boot_ms = boot_ms;
        self.awake_ms += gap_ms.min(AWAKE_STEP_MS_MAX);
        gap_ms
    }
}
