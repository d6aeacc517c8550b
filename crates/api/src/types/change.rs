//! Requests that change something, and their answer.

use super::{NodeDuty, VolumeStatus, ZoneRule};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `POST /v1/volumes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateVolume {
    /// The volume's name, matching `[a-z0-9][a-z0-9-]{0,62}`.
    pub name: String,
    /// A multiple of 4096, at most 64 TiB.
    pub size_bytes: u64,
    /// 512 (the default) or 4096.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logical_block_bytes: Option<u32>,
    /// The number of replicas, each on a different node. The default is 3, or the size of a smaller
    /// cluster. Nodes that are cordoned, down or still starting count towards that size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// The minimum size of the replica set. Only the removal of replicas with a damaged log shrinks
    /// it further. The default is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_replicas: Option<u8>,
    /// Tags that each replica's disk, or its node, must have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// Whether two replicas may be in one zone; the default is soft.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zones: Option<ZoneRule>,
    /// Name or id of a node that should hold one of the replicas, if it is eligible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub near: Option<String>,
    /// Encrypts the volume, so that replicas hold only ciphertext. The node that receives the
    /// request needs a wrapping key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypted: bool,
}

/// `POST /v1/volumes/{name}/attach` and `/share`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AttachVolume {
    /// Name or id of the node to attach it to; the default is the node that receives the request.
    /// If it is attached elsewhere, `attach` fences the old engine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Refuse writes. With `attach`, a volume that another node holds stays there, and this node becomes a reader.
    #[serde(default)]
    pub read_only: bool,
}

/// `POST /v1/volumes/{name}/release`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseVolume {
    /// Name or id of the node that gives up the volume.
    pub node: String,
}

/// `POST /v1/volumes/{name}/move`: moves the volume's engine to another node while clients stay
/// connected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveVolume {
    /// Name or id of the node.
    pub node: String,
}

/// `POST /v1/volumes/{name}/relay`: an additional node serves the volume by forwarding I/O to its
/// engine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RelayVolume {
    /// Name or id of the node.
    pub node: String,
    /// True starts relaying; false stops it and disconnects the node's clients.
    #[serde(default = "yes")]
    pub relays: bool,
}

fn yes() -> bool {
    true
}

/// `POST /v1/volumes/{name}/resize`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ResizeVolume {
    /// The new size, which must be a multiple of 4096. A volume cannot shrink.
    pub size_bytes: u64,
}

/// `POST /v1/volumes/{name}/replicas`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetReplicas {
    /// The new number of replicas, each on a different node.
    pub replicas: u8,
    /// The minimum size of the replica set. Only the removal of replicas with a damaged log shrinks
    /// it further. The default is the current minimum, or `replicas` if that is less.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_replicas: Option<u8>,
}

/// `POST /v1/nodes/{node}/duty`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetDuty {
    /// The node's new scheduling state.
    pub duty: NodeDuty,
}

/// The response to a change of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Changed {
    /// The volume after the change.
    pub volume: VolumeStatus,
    /// A warning or hint for the caller of a successful request.
    pub notice: Option<String>,
}

/// `POST /v1/nodes/join`: the node that receives the request joins a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinCluster {
    /// The peer address (`HOST:PORT`) of any node of that cluster.
    pub seed: String,
}

/// `POST /v1/disks`: adds a disk to the node that receives the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddDisk {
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
