//! Exponential backoff for retrying an unreachable peer.

use std::time::Duration;
use tokio::time::sleep;

/// The first delay. It is short because a restarting node returns within a second or two.
const FIRST: Duration = Duration::from_millis(100);
/// The maximum delay, so that a returning node is noticed soon.
const LONGEST: Duration = Duration::from_secs(2);

/// A delay that doubles up to `LONGEST`.
pub(super) struct Backoff(Duration);

impl Default for Backoff {
    fn default() -> Self {
        Self(FIRST)
    }
}

impl Backoff {
    pub(super) async fn wait(&mut self) {
        sleep(self.0).await;
        self.0 = (self.0 * 2).min(LONGEST);
    }
}
