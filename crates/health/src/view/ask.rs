//! Queries the nodes once, and makes a view without conditions from their answers.

use super::ClusterView;
use crate::{
    context::HealthContext,
    diagnostics::diagnosis::{Conditions, Evidence, FULL_BELOW_BYTES},
};
use holdfast_cluster::{
    NodeStates, REPORT_MAX, Scope,
    peer::{QueryError, StateRequest, Topic},
};
use holdfast_local::space;
use holdfast_meta::{Catalogue, FeatureLevel, Node};
use holdfast_types::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

impl ClusterView {
    /// Sends the `requests`. Only a node that is asked for its report can count as down.
    pub(super) async fn ask(
        context: &HealthContext,
        catalogue: &Arc<Catalogue>,
        requests: BTreeMap<NodeId, StateRequest>,
    ) -> Self {
        let cluster = &context.cluster;
        let ask = || async {
            let mut states = cluster.request_states(requests.clone()).await;
            states.errors.retain(|node, _| requests[node].topics.contains(&Topic::Report));
            states
        };
        let mut states = ask().await;
        if cluster.find_detours(may_need_detour(&states)).await {
            states = ask().await;
        }
        let voters = cluster.meta.status().voters;
        let further = Scope::disks(deciding_voters(&voters, &requests, &states));
        states.errors.extend(cluster.states(&further, &[Topic::Report]).await.errors);
        context.serving.portals.record(cluster.me.id, &states);
        let spaces = states.spaces();
        let full_parts =
            spaces.iter().filter(|it| it.free_bytes < FULL_BELOW_BYTES).map(|it| it.disk).collect();
        let mut spaces = space::by_drive(spaces);
        // The view finds a replica's space by binary search.
        spaces.iter_mut().for_each(|space| space.replicas.sort_unstable());
        let mut silent_ms = BTreeMap::new();
        for node in states.errors.keys() {
            silent_ms.extend(cluster.silent_ms(*node).await.map(|ms| (*node, ms)));
        }
        Self {
            me: Node { is_compute: cluster.meta.is_compute(), ..Node::from((*cluster.me).clone()) },
            catalogue: catalogue.clone(),
            meta: cluster.meta.status(),
            snapshot_bytes: states.snapshot_bytes(),
            late_topics: late_topics(catalogue.feature_level(), &requests, &states),
            states,
            spaces: spaces.into_iter().map(|space| (space.disk, space)).collect(),
            full_parts,
            silent_ms,
            unopened: context.diagnostics.disks.unopened(),
            fill_limits: cluster.rules.fill_limits,
            portals: context.serving.portals.clone(),
            tls: cluster.tls_policy(),
            trash_bytes: BTreeMap::new(),
            presence: BTreeMap::new(),
            evidence: Evidence::default(),
            conditions: Conditions::default(),
        }
    }

    /// Asks the nodes of `scope` for all that describes nodes and disks, and for `further` topics.
    pub(super) async fn ask_with_details(
        context: &HealthContext,
        catalogue: &Arc<Catalogue>,
        scope: &Scope,
        further: &[Topic],
    ) -> Self {
        let cluster = &context.cluster;
        let mut topics = vec![Topic::Report, Topic::Spaces, Topic::Faults, Topic::Portals];
        topics.extend((catalogue.snapshot_count() > 0).then_some(Topic::SnapshotBytes));
        topics.extend(further);
        let requests = scope.requests(&topics);
        let lists_all = requests.values().all(|it| it.stripes.is_none());
        let has_compute = catalogue.all_nodes().any(|node| node.is_compute);
        let presence = async {
            match has_compute {
                true => cluster.meta.presence(REPORT_MAX).await,
                false => BTreeMap::new(),
            }
        };
        let (view, presence) = tokio::join!(Self::ask(context, catalogue, requests), presence);
        let trash_bytes = view.measure_trash(cluster, lists_all).await;
        Self { trash_bytes, presence, ..view }
    }
}

