//! Tells the repair controller which nodes can unwrap a volume's key. That controller handles all
//! volumes in one loop, which a hung key server must not block, so probes run in the background and
//! their results are cached.

use super::KeyUnavailable;
use holdfast_types::{NodeId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};
use tokio::{task::JoinSet, time::timeout};

/// How long a pass waits for probes. Later results are used in the next pass.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The time after which a node is probed again, which is well above a probe's timeout.
const CACHE_TTL: Duration = Duration::from_secs(15);
/// The age at which a result that was not refreshed is evicted.
const RETENTION: Duration = Duration::from_secs(60);

/// A volume and a candidate node for its engine.
type VolumeOnNode = (VolumeId, NodeId);

struct KeyProbe {
    asked: Instant,
    /// The error, if the node cannot unwrap the key.
    lacks: Option<KeyUnavailable>,
}

/// Caches which nodes can unwrap a volume's key, so that a slow key server cannot stall the repair
/// controller.
#[derive(Default)]
pub struct KeyHolders {
    answers: BTreeMap<VolumeOnNode, KeyProbe>,
    probing: BTreeSet<VolumeOnNode>,
    probes: JoinSet<(VolumeOnNode, KeyProbe)>,
}

impl KeyHolders {
    /// Returns the `candidates` that are not known to have the key. `ask` probes one of them, and
    /// must have its own timeout.
    pub async fn lacking<F>(
        &mut self,
        candidates: &[VolumeOnNode],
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
        for &candidate in candidates {
            if self.valid(candidate, now).is_some() || !self.probing.insert(candidate) {
                continue;
            }
            let response = ask(candidate);
            self.probes.spawn(async move {
                (candidate, KeyProbe { asked: now, lacks: response.await.err() })
            });
            if self.answers.get(&candidate).is_none_or(|last| last.lacks.is_none()) {
                awaited.push(candidate);
            }
        }
        let _ = timeout(WAIT_MAX, self.answered(&awaited)).await;
        let lacks = |candidate: &VolumeOnNode| {
            self.valid(*candidate, now).is_none_or(|answer| answer.lacks.is_some())
        };
        candidates.iter().copied().filter(lacks).collect()
    }

    async fn answered(&mut self, candidates: &[VolumeOnNode]) {
        while candidates.iter().any(|candidate| self.probing.contains(candidate))
            && let Some(Ok(answered)) = self.probes.join_next().await
        {
            self.note(answered);
        }
    }

    fn valid(&self, candidate: VolumeOnNode, now: Instant) -> Option<&KeyProbe> {
        self.answers.get(&candidate).filter(|answer| now - answer.asked < CACHE_TTL)
    }

    fn note(&mut self, (candidate, answer): (VolumeOnNode, KeyProbe)) {
        self.probing.remove(&candidate);
        let before = self.answers.get(&candidate).and_then(|last| last.lacks.as_ref());
        if let Some(cause) = answer.lacks.as_ref().filter(|cause| Some(*cause) != before) {
            tracing::warn!(volume = %candidate.0, "the volume's engine cannot move to a node: {cause}");
        }
        self.answers.insert(candidate, answer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::{sync::Semaphore, task::yield_now};

    const CANDIDATE: VolumeOnNode = (VolumeId::from_u128(1), NodeId::from_u128(2));

    /// A node whose key server answers once for each permit of the semaphore.
    struct TestNode {
        holders: KeyHolders,
        now: Instant,
        answers: Arc<Semaphore>,
    }

    impl TestNode {
        fn new(answers: usize) -> Self {
            let answers = Arc::new(Semaphore::new(answers));
            Self { holders: KeyHolders::default(), now: Instant::now(), answers }
        }

        /// Whether the node counts as having the key.
        async fn has_key(&mut self, has: bool) -> bool {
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
            self.holders.lacking(&[CANDIDATE], self.now, ask).await.is_empty()
        }

        async fn has_key_without_waiting(&mut self, has: bool) -> bool {
            timeout(Duration::ZERO, self.has_key(has))
                .await
                .expect("the call must not wait for a probe")
        }
    }

    #[tokio::test]
    async fn a_slow_probe_delays_one_pass_and_its_result_is_used_later() {
        let mut rig = TestNode::new(0);
        assert!(!rig.has_key(true).await);
        assert!(!rig.has_key_without_waiting(true).await);
        rig.answers.add_permits(1);
        yield_now().await;
        assert!(rig.has_key_without_waiting(true).await);
    }

    #[tokio::test]
    async fn a_lost_key_is_detected_and_later_probes_of_that_node_do_not_block() {
        let mut rig = TestNode::new(2);
        assert!(rig.has_key(true).await);
        rig.now += CACHE_TTL;
        assert!(!rig.has_key(false).await);
        rig.now += CACHE_TTL;
        assert!(!rig.has_key_without_waiting(true).await);
        rig.answers.add_permits(1);
        yield_now().await;
        assert!(rig.has_key_without_waiting(true).await);
    }
}
