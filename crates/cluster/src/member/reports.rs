//! Fetches the states of nodes, with one query to each node of this release (ADR 0127).

use super::{Cluster, NodeStates, REPORT_MAX, work::Work};
use crate::peer::{
    NodeReport, NodeState, PeerQuery, PeerResponse, QueryError, StateRequest, Topic, released,
};
use futures_util::future::join_all;
use holdfast_local::space::SpaceReport;
use holdfast_meta::{Catalogue, FeatureLevel, StripeRef};
use holdfast_types::{NodeId, StripeId, VolumeId};
use std::{collections::BTreeMap, time::Duration};
use tokio::{task::JoinSet, time::timeout};

/// The most stripes that one query names. Their ids must fit the size limit of a query.
pub const SCOPE_VOLUMES_MAX: usize = 1024;
/// The wait before a late node is asked for its urgent topics, and the timeout for those. Together
/// they take no longer than the first query may.
const URGENT_AFTER: Duration = REPORT_MAX.checked_div(2).unwrap();

/// Which nodes are asked, and about which stripes. `None` stands for all of a node's stripes.
#[derive(Clone, Debug, Default)]
pub struct Scope(BTreeMap<NodeId, Option<Vec<StripeId>>>);

impl Scope {
    /// Asks `nodes` about everything.
    pub fn everything(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self(nodes.into_iter().map(|node| (node, None)).collect())
    }

    /// Asks `nodes` about themselves and their disks, but about no volume.
    pub fn disks(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self(nodes.into_iter().map(|node| (node, Some(Vec::new()))).collect())
    }

    /// Also asks the nodes that have a replica or the engine of `stripe` about it.
    pub fn with_stripe(mut self, catalogue: &Catalogue, stripe: StripeRef<'_>) -> Self {
        let engine = catalogue.engine_node(stripe.volume);
        for node in stripe.set.all().map(|copy| copy.node).chain(engine) {
            if let Some(stripes) = self.0.entry(node).or_insert(Some(Vec::new()))
                && stripes.last() != Some(&stripe.id)
            {
                stripes.push(stripe.id);
            }
        }
        self
    }

    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }

    /// The request to each node for `topics`.
    pub fn requests(&self, topics: &[Topic]) -> BTreeMap<NodeId, StateRequest> {
        let request = |stripes: &Option<Vec<_>>| StateRequest {
            topics: topics.iter().copied().collect(),
            stripes: stripes.clone().filter(|it| it.len() <= SCOPE_VOLUMES_MAX),
        };
        self.0.iter().map(|(node, stripes)| (*node, request(stripes))).collect()
    }
}

impl Cluster {
    /// The nodes in the catalogue, except idle compute nodes.
    pub fn node_ids(&self) -> Vec<NodeId> {
        self.catalogue().active_nodes().map(|node| node.id).collect()
    }

    /// Asks the nodes of `scope` about `topics`.
    pub async fn states(&self, scope: &Scope, topics: &[Topic]) -> NodeStates {
        self.request_states(scope.requests(topics)).await
    }

    /// Sends each node its request, all at once.
    pub async fn request_states(&self, requests: BTreeMap<NodeId, StateRequest>) -> NodeStates {
        let ask = |(node, request)| {
            let cluster = self.clone();
            async move { (node, cluster.state_or_urgent(node, request).await) }
        };
        let asked: JoinSet<_> = requests.into_iter().map(ask).collect();
        let mut states = NodeStates::default();
        for (node, (state, error)) in asked.join_all().await {
            states.known.extend(state.map(|it| (node, it)));
            states.errors.extend(error.map(|it| (node, it)));
        }
        states
    }

    /// A node's disks, and its engines and replicas of all stripes of one volume.
    pub async fn volume_report(
        &self,
        node: NodeId,
        volume: VolumeId,
    ) -> Result<NodeReport, QueryError> {
        self.report(node, volume.stripes().collect()).await
    }

    /// A node's version and disks.
    pub async fn summary(&self, node: NodeId) -> Result<NodeReport, QueryError> {
        self.report(node, Vec::new()).await
    }

    /// Like [`Self::summary`], for callers that act on a node's silence. A failed query may show only a
    /// cut link, for which an idle compute node knows no detour yet.
    pub async fn summary_by_any_path(&self, node: NodeId) -> Result<NodeReport, QueryError> {
        match self.summary(node).await {
            Err(_) if Box::pin(self.find_detours(vec![node])).await => self.summary(node).await,
            answer => answer,
        }
    }

    /// The version and disks of each node that answers.
    pub async fn summaries(&self) -> BTreeMap<NodeId, NodeReport> {
        self.reports(&Scope::disks(self.node_ids())).await
    }