/// A link that has just failed has no detour yet, and its far end would look down.
fn may_need_detour(states: &NodeStates) -> Vec<NodeId> {
    let is_cut =
        |it: &QueryError| matches!(it, QueryError::TimedOut { .. } | QueryError::Connection(_));
    states.errors.iter().filter(|(_, error)| is_cut(error)).map(|(node, _)| *node).collect()
}

/// The voters that were not asked, if their answers decide whether this node is in a minority.
fn deciding_voters(
    voters: &[NodeId],
    requests: &BTreeMap<NodeId, StateRequest>,
    states: &NodeStates,
) -> Vec<NodeId> {
    let is_asked =
        |it: &NodeId| requests.get(it).is_some_and(|it| it.topics.contains(&Topic::Report));
    let unasked = Vec::from_iter(voters.iter().copied().filter(|it| !is_asked(it)));
    let silent = voters.iter().filter(|it| states.errors.contains_key(it)).count();
    let is_majority = |count: usize| 2 * count > voters.len();
    let is_open = !is_majority(silent) && is_majority(silent + unasked.len());
    // A view whose nodes all answer needs no further query.
    if is_open && !states.errors.is_empty() { unasked } else { Vec::new() }
}

/// The topics that responding nodes have left out, of those on which a verdict of health rests.
fn late_topics(
    level: FeatureLevel,
    requests: &BTreeMap<NodeId, StateRequest>,
    states: &NodeStates,
) -> BTreeSet<(NodeId, Topic)> {
    let mut late = BTreeSet::new();
    // Releases before 0.8 never send some of these topics.
    let is_expected =
        |node: &NodeId| level >= FeatureLevel::V8 && !states.errors.contains_key(node);
    for (node, state) in states.known.iter().filter(|(node, _)| is_expected(node)) {
        let has_disk = state.report.iter().flat_map(|it| &it.disks).any(|it| it.failure.is_none());
        let is_missing = |topic: &&Topic| match topic {
            Topic::Spaces => has_disk && state.spaces.is_empty(),
            Topic::Vitals => state.vitals.is_none(),
            Topic::Waits => state.waits.is_none(),
            _ => false,
        };
        late.extend(requests[node].topics.iter().filter(is_missing).map(|it| (*node, *it)));
    }
    late
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_cluster::peer::{NodeState, Vitals};

    #[test]
    fn further_voters_are_asked_only_if_they_could_complete_a_silent_majority() {
        let nodes = |all: &[u128]| Vec::from_iter(all.iter().copied().map(NodeId::from_u128));
        let further = |asked: &[u128], silent: &[u128]| {
            let requests = Scope::disks(nodes(asked)).requests(&[Topic::Report]);
            let errors = nodes(silent).into_iter().map(|it| (it, QueryError::Unexpected)).collect();
            let states = NodeStates { errors, ..NodeStates::default() };
            deciding_voters(&nodes(&[1, 2, 3, 4, 5]), &requests, &states)
        };
        assert_eq!(further(&[1, 2, 3], &[3]), nodes(&[4, 5]));
        assert_eq!(further(&[1], &[]), []);
        assert_eq!(further(&[1, 2, 3], &[1, 2, 3]), []);
        assert_eq!(further(&[1, 2, 3, 4], &[4]), []);
    }

    #[test]
    fn a_topic_is_late_only_if_a_responding_node_was_asked_for_it_and_knows_it() {
        let node = NodeId::from_u128(1);
        for (level, topic, has_error, is_late) in [
            (FeatureLevel::V8, Topic::Waits, false, true),
            (FeatureLevel::V8, Topic::Waits, true, false),
            (FeatureLevel::V7, Topic::Waits, false, false),
            (FeatureLevel::V8, Topic::Vitals, false, false),
            // The node has no disk.
            (FeatureLevel::V8, Topic::Spaces, false, false),
        ] {
            let state = NodeState { vitals: Some(Vitals::default()), ..NodeState::default() };
            let errors = has_error.then_some((node, QueryError::Unexpected)).into_iter().collect();
            let states = NodeStates { known: [(node, state)].into(), errors };
            let late = late_topics(level, &[(node, StateRequest::of([topic]))].into(), &states);
            assert_eq!(late, is_late.then_some((node, topic)).into_iter().collect(), "{topic:?}");
        }
    }
}
