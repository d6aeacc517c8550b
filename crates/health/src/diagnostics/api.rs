//! Live figures, the health summary and diagnoses (ADR 0055).

mod activity;
mod evidence;
mod health_summary;

use super::{diagnosis, shared::Shared};
use crate::{context::HealthContext, view::ClusterView};
use activity::ClusterLoad;
use futures_util::future::join_all;
use health_summary::ClusterHealth;
use holdfast_api::types::{Activity, ActivityFilter, ErrorBody, Explanation, HealthSummary};
use holdfast_cluster::{
    Cluster, REPORT_MAX,
    api::errors,
    peer::{
        DiagnosticsQuery, DiagnosticsResponse, LoadSample, PeerQuery, PeerResponse, QueryError,
    },
};
use holdfast_meta::BoxFuture;
use holdfast_types::NodeId;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Callers share a load sample for this long. One that polls every second always gets a new one.
const LOAD_AGE_MAX: Duration = Duration::from_millis(700);
/// How long a health summary is cached, per volume, because computing it visits every volume in the
/// catalogue. The next two constants bound the total.
const HEALTH_AGE_PER_VOLUME: Duration = Duration::from_millis(10);
const HEALTH_AGE_MIN: Duration = Duration::from_millis(200);
const HEALTH_AGE_MAX: Duration = Duration::from_secs(4);

/// The results that all callers of this node's API share.
#[derive(Default)]
pub(crate) struct SharedResults {
    load: Shared<ClusterLoad>,
    health: Arc<Shared<ClusterHealth>>,
    /// Only callers that ask at the same time share the explanation of the cluster.
    explanation: Shared<Explanation>,
}

impl HealthContext {
    async fn cluster_load(&self) -> Arc<ClusterLoad> {
        self.shared.load.get(LOAD_AGE_MAX, ClusterLoad::collect(&self.cluster)).await
    }

    pub(crate) fn cluster_health(self: &Arc<Self>) -> BoxFuture<'static, Arc<ClusterHealth>> {
        let age = HEALTH_AGE_PER_VOLUME * self.cluster.catalogue().volume_count() as u32;
        let (context, shared) = (self.clone(), self.shared.health.clone());
        Box::pin(async move {
            let collect = async { ClusterHealth::new(ClusterView::of_health(&context, &[]).await) };
            shared.get(age.clamp(HEALTH_AGE_MIN, HEALTH_AGE_MAX), collect).await
        })
    }

    pub async fn activity(self: &Arc<Self>, filter: ActivityFilter) -> Result<Activity, ErrorBody> {
        let only = filter.volume.as_ref().map(|name| errors::volume(&self.cluster, name));
        let only = only.transpose()?.map(|volume| volume.id);
        let (load, health) = tokio::join!(self.cluster_load(), self.cluster_health());
        Ok(load.activity(self, &health, only, &filter))
    }

    pub async fn summary(self: &Arc<Self>) -> HealthSummary {
        self.cluster_health().await.summary.clone()
    }

    pub async fn explain_cluster(&self) -> Explanation {
        let explain = async {
            let load = self.cluster_load().await;
            diagnosis::diagnose(&evidence::of_cluster(self, &load).await)
        };
        let shared = self.shared.explanation.get(Duration::from_millis(100), explain);
        shared.await.as_ref().clone()
    }

    pub async fn explain_volume(&self, name: &str) -> Result<Explanation, ErrorBody> {
        let volume = errors::volume(&self.cluster, name)?;
        Ok(diagnosis::diagnose(&evidence::of_volume(self, &volume).await))
    }
}

pub(crate) async fn ask(
    cluster: &Cluster,
    node: NodeId,
    query: DiagnosticsQuery,
    within: Duration,
) -> Result<DiagnosticsResponse, QueryError> {
    match cluster.query(node, PeerQuery::Diagnostics(query), within).await? {
        PeerResponse::Diagnostics(response) => Ok(response),
        _ => Err(QueryError::Unexpected),
    }
}

/// The load samples of `nodes`.
async fn loads(
    cluster: &Cluster,
    nodes: Vec<NodeId>,
) -> BTreeMap<NodeId, Result<LoadSample, QueryError>> {
    let load = |node| async move {
        match ask(cluster, node, DiagnosticsQuery::Load, REPORT_MAX).await {
            Ok(DiagnosticsResponse::Load(sample)) => (node, Ok(sample)),
            Ok(_) => (node, Err(QueryError::Unexpected)),
            Err(error) => (node, Err(error)),
        }
    };
    join_all(nodes.into_iter().map(load)).await.into_iter().collect()
}
