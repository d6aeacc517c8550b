//! The arguments of the commands that create and attach volumes.

use crate::{LifecyclePhase, ReplicaMember, ReplicaSet, VolumeName, VolumeSummary};
use holdfast_types::{Epoch, HistoryId, NodeId, VolumeId};
use serde::{Deserialize, Serialize};

/// The identity, geometry and first replica set of a volume. Log entries encode these fields by
/// position, so they never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewVolume {
    /// The id, chosen by the proposer so that applying stays deterministic.
    pub id: VolumeId,
    /// The name, which no active volume may have.
    pub name: VolumeName,
    /// The size, a multiple of 4096.
    pub size_bytes: u64,
    /// The sector size, 512 or 4096.
    pub logical_block_bytes: u32,
    /// The initial history id.
    pub history: HistoryId,
    /// The initial voters, each on a different node.
    pub members: Vec<ReplicaMember>,
    /// The desired number of replicas, from 1 to 7.
    pub replicas: u8,
    /// The minimum number of replicas, from 1 to `replicas`.
    pub min_replicas: u8,
}

impl From<NewVolume> for VolumeSummary {
    fn from(new: NewVolume) -> Self {
        Self {
            id: new.id.first_stripe(),
            name: new.name,
            size_bytes: new.size_bytes,
            logical_block_bytes: new.logical_block_bytes,
            history: new.history,
            epoch: Epoch::ZERO,
            attached: None,
            set: ReplicaSet::first(new.members),
            replicas: new.replicas,
            min_replicas: new.min_replicas,
            phase: LifecyclePhase::Active,
        }
    }
}

impl From<VolumeSummary> for NewVolume {
    fn from(summary: VolumeSummary) -> Self {
        Self {
            id: summary.id.volume(),
            name: summary.name,
            size_bytes: summary.size_bytes,
            logical_block_bytes: summary.logical_block_bytes,
            history: summary.history,
            members: summary.set.members,
            replicas: summary.replicas,
            min_replicas: summary.min_replicas,
        }
    }
}

/// How a node uses a volume that is attached to it. Variants are appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// The node takes the volume over from any other, and runs its engine. The attachment has a
    /// [number](crate::AttachmentGeneration).
    Exclusive {
        /// Whether writes are refused.
        read_only: bool,
    },
    /// Like [`Self::Exclusive`], for feature level 1. The attachment has a number only if the
    /// cluster has begun to number attachments.
    Unnumbered {
        /// Whether writes are refused.
        read_only: bool,
    },
    /// The node joins those that share the volume.
    Shared {
        /// Whether writes are refused. All sharing nodes must agree on it.
        read_only: bool,
    },
    /// The node relays a volume that other nodes hold, and refuses its clients' writes.
    /// [`Command::Relay`](crate::Command::Relay) for that node ends this, and so does the end of
    /// the attachment.
    Reader,
    /// The node relays an attached volume for an NVMe host that has connected to it.
    NvmePath,
    /// Like [`Self::Exclusive`] or [`Self::Shared`], for a restricted node.
    Restricted {
        /// The node that runs the engine, unless the volume is shared already.
        engine: NodeId,
        /// Whether the node joins those that share the volume.
        shared: bool,
        /// Whether writes are refused.
        read_only: bool,
    },
}
