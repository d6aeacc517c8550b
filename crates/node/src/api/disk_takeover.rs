//! Takes over a disk that was moved to this node from a node that is gone.

use super::errors;
use crate::{
    DiskConfig,
    cluster::{Cluster, PROPOSE_MAX, SummedStatus, name_of},
    context::NodeContext,
    controllers::registration::disk_claim,
};
use holdfast_api::types::{ErrorBody, ErrorCode};
use holdfast_meta::{Command, DiskClaim, DiskSpec, ProposeError, Rejected};
use holdfast_types::DriveId;
use std::path::Path;

/// Returns the disk that this node has open at `path`, if any.
pub(super) async fn open_at(cluster: &Cluster, path: &Path) -> Option<DriveId> {
    let status = cluster.shard.status().await.ok()?;
    let held = status.disks.iter().find(|disk| Path::new(&disk.label) == path);
    held.map(|disk| disk.disk.drive())
}

/// Reassigns an open disk and its replicas to this node, if the catalogue lists another owner. This
/// requires `is_allowed`, and is refused while the owner still has the disk.
pub(super) async fn take_over(
    context: &NodeContext,
    disk: DriveId,
    config: &DiskConfig,
    is_allowed: bool,
) -> Result<(), ErrorBody> {
    if is_allowed {
        let barrier = context.cluster.meta.read_barrier(PROPOSE_MAX).await;
        barrier.map_err(|error| errors::refused(&context.cluster, error))?;
    }
    let catalogue = context.cluster.catalogue();
    let capacity_bytes =
        context.disks.capacity_and_open_time(disk).map_or(0, |(capacity, _)| capacity);
    let path = config.path.display().to_string();
    let here =
        DiskSpec { id: disk.first_part(), node: context.cluster.me.id, path, capacity_bytes };
    if is_allowed && catalogue.drive(disk).is_none() {
        return readmit(&context.cluster, here).await;
    }
    let known = catalogue.drive(disk).filter(|known| known.node != context.cluster.me.id);
    let Some(from) = known.map(|known| known.node) else { return Ok(()) };
    let (path, owner) = (config.path.display(), name_of(&context.cluster, from));
    let conflict =
        |message: String, remedy: &str| Err(ErrorBody::new(ErrorCode::Conflict, message, remedy));
    if !is_allowed {
        return conflict(
            format!("the disk at {path} belongs to node {owner}"),
            "return it to that node; if that node is permanently lost, take over the disk with \
             all its data (--take-over)",
        );
    }
    let has_it =
        |disks: &[crate::peer::DiskReport]| disks.iter().any(|held| held.disk.drive() == disk);
    if context.cluster.summary(from).await.is_ok_and(|report| has_it(&report.disks)) {
        return conflict(
            format!("the disk at {path} is a copy of one that node {owner} is using"),
            "keep using the original, or stop that node permanently first",
        );
    }
    match context.cluster.propose(Command::MoveDisk { disk: here, from }).await {
        Ok(_) => {}
        // The cause already includes the remedy.
        Err(ProposeError::Rejected(Rejected::Members(cause))) => return conflict(cause, ""),
        Err(error) => return Err(errors::refused(&context.cluster, error)),
    }
    context
        .cluster
        .events
        .record(format!("disk {path}: taken over from node {owner} with its replicas"));
    tracing::info!(%disk, %path, from = %owner, "disk taken over with its replicas");
    Ok(())
}

/// Registers a removed disk again with its replicas. The reconciler decides about any other disk.
async fn readmit(cluster: &Cluster, disk: DiskSpec) -> Result<(), ErrorBody> {
    let status = cluster.shard.status().await.map_err(|error| {
        ErrorBody::new(ErrorCode::Internal, error.to_string(), "restart the node")
    })?;
    let open = SummedStatus::of(status).disks.into_iter().find(|it| it.disk == disk.id.drive());
    if open.is_some_and(|it| disk_claim(cluster, &cluster.catalogue(), &it) == DiskClaim::Removed) {
        let registered = cluster.propose(Command::PutDisk(disk)).await;
        registered.map_err(|error| errors::refused(cluster, error))?;
    }
    Ok(())
}
