//! Dispatches the operations on nodes and disks to their handlers.

use super::{ApiService, nodes};
use holdfast_api::{
    DiskApi, NodeApi, ServiceFuture,
    types::{
        AddDisk, ChangeTags, DiskStatus, ErrorBody, ErrorCode, JoinCluster, MovePlan, NodeClock,
        NodeStatus, RemovedNode, SetDiskLimits, SetDuty,
    },
};
use holdfast_cluster::api::errors;
use holdfast_health::{clocks, view::ClusterView};
use holdfast_types::{DriveId, NodeId};
use holdfast_volumes::placement_rules;

impl ApiService {
    async fn node(&self, id: NodeId) -> Result<NodeStatus, ErrorBody> {
        let id = id.to_string();
        let mut nodes =
            ClusterView::without_volumes(&self.context.health).await.nodes().into_iter();
        nodes.find(|node| node.id == id).ok_or_else(|| errors::no_node(&id))
    }

    async fn disk(&self, id: DriveId) -> Result<DiskStatus, ErrorBody> {
        let id = id.to_string();
        let mut disks =
            ClusterView::without_volumes(&self.context.health).await.disks().into_iter();
        disks.find(|disk| disk.id == id).ok_or_else(|| errors::no_disk(&id))
    }
}

#[deny(clippy::missing_trait_methods)]
impl NodeApi for ApiService {
    fn nodes(&self) -> ServiceFuture<'_, Vec<NodeStatus>> {
        Box::pin(async { Ok(ClusterView::without_volumes(&self.context.health).await.nodes()) })
    }

    fn clocks(&self) -> ServiceFuture<'_, Vec<NodeClock>> {
        Box::pin(async { Ok(clocks::compare(&self.context.cluster).await) })
    }

    fn join(&self, join: JoinCluster) -> ServiceFuture<'_, Vec<NodeStatus>> {
        Box::pin(async move {
            nodes::join(&self.context, &self.seeds, self.registered.clone(), join).await?;
            Ok(ClusterView::without_volumes(&self.context.health).await.nodes())
        })
    }

    fn set_scheduling_state(&self, node: String, set: SetDuty) -> ServiceFuture<'_, NodeStatus> {
        Box::pin(async move {
            let id = nodes::set_scheduling_state(&self.context.cluster, &node, set.duty).await?;
            self.node(id).await
        })
    }

    fn tag_node(&self, node: String, change: ChangeTags) -> ServiceFuture<'_, NodeStatus> {
        Box::pin(async move {
            let id = placement_rules::tag_node(&self.context.cluster, &node, &change).await?;
            self.node(id).await
        })
    }

    fn preview_drain(&self, node: String) -> ServiceFuture<'_, MovePlan> {
        Box::pin(async move { placement_rules::preview_drain(&self.context.cluster, &node).await })
    }

    fn remove_node(&self, node: String, force: bool) -> ServiceFuture<'_, ()> {
        Box::pin(async move { nodes::remove(&self.context, &node, force).await })
    }

    fn forget_node(&self, node: String) -> ServiceFuture<'_, ()> {
        Box::pin(async move { nodes::forget_node(&self.context.cluster, &node).await })
    }

    fn removed_nodes(&self) -> ServiceFuture<'_, Vec<RemovedNode>> {
        let catalogue = self.context.cluster.catalogue();
        let all = catalogue
            .removals()
            .map(|(id, forgotten)| RemovedNode { id: id.to_string(), forgotten });
        Box::pin(std::future::ready(Ok(all.collect())))
    }
}

#[deny(clippy::missing_trait_methods)]
impl DiskApi for ApiService {
    fn tag_disk(&self, disk: String, change: ChangeTags) -> ServiceFuture<'_, DiskStatus> {
        Box::pin(async move {
            let id = placement_rules::tag_disk(&self.context.cluster, &disk, &change).await?;
            self.disk(id).await
        })
    }

    fn set_disk_limits(&self, disk: String, set: SetDiskLimits) -> ServiceFuture<'_, DiskStatus> {
        Box::pin(async move {
            let id = placement_rules::set_limits(&self.context.cluster, &disk, set).await?;
            self.disk(id).await
        })
    }

    fn preview_disk_drain(&self, disk: String) -> ServiceFuture<'_, MovePlan> {
        Box::pin(
            async move { placement_rules::preview_disk_drain(&self.context.cluster, &disk).await },
        )
    }

    fn drain_disk(&self, disk: String) -> ServiceFuture<'_, DiskStatus> {
        Box::pin(async move {
            let id = placement_rules::drain_disk(&self.context.cluster, &disk, true).await?;
            self.disk(id).await
        })
    }

    fn disks(&self) -> ServiceFuture<'_, Vec<DiskStatus>> {
        Box::pin(async { Ok(ClusterView::without_volumes(&self.context.health).await.disks()) })
    }

    fn add_disk(&self, add: AddDisk) -> ServiceFuture<'_, DiskStatus> {
        Box::pin(async move {
            let id = super::disks::add(&self.context, add).await?.to_string();
            let disks = ClusterView::without_volumes(&self.context.health).await.disks();
            disks.into_iter().find(|disk| disk.id == id).ok_or_else(|| {
                let message = "the disk is open, but is not registered with the cluster yet";
                ErrorBody::new(ErrorCode::Timeout, message, "check `holdfast disk list` later")
            })
        })
    }

    fn remove_disk(&self, disk: String) -> ServiceFuture<'_, ()> {
        Box::pin(async move { super::disks::remove(&self.context, &disk).await })
    }

    fn cancel_disk_drain(&self, disk: String) -> ServiceFuture<'_, DiskStatus> {
        Box::pin(async move {
            let id = placement_rules::drain_disk(&self.context.cluster, &disk, false).await?;
            self.disk(id).await
        })
    }
}
