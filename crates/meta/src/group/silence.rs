//! For how long members have said nothing, as their leader counts it; and for how long a leader has.
//!
//! Only answers to Raft's own messages count: a process whose part in the group has ended, or whose
//! store waits for room, still answers other questions.

use holdfast_types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Most that one look adds: a leader that was stopped for an hour has heard nobody, and nobody was silent.
const STEP_MAX: Duration = Duration::from_secs(2);

/// Who has answered since the last look.
#[derive(Debug, Default)]
pub(crate) struct RecentResponders(Mutex<BTreeSet<NodeId>>);

impl RecentResponders {
    pub(crate) fn note(&self, node: NodeId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(node);
    }

    fn take(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// When this node last heard of a leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact(Mutex<Option<Instant>>);

impl LeaderContact {
    pub(crate) fn note(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    pub(crate) fn within(&self, time: Duration) -> bool {
        let heard = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        heard.is_some_and(|heard| heard.elapsed() < time)
    }
}

/// What a leader remembers from one look to the next.
#[derive(Debug, Default)]
pub(super) struct SilenceTracker {
    looked: Option<Instant>,
    lasting: BTreeMap<NodeId, Duration>,
}

impl SilenceTracker {
    /// Counts on. To be called at every look, and to be begun anew by a new leader.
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

    /// Who has been silent for so long.
    pub(super) fn of(&self, at_least: Duration) -> BTreeSet<NodeId> {
        let long = self.lasting.iter().filter(|(_, lasting)| **lasting >= at_least);
        long.map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_grows_from_look_to_look_and_ends_with_an_answer() {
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
        // The leader itself stood still.
        silences.count(&heard, [a, b], start + Duration::from_secs(4000));
        assert!(long(&silences).is_empty());
    }
}
