//! The retry schedule for an unreachable peer.

use holdfast_link::greeting::GreetingError;
use holdfast_types::Backoff;
use std::time::Duration;

/// The first delay. It is short because a restarting node returns within a second or two.
const FIRST: Duration = Duration::from_millis(100);
/// The maximum delay, so that service resumes within 3 s of a repair.
const MAX: Duration = Duration::from_secs(1);

pub(super) fn peer_backoff() -> Backoff {
    Backoff::new(FIRST, MAX)
}

/// Whether the next attempt needs no delay. TCP repeats a lost SYN after one second, and the attempt
/// ends after two, so a path that drops packets is then tried every second.
pub(super) fn has_waited(error: &GreetingError) -> bool {
    matches!(error, GreetingError::Unreached(_) | GreetingError::TimedOut)
}
