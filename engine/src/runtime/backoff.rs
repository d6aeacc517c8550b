//! The retry schedule for an unreachable peer.

use holdfast_types::Backoff;
use std::time::Duration;

/// The first delay. It is short because a restarting node returns within a second or two.
const FIRST: Duration = Duration::from_millis(100);
/// The maximum delay, so that service resumes within 3 s of a repair. A connection attempt that
/// has just lost its packets takes up to another second to fail.
const MAX: Duration = Duration::from_secs(1);

pub(super) fn peer_backoff() -> Backoff {
    Backoff::new(FIRST, MAX)
}
