//! Read-only attachment of a volume that is already attached. It never disconnects the volume's clients.

use super::{
    POLL_INTERVAL,
    plan::{self, ReadOnly},
    refusal::Refusal,
    served,
};
use crate::moves::move_engine;
use holdfast_api::types::{ApiResult, Expect, MoveVolume};
use holdfast_cluster::{
    Cluster, PROPOSE_MAX,
    api::{errors, preconditions},
    name_of,
    peer::PeerQuery,
    runner::Retry,
};
use holdfast_meta::{Command, Volume};
use holdfast_types::{NodeId, advice};
use std::{ops::ControlFlow, time::Duration};

/// Grace period for clients that have just disconnected, which their node may not have noticed yet.
const DISCONNECT_MAX: Duration = Duration::from_secs(1);

/// Makes `node` a reader, and ends the request with a notice for the caller. It continues instead if an
/// ordinary attach is harmless: the volume is detached, or the node holds it and it has no clients.
pub(crate) async fn attach(
    cluster: &Cluster,
    volume: &Volume,
    expect: &Expect,
    node: NodeId,
) -> ApiResult<ControlFlow<Option<String>>> {
    let plan = plan::read_only(&cluster.catalogue(), volume, node);
    if plan != Ok(ReadOnly::Held) {
        preconditions::compare(cluster, volume, expect)?;
    }
    let (holder, command) = match plan? {
        ReadOnly::Held => {
            served(cluster, volume, node, true).await?;
            return Ok(ControlFlow::Break(None));
        }
        ReadOnly::Replace { idle } => {
            return require_idle(cluster, volume, idle).await.map(ControlFlow::Continue);
        }
        ReadOnly::Join { holder, idle, command } => {
            require_idle(cluster, volume, idle).await?;
            (holder, command)
        }
    };
    if let Some(command) = command {
        let answer = cluster.summary(node).await;
        answer.map_err(|cause| Refusal::ReaderSilent { node: name_of(cluster, node), cause })?;
        errors::propose(cluster, *command).await?;
    }
    served(cluster, volume, holder, volume.attached.is_some_and(|it| it.read_only)).await?;
    // The node must apply the change before a client connects. If this query fails, Raft delivers
    // the change later.
    let _ = cluster.query(node, PeerQuery::CatchUp, PROPOSE_MAX).await;
    let at = cluster.nbd_uri(node, volume.name.as_str());
    let at = at.map(|uri| format!(" at {uri}")).unwrap_or_default();
    let (name, holder, node) = (&volume.name, name_of(cluster, holder), name_of(cluster, node));
    let detach_from =
        advice::detach_from(&name, &node, &volume.shown_id(), &volume.current_attachment());
    Ok(ControlFlow::Break(Some(format!(
        "volume {name} stays attached to {holder}, and {node} serves it read-only{at}; \
         `{detach_from}` ends that without disconnecting the other clients"
    ))))
}

/// Checks that no client is connected to `nodes`.
async fn require_idle(cluster: &Cluster, volume: &Volume, nodes: Vec<NodeId>) -> ApiResult<()> {
    for node in nodes {
        let is_idle =
            || async move { cluster.usage(node, volume.id).await.clients.is_empty().then_some(()) };
        let idle = Retry::every(POLL_INTERVAL).within(DISCONNECT_MAX).until(is_idle).await;
        idle.ok_or_else(|| Refusal::HasClients {
            volume: volume.name.clone(),
            node: name_of(cluster, node),
        })?;
    }
    Ok(())
}

/// Ends a node's read-only access. If the engine has failed over to that node, this first moves it
/// back to a node that holds the attachment.
pub(crate) async fn end(cluster: &Cluster, volume: &Volume, node: NodeId) -> ApiResult<()> {
    if let Some(holder) = plan::refuge(&cluster.catalogue(), volume, node)? {
        let home = MoveVolume { node: holder.to_string() };
        move_engine(cluster, volume.name.as_str(), &Expect::default(), home).await?;
    }
    let command = Command::Relay { volume: volume.id, node, relays: false };
    preconditions::propose(cluster, volume, &Expect::default(), command).await.map(drop)
}
