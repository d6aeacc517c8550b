//! Operations on disks, and their request bodies.

use crate::{
    operation::{Json, Null, PageKey, Pages, Route, operations},
    types::{
        ChangeTags, DiskStatus, MovePlan,
        Role::{Operator, Viewer},
        SetDiskLimits,
    },
};
use serde::{Deserialize, Serialize};

operations! {
    /// Operations on disks.
    trait DiskApi, tag "disks";

    /// Lists all disks.
    fn disks() -> Pages<DiskStatus>
        = Route::get("/v1/disks").diagnostic().id("list_disks").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Adds a disk to a node, and formats it if it is blank.
    fn add_disk(body add: AddDisk) -> Json<DiskStatus>
        = Route::post("/v1/disks"),
        within 90 s, depends on [Metadata, Node];

    /// Adds and removes tags of a disk.
    fn tag_disk(path disk, body change: ChangeTags) -> Json<DiskStatus>
        = Route::post("/v1/disks/{disk}/tags").roles(&[Operator]),
        within 30 s, depends on [Metadata];

    /// Sets the usage thresholds at which a disk stops accepting new replicas and at which its
    /// replicas move away.
    fn set_disk_limits(path disk, body set: SetDiskLimits) -> Json<DiskStatus>
        = Route::post("/v1/disks/{disk}/limits").roles(&[Operator]),
        within 30 s, depends on [Metadata];

    /// Lists the moves that a drain of the disk would make, or still has to make.
    fn preview_disk_drain(path disk) -> Json<MovePlan>
        = Route::get("/v1/disks/{disk}/drain").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Starts to move a disk's replicas to other disks. The disk is empty when its `replicas` is 0.
    fn drain_disk(path disk) -> Json<DiskStatus>
        = Route::post("/v1/disks/{disk}/drain").roles(&[Operator]),
        within 30 s, depends on [Metadata];

    /// Cancels a drain. The disk keeps the replicas that have not moved yet, and accepts new ones.
    fn cancel_disk_drain(path disk) -> Json<DiskStatus>
        = Route::delete("/v1/disks/{disk}/drain").roles(&[Operator]),
        within 30 s, depends on [Metadata];

    /// Removes a disk that holds no replicas.
    fn remove_disk(path disk) -> Null
        = Route::delete("/v1/disks/{disk}"),
        within 60 s, depends on [Metadata, Disk];
}

impl PageKey for DiskStatus {
    fn page_key(&self) -> String {
        format!("{}\0{}\0{}", self.node, self.path, self.id)
    }
}

/// A disk to add to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AddDisk {
    /// Name or id of the node; the default is the node that receives the request. Another node needs
    /// feature level 6, and accepts `overwrite` only in a secure cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// A directory or raw block device on that node.
    pub path: String,
    /// The maximum space to use for data; the default is all of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity_bytes: Option<u64>,
    /// Confirms that the device's contents may be destroyed. The value is the fingerprint from the
    /// error that refused the device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overwrite: Option<String>,
    /// Takes over the disk, with its replicas, from a node that is permanently lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub take_over: bool,
}
