//! What the API needs from the daemon.

use crate::types::{
    AddDisk, AttachVolume, ChangeTags, Changed, ClusterExport, CreateVolume, DiskStatus, ErrorBody,
    Event, Expect, JoinCluster, MovePlan, MoveVolume, NodeStatus, RebalanceCluster, RecoverVolume,
    Recovery, RelayVolume, ReleaseVolume, ResizeVolume, SetDiskLimits, SetDuty, SetPlacement,
    SetReplicas, Status, StrayVolume, VerifyReport, Version, VolumeStatus,
};
use std::{future::Future, pin::Pin};

/// What a service gives back: an answer, or why there is none.
pub type ServiceFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ErrorBody>> + Send + 'a>>;

/// The daemon behind the API. What changes something goes on when its caller has left, and may be asked for again. Volumes are addressed by name; nodes and disks by name or id.
pub trait Service: crate::AccessControl {
    /// Whether the node is part of a cluster and serves; the error says what it waits for.
    fn ready(&self) -> ServiceFuture<'_, ()>;
    /// Which program this is.
    fn version(&self) -> Version;
    /// The node in numbers, in Prometheus' text format.
    fn metrics(&self) -> ServiceFuture<'_, String>;
    /// Returns the state of the nodes, disks and volumes.
    fn status(&self) -> ServiceFuture<'_, Status>;

    /// What has happened at this time, in milliseconds since 1970, or later: the latest last.
    fn events(&self, since_ms: u64) -> ServiceFuture<'_, Vec<Event>>;

    /// The catalogue as a file.
    fn export(&self) -> ServiceFuture<'_, ClusterExport>;

    /// All volumes, by name.
    fn volumes(&self) -> ServiceFuture<'_, Vec<VolumeStatus>>;
    /// One volume.
    fn volume(&self, name: String) -> ServiceFuture<'_, VolumeStatus>;
    /// Creates a volume; returns when a quorum of its replicas is ready.
    fn create_volume(&self, create: CreateVolume) -> ServiceFuture<'_, Changed>;
    /// Deletes a volume that is not attached.
    fn delete_volume(&self, name: String, expect: Expect) -> ServiceFuture<'_, ()>;
    /// Makes a volume larger; returns when it is.
    fn resize_volume(
        &self,
        name: String,
        expect: Expect,
        resize: ResizeVolume,
    ) -> ServiceFuture<'_, Changed>;
    /// Attaches a volume; returns when it is served.
    fn attach_volume(
        &self,
        name: String,
        expect: Expect,
        attach: AttachVolume,
    ) -> ServiceFuture<'_, Changed>;
    /// Detaches a volume; returns when its engine has stopped.
    fn detach_volume(&self, name: String, expect: Expect) -> ServiceFuture<'_, Changed>;
    /// Gives a volume to a node beside others that share it; returns when it is served.
    fn share_volume(
        &self,
        name: String,
        expect: Expect,
        with: AttachVolume,
    ) -> ServiceFuture<'_, Changed>;
    /// Takes a volume from one node, if that has it.
    fn release_volume(
        &self,
        name: String,
        expect: Expect,
        from: ReleaseVolume,
    ) -> ServiceFuture<'_, Changed>;
    /// Has a volume's engine go to another node while clients stay; returns when it serves there.
    fn move_volume(&self, name: String, wanted: MoveVolume) -> ServiceFuture<'_, Changed>;
    /// Has a node relay a volume, or relay it no longer.
    fn relay_volume(&self, name: String, wanted: RelayVolume) -> ServiceFuture<'_, Changed>;
    /// Says how many replicas a volume is to have; returns when that is known, not when they are there.
    fn set_replicas(&self, name: String, set: SetReplicas) -> ServiceFuture<'_, Changed>;
    /// Says where a volume's replicas may be; returns when that is known, not when they are there.
    fn set_placement(&self, name: String, set: SetPlacement) -> ServiceFuture<'_, Changed>;
    /// What is left of a volume.
    fn recovery(&self, name: String) -> ServiceFuture<'_, Recovery>;
    /// Has a volume go on from one replica, though data is lost.
    fn recover_volume(&self, name: String, recover: RecoverVolume) -> ServiceFuture<'_, Changed>;
    /// Volumes that only their replicas know.
    fn orphans(&self) -> ServiceFuture<'_, Vec<StrayVolume>>;
    /// Takes one of them in, by its id or its name.
    fn adopt_volume(&self, volume: String) -> ServiceFuture<'_, Changed>;
    /// Has a volume's replicas read and compared in the background next.
    fn scrub_volume(&self, name: String) -> ServiceFuture<'_, Changed>;
    /// Compares a volume's replicas.
    fn verify_volume(&self, name: String) -> ServiceFuture<'_, VerifyReport>;

    /// All nodes, by name.
    fn nodes(&self) -> ServiceFuture<'_, Vec<NodeStatus>>;
    /// Joins the cluster that `seed` is part of.
    fn join(&self, join: JoinCluster) -> ServiceFuture<'_, Vec<NodeStatus>>;
    /// Removes a node from the cluster; with `force` also one that is gone for good.
    fn remove_node(&self, node: String, force: bool) -> ServiceFuture<'_, ()>;

    /// Says what a node is used for.
    fn set_scheduling_state(&self, node: String, set: SetDuty) -> ServiceFuture<'_, NodeStatus>;

    /// Gives a node tags, and takes some away.
    fn tag_node(&self, node: String, change: ChangeTags) -> ServiceFuture<'_, NodeStatus>;
    /// What draining a node would move.
    fn preview_drain(&self, node: String) -> ServiceFuture<'_, MovePlan>;
    /// Has disks evened out, or only says what would move.
    fn rebalance(&self, rebalance: RebalanceCluster) -> ServiceFuture<'_, MovePlan>;

    /// All disks, by node.
    fn disks(&self) -> ServiceFuture<'_, Vec<DiskStatus>>;
    /// Takes a disk of this node into use.
    fn add_disk(&self, add: AddDisk) -> ServiceFuture<'_, DiskStatus>;
    /// Gives a disk tags, and takes some away.
    fn tag_disk(&self, disk: String, change: ChangeTags) -> ServiceFuture<'_, DiskStatus>;
    /// Says how full a disk may get.
    fn set_disk_limits(&self, disk: String, set: SetDiskLimits) -> ServiceFuture<'_, DiskStatus>;
    /// Lists the moves that a drain of the disk would make, or still has to make.
    fn preview_disk_drain(&self, disk: String) -> ServiceFuture<'_, MovePlan>;
    /// Starts or cancels the drain of a disk.
    fn drain_disk(&self, disk: String, draining: bool) -> ServiceFuture<'_, DiskStatus>;
    /// Takes an empty disk out of use.
    fn remove_disk(&self, disk: String) -> ServiceFuture<'_, ()>;
}
