//! Tracks how long each member has been silent, and when the leader last made contact.
//!
//! Only responses to Raft messages and the polls of observers count. A process whose Raft has
//! stopped, or whose store waits for free space, still answers other requests.

use holdfast_types::NodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The maximum silence that one pass can add, so that a leader's own pause does not count as its
/// members' silence.
const STEP_MAX: Duration = Duration::from_secs(2);

/// The members that have responded since the last pass.
#[derive(Debug, Default)]
pub(crate) struct RecentResponders(Mutex<BTreeSet<NodeId>>);

impl RecentResponders {
    pub(crate) fn note(&self, node: NodeId) {
        self.0.lock().insert(node);
    }

    fn take(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// When this node last heard from a leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact(Mutex<Option<Instant>>);

impl LeaderContact {
    pub(crate) fn note(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    pub(crate) fn within(&self, time: Duration) -> bool {
        let heard = *self.0.lock();
        heard.is_some_and(|heard| heard.elapsed() < time)
    }
}

/// The leader's record of how long each member has been silent.
#[derive(Debug, Default)]
pub(super) struct SilenceTracker {
    looked: Option<Instant>,
    lasting: BTreeMap<NodeId, Duration>,
}

impl SilenceTracker {
    /// Updates the durations. A leader calls this in every pass, and starts with an empty tracker.
    pub(super) fn count(
        &mut self,
        heard: &RecentResponders,
        members: impl IntoIterator<Item = NodeId>,
        now: Instant,
    ) {
        let heard = heard.take();
        let step = self.looked.map_or(Duration::ZERO, |looked| (now - looked).min(STEP_MAX));
        self.looked = Some(now);
        let before = std::mem::take(&mut self.lasting);
        let silent = members.into_iter().filter(|id| !heard.contains(id));
        self.lasting =
            silent.map(|id| (id, before.get(&id).copied().unwrap_or_default() + step)).collect();
    }

    /// How long a node has been silent.
    pub(super) fn lasting(&self, node: NodeId) -> Duration {
        self.lasting.get(&node).copied().unwrap_or_default()
    }

    /// The members that have been silent for `at_least`.
    pub(super) fn of(&self, at_least: Duration) -> BTreeSet<NodeId> {
        let long = self.lasting.iter().filter(|(_, lasting)| **lasting >= at_least);
        long.map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_accumulates_until_a_response() {
        let [a, b] = [1, 2].map(NodeId::from_u128);
        let (heard, mut silences, start) =
            (RecentResponders::default(), SilenceTracker::default(), Instant::now());
        let long = |silences: &SilenceTracker| silences.of(Duration::from_secs(3));
        for second in 0..=3 {
            heard.note(a);
            assert!(long(&silences).is_empty(), "second {second}");
            silences.count(&heard, [a, b], start + Duration::from_secs(second));
        }
        assert_eq!(long(&silences), BTreeSet::from([b]));
        [a, b].iter().for_each(|id| heard.note(*id));
        silences.count(&heard, [a, b], start + Duration::from_secs(4));
        assert!(long(&silences).is_empty());
        // The leader itself was paused.
        silences.count(&heard, [a, b], start + Duration::from_secs(4000));
        assert!(long(&silences).is_empty());
    }
}
