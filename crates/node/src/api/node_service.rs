//! Dispatches the operations on nodes and disks to their handlers.

use super::{ApiService, disks, nodes};
use holdfast_api::{
    DiskApi, NodeApi,
    types::{
        AddDisk, ApiResult, ChangeTags, DiskStatus, ErrorBody, ErrorCode, JoinCluster, MovePlan,
        NodeClock, NodeStatus, RemovedNode, SetDiskLimits, SetDuty,
    },
};
use holdfast_cluster::api::errors;
use holdfast_health::{clocks, view::ClusterView};
use holdfast_types::{DriveId, NodeId};
use holdfast_volumes::placement_rules;

impl ApiService {
    async fn node(&self, id: NodeId) -> ApiResult<NodeStatus> {
        let id = id.to_string();
        let nodes = self.nodes().await?;
        nodes.into_iter().find(|node| node.id == id).ok_or_else(|| errors::no_node(&id))
    }

    async fn disk(&self, id: DriveId) -> ApiResult<DiskStatus> {
        let id = id.to_string();
        let disks = self.disks().await?;
        disks.into_iter().find(|disk| disk.id == id).ok_or_else(|| errors::no_disk(&id))
    }
}

#[deny(clippy::missing_trait_methods)]
impl NodeApi for ApiService {
    async fn nodes(&self) -> ApiResult<Vec<NodeStatus>> {
        Ok(ClusterView::without_volumes(&self.health).await.nodes())
    }

    async fn clocks(&self) -> ApiResult<Vec<NodeClock>> {
        Ok(clocks::compare(&self.cluster).await)
    }

    async fn join(&self, join: JoinCluster) -> ApiResult<Vec<NodeStatus>> {
        nodes::join(&self.context, &self.seeds, self.registered.clone(), join).await?;
        self.nodes().await
    }

    async fn set_scheduling_state(&self, node: String, set: SetDuty) -> ApiResult<NodeStatus> {
        self.node(nodes::set_scheduling_state(&self.cluster, &node, set.duty).await?).await
    }

    async fn tag_node(&self, node: String, change: ChangeTags) -> ApiResult<NodeStatus> {
        self.node(placement_rules::tag_node(&self.cluster, &node, &change).await?).await
    }

    async fn preview_drain(&self, node: String) -> ApiResult<MovePlan> {
        placement_rules::preview_drain(&self.cluster, &node).await
    }

    async fn remove_node(&self, node: String, force: bool) -> ApiResult<()> {
        nodes::remove(&self.context, &node, force).await
    }

    async fn forget_node(&self, node: String) -> ApiResult<()> {
        nodes::forget_node(&self.context, &node).await
    }

    async fn removed_nodes(&self) -> ApiResult<Vec<RemovedNode>> {
        let removed = |(id, forgotten): (NodeId, _)| RemovedNode { id: id.to_string(), forgotten };
        Ok(self.cluster.catalogue().removals().map(removed).collect())
    }
}

#[deny(clippy::missing_trait_methods)]
impl DiskApi for ApiService {
    async fn tag_disk(&self, disk: String, change: ChangeTags) -> ApiResult<DiskStatus> {
        self.disk(placement_rules::tag_disk(&self.cluster, &disk, &change).await?).await
    }

    async fn set_disk_limits(&self, disk: String, set: SetDiskLimits) -> ApiResult<DiskStatus> {
        self.disk(placement_rules::set_limits(&self.cluster, &disk, set).await?).await
    }

    async fn preview_disk_drain(&self, disk: String) -> ApiResult<MovePlan> {
        placement_rules::preview_disk_drain(&self.cluster, &disk).await
    }

    async fn drain_disk(&self, disk: String) -> ApiResult<DiskStatus> {
        self.disk(placement_rules::drain_disk(&self.cluster, &disk, true).await?).await
    }

    async fn disks(&self) -> ApiResult<Vec<DiskStatus>> {
        Ok(ClusterView::without_volumes(&self.health).await.disks())
    }

    async fn add_disk(&self, add: AddDisk) -> ApiResult<DiskStatus> {
        let id = disks::add(&self.context, add).await?;
        self.disk(id).await.map_err(|_| {
            let message = "the disk is open, but is not registered with the cluster yet";
            ErrorBody::new(ErrorCode::Timeout, message, "check `holdfast disk list` later")
        })
    }

    async fn remove_disk(&self, disk: String) -> ApiResult<()> {
        disks::remove(&self.context, &disk).await
    }

    async fn cancel_disk_drain(&self, disk: String) -> ApiResult<DiskStatus> {
        self.disk(placement_rules::drain_disk(&self.cluster, &disk, false).await?).await
    }
}
