//! Showing and raising the cluster's feature level.

use crate::context::NodeContext;
use holdfast_api::{
    standby::Waiting,
    types::{ApiResult, ErrorBody, ErrorCode, FeatureLevelStatus, RaiseLevel, Reason},
};
use holdfast_cluster::{Cluster, PROPOSE_MAX, api::errors};
use holdfast_meta::FeatureLevel;
use std::time::Duration;
use tokio::{task::spawn_blocking, time::timeout};

/// Testing a lock takes microseconds, unless its file system hangs.
const LOCK_TEST_MAX: Duration = Duration::from_secs(2);

pub(super) async fn status(cluster: &Cluster) -> FeatureLevelStatus {
    let blockers = cluster.meta.level_blockers().await;
    FeatureLevelStatus {
        current: cluster.meta.feature_level().get(),
        newest: FeatureLevel::NEWEST.get(),
        waits_for: blockers.iter().map(ToString::to_string).collect(),
    }
}

pub(super) async fn raise(cluster: &Cluster, raise: RaiseLevel) -> ApiResult<FeatureLevelStatus> {
    // A member of the Raft group that never registered has only its id.
    let node = |text: &String| {
        errors::node(cluster, Some(text)).or_else(|unknown| text.parse().map_err(|_| unknown))
    };
    let without = raise.without.iter().map(node).collect::<Result<_, _>>()?;
    let raised = cluster.meta.raise_level(without, PROPOSE_MAX).await;
    raised.map_err(|error| errors::refused(cluster, error))?;
    Ok(status(cluster).await)
}

/// Fails while a standby waits whose release cannot run at the cluster's level. Such a standby does
/// not check that itself, but it is ready only if this node is (ADR 0104).
pub(super) async fn refuse_outdated_standby(context: &NodeContext) -> ApiResult<()> {
    let (level, dir) = (context.cluster.meta.feature_level(), context.config.data_dir.clone());
    let waiting = timeout(LOCK_TEST_MAX, spawn_blocking(move || Waiting::at(&dir))).await;
    if level < FeatureLevel::V8 || !matches!(waiting, Ok(Ok(Ok(Waiting::Unchecked)))) {
        return Ok(());
    }
    let message = format!(
        "a node of release 0.7 or earlier waits to replace this one, and cannot run at the \
         cluster's feature level {level}"
    );
    let remedy = concat!("return to release ", env!("CARGO_PKG_VERSION"));
    Err(ErrorBody::new(ErrorCode::Unavailable, message, remedy).because(Reason::OldRelease))
}
