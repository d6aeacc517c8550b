//! Questions about where replicas are to be.

use super::{CHANGE_TIMEOUT, Client, ClientError, NO_BODY, RESPONSE_TIMEOUT, segment, volume};
use crate::types::{
    ChangeTags, Changed, DiskStatus, MovePlan, NodeStatus, RebalanceCluster, SetDiskLimits,
    SetPlacement,
};
use hyper::Method;

impl Client {
    /// `POST /v1/volumes/{name}/placement`.
    pub async fn set_placement(
        &self,
        name: &str,
        set: &SetPlacement,
    ) -> Result<Changed, ClientError> {
        self.send_request(Method::POST, &volume(name, "/placement"), Some(set), CHANGE_TIMEOUT)
            .await
    }

    /// `POST /v1/cluster/rebalance`.
    pub async fn rebalance(&self, wanted: &RebalanceCluster) -> Result<MovePlan, ClientError> {
        self.send_request(Method::POST, "/v1/cluster/rebalance", Some(wanted), CHANGE_TIMEOUT).await
    }

    /// `POST /v1/nodes/{name}/tags`.
    pub async fn tag_node(
        &self,
        node: &str,
        change: &ChangeTags,
    ) -> Result<NodeStatus, ClientError> {
        let path = format!("/v1/nodes/{}/tags", segment(node));
        self.send_request(Method::POST, &path, Some(change), CHANGE_TIMEOUT).await
    }

    /// `GET /v1/nodes/{name}/drain`.
    pub async fn preview_drain(&self, node: &str) -> Result<MovePlan, ClientError> {
        let path = format!("/v1/nodes/{}/drain", segment(node));
        self.send_request(Method::GET, &path, NO_BODY, RESPONSE_TIMEOUT).await
    }

    /// `GET /v1/disks/{id}/drain`.
    pub async fn preview_disk_drain(&self, disk: &str) -> Result<MovePlan, ClientError> {
        let path = format!("/v1/disks/{}/drain", segment(disk));
        self.send_request(Method::GET, &path, NO_BODY, RESPONSE_TIMEOUT).await
    }

    /// `POST /v1/disks/{id}/drain`, or `DELETE` to cancel the drain.
    pub async fn drain_disk(&self, disk: &str, draining: bool) -> Result<DiskStatus, ClientError> {
        let path = format!("/v1/disks/{}/drain", segment(disk));
        let method = if draining { Method::POST } else { Method::DELETE };
        self.send_request(method, &path, NO_BODY, CHANGE_TIMEOUT).await
    }

    /// `POST /v1/disks/{id}/tags`.
    pub async fn tag_disk(
        &self,
        disk: &str,
        change: &ChangeTags,
    ) -> Result<DiskStatus, ClientError> {
        let path = format!("/v1/disks/{}/tags", segment(disk));
        self.send_request(Method::POST, &path, Some(change), CHANGE_TIMEOUT).await
    }

    /// `POST /v1/disks/{id}/limits`.
    pub async fn set_disk_limits(
        &self,
        disk: &str,
        set: &SetDiskLimits,
    ) -> Result<DiskStatus, ClientError> {
        let path = format!("/v1/disks/{}/limits", segment(disk));
        self.send_request(Method::POST, &path, Some(set), CHANGE_TIMEOUT).await
    }
}
