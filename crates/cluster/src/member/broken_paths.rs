//! Finds the nodes that failing paths make unfit for an engine or a new replica (ADR 0107).

use super::{Cluster, NodeStates, Scope};
use crate::peer::{
    DiagnosticsQuery, DiagnosticsResponse, PeerQuery, PeerResponse, Topic, fails_test,
};
use holdfast_meta::{Catalogue, FeatureLevel, Volume};
use holdfast_types::{NodeId, VolumeId};
use std::{collections::BTreeSet, time::Duration};
use tokio::task::JoinSet;

/// The timeout for a test of a node's paths, which takes three seconds if one of them fails.
const TEST_MAX: Duration = Duration::from_secs(4);
/// The test results that rule out a move: the target reaches no quorum, and the engine's node does.
const ONLY_ENGINE_REACHES: [Option<bool>; 2] = [Some(false), Some(true)];

/// The paths with a lasting fault, each from one node to another.
#[derive(Default)]
pub struct BrokenPaths(pub BTreeSet<(NodeId, NodeId)>);

impl BrokenPaths {
    /// Whether these paths keep `node` from a majority of a stripe's voters, of which only those
    /// count for which `is_up` holds.
    pub fn cut_off(
        &self,
        catalogue: &Catalogue,
        (volume, node): (VolumeId, NodeId),
        is_up: impl Fn(NodeId) -> bool,
    ) -> bool {
        catalogue.volume(volume).into_iter().flat_map(Volume::stripes).any(|stripe| {
            let up = || stripe.set.members.iter().filter(|it| is_up(it.node));
            let reached = up().filter(|it| !self.0.contains(&(node, it.node))).count();
            reached < up().count() && 2 * reached <= stripe.set.members.len()
        })
    }

    /// The number of nodes that `node` has no working link with.
    pub fn lost_peers(&self, node: NodeId) -> usize {
        let both_ways = self.0.iter().flat_map(|&(from, to)| [(from, to), (to, from)]);
        both_ways.filter(|it| it.0 == node).collect::<BTreeSet<_>>().len()
    }

    /// The end of each path that has lost more peers. All other nodes reach each other.
    pub fn suspects(&self) -> BTreeSet<NodeId> {
        let rank = |node: NodeId| (self.lost_peers(node), node);
        self.0.iter().map(|&(from, to)| rank(from).max(rank(to)).1).collect()
    }

    /// The suspects that have lost several peers. One broken link does not show which of its ends is sick.
    pub fn culprits(&self) -> BTreeSet<NodeId> {
        self.suspects().into_iter().filter(|node| self.lost_peers(*node) > 1).collect()
    }
}

impl Cluster {
    /// Asks `nodes` and this node for all that decides whether they can start an engine.
    pub async fn engine_hosts(&self, nodes: Vec<NodeId>) -> NodeStates {
        let scope = Scope::disks(nodes.into_iter().chain([self.me.id]));
        self.states(&scope, &[Topic::Vitals, Topic::Faults, Topic::PathFaults]).await
    }

    /// Probes the paths to `nodes` now, and returns the nodes that do not answer.
    pub async fn test_own_paths(&self, nodes: Vec<NodeId>) -> Vec<NodeId> {
        let mut tests = JoinSet::new();
        for node in nodes {
            let address = self.catalogue().node(node).map(|it| it.peer.clone()).unwrap_or_default();
            if node != self.me.id && !address.is_empty() {
                let links = self.links.clone();
                tests.spawn(async move { fails_test(&links, node, address).await.then_some(node) });
            }
        }
        tests.join_all().await.into_iter().flatten().collect()
    }

    /// Whether `from` reaches a quorum of the volume in a test, or `None` if it does not answer.
    async fn test_quorum(&self, volume: VolumeId, from: NodeId) -> Option<bool> {
        let catalogue = self.catalogue();
        let voters: BTreeSet<_> = catalogue.volume(volume)?.voters().map(|it| it.node).collect();
        let question = DiagnosticsQuery::TestPaths(voters.into_iter().collect());
        let answer = self.query(from, PeerQuery::Diagnostics(question), TEST_MAX).await;
        let Ok(PeerResponse::Diagnostics(DiagnosticsResponse::TestPaths(failed))) = answer else {
            return None;
        };
        let paths = BrokenPaths(failed.into_iter().map(|to| (from, to)).collect());
        Some(!paths.cut_off(&catalogue, (volume, from), |_| true))
    }

    /// Whether a move to `to` would leave the volume's engine without paths to a quorum.
    pub async fn move_loses_quorum(&self, volume: VolumeId, to: NodeId) -> bool {
        let catalogue = self.catalogue();
        let Some(at) = catalogue.volume(volume).and_then(|it| it.attached) else { return false };
        let mut results = Vec::new();
        while let Some(node) = next_test(&catalogue, (at.node, to), &results) {
            results.push(Box::pin(self.test_quorum(volume, node)).await);
        }
        if results == ONLY_ENGINE_REACHES {
            return true;
        }
        // A probe fails at both ends of a link, so the engine's own faults do not show that it has stopped.
        let states = self.states(&Scope::disks([to, self.me.id]), &[Topic::PathFaults]).await;
        states.broken_paths().cut_off(&catalogue, (volume, to), |_| true)
    }
}

/// The node whose paths are tested next, given the `results` so far.
fn next_test(
    catalogue: &Catalogue,
    (from, to): (NodeId, NodeId),
    results: &[Option<bool>],
) -> Option<NodeId> {
    match results {
        [] => needs_test(catalogue, to).then_some(to),
        [Some(false)] => Some(from),
        _ => None,
    }
}

/// An idle compute node sends no regular probes, so it may not know its broken paths. A restricted
/// node answers no queries, and the catalogue gives it no engine.
fn needs_test(catalogue: &Catalogue, node: NodeId) -> bool {
    catalogue.node(node).is_some_and(|it| catalogue.is_idle(it) && !it.is_restricted())
        && catalogue.feature_level() >= FeatureLevel::V8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engine_is_tested_only_after_the_target_has_failed() {
        let (catalogue, from, to) = (Catalogue::default(), NodeId::random(), NodeId::random());
        for (results, next) in [
            (&[][..], None),
            (&[None], None),
            (&[Some(true)], None),
            (&[Some(false)], Some(from)),
            (&ONLY_ENGINE_REACHES, None),
        ] {
            assert_eq!(next_test(&catalogue, (from, to), results), next, "{results:?}");
        }
    }
}
