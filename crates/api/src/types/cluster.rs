//! The cluster and its nodes.

use super::{DiskStatus, SecurityStatus, VolumeStatus};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `GET /v1/status`: everything, as the node that was asked sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// The program's version on the node that was asked.
    pub version: String,
    /// The id of the node that was asked.
    pub node: String,
    /// Its name.
    pub name: String,
    /// Where its NBD clients connect, as URIs without a volume name.
    pub listeners: Vec<String>,
    /// The cluster it belongs to.
    pub cluster: Cluster,
    /// How that is protected.
    #[serde(default)]
    pub security: SecurityStatus,
    /// All nodes, by name.
    pub nodes: Vec<NodeStatus>,
    /// All disks, by node.
    pub disks: Vec<DiskStatus>,
    /// All volumes, by name.
    pub volumes: Vec<VolumeStatus>,
}

/// The cluster as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Cluster {
    /// Its id; none before the node has formed or joined one.
    pub id: Option<String>,
    /// The name of the node that leads the metadata group, when there is one.
    pub leader: Option<String>,
    /// The group's term.
    pub term: u64,
    /// Why what is said here about the cluster may be old, and changes are refused.
    /// Attached volumes are served all the same.
    pub stale: Option<String>,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeStatus {
    /// Its id; lives with its data.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its zone label; may be empty.
    pub zone: String,
    /// Where other nodes reach it.
    pub peer: String,
    /// Where its API answers over TCP; empty when it does not.
    pub api: String,
    /// Where its NBD clients connect over TCP; empty when they cannot.
    pub nbd: String,
    /// Where iSCSI initiators connect; empty when they cannot.
    #[serde(default)]
    pub iscsi: String,
    /// Its part in the metadata group.
    pub role: NodeRole,
    /// What it is used for.
    #[serde(default)]
    pub duty: NodeDuty,
    /// Whether it answered just now.
    pub online: bool,
    /// Why not.
    pub error: Option<String>,
    /// If not: for how long the node that was asked has heard nothing of it, at least.
    #[serde(default)]
    pub silent_ms: Option<u64>,
    /// Why it takes no part in the metadata group at the moment, or would not after a restart,
    /// although it answers.
    #[serde(default)]
    pub ailing: Option<String>,
    /// Its program's version, when it answered.
    pub version: Option<String>,
    /// Its tags, which its disks have as well.
    #[serde(default)]
    pub tags: Vec<String>,
}

/// A node's part in the metadata group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NodeRole {
    /// Votes, and leads now.
    Leader,
    /// Votes.
    Voter,
    /// Keeps a copy and does not vote.
    Learner,
    /// Not a member (yet, or any more).
    None,
}

/// What a node is used for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NodeDuty {
    /// Everything.
    #[default]
    Full,
    /// It keeps what it has, and gets no new replicas.
    Cordoned,
    /// Its replicas are moved elsewhere.
    Draining,
}

/// `GET /v1/cluster/export`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterExport {
    /// A file's whole text, for `holdfast cluster recover`: JSON, to be kept as it is.
    pub text: String,
    /// Why it may be old.
    pub stale: Option<String>,
}

/// `GET /v1/version`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Version {
    /// The program's version.
    pub version: String,
    /// Version of the messages between nodes.
    pub protocol: u16,
}
