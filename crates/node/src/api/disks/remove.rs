//! Takes an empty disk out of use.

use super::{
    lists,
    plan::{self, Owner, Removal},
};
use crate::context::NodeContext;
use holdfast_api::types::{ErrorBody, ErrorCode};
use holdfast_cluster::{
    Cluster, PROPOSE_MAX, api::errors, hung::hung_drives, name_of, peer::PeerQuery,
};
use holdfast_engine::runtime::ShardGone;
use holdfast_meta::{Command, Drive};
use holdfast_types::DriveId;
use std::time::Duration;

/// Longest wait for another node to remove its disk: one proposal and a checkpoint.
const REMOVE_MAX: Duration = Duration::from_secs(20);

pub(crate) async fn remove(context: &NodeContext, text: &str) -> Result<(), ErrorBody> {
    let cluster = &context.cluster;
    errors::catch_up(cluster).await?;
    let disk = errors::disk(cluster, text)?;
    let owner = ask_owner(cluster, &disk).await;
    match plan::removal(&cluster.catalogue(), &disk, owner)? {
        Removal::Here => remove_here(context, &disk).await,
        Removal::ByOwner => forward(cluster, &disk, text).await,
    }
}

/// Removes a disk of this node at the request of another node.
pub(crate) async fn remove_for_peer(context: &NodeContext, disk: DriveId) -> Result<(), ErrorBody> {
    let catalogue = context.cluster.catalogue();
    let own = catalogue.drive(disk).filter(|it| it.node == context.cluster.me.id);
    remove_here(context, own.ok_or_else(|| errors::no_disk(&disk.to_string()))?).await
}

pub(super) async fn ask_owner(cluster: &Cluster, disk: &Drive) -> Owner {
    if disk.node == cluster.me.id {
        return Owner::ThisNode;
    }
    match cluster.summary(disk.node).await {
        Ok(report) if report.disks.iter().any(|it| it.disk.drive() == disk.id) => Owner::HasItOpen,
        Ok(_) => Owner::LacksIt,
        Err(_) => Owner::Silent,
    }
}

async fn forward(cluster: &Cluster, disk: &Drive, text: &str) -> Result<(), ErrorBody> {
    let asked = cluster.query(disk.node, PeerQuery::RemoveDisk { disk: disk.id }, REMOVE_MAX).await;
    asked.map_err(|cause| {
        let node = name_of(cluster, disk.node);
        let message = format!("disk {text} is in use on {node}, which did not remove it: {cause}");
        let remedy = "send the request to that node (--api), or stop it first";
        ErrorBody::new(ErrorCode::Conflict, message, remedy)
    })?;
    // The caller's next request to this node should no longer list the disk.
    let _ = cluster.meta.read_barrier(PROPOSE_MAX).await;
    Ok(())
}

async fn remove_here(context: &NodeContext, disk: &Drive) -> Result<(), ErrorBody> {
    if disk.node != context.cluster.me.id {
        return unregister(&context.cluster, disk).await;
    }
    if context.added_disks.disks().iter().any(|it| it.path.as_os_str() == &*disk.path) {
        lists::require_writable(context).await?;
    }
    // The mark keeps this node from registering the disk again before it is closed.
    context.disks.set_leaving(disk.id, true);
    let closed = unregister_and_close(context, disk).await;
    context.disks.set_leaving(disk.id, false);
    closed?;
    // The path stays in the lists if a replacement disk now uses it.
    if context.known_disks.at(disk.path.as_ref()).is_none_or(|it| it == disk.id) {
        lists::forget(context, disk.path.clone().into()).await;
    }
    Ok(())
}

/// The catalogue changes first, so that the disk stays in use if the proposal fails.
async fn unregister_and_close(context: &NodeContext, disk: &Drive) -> Result<(), ErrorBody> {
    let cluster = &context.cluster;
    let mut parts = cluster.shard.status().await.map_err(shard_gone)?.disks;
    parts.retain(|it| it.disk.drive() == disk.id);
    let is_hung = hung_drives(cluster, vec![disk.node]).await.contains(&disk.id);
    plan::check_closable(&cluster.catalogue(), &parts, is_hung)?;
    unregister(cluster, disk).await?;
    for part in parts {
        let closed = cluster.shard.remove_disk(part.disk).await;
        closed.map_err(|error| ErrorBody::new(ErrorCode::Conflict, error.to_string(), ""))?;
    }
    context.disks.remove(disk.id);
    Ok(())
}

async fn unregister(cluster: &Cluster, disk: &Drive) -> Result<(), ErrorBody> {
    let removed = cluster.propose(Command::RemoveDisk { disk: disk.id }).await;
    removed.map(drop).map_err(|error| errors::refused(cluster, error))
}

pub(super) fn shard_gone(error: ShardGone) -> ErrorBody {
    ErrorBody::new(ErrorCode::Internal, error.to_string(), "restart the node")
}
