//! Queries the nodes of a scope, and makes a view without conditions from their answers.

use super::ClusterView;
use crate::{
    cluster::{REPORT_MAX, Scope},
    context::NodeContext,
    diagnostics::diagnosis::FULL_BELOW_BYTES,
    diagnostics::diagnosis::{Conditions, Evidence},
    frontends::portals,
    peer::QueryError,
};
use holdfast_meta::{Catalogue, Node};
use holdfast_types::NodeId;
use std::{collections::BTreeMap, sync::Arc};

impl ClusterView {
    /// Fetches what describes a volume: the nodes' reports, the space of their disks, and the iSCSI
    /// and NVMe addresses of `portal_nodes`.
    pub(super) async fn ask(
        context: &NodeContext,
        catalogue: &Arc<Catalogue>,
        scope: &Scope,
        portal_nodes: Vec<NodeId>,
    ) -> Self {
        let cluster = &context.cluster;
        let (mut reports, mut spaces, ()) = tokio::join!(
            cluster.try_reports(scope),
            cluster.disk_space(scope),
            portals::refresh(cluster, &context.portals, portal_nodes)
        );
        // A link that has just failed has no detour yet, and its far end would look down.
        let mut missing = Vec::new();
        for (node, report) in &reports {
            if matches!(report, Err(QueryError::TimedOut { .. } | QueryError::Connection(_))) {
                missing.push(*node);
            }
        }
        if cluster.find_detours(missing).await {
            (reports, spaces) = tokio::join!(cluster.try_reports(scope), cluster.disk_space(scope));
        }
        let full_parts =
            spaces.iter().filter(|it| it.free_bytes < FULL_BELOW_BYTES).map(|it| it.disk).collect();
        let mut spaces = crate::storage::space::by_drive(spaces);
        // The view finds a replica's space by binary search.
        spaces.iter_mut().for_each(|space| space.replicas.sort_unstable());
        let mut silent_ms = BTreeMap::new();
        for (node, report) in &reports {
            if report.is_err()
                && let Some(ms) = cluster.silent_ms(*node).await
            {
                silent_ms.insert(*node, ms);
            }
        }
        Self {
            me: Node { is_compute: cluster.meta.is_compute(), ..Node::from((*cluster.me).clone()) },
            catalogue: catalogue.clone(),
            meta: cluster.meta.status(),
            reports,
            spaces: spaces.into_iter().map(|space| (space.disk, space)).collect(),
            full_parts,
            silent_ms,
            unopened: context.disks.unopened(),
            fill_limits: context.rules.fill_limits,
            portals: context.portals.clone(),
            snapshot_bytes: BTreeMap::new(),
            trash_bytes: BTreeMap::new(),
            metadata_faults: BTreeMap::new(),
            presence: BTreeMap::new(),
            evidence: Evidence::default(),
            conditions: Conditions::default(),
        }
    }

    /// Like [`Self::ask`], and also fetches what describes nodes and disks: the space of snapshots
    /// and of the trash, metadata faults, and the presence of compute nodes.
    pub(super) async fn ask_with_details(
        context: &NodeContext,
        catalogue: &Arc<Catalogue>,
        scope: &Scope,
    ) -> Self {
        let (cluster, nodes) = (&context.cluster, Vec::from_iter(scope.nodes()));
        let has_compute = catalogue.all_nodes().any(|node| node.is_compute);
        let presence = async {
            match has_compute {
                true => cluster.meta.presence(REPORT_MAX).await,
                false => BTreeMap::new(),
            }
        };
        let (view, snapshot_bytes, metadata_faults, presence) = tokio::join!(
            Self::ask(context, catalogue, scope, nodes.clone()),
            cluster.snapshot_space(nodes.clone()),
            cluster.metadata_faults(nodes),
            presence
        );
        let trash_bytes = view.measure_trash(cluster).await;
        Self { snapshot_bytes, trash_bytes, metadata_faults, presence, ..view }
    }
}