    /// The reports of the nodes in `scope` that answer.
    pub async fn reports(&self, scope: &Scope) -> BTreeMap<NodeId, NodeReport> {
        let known = self.states(scope, &[Topic::Report]).await.known.into_iter();
        known.filter_map(|(node, state)| Some((node, state.report?))).collect()
    }

    /// The space usage of the disks of the nodes in `scope` that answer.
    pub async fn disk_space(&self, scope: &Scope) -> Vec<SpaceReport> {
        let known = self.states(scope, &[Topic::Spaces]).await.known.into_values();
        known.flat_map(|state| state.spaces).collect()
    }

    async fn report(&self, node: NodeId, stripes: Vec<StripeId>) -> Result<NodeReport, QueryError> {
        let request = StateRequest { topics: [Topic::Report].into(), stripes: Some(stripes) };
        self.state(node, &request, REPORT_MAX).await?.report.ok_or(QueryError::Unexpected)
    }

    /// If the node does not answer, this returns the error and, if small packets pass, the urgent topics.
    async fn state_or_urgent(
        &self,
        node: NodeId,
        request: StateRequest,
    ) -> (Option<NodeState>, Option<QueryError>) {
        let urgent = StateRequest::of(request.topics.iter().copied().filter(|it| it.is_urgent()));
        let has_urgent_part = !urgent.topics.is_empty() && urgent.topics != request.topics;
        let ask_urgent = || async { self.state(node, &urgent, URGENT_AFTER).await.ok() };
        let mut whole = Box::pin(self.state(node, &request, REPORT_MAX));
        let (answer, urgent) = match timeout(URGENT_AFTER, &mut whole).await {
            Ok(Err(error)) if has_urgent_part && self.may_pass_small_packets(node, &error) => {
                (Err(error), ask_urgent().await)
            }
            Ok(answer) => (answer, None),
            Err(_) if has_urgent_part => tokio::join!(whole, ask_urgent()),
            Err(_) => (whole.await, None),
        };
        match answer {
            Ok(state) => (Some(state), None),
            Err(error) => (urgent, Some(error)),
        }
    }

    /// A silent node is down, unless the probes find it running behind a failing path.
    fn may_pass_small_packets(&self, node: NodeId, error: &QueryError) -> bool {
        !matches!(error, QueryError::Silent { .. })
            || self.own_path_faults().iter().any(|it| it.to == node)
    }

    /// Asks one node, whatever its release.
    pub async fn state(
        &self,
        node: NodeId,
        request: &StateRequest,
        within: Duration,
    ) -> Result<NodeState, QueryError> {
        let mut state = match self.query(node, PeerQuery::State(request.clone()), within).await {
            Ok(PeerResponse::State(state)) => *state,
            Ok(_) => return Err(QueryError::Unexpected),
            Err(error) if self.may_be_earlier_release(node, &error) => {
                Box::pin(self.released_state(node, request, within)).await?
            }
            Err(error) => return Err(error),
        };
        state.report = state.report.map(NodeReport::sorted);
        let listed = state.report.as_ref().map_or(0, |it| it.engines.len() + it.replicas.len());
        self.work.add(Work::Report, listed);
        Ok(state)
    }

    /// A node that forwards a query reports each of its errors as a failed connection.
    fn may_be_earlier_release(&self, node: NodeId, error: &QueryError) -> bool {
        match error {
            QueryError::Unsupported(_) => true,
            QueryError::Connection(_) => {
                self.catalogue().feature_level() < FeatureLevel::V9 && self.has_detour(node)
            }
            _ => false,
        }
    }

    /// Assembles the state of a node of an earlier release. This fails if the node gives no answer
    /// at all, or lacks the report that was requested.
    async fn released_state(
        &self,
        node: NodeId,
        request: &StateRequest,
        within: Duration,
    ) -> Result<NodeState, QueryError> {
        let ask = |mut query| async move {
            loop {
                let earlier = released::predecessor(&query);
                match (self.query(node, query, within).await, earlier) {
                    // Release 0.1 closes the connection, because its version does not tell it from 0.2.
                    (Err(QueryError::Unsupported(_) | QueryError::Connection(_)), Some(next)) => {
                        query = next;
                    }
                    (answer, _) => return answer,
                }
            }
        };
        let (mut state, mut has_answered, mut first_error) = (NodeState::default(), false, None);
        for answer in join_all(released::queries(request).into_iter().map(ask)).await {
            has_answered |= answer.is_ok();
            match answer {
                Ok(response) => released::absorb(&mut state, response),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        let lacks_report = request.topics.contains(&Topic::Report) && state.report.is_none();
        first_error.filter(|_| lacks_report || !has_answered).map_or(Ok(state), Err)
    }
}
