//! Joins, removes, forgets and drains nodes.

pub(super) mod plan;

use crate::context::NodeContext;
use holdfast_api::types::{ApiResult, ErrorBody, ErrorCode, JoinCluster, NodeDuty};
use holdfast_cluster::{
    Cluster, PROPOSE_MAX,
    api::errors,
    security::{self, key_rotation},
};
use holdfast_meta::{Command, LifecyclePhase, SchedulingState, SecurityChange, WriteOff};
use holdfast_types::NodeId;
use holdfast_volumes::trash::record_purge;
use plan::{Contact, Refusal, Silence, Step};
use std::time::{Duration, Instant};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// Longest wait for a node to have joined.
const JOIN_MAX: Duration = Duration::from_secs(30);
/// The interval between the queries of a node whose trash a removal would purge.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// Joins the cluster that `join.seed` is part of.
pub(super) async fn join(
    context: &NodeContext,
    seeds: &watch::Sender<Vec<String>>,
    mut registered: watch::Receiver<bool>,
    join: JoinCluster,
) -> ApiResult<()> {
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
    timeout(JOIN_MAX, registered.wait_for(|registered| *registered)).await.map(drop).map_err(|_| {
        let message =
            format!("the node has not joined the cluster of {seed} yet; it keeps retrying");
        let remedy = "check that this is the peer address of a cluster member (holdfast node list)";
        ErrorBody::new(ErrorCode::Timeout, context.cluster.with_start_obstacle(message), remedy)
    })
}

/// Removes a node, by name or id.
pub(super) async fn remove(context: &NodeContext, name: &str, force: bool) -> ApiResult<()> {
    let cluster = &context.cluster;
    errors::catch_up(cluster).await?;
    let tokens = plan::tokens_of_absent(&cluster.catalogue(), name);
    let had_tokens = !tokens.is_empty();
    apply(context, tokens).await?;
    let mut queries = Queries::default();
    loop {
        let contact = match plan::holder_of_trash(&cluster.catalogue(), name) {
            Some(node) if force => Some((node, queries.next(cluster, node).await)),
            _ => None,
        };
        // The node may have returned with its token meanwhile.
        let me = cluster.me.id;
        let steps = plan::removal(&cluster.catalogue(), me, name, force, had_tokens, contact);
        if let Some(steps) = steps.map_err(Refusal::into_error)? {
            return apply(context, steps).await;
        }
    }
}

/// The queries that one request makes of a node, for as long as that does not answer.
#[derive(Default)]
struct Queries {
    failed: Option<(NodeId, Silence)>,
}

impl Queries {
    async fn next(&mut self, cluster: &Cluster, node: NodeId) -> Contact {
        let began = Instant::now();
        if self.failed.is_some() {
            sleep(QUERY_INTERVAL).await;
        }
        // A name can pass to another node.
        let earlier = self.failed.take().filter(|it| it.0 == node).map(|it| it.1);
        if node == cluster.me.id || cluster.summary_by_any_path(node).await.is_ok() {
            return Contact::Answers;
        }
        let silence = earlier.unwrap_or_default().and_query(began.elapsed());
        self.failed = Some((node, silence));
        let of_leases = Duration::from_millis(cluster.silent_ms(node).await.unwrap_or(0));
        Contact::SilentFor(silence.proven(of_leases))
    }
}

async fn apply(context: &NodeContext, steps: Vec<Step>) -> ApiResult<()> {
    let (cluster, security) = (&context.cluster, &context.security);
    for step in steps {
        match step {
            Step::Remove { node, force } => {
                let removed = cluster.meta.remove_node(node, force, PROPOSE_MAX).await;
                removed.map_err(|error| errors::refused(cluster, error))?;
            }
            Step::WriteOff(planned) => write_off(cluster, planned).await?,
            Step::Forget(node) => {
                errors::propose(cluster, Command::ForgetNode { node }).await?;
            }
            Step::RevokeToken(name) => {
                errors::propose(cluster, Command::Security(SecurityChange::Revoke(name))).await?;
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

/// Proposes the write-off, and records an event for each volume that it has purged.
async fn write_off(cluster: &Cluster, planned: WriteOff) -> ApiResult<()> {
    let before = cluster.catalogue();
    errors::propose(cluster, planned.clone().into()).await?;
    let after = cluster.catalogue();
    let node = before.node(planned.node).map_or(planned.node.to_string(), |it| it.name.clone());
    let cause = format!("because the lost node {node} was removed");
    let is_purged = |id| after.volume(id).is_none_or(|it| it.phase == LifecyclePhase::Deleting);
    for &(id, _) in planned.stays.iter().filter(|(id, _)| is_purged(*id)) {
        if let Some(volume) = before.volume(id) {
            record_purge(cluster, volume, &cause);
        }
    }
    Ok(())
}

/// Forgets a node, by name or id. The leader then drops it from the group, and its key is revoked.
pub(super) async fn forget_node(context: &NodeContext, name: &str) -> ApiResult<()> {
    let cluster = &context.cluster;
    errors::catch_up(cluster).await?;
    if name.parse().is_ok_and(|id| cluster.catalogue().was_removed(id)) {
        return Ok(());
    }
    let node = errors::node(cluster, Some(name))?;
    let mut queries = Queries::default();
    loop {
        let contact = queries.next(cluster, node).await;
        let step = plan::forget(&cluster.catalogue(), node, name, contact);
        if let Some(step) = step.map_err(Refusal::into_error)? {
            return apply(context, vec![step]).await;
        }
    }
}

/// Cordons, drains or uncordons a node, which is given by name or id.
pub(super) async fn set_scheduling_state(
    cluster: &Cluster,
    node: &str,
    state: NodeDuty,
) -> ApiResult<NodeId> {
    errors::catch_up(cluster).await?;
    let node = errors::node(cluster, Some(node))?;
    let state = match state {
        NodeDuty::Full => SchedulingState::Full,
        NodeDuty::Cordoned => SchedulingState::Cordoned,
        NodeDuty::Draining => SchedulingState::Draining,
    };
    errors::propose(cluster, Command::SetSchedulingState { node, state }).await?;
    Ok(node)
}
