//! Handlers for where replicas are to be.

use super::{JsonResult, ServiceState, parse};
use crate::types::{
    ChangeTags, Changed, DiskStatus, ErrorBody, MovePlan, NodeStatus, RebalanceCluster,
    SetDiskLimits, SetPlacement,
};
use axum::{
    Json,
    body::Bytes,
    extract::{Path, State},
};

/// Sets a volume's placement rules. Replicas that violate them are moved online.
#[utoipa::path(post, path = "/v1/volumes/{name}/placement", tag = "volumes",
    params(("name" = String, Path)), request_body = SetPlacement,
    responses((status = 200, body = Changed), (status = "default", body = ErrorBody)))]
pub(crate) async fn set_placement(
    State(daemon): ServiceState,
    Path(name): Path<String>,
    body: Bytes,
) -> JsonResult<Changed> {
    let asked = parse(&body)?;
    daemon.set_placement(name, asked).await.map(Json)
}

/// Rebalances disk usage by moving a few replicas at a time, or previews the moves.
#[utoipa::path(post, path = "/v1/cluster/rebalance", tag = "cluster", request_body = RebalanceCluster,
    responses((status = 200, body = MovePlan), (status = "default", body = ErrorBody)))]
pub(crate) async fn rebalance(State(daemon): ServiceState, body: Bytes) -> JsonResult<MovePlan> {
    let asked = parse(&body)?;
    daemon.rebalance(asked).await.map(Json)
}

/// Adds and removes tags of a node.
#[utoipa::path(post, path = "/v1/nodes/{node}/tags", tag = "nodes",
    params(("node" = String, Path)), request_body = ChangeTags,
    responses((status = 200, body = NodeStatus), (status = "default", body = ErrorBody)))]
pub(crate) async fn tag_node(
    State(daemon): ServiceState,
    Path(node): Path<String>,
    body: Bytes,
) -> JsonResult<NodeStatus> {
    let asked = parse(&body)?;
    daemon.tag_node(node, asked).await.map(Json)
}

/// Lists the moves that a drain of the node would make.
#[utoipa::path(get, path = "/v1/nodes/{node}/drain", tag = "nodes", params(("node" = String, Path)),
    responses((status = 200, body = MovePlan), (status = "default", body = ErrorBody)))]
pub(crate) async fn preview_drain(
    State(daemon): ServiceState,
    Path(node): Path<String>,
) -> JsonResult<MovePlan> {
    daemon.preview_drain(node).await.map(Json)
}

/// Adds and removes tags of a disk.
#[utoipa::path(post, path = "/v1/disks/{disk}/tags", tag = "disks",
    params(("disk" = String, Path)), request_body = ChangeTags,
    responses((status = 200, body = DiskStatus), (status = "default", body = ErrorBody)))]
pub(crate) async fn tag_disk(
    State(daemon): ServiceState,
    Path(disk): Path<String>,
    body: Bytes,
) -> JsonResult<DiskStatus> {
    let asked = parse(&body)?;
    daemon.tag_disk(disk, asked).await.map(Json)
}

/// Sets the usage thresholds at which a disk stops accepting new replicas and at which its replicas move away.
#[utoipa::path(post, path = "/v1/disks/{disk}/limits", tag = "disks",
    params(("disk" = String, Path)), request_body = SetDiskLimits,
    responses((status = 200, body = DiskStatus), (status = "default", body = ErrorBody)))]
pub(crate) async fn set_disk_limits(
    State(daemon): ServiceState,
    Path(disk): Path<String>,
    body: Bytes,
) -> JsonResult<DiskStatus> {
    let asked = parse(&body)?;
    daemon.set_disk_limits(disk, asked).await.map(Json)
}

/// Lists the moves that a drain of the disk would make, or still has to make.
#[utoipa::path(get, path = "/v1/disks/{disk}/drain", tag = "disks", params(("disk" = String, Path)),
    responses((status = 200, body = MovePlan), (status = "default", body = ErrorBody)))]
pub(crate) async fn preview_disk_drain(
    State(daemon): ServiceState,
    Path(disk): Path<String>,
) -> JsonResult<MovePlan> {
    daemon.preview_disk_drain(disk).await.map(Json)
}

/// Starts to move a disk's replicas to other disks. The disk is empty when its `replicas` is 0.
#[utoipa::path(post, path = "/v1/disks/{disk}/drain", tag = "disks", params(("disk" = String, Path)),
    responses((status = 200, body = DiskStatus), (status = "default", body = ErrorBody)))]
pub(crate) async fn drain_disk(
    State(daemon): ServiceState,
    Path(disk): Path<String>,
) -> JsonResult<DiskStatus> {
    daemon.drain_disk(disk, true).await.map(Json)
}

/// Cancels a drain. The disk keeps the replicas that have not moved yet, and accepts new ones.
#[utoipa::path(delete, path = "/v1/disks/{disk}/drain", tag = "disks", params(("disk" = String, Path)),
    responses((status = 200, body = DiskStatus), (status = "default", body = ErrorBody)))]
pub(crate) async fn cancel_disk_drain(
    State(daemon): ServiceState,
    Path(disk): Path<String>,
) -> JsonResult<DiskStatus> {
    daemon.drain_disk(disk, false).await.map(Json)
}
