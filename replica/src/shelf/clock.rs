//! The time, as far as it is told, and how long ago anything happened.

use super::clients::Clients;

/// Without new records for this long, what is left is applied.
const IDLE_MS: u64 = 2000;
/// So long nobody has written anything in a quiet hour.
const QUIET_MS: u64 = 300;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Clock {
    pub(super) clients: Clients,
    now_ms: u64,
    /// Counts calls that change something.
    activity: u64,
    /// At the last tick.
    activity_seen: u64,
    idle_since_ms: u64,
}

impl Clock {
    pub(super) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// A call has changed something.
    pub(super) fn note_activity(&mut self) {
        self.activity += 1;
    }

    pub(super) fn tick(&mut self, now_ms: u64) {
        self.clients.tick();
        self.now_ms = now_ms;
        if self.activity != self.activity_seen {
            self.activity_seen = self.activity;
            self.idle_since_ms = now_ms;
        }
    }

    /// Whether nobody writes.
    pub(super) fn is_quiet(&self) -> bool {
        self.has_rested(QUIET_MS)
    }

    /// Whether nobody has written for so long that what is left is applied.
    pub(super) fn is_idle(&self) -> bool {
        self.has_rested(IDLE_MS)
    }

    fn has_rested(&self, for_ms: u64) -> bool {
        self.activity == self.activity_seen
            && self.now_ms.saturating_sub(self.idle_since_ms) >= for_ms
    }
}
