//! The time supplied by the caller's ticks, and detection of idle periods.

use crate::disk_store::state::clients::ClientActivity;

/// After this long without changes, all remaining records are applied.
const IDLE_MS: u64 = 2000;
/// After this long without changes, the disk counts as quiet.
const QUIET_MS: u64 = 300;

/// The time of the last tick, and how long the disk has been idle.
#[derive(Debug, Default)]
pub(crate) struct TickClock {
    pub(crate) clients: ClientActivity,
    now_ms: u64,
    /// Counts calls that change something.
    activity: u64,
    /// The value of `activity` at the last tick.
    activity_seen: u64,
    idle_since_ms: u64,
}

impl TickClock {
    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Records a call that changed something.
    pub(crate) fn note_activity(&mut self) {
        self.activity += 1;
    }

    pub(crate) fn tick(&mut self, now_ms: u64) {
        self.clients.tick();
        self.now_ms = now_ms;
        if self.activity != self.activity_seen {
            self.activity_seen = self.activity;
            self.idle_since_ms = now_ms;
        }
    }

    /// Whether nothing has changed for `QUIET_MS`.
    pub(crate) fn is_quiet(&self) -> bool {
        self.is_unchanged_for(QUIET_MS)
    }

    /// Whether nothing has changed for `IDLE_MS`.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_unchanged_for(IDLE_MS)
    }

    fn is_unchanged_for(&self, for_ms: u64) -> bool {
        self.activity == self.activity_seen
            && self.now_ms.saturating_sub(self.idle_since_ms) >= for_ms
    }
}
