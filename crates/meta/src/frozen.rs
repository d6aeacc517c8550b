//! Nodes, disks and volumes as commands, outcomes and exports carry them.
//!
//! Released log entries and messages encode these types by position, so they never change. New
//! fields belong in [`Node`], [`Drive`] and [`Volume`], which do not implement `Serialize` and
//! therefore cannot end up in a message.

use crate::{
    Attachment, Drive, Fullness, LifecyclePhase, Node, Part, PartRef, ReplicaSet, StripeRef,
    Volume, VolumeName,
};
use holdfast_types::{DiskId, Epoch, HistoryId, NodeId, StripeId};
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
    /// The part that is described. From feature level 7 on, a command affects its whole drive.
    pub id: DiskId,
    /// See [`Drive::node`].
    pub node: NodeId,
    /// See [`Drive::path`].
    pub path: String,
    /// See [`Drive::capacity_bytes`].
    pub capacity_bytes: u64,
}

/// The fields of a volume and of one of its stripes that every release knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSummary {
    /// The stripe that is described.
    pub id: StripeId,
    /// See [`Volume::name`].
    pub name: VolumeName,
    /// See [`Volume::size_bytes`].
    pub size_bytes: u64,
    /// See [`Volume::logical_block_bytes`].
    pub logical_block_bytes: u32,
    /// See [`Stripe::history`](crate::Stripe::history).
    pub history: HistoryId,
    /// See [`Volume::epoch`].
    pub epoch: Epoch,
    /// See [`Volume::attached`].
    pub attached: Option<Attachment>,
    /// See [`Stripe::set`](crate::Stripe::set).
    pub set: ReplicaSet,
    /// See [`crate::VolumeSettings::replicas`].
    pub replicas: u8,
    /// See [`Stripe::min_replicas`](crate::Stripe::min_replicas).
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

impl PartRef<'_> {
    /// The drive's registered fields, under this part's id.
    #[must_use]
    pub fn spec(self) -> DiskSpec {
        DiskSpec { id: self.id, ..self.drive.spec() }
    }
}

impl Drive {
    /// The fields that the disk's node registered.
    #[must_use]
    pub fn spec(&self) -> DiskSpec {
        let Self { id, node, capacity_bytes, .. } = *self;
        DiskSpec { id: id.first_part(), node, path: self.path.clone(), capacity_bytes }
    }

    /// Replaces the registered fields and keeps the others.
    pub(crate) fn with_spec(mut self, spec: DiskSpec) -> Self {
        let DiskSpec { id, node, path, capacity_bytes } = spec;
        self.add_part(Part { id, fullness: Fullness::Normal });
        Self { id: id.drive(), node, path, capacity_bytes, ..self }
    }
}

impl From<NodeSpec> for Node {
    fn from(spec: NodeSpec) -> Self {
        Self::default().with_spec(spec)
    }
}

impl From<DiskSpec> for Drive {
    fn from(spec: DiskSpec) -> Self {
        Self::default().with_spec(spec)
    }
}

impl Volume {
    /// The fields that an outcome reports.
    #[must_use]
    pub fn summary(&self) -> VolumeSummary {
        self.lowest_stripe().summary()
    }
}

impl StripeRef<'_> {
    /// The fields that the outcome of a command for this stripe reports.
    #[must_use]
    pub fn summary(self) -> VolumeSummary {
        VolumeSummary {
            id: self.id,
            name: self.volume.name.clone(),
            size_bytes: self.volume.size_bytes,
            logical_block_bytes: self.volume.logical_block_bytes,
            history: self.history,
            epoch: self.volume.epoch,
            attached: self.volume.attached,
            set: self.set.clone(),
            replicas: self.volume.settings.replicas,
            min_replicas: self.min_replicas,
            phase: self.volume.phase,
        }
    }
}
