//! Queries the nodes once, and makes a view without conditions from their answers.

use super::ClusterView;
use crate::{
    context::HealthContext,
    diagnostics::diagnosis::{Conditions, Evidence, FULL_BELOW_BYTES},
};
use holdfast_cluster::{
    REPORT_MAX, Scope,
    peer::{QueryError, StateRequest, Topic},
};
use holdfast_meta::{Catalogue, Node};
use holdfast_types::NodeId;
use std::{collections::BTreeMap, sync::Arc};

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
        // A link that has just failed has no detour yet, and its far end would look down.
        let missing = states.errors.iter().filter(|(_, error)| {
            matches!(error, QueryError::TimedOut { .. } | QueryError::Connection(_))
        });
        let missing: Vec<NodeId> = missing.map(|(node, _)| *node).collect();
        if cluster.find_detours(missing).await {
            states = ask().await;
        }
        context.portals.record(cluster.me.id, &states);
        let spaces = states.spaces();
        let full_parts =
            spaces.iter().filter(|it| it.free_bytes < FULL_BELOW_BYTES).map(|it| it.disk).collect();
        let mut spaces = holdfast_local::space::by_drive(spaces);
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
            states,
            spaces: spaces.into_iter().map(|space| (space.disk, space)).collect(),
            full_parts,
            silent_ms,
            unopened: context.disks.unopened(),
            fill_limits: context.cluster.rules.fill_limits,
            portals: context.portals.clone(),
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
