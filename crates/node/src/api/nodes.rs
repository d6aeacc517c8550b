//! Joins, removes, forgets and drains nodes.

pub(super) mod plan;

use crate::context::NodeContext;
use holdfast_api::types::{ErrorBody, ErrorCode, JoinCluster, NodeDuty};
use holdfast_cluster::{
    Cluster, PROPOSE_MAX,
    api::errors,
    security::{self, key_rotation},
};
use holdfast_meta::{Command, SchedulingState, SecurityChange};
use holdfast_types::NodeId;
use plan::{Refusal, Step};
use std::time::Duration;
use tokio::{sync::watch, time::timeout};

/// Longest wait for a node to have joined.
const JOIN_MAX: Duration = Duration::from_secs(30);

/// Joins the cluster that `join.seed` is part of.
pub(super) async fn join(
    context: &NodeContext,
    seeds: &watch::Sender<Vec<String>>,
    mut registered: watch::Receiver<bool>,
    join: JoinCluster,
) -> Result<(), ErrorBody> {
    if let Some(cluster) = context.cluster.meta.cluster() {
        return Err(ErrorBody::new(
            ErrorCode::Conflict,
            format!("this node is part of cluster {cluster} already"),
            "to move it, first drain and remove it there, because its disks may hold a volume's \
             only copy; then start it with a new data directory, unused disks and --seed of the other cluster",
        ));
    }
    let seed = holdfast_values::address::endpoint(&join.seed)
        .map_err(|message| ErrorBody::new(ErrorCode::Invalid, message, ""))?;
    seeds.send_replace(vec![seed.clone()]);
    match timeout(JOIN_MAX, registered.wait_for(|registered| *registered)).await {
        Ok(_) => Ok(()),
        Err(_) => Err(ErrorBody::new(
            ErrorCode::Timeout,
            context.cluster.with_start_obstacle(format!(
                "the node has not joined the cluster of {seed} yet; it keeps retrying"
            )),
            "check that this is the peer address of a cluster member (holdfast node list)",
        )),
    }
}

/// Removes a node, by name or id.
pub(super) async fn remove(
    context: &NodeContext,
    name: &str,
    force: bool,
) -> Result<(), ErrorBody> {
    let cluster = &context.cluster;
    errors::catch_up(cluster).await?;
    let tokens = plan::tokens_of_absent(&cluster.catalogue(), name);
    let had_tokens = !tokens.is_empty();
    apply(context, tokens).await?;
    // The node may have returned with its token meanwhile.
    let steps = plan::removal(&cluster.catalogue(), cluster.me.id, name, force, had_tokens);
    apply(context, steps.map_err(Refusal::into_error)?).await
}

async fn apply(context: &NodeContext, steps: Vec<Step>) -> Result<(), ErrorBody> {
    let (cluster, security) = (&context.cluster, &context.security);
    let refused = |error| errors::refused(cluster, error);
    for step in steps {
        match step {
            Step::Remove { node, force } => {
                cluster.meta.remove_node(node, force, PROPOSE_MAX).await.map_err(refused)?;
            }
            Step::RevokeToken(name) => {
                let revoke = Command::Security(SecurityChange::Revoke(name));
                cluster.propose(revoke).await.map_err(refused)?;
            }
            Step::RevokeKey(node) => {
                key_rotation::revoke_node_key(security, node).await.map_err(|cause| {
                    let remedy =
                        "the node's key will be revoked when the metadata group is available";
                    ErrorBody::new(ErrorCode::Timeout, cause.to_string(), remedy)
                })?;
            }
            Step::Propagate => drop(security::propagate(security).await),
        }
    }
    Ok(())
}

/// Forgets a node, by name or id. The leader then drops it from the group, and its key is revoked.
pub(super) async fn forget_node(cluster: &Cluster, name: &str) -> Result<(), ErrorBody> {
    errors::catch_up(cluster).await?;
    if name.parse().is_ok_and(|id| cluster.catalogue().was_removed(id)) {
        return Ok(());
    }
    let node = errors::node(cluster, Some(name))?;
    let is_running = node == cluster.me.id || cluster.summary(node).await.is_ok();
    let forget = plan::forget(node, name, is_running).map_err(Refusal::into_error)?;
    cluster.propose(forget).await.map(drop).map_err(|error| errors::refused(cluster, error))
}

/// Cordons, drains or uncordons a node, which is given by name or id.
pub(super) async fn set_scheduling_state(
    cluster: &Cluster,
    node: &str,
    state: NodeDuty,
) -> Result<NodeId, ErrorBody> {
    errors::catch_up(cluster).await?;
    let node = errors::node(cluster, Some(node))?;
    let state = match state {
        NodeDuty::Full => SchedulingState::Full,
        NodeDuty::Cordoned => SchedulingState::Cordoned,
        NodeDuty::Draining => SchedulingState::Draining,
    };
    let set = cluster.propose(Command::SetSchedulingState { node, state }).await;
    set.map_err(|error| errors::refused(cluster, error))?;
    Ok(node)
}
