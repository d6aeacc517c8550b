//! Queries to the nodes of the cluster, this one included.

use super::{Cluster, runner::Retry};
use crate::peer::{
    PeerQuery, PeerResponse, QueryError, RebuildReport, ScrubRecord, SurvivingState, UsageReport,
};
use futures_util::future::join_all;
use holdfast_meta::{ReplicaMember, ReplicaState};
use holdfast_types::{NodeId, ReplicaId, StripeId, VolumeId};
use std::{collections::BTreeMap, sync::Weak, time::Duration};
use tokio::task::JoinSet;

/// The timeout for another node's report. A healthy node responds in milliseconds.
pub const REPORT_MAX: Duration = Duration::from_millis(1500);
/// The timeout for a node that has been silent for [`SILENT_MS`]. A node without power does not
/// refuse connections, so the full timeout would delay every step of its volumes' failover.
const SILENT_REPORT_MAX: Duration = Duration::from_millis(200);
/// The silence after which a node is presumed down. A starting node connects to its peers sooner.
pub const SILENT_MS: u64 = 3000;
/// How long a stopping node covers for voters that trail, and how often it asks about them.
const COVER_MAX: Duration = Duration::from_secs(20);
const COVER_POLL_INTERVAL: Duration = Duration::from_millis(250);

type Answers = BTreeMap<NodeId, Result<PeerResponse, QueryError>>;

impl Cluster {
    /// Asks any node, this one included.
    pub async fn query(
        &self,
        node: NodeId,
        question: PeerQuery,
        within: Duration,
    ) -> Result<PeerResponse, QueryError> {
        tracing::trace!(from = %self.me.id, to = %node, "query");
        if node == self.me.id {
            let local = self.local.get().and_then(Weak::upgrade);
            return match local.ok_or(QueryError::ShuttingDown)?.ask(question).await {
                PeerResponse::Failed(reason) => Err(QueryError::Failed(reason)),
                answer => Ok(answer),
            };
        }
        let address = self.catalogue().node(node).ok_or(QueryError::NoNode(node))?.peer.clone();
        if address.is_empty() {
            return Err(QueryError::NotListening(node));
        }
        let is_small = question.is_urgent();
        let small = is_small.then(|| self.links.for_small_probes());
        let links = small.as_ref().unwrap_or(&self.links);
        let silent = async {
            tokio::time::sleep(SILENT_REPORT_MAX).await;
            match self.silent_ms(node).await {
                Some(silent_ms) if silent_ms >= SILENT_MS && !self.has_detour(node) => {
                    Some(QueryError::Silent { silent_ms })
                }
                // Lease renewals pass a wrong MTU and a stateful firewall.
                _ => self
                    .has_no_path(node, is_small)
                    .then_some(QueryError::TimedOut { within_ms: SILENT_REPORT_MAX.as_millis() }),
            }
        };
        tokio::select! {
            biased;
            answer = links.query(node, &address, &question, within) => answer,
            Some(error) = silent, if within <= REPORT_MAX => Err(error),
        }
    }

    /// Asks every node at once, even idle compute nodes. Periodic work uses [`Self::query_active`].
    pub async fn query_all(&self, question: PeerQuery, within: Duration) -> Answers {
        let nodes = self.catalogue().nodes().map(|node| node.id).collect();
        self.query_each(nodes, question, within).await
    }

    /// Asks this node and each of [`Self::node_ids`] at once.
    pub async fn query_active(&self, question: PeerQuery, within: Duration) -> Answers {
        self.query_each(self.node_ids(), question, within).await
    }

    pub async fn query_each(
        &self,
        nodes: Vec<NodeId>,
        question: PeerQuery,
        within: Duration,
    ) -> Answers {
        let others = nodes.into_iter().filter(|node| *node != self.me.id);
        let ask = |node| {
            let (cluster, question) = (self.clone(), question.clone());
            async move { (node, cluster.query(node, question, within).await) }
        };
        let asked: JoinSet<_> = others.chain([self.me.id]).map(ask).collect();
        asked.join_all().await.into_iter().collect()
    }

    /// Tells the other nodes that this one is shutting down. A node that misses the announcement, or
    /// runs an earlier release, treats the shutdown as a failure. Returns when the remaining voters
    /// of each volume are close to their quorum, or after `COVER_MAX`.
    pub async fn announce_stop(&self) {
        let mut retry = Retry::every(COVER_POLL_INTERVAL).within(COVER_MAX);
        let mut nodes = self.node_ids();
        loop {
            let question = PeerQuery::Stopping { node: self.me.id };
            let mut answers = self.query_each(nodes, question, REPORT_MAX).await;
            answers.retain(|_, answer| matches!(answer, Ok(PeerResponse::StillNeeded)));
            if answers.is_empty() || !retry.again().await {
                return;
            }
            nodes = answers.into_keys().collect();
        }
    }

    /// A lower bound on how long another node has been silent, or `None` while it is alive.
    pub async fn silent_ms(&self, node: NodeId) -> Option<u64> {
        self.shard.first().run(move |shard| async move { shard.silent_ms(node) }).await.ok()?
    }

    /// Fetches a volume's usage on a node. Returns an empty report if the query fails.
    pub async fn usage(&self, node: NodeId, volume: VolumeId) -> UsageReport {
        match self.query(node, PeerQuery::Usage { volume }, REPORT_MAX).await {
            Ok(PeerResponse::Usage(usage)) => usage,
            _ => UsageReport::default(),
        }
    }

    /// Fetches the rebuild progress of a node's replica of `stripe`. Earlier releases report none.
    pub async fn rebuild_progress(&self, node: NodeId, stripe: StripeId) -> Option<RebuildReport> {
        match self.query(node, PeerQuery::RebuildProgress { stripe }, REPORT_MAX).await {
            Ok(PeerResponse::RebuildProgress(fill)) => fill,
            _ => None,
        }
    }

    /// Fetches the state of one replica for a volume recovery.
    pub async fn surviving_state(
        &self,
        node: NodeId,
        stripe: StripeId,
        replica: ReplicaId,
    ) -> Result<SurvivingState, QueryError> {
        match self.query(node, PeerQuery::SurvivingState { stripe, replica }, REPORT_MAX).await? {
            PeerResponse::SurvivingState(remains) => Ok(remains),
            _ => Err(QueryError::Unexpected),
        }
    }

    /// The states of those `replicas` of `stripe` that answer.
    pub async fn replica_states(
        &self,
        stripe: StripeId,
        replicas: Vec<ReplicaMember>,
    ) -> Vec<ReplicaState> {
        let ask = |ReplicaMember { node, replica, .. }| async move {
            Some(self.surviving_state(node, stripe, replica).await.ok()?.of_replica(replica))
        };
        join_all(replicas.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Fetches a stripe's scrub progress from a node. With `begin`, this also requests a scrub.
    pub async fn scrub_progress(
        &self,
        node: NodeId,
        stripe: StripeId,
        begin: bool,
    ) -> Result<ScrubRecord, QueryError> {
        match self.query(node, PeerQuery::Scrub { stripe, begin }, REPORT_MAX).await? {
            PeerResponse::Scrub(scrubbed) => Ok(scrubbed),
            _ => Err(QueryError::Unexpected),
        }
    }
}
