//! Read-only attachment of a volume that is already attached. It never disconnects the volume's clients.

use super::{
    attach::served,
    errors,
    moves::{move_engine, set_relay},
    preconditions,
    volumes::PollDeadline,
};
use crate::{
    cluster::{Cluster, PROPOSE_MAX, name_of},
    peer::PeerQuery,
};
use holdfast_api::types::{ErrorBody, ErrorCode, Expect, MoveVolume, Reason};
use holdfast_meta::{Access, Command, Precondition, Volume};
use holdfast_types::{AttachmentNo, NodeId, advice};
use std::time::Duration;

/// Grace period for clients that have just disconnected, which their node may not have noticed yet.
const DISCONNECT_MAX: Duration = Duration::from_secs(1);

/// How [`attach`] ended.
pub(super) enum ReadOnlyOutcome {
    /// The node serves the volume read-only. The notice is for the caller.
    Served(Option<String>),
    /// The volume is detached, or the node holds it and it has no clients. An ordinary attach is harmless.
    Unused,
}

/// Makes `node` a reader, unless it holds the attachment itself.
pub(super) async fn attach(
    cluster: &Cluster,
    volume: &Volume,
    expect: &Expect,
    node: NodeId,
) -> Result<ReadOnlyOutcome, ErrorBody> {
    let catalogue = cluster.catalogue();
    let users = catalogue.users(volume);
    let (Some(attached), Some(&holder)) = (volume.attached, users.keys().next()) else {
        return Ok(ReadOnlyOutcome::Unused);
    };
    let holds = users.contains_key(&node);
    if holds && attached.read_only && !catalogue.is_shared(volume.id) {
        return served(cluster, volume, node, true).await.map(|()| ReadOnlyOutcome::Served(None));
    }
    preconditions::compare(cluster, volume, expect)?;
    let serving = Vec::from_iter(volume.serving_nodes());
    if holds {
        refuse_clients(cluster, volume, &serving).await?;
        return Ok(ReadOnlyOutcome::Unused);
    }
    if catalogue.is_restricted(node) {
        let message = "a restricted node cannot read a volume that another node holds";
        return Err(ErrorBody::new(
            ErrorCode::Conflict,
            message,
            "attach a snapshot or a clone to it",
        ));
    }
    if !volume.readers.contains(&node) {
        if serving.contains(&node) && !attached.read_only {
            refuse_clients(cluster, volume, &[node]).await?;
        }
        begin(cluster, volume, node, catalogue.attachment_no(volume.id)).await?;
    }
    served(cluster, volume, holder, attached.read_only).await?;
    // The node must apply the change before a client connects. If this query fails, Raft delivers
    // the change later.
    let _ = cluster.query(node, PeerQuery::CatchUp, PROPOSE_MAX).await;
    let at = cluster.nbd_uri(node, volume.name.as_str());
    let at = at.map(|uri| format!(" at {uri}")).unwrap_or_default();
    let (name, holder, node) = (&volume.name, name_of(cluster, holder), name_of(cluster, node));
    Ok(ReadOnlyOutcome::Served(Some(format!(
        "volume {name} stays attached to {holder}, and {node} serves it read-only{at}; \
         `{detach_from}` ends that without disconnecting the other clients",
        detach_from =
            advice::detach_from(&name, &node, &volume.shown_id(), &volume.current_attachment())
    ))))
}

/// Refuses to make nodes read-only while clients are connected to them.
async fn refuse_clients(
    cluster: &Cluster,
    volume: &Volume,
    nodes: &[NodeId],
) -> Result<(), ErrorBody> {
    let deadline = PollDeadline::of(DISCONNECT_MAX);
    for &node in nodes {
        while !cluster.usage(node, volume.id).await.clients.is_empty() {
            if !deadline.wait_for_next_poll().await {
                let (name, node) = (&volume.name, name_of(cluster, node));
                let message = format!(
                    "volume {name} has clients on node {node}, and attaching it read-only would \
                     disconnect them or fail their writes"
                );
                let remedy = "attach it read-only on another node (--node), or stop them first";
                return Err(
                    ErrorBody::new(ErrorCode::Conflict, message, remedy).because(Reason::InUse)
                );
            }
        }
    }
    Ok(())
}

/// Adds a reader, provided that `attachment` is still current.
async fn begin(
    cluster: &Cluster,
    volume: &Volume,
    node: NodeId,
    attachment: AttachmentNo,
) -> Result<(), ErrorBody> {
    let (name, node_name) = (&volume.name, name_of(cluster, node));
    if attachment == AttachmentNo::ZERO {
        let message =
            format!("volume {name} was attached by release 0.1, which does not support readers");
        let remedy = "attach it again on its present node first";
        return Err(ErrorBody::new(ErrorCode::Conflict, message, remedy));
    }
    let down = |error| format!("node {node_name} does not answer: {error}");
    let report = cluster.summary(node).await;
    report.map_err(|error| ErrorBody::new(ErrorCode::Unavailable, down(error), "start it"))?;
    let attach = Command::Attach { volume: volume.id, node, access: Access::Reader };
    let command = attach.only_if(volume.id, Precondition::attachment(attachment));
    cluster.propose(command).await.map(drop).map_err(|error| errors::refused(cluster, error))
}

/// Ends a node's read-only access. If the engine has failed over to that node, this first moves it
/// back to a node that holds the attachment.
pub(super) async fn end(cluster: &Cluster, volume: &Volume, node: NodeId) -> Result<(), ErrorBody> {
    let catalogue = cluster.catalogue();
    let has_engine = volume.attached.is_some_and(|attached| attached.node == node)
        || catalogue.moves_to(volume.id) == Some(node);
    if let Some(holder) = catalogue.engine_refuge(volume, node).filter(|_| has_engine) {
        if catalogue.node(holder).is_none() {
            let name = &volume.name;
            let message = format!(
                "the engine of {name} cannot return to the node that the volume was attached to, \
                 because that node was removed"
            );
            let detach = advice::detach(name, &volume.shown_id(), &volume.current_attachment());
            let remedy = format!("run `{detach}`, which disconnects all clients");
            return Err(ErrorBody::new(ErrorCode::Conflict, message, remedy).because(Reason::InUse));
        }
        let home = MoveVolume { node: holder.to_string() };
        move_engine(cluster, volume.name.as_str(), &Expect::default(), home).await?;
    }
    set_relay(cluster, volume, &Expect::default(), node, false).await
}
