//! Takes an empty disk out of use.

use super::{
    lists,
    plan::{self, Owner, Removal},
};
use crate::context::NodeContext;
use holdfast_api::types::{ApiResult, ErrorBody, ErrorCode};
use holdfast_cluster::{
    Cluster, PROPOSE_MAX, api::errors, hung::hung_drives, name_of, peer::PeerQuery,
};
use holdfast_engine::runtime::ShardGone;
use holdfast_meta::{Command, Drive};
use holdfast_types::DriveId;
use std::time::Duration;

/// Longest wait for another node to remove its disk: one proposal and a checkpoint.
const REMOVE_MAX: Duration = Duration::from_secs(20);

pub(crate) async fn remove(context: &NodeContext, text: &str) -> ApiResult<()> {
    let cluster = &context.cluster;
    errors::catch_up(cluster).await?;
    let drive = errors::disk(cluster, text)?;
    let owner = ask_owner(cluster, &drive).await;
    match plan::removal(&cluster.catalogue(), &drive, owner)? {
        Removal::Here => remove_here(context, &drive).await,
        Removal::Unregister => unregister(cluster, &drive).await,
        Removal::ByOwner => forward(cluster, &drive, text).await,
    }
}

/// Removes a disk of this node at the request of another node.
pub(crate) async fn remove_for_peer(context: &NodeContext, drive: DriveId) -> ApiResult<()> {
    let catalogue = context.cluster.catalogue();
    let own = catalogue.drive(drive).filter(|it| it.node == context.cluster.me.id);
    remove_here(context, own.ok_or_else(|| errors::no_disk(&drive.to_string()))?).await
}

pub(super) async fn ask_owner(cluster: &Cluster, drive: &Drive) -> Owner {
    if drive.node == cluster.me.id {
        return Owner::ThisNode;
    }
    match cluster.summary_by_any_path(drive.node).await {
        Ok(report) if report.disks.iter().any(|it| it.disk.drive() == drive.id) => Owner::HasItOpen,
        Ok(_) => Owner::LacksIt,
        Err(_) => Owner::Silent,
    }
}

async fn forward(cluster: &Cluster, drive: &Drive, text: &str) -> ApiResult<()> {
    let asked =
        cluster.query(drive.node, PeerQuery::RemoveDisk { drive: drive.id }, REMOVE_MAX).await;
    asked.map_err(|cause| {
        let node = name_of(cluster, drive.node);
        let message = format!("disk {text} is in use on {node}, which did not remove it: {cause}");
        let remedy = "send the request to that node (--api), or stop it first";
        ErrorBody::new(ErrorCode::Conflict, message, remedy)
    })?;
    // The caller's next request to this node should no longer list the disk.
    let _ = cluster.meta.read_barrier(PROPOSE_MAX).await;
    Ok(())
}

async fn remove_here(context: &NodeContext, drive: &Drive) -> ApiResult<()> {
    if context.added_disks.disks().iter().any(|it| it.path.as_os_str() == &*drive.path) {
        lists::require_writable(context).await?;
    }
    // The mark keeps this node from registering the disk again before it is closed.
    context.disks.set_leaving(drive.id, true);
    let closed = unregister_and_close(context, drive).await;
    context.disks.set_leaving(drive.id, false);
    closed?;
    // The path stays in the lists if a replacement disk now uses it.
    if context.known_disks.at(drive.path.as_ref()).is_none_or(|it| it == drive.id) {
        lists::forget(context, drive.path.clone().into()).await;
    }
    Ok(())
}

/// The catalogue changes first, so that the disk stays in use if the proposal fails.
async fn unregister_and_close(context: &NodeContext, drive: &Drive) -> ApiResult<()> {
    let cluster = &context.cluster;
    let mut parts = cluster.shard.status().await.map_err(shard_gone)?.disks;
    parts.retain(|it| it.disk.drive() == drive.id);
    let is_hung = hung_drives(cluster, vec![drive.node]).await.contains(&drive.id);
    plan::check_closable(&cluster.catalogue(), &parts, is_hung)?;
    unregister(cluster, drive).await?;
    for part in parts {
        let closed = cluster.shard.remove_disk(part.disk).await;
        closed.map_err(|error| ErrorBody::new(ErrorCode::Conflict, error.to_string(), ""))?;
    }
    context.disks.remove(drive.id);
    Ok(())
}

async fn unregister(cluster: &Cluster, drive: &Drive) -> ApiResult<()> {
    errors::propose(cluster, Command::RemoveDisk { drive: drive.id }).await.map(drop)
}

pub(super) fn shard_gone(error: ShardGone) -> ErrorBody {
    ErrorBody::new(ErrorCode::Internal, error.to_string(), "restart the node")
}
