//! The read barrier that precedes the refusal of a credential. Anybody can cause one, so all callers
//! share it, and its rate is limited.

use std::time::Duration;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until},
};

/// The least time between the starts of two barriers, each of which costs the leader a heartbeat round.
const SPACING: Duration = Duration::from_millis(100);

/// When the last barrier began, and whether it passed. A cancelled one has no outcome.
#[derive(Default)]
pub(super) struct SharedBarrier(Mutex<Option<(Instant, Option<bool>)>>);

impl SharedBarrier {
    /// Returns the outcome of `barrier`, or of another caller's that began after this call.
    pub(super) async fn pass(&self, barrier: impl Future<Output = bool>) -> bool {
        let called = Instant::now();
        let mut last = self.0.lock().await;
        match *last {
            Some((began, Some(has_passed))) if began > called => return has_passed,
            Some((began, _)) => sleep_until(began + SPACING).await,
            None => {}
        }
        let (_, outcome) = last.insert((Instant::now(), None));
        *outcome.insert(barrier.await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    #[tokio::test]
    async fn callers_share_only_a_barrier_that_began_after_their_calls() {
        let (shared, start) = (SharedBarrier::default(), Instant::now());
        let running = shared.pass(async {
            sleep(SPACING / 10).await;
            false
        });
        let (second, third) = (shared.pass(async { true }), shared.pass(async { false }));
        assert_eq!(tokio::join!(running, second, third), (false, true, true));
        assert!(start.elapsed() >= SPACING);
    }
}
