//! Requests that change something, and their answer.

use super::{NodeDuty, VolumeStatus, ZoneRule};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `POST /v1/volumes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateVolume {
    /// `[a-z0-9][a-z0-9-]{0,62}`.
    pub name: String,
    /// A multiple of 4096, at most 64 TiB.
    pub size_bytes: u64,
    /// 512 (the default) or 4096.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logical_block_bytes: Option<u32>,
    /// Replicas, each on a node of its own; the default is 3, or the size of a smaller cluster.
    /// Nodes that are cordoned, down or still starting count towards that size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// The set is made smaller than this only by replicas whose log is damaged; the default is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_replicas: Option<u8>,
    /// Tags that each replica's disk, or its node, must have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// Whether two replicas may be in one zone; the default is soft.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zones: Option<ZoneRule>,
    /// Name or id of a node that gets one of the replicas, if it can have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub near: Option<String>,
    /// Replicas hold only ciphertext. The node that is asked needs a wrapping key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypted: bool,
}

/// `POST /v1/volumes/{name}/attach` and `/share`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AttachVolume {
    /// Name or id of the node to attach it on; the default is the node that is asked.
    /// If it is attached elsewhere, `attach` fences that engine off.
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
    /// Name or id of the node that is not to have it any more.
    pub node: String,
}

/// `POST /v1/volumes/{name}/move`: the volume's engine goes to another node, and clients stay connected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveVolume {
    /// Name or id of the node.
    pub node: String,
}

/// `POST /v1/volumes/{name}/relay`: a node serves the volume, too, by passing I/O on to its engine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RelayVolume {
    /// Name or id of the node.
    pub node: String,
    /// Whether it does from now on; false disconnects its clients.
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
    /// The new size: more than now, a multiple of 4096.
    pub size_bytes: u64,
}

/// `POST /v1/volumes/{name}/replicas`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetReplicas {
    /// How many it is to have from now on, each on a node of its own.
    pub replicas: u8,
    /// The set is made smaller than this only by replicas whose log is damaged; the default is what
    /// it was, or `replicas` if that is less.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_replicas: Option<u8>,
}

/// `POST /v1/nodes/{node}/duty`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetDuty {
    /// What the node is used for from now on.
    pub duty: NodeDuty,
}

/// Answer to a change of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Changed {
    /// The volume after the change.
    pub volume: VolumeStatus,
    /// What the one who asked should know although it succeeded.
    pub notice: Option<String>,
}

/// `POST /v1/nodes/join`: the node that is asked joins a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinCluster {
    /// `HOST:PORT` where any node of that cluster listens for other nodes.
    pub seed: String,
}

/// `POST /v1/disks`: the node that is asked takes a disk into use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddDisk {
    /// A directory or raw block device on that node.
    pub path: String,
    /// Most that data may take on it; the default is all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity_bytes: Option<u64>,
    /// Leave to destroy what the device holds: the fingerprint in the message that refused it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overwrite: Option<String>,
    /// The disk belongs to a node that is gone for good: it is this node's from now on, with the
    /// replicas that it holds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub take_over: bool,
}
