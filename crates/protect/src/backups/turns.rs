//! Limits the transfers of one kind, without letting a hung or slow target delay the others.

use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The node has one turn more than any one target may take.
pub(super) struct Turns {
    per_target: usize,
    node: Arc<Semaphore>,
    targets: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

/// Lets a transfer run until it is dropped.
type Turn = [Option<OwnedSemaphorePermit>; 2];

impl Turns {
    pub(super) fn new(per_target: usize) -> Self {
        let node = Arc::new(Semaphore::new(per_target + 1));
        Self { per_target, node, targets: Mutex::default() }
    }

    pub(super) async fn wait(&self, target: &str) -> Turn {
        let of_target = self.of_target(target).acquire_owned().await.ok();
        let of_node = self.node.clone().acquire_owned().await.ok();
        [of_node, of_target]
    }

    fn of_target(&self, target: &str) -> Arc<Semaphore> {
        let mut targets = self.targets.lock();
        targets.retain(|_, it| Arc::strong_count(it) > 1);
        let new = || Arc::new(Semaphore::new(self.per_target));
        targets.entry(target.to_owned()).or_insert_with(new).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[test]
    fn a_hung_target_leaves_a_turn_for_the_others() {
        let turns = Turns::new(1);
        let _hung = turns.wait("hung").now_or_never().unwrap();
        let mut queued = Box::pin(turns.wait("hung"));
        assert!(queued.as_mut().now_or_never().is_none());
        let second = turns.wait("second").now_or_never().unwrap();
        assert!(turns.wait("third").now_or_never().is_none());
        drop(second);
        assert!(turns.wait("third").now_or_never().is_some());
    }
}
