//! Which nodes can unwrap a volume's key, for the repair controller. It looks after all volumes in one loop, so
//! a server of keys that hangs must not hold it up: questions run beside it, and answers are kept for a while.

use super::KeyUnavailable;
use holdfast_types::{NodeId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};
use tokio::{task::JoinSet, time::timeout};

/// Longest wait for answers; those that take longer count for the next look.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// A node is asked again after this time: well above what it may take to answer.
const CACHE_TTL: Duration = Duration::from_secs(15);
/// What nobody has asked about for so long is forgotten.
const RETENTION: Duration = Duration::from_secs(60);

/// A volume, and a node that its engine might go to.
type VolumeOnNode = (VolumeId, NodeId);

struct KeyProbe {
    asked: Instant,
    /// Why it cannot, if so.
    lacks: Option<KeyUnavailable>,
}

/// Caches which nodes can unwrap a volume's key, so that a slow key server cannot stall the repair
/// controller.
#[derive(Default)]
pub(crate) struct KeyHolders {
    answers: BTreeMap<VolumeOnNode, KeyProbe>,
    probing: BTreeSet<VolumeOnNode>,
    probes: JoinSet<(VolumeOnNode, KeyProbe)>,
}

impl KeyHolders {
    /// Those of `homes` that are not known to have the key. `ask` finds out, and ends by itself.
    pub(crate) async fn lacking<F>(
        &mut self,
        homes: &[VolumeOnNode],
        now: Instant,
        ask: impl Fn(VolumeOnNode) -> F,
    ) -> Vec<VolumeOnNode>
    where
        F: Future<Output = Result<(), KeyUnavailable>> + Send + 'static,
    {
        while let Some(Ok(answered)) = self.probes.try_join_next() {
            self.note(answered);
        }
        self.answers.retain(|_, answer| now - answer.asked < RETENTION);
        let mut awaited = Vec::new();
        for &home in homes {
            if self.valid(home, now).is_some() || !self.probing.insert(home) {
                continue;
            }
            let said = ask(home);
            self.probes
                .spawn(async move { (home, KeyProbe { asked: now, lacks: said.await.err() }) });
            if self.answers.get(&home).is_none_or(|last| last.lacks.is_none()) {
                awaited.push(home);
            }
        }
        let _ = timeout(WAIT_MAX, self.answered(&awaited)).await;
        let lacks = |home: &VolumeOnNode| {
            self.valid(*home, now).is_none_or(|answer| answer.lacks.is_some())
        };
        homes.iter().copied().filter(lacks).collect()
    }

    async fn answered(&mut self, homes: &[VolumeOnNode]) {
        while homes.iter().any(|home| self.probing.contains(home))
            && let Some(Ok(answered)) = self.probes.join_next().await
        {
            self.note(answered);
        }
    }

    fn valid(&self, home: VolumeOnNode, now: Instant) -> Option<&KeyProbe> {
        self.answers.get(&home).filter(|answer| now - answer.asked < CACHE_TTL)
    }

    fn note(&mut self, (home, answer): (VolumeOnNode, KeyProbe)) {
        self.probing.remove(&home);
        let before = self.answers.get(&home).and_then(|last| last.lacks.as_ref());
        if let Some(cause) = answer.lacks.as_ref().filter(|cause| Some(*cause) != before) {
            tracing::warn!(volume = %home.0, "the volume's engine cannot move to a node: {cause}");
        }
        self.answers.insert(home, answer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::{sync::Semaphore, task::yield_now};

    const HOME: VolumeOnNode = (VolumeId::from_u128(1), NodeId::from_u128(2));

    /// A node whose server of keys answers as often as it is let.
    struct Rig {
        holders: KeyHolders,
        now: Instant,
        answers: Arc<Semaphore>,
    }

    impl Rig {
        fn new(answers: usize) -> Self {
            let answers = Arc::new(Semaphore::new(answers));
            Self { holders: KeyHolders::default(), now: Instant::now(), answers }
        }

        /// Whether the node counts as having the key.
        async fn look(&mut self, has: bool) -> bool {
            let ask = |_| {
                let answers = self.answers.clone();
                async move {
                    answers.acquire().await.unwrap().forget();
                    has.then_some(()).ok_or_else(|| KeyUnavailable {
                        node: "n".to_owned(),
                        cause: crate::peer::QueryError::Unexpected,
                    })
                }
            };
            self.holders.lacking(&[HOME], self.now, ask).await.is_empty()
        }

        async fn look_at_once(&mut self, has: bool) -> bool {
            timeout(Duration::ZERO, self.look(has)).await.expect("no wait")
        }
    }

    #[tokio::test]
    async fn a_slow_answer_holds_up_one_look_and_counts_for_a_later_one() {
        let mut rig = Rig::new(0);
        assert!(!rig.look(true).await);
        assert!(!rig.look_at_once(true).await);
        rig.answers.add_permits(1);
        yield_now().await;
        assert!(rig.look_at_once(true).await);
    }

    #[tokio::test]
    async fn a_key_that_goes_is_noticed_and_one_that_comes_is_not_waited_for() {
        let mut rig = Rig::new(2);
        assert!(rig.look(true).await);
        rig.now += CACHE_TTL;
        assert!(!rig.look(false).await);
        rig.now += CACHE_TTL;
        assert!(!rig.look_at_once(true).await);
        rig.answers.add_permits(1);
        yield_now().await;
        assert!(rig.look_at_once(true).await);
    }
}
