//! Measures on demand how long clients have been waiting, at no cost to a request.

use super::{EngineCore, qos::is_background};
use std::time::{Duration, Instant};

impl EngineCore {
    /// Returns the age of the oldest unanswered client request, less the time that the volume's
    /// own limits explain.
    #[must_use]
    pub fn longest_wait(&self, now: Instant) -> Duration {
        if self.in_flight() == 0 {
            return Duration::ZERO;
        }
        let started = self.requests.ops.iter().filter(|(_, op)| !op.answered);
        let started = started.map(|(_, op)| (op.session, op.wait.until(Some(now))));
        let queued = self.requests.sessions.first_waiting();
        let queued = queued.map(|(id, it)| (id, now.saturating_duration_since(it.context.arrived)));
        let of_clients = started.chain(queued).filter(|(session, _)| !is_background(*session));
        let longest = of_clients.map(|(_, waited)| waited).max().unwrap_or_default();
        self.requests.throttle.unexplained(longest, now)
    }
}
