//! Fetches the state of engines, replicas and disks from the nodes that have them.

use super::{Cluster, REPORT_MAX, work::Work};
use crate::{
    peer::{NodeReport, PeerQuery, PeerResponse, QueryError},
    storage::space::SpaceReport,
};
use holdfast_meta::{Catalogue, StripeRef};
use holdfast_types::{DriveId, NodeId, StripeId, VolumeId};
use std::collections::BTreeMap;
use tokio::task::JoinSet;

/// The most volumes that one query names. Their ids must fit the size limit of a query.
pub(crate) const SCOPE_VOLUMES_MAX: usize = 1024;

/// Which nodes are asked, and about which volumes. `None` stands for all of a node's volumes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scope(BTreeMap<NodeId, Option<Vec<StripeId>>>);

impl Scope {
    /// Asks `nodes` about everything.
    pub(crate) fn everything(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self(nodes.into_iter().map(|node| (node, None)).collect())
    }

    /// Asks `nodes` about themselves and their disks, but about no volume.
    pub(crate) fn disks(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self(nodes.into_iter().map(|node| (node, Some(Vec::new()))).collect())
    }

    /// Also asks the nodes that have a replica or the engine of `stripe` about it.
    pub(crate) fn with_stripe(mut self, catalogue: &Catalogue, stripe: StripeRef<'_>) -> Self {
        for node in
            stripe.set.all().map(|copy| copy.node).chain(catalogue.engine_node(stripe.volume))
        {
            if let Some(volumes) = self.0.entry(node).or_insert(Some(Vec::new()))
                && volumes.last() != Some(&stripe.id)
            {
                volumes.push(stripe.id);
            }
        }
        self
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }
}

impl Cluster {
    /// The nodes in the catalogue, except idle compute nodes.
    pub(crate) fn node_ids(&self) -> Vec<NodeId> {
        self.catalogue().active_nodes().map(|node| node.id).collect()
    }

    /// A node's disks, and its engines and replicas of all stripes of one volume.
    pub(crate) async fn volume_report(
        &self,
        node: NodeId,
        volume: VolumeId,
    ) -> Result<NodeReport, QueryError> {
        self.report(node, Some(volume.stripes().collect())).await
    }

    /// A node's version and disks.
    pub(crate) async fn summary(&self, node: NodeId) -> Result<NodeReport, QueryError> {
        self.report(node, Some(Vec::new())).await
    }

    /// The version and disks of each node that answers.
    pub(crate) async fn summaries(&self) -> BTreeMap<NodeId, NodeReport> {
        self.reports(&Scope::disks(self.node_ids())).await
    }

    /// The reports of the nodes in `scope` that answer.
    pub(crate) async fn reports(&self, scope: &Scope) -> BTreeMap<NodeId, NodeReport> {
        let asked = self.try_reports(scope).await.into_iter();
        asked.filter_map(|(node, report)| Some((node, report.ok()?))).collect()
    }

    /// The report of each node in `scope`, or why it did not answer.
    pub(crate) async fn try_reports(
        &self,
        scope: &Scope,
    ) -> BTreeMap<NodeId, Result<NodeReport, QueryError>> {
        let ask = |(node, only)| {
            let cluster = self.clone();
            async move { (node, cluster.report(node, only).await) }
        };
        let asked: JoinSet<_> = scope.0.clone().into_iter().map(ask).collect();
        asked.join_all().await.into_iter().collect()
    }

    /// The space usage of the disks of the nodes in `scope` that answer.
    pub(crate) async fn disk_space(&self, scope: &Scope) -> Vec<SpaceReport> {
        let ask = |(node, only): (NodeId, Option<Vec<StripeId>>)| {
            let (cluster, narrow) =
                (self.clone(), only.map(|volumes| PeerQuery::SpaceOf { volumes }));
            async move {
                match cluster.query_narrowly(node, narrow, PeerQuery::Space).await {
                    Ok(PeerResponse::Space(disks)) => disks,
                    _ => Vec::new(),
                }
            }
        };
        let asked: JoinSet<_> = scope.0.clone().into_iter().map(ask).collect();
        asked.join_all().await.concat()
    }

    /// The bytes that only snapshots hold on the drives of those `nodes` that answer. No node is
    /// queried while the cluster has no snapshots.
    pub(crate) async fn snapshot_space(&self, nodes: Vec<NodeId>) -> BTreeMap<DriveId, u64> {
        let ask = |node| {
            let cluster = self.clone();
            async move {
                match cluster.query(node, PeerQuery::SnapshotSpace, REPORT_MAX).await {
                    Ok(PeerResponse::SnapshotSpace(disks)) => disks,
                    _ => Vec::new(),
                }
            }
        };
        let has_snapshots = self.catalogue().snapshot_count() > 0;
        let asked: JoinSet<_> = nodes.into_iter().filter(|_| has_snapshots).map(ask).collect();
        let mut drives = BTreeMap::new();
        for (part, bytes) in asked.join_all().await.into_iter().flatten() {
            *drives.entry(part.drive()).or_default() += bytes;
        }
        drives
    }

    async fn report(
        &self,
        node: NodeId,
        only: Option<Vec<StripeId>>,
    ) -> Result<NodeReport, QueryError> {
        let narrow = only.map(|volumes| PeerQuery::ReportOf { volumes });
        let PeerResponse::Report(report) =
            self.query_narrowly(node, narrow, PeerQuery::Report).await?
        else {
            return Err(QueryError::Unexpected);
        };
        self.work.add(Work::Report, report.engines.len() + report.replicas.len());
        Ok(report.sorted())
    }

    /// Sends `narrow`, and falls back to `whole` for a node that may be too old to understand it.
    /// The answer may therefore cover more volumes than were asked for.
    async fn query_narrowly(
        &self,
        node: NodeId,
        narrow: Option<PeerQuery>,
        whole: PeerQuery,
    ) -> Result<PeerResponse, QueryError> {
        if let Some(narrow) = narrow {
            let answer = self.query(node, narrow, REPORT_MAX).await;
            // A second query would only double the wait for a node that is down.
            if matches!(
                answer,
                Ok(_) | Err(QueryError::TimedOut { .. } | QueryError::Silent { .. })
            ) {
                return answer;
            }
        }
        self.query(node, whole, REPORT_MAX).await
    }
}
