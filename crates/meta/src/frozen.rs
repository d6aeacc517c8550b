//! Nodes, disks and volumes as commands, outcomes and exports carry them.
//!
//! Released log entries and messages encode these types by position, so they never change. New
//! fields belong in [`Node`], [`Disk`] and [`Volume`], which do not implement `Serialize` and
//! therefore cannot end up in a message.

use crate::{Attachment, Disk, LifecyclePhase, Node, ReplicaSet, Volume, VolumeName};
use holdfast_types::{DiskId, Epoch, HistoryId, NodeId, VolumeId};
use serde::{Deserialize, Serialize};

/// What a node reports about itself when it registers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSpec {
    /// See [`Node::id`].
    pub id: NodeId,
    /// See [`Node::name`].
    pub name: String,
    /// See [`Node::zone`].
    pub zone: String,
    /// See [`Node::peer`].
    pub peer: String,
    /// See [`Node::api`].
    pub api: String,
    /// See [`Node::nbd`].
    pub nbd: String,
}

/// What a node reports about one of its disks when it registers the disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpec {
    /// See [`Disk::id`].
    pub id: DiskId,
    /// See [`Disk::node`].
    pub node: NodeId,
    /// See [`Disk::path`].
    pub path: String,
    /// See [`Disk::capacity_bytes`].
    pub capacity_bytes: u64,
}

/// The fields of a volume that every release knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSummary {
    /// See [`Volume::id`].
    pub id: VolumeId,
    /// See [`Volume::name`].
    pub name: VolumeName,
    /// See [`Volume::size_bytes`].
    pub size_bytes: u64,
    /// See [`Volume::logical_block_bytes`].
    pub logical_block_bytes: u32,
    /// See [`Volume::history`].
    pub history: HistoryId,
    /// See [`Volume::epoch`].
    pub epoch: Epoch,
    /// See [`Volume::attached`].
    pub attached: Option<Attachment>,
    /// See [`Volume::set`].
    pub set: ReplicaSet,
    /// See [`Volume::replicas`].
    pub replicas: u8,
    /// See [`Volume::min_replicas`].
    pub min_replicas: u8,
    /// See [`Volume::phase`].
    pub phase: LifecyclePhase,
}

impl Node {
    /// The fields that the node registered.
    #[must_use]
    pub fn spec(&self) -> NodeSpec {
        let Self { id, name, zone, peer, api, nbd, .. } = self.clone();
        NodeSpec { id, name, zone, peer, api, nbd }
    }

    /// Replaces the registered fields and keeps the others.
    pub(crate) fn with_spec(self, spec: NodeSpec) -> Self {
        let NodeSpec { id, name, zone, peer, api, nbd } = spec;
        Self { id, name, zone, peer, api, nbd, ..self }
    }
}

impl Disk {
    /// The fields that the disk's node registered.
    #[must_use]
    pub fn spec(&self) -> DiskSpec {
        let Self { id, node, capacity_bytes, .. } = *self;
        DiskSpec { id, node, path: self.path.clone(), capacity_bytes }
    }

    /// Replaces the registered fields and keeps the others.
    pub(crate) fn with_spec(self, spec: DiskSpec) -> Self {
        let DiskSpec { id, node, path, capacity_bytes } = spec;
        Self { id, node, path, capacity_bytes, ..self }
    }
}

impl From<NodeSpec> for Node {
    fn from(spec: NodeSpec) -> Self {
        Self::default().with_spec(spec)
    }
}

impl From<DiskSpec> for Disk {
    fn from(spec: DiskSpec) -> Self {
        Self::default().with_spec(spec)
    }
}

impl Volume {
    /// The fields that an outcome reports.
    #[must_use]
    pub fn summary(&self) -> VolumeSummary {
        VolumeSummary {
            id: self.id,
            name: self.name.clone(),
            size_bytes: self.size_bytes,
            logical_block_bytes: self.logical_block_bytes,
            history: self.history,
            epoch: self.epoch,
            attached: self.attached,
            set: self.set.clone(),
            replicas: self.replicas,
            min_replicas: self.min_replicas,
            phase: self.phase,
        }
    }
}
