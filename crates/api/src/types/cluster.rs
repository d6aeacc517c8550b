//! The cluster and its nodes.

use super::{
    Condition, DiskStatus, FeatureLevelStatus, Role, SecurityStatus, VolumePhase, VolumeStatus,
};
use crate::Caller;
use serde::{Deserialize, Serialize};

/// The state of the cluster as the responding node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Status {
    /// The Holdfast version of the responding node.
    pub version: String,
    /// The id of the responding node.
    pub node: String,
    /// The name of the responding node.
    pub name: String,
    /// Where its NBD clients connect, as URIs without a volume name.
    pub listeners: Vec<String>,
    /// The cluster it belongs to.
    pub cluster: Cluster,
    /// The cluster's feature level. Releases before 0.5 do not report one.
    #[serde(default)]
    pub feature_level: Option<FeatureLevelStatus>,
    /// The cluster's security state.
    #[serde(default)]
    pub security: SecurityStatus,
    /// All nodes, by name.
    pub nodes: Vec<NodeStatus>,
    /// All disks, by node.
    pub disks: Vec<DiskStatus>,
    /// The users' volumes by name, including deleted ones that still hold snapshots.
    pub volumes: Vec<VolumeStatus>,
    /// The temporary volumes through which the cluster reads snapshots, such as for a backup,
    /// and the volumes in the trash.
    #[serde(default)]
    pub internal_volumes: Vec<VolumeStatus>,
    /// The conditions, as in `GET /v1/health`. Releases before 0.6 do not report them.
    #[serde(default)]
    pub conditions: Option<Vec<Condition>>,
}

impl Status {
    /// Whether the responding node is restricted, and so can neither attach nor detach a volume.
    #[must_use]
    pub fn is_restricted(&self) -> bool {
        self.nodes.iter().any(|node| node.restricted && node.name == self.name)
    }

    /// Removes what `caller` may not see. A `user` token sees only the nodes and its own volume.
    #[must_use]
    pub fn visible_to(mut self, caller: &Caller) -> Self {
        if caller.role == Role::User {
            self.volumes.retain(|volume| {
                volume.phase == VolumePhase::Active && caller.volume.as_ref() == Some(&volume.name)
            });
            self.internal_volumes.clear();
            self.disks.clear();
            if let Some(conditions) = &mut self.conditions {
                conditions.retain(|it| it.cause.is_shown_to_users());
                conditions.iter_mut().for_each(|it| it.volumes.clear());
                conditions.extend(self.volumes.iter().flat_map(|it| it.conditions.clone()));
            }
            self.security.warnings.clear();
            self.security.expiry_warnings.clear();
        }
        self
    }
}

/// The cluster as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Cluster {
    /// The cluster's id; none before the node has formed or joined one.
    pub id: Option<String>,
    /// The name of the node that leads the metadata group, when there is one.
    pub leader: Option<String>,
    /// The Raft term of the metadata group.
    pub term: u64,
    /// Set when this status may be stale and changes are refused, with the reason. Attached volumes
    /// keep serving.
    pub stale: Option<String>,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
pub struct NodeStatus {
    /// The node's id, which is stored in its data directory.
    pub id: String,
    /// The node's name.
    pub name: String,
    /// The node's zone label; may be empty.
    pub zone: String,
    /// Where other nodes reach it.
    pub peer: String,
    /// The TCP address of its API; empty if it has none.
    pub api: String,
    /// Where its NBD clients connect over TCP; empty when they cannot.
    pub nbd: String,
    /// Where iSCSI initiators connect; empty when they cannot.
    #[serde(default)]
    pub iscsi: String,
    /// The node's role in the metadata group.
    pub role: NodeRole,
    /// Whether it is a compute node, which uses volumes, but has no disks and never votes.
    #[serde(default)]
    pub compute: bool,
    /// Whether it is a compute node that can reach only the volumes that are attached to it.
    #[serde(default)]
    pub restricted: bool,
    /// Whether it is a tie-breaker, which votes and gets no replicas.
    #[serde(default)]
    pub tie_breaker: bool,
    /// The node's scheduling state.
    #[serde(default)]
    pub duty: NodeDuty,
    /// Whether it responded to this status query or, as an idle compute node, is polling the leader.
    pub online: bool,
    /// Why it did not respond.
    pub error: Option<String>,
    /// For an offline node, a lower bound on the time since the responding node last heard from it.
    #[serde(default)]
    pub silent_ms: Option<u64>,
    /// A metadata fault: why the node, although online, does not participate in the metadata group,
    /// or would not after a restart.
    #[serde(default, rename = "ailing")]
    pub metadata_fault: Option<String>,
    /// The node's Holdfast version, if it is online.
    pub version: Option<String>,
    /// The node's tags, which its disks inherit.
    #[serde(default)]
    pub tags: Vec<String>,
}

/// A node's role in the metadata group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum NodeRole {
    /// The voter that currently leads the group.
    Leader,
    /// A voting member that is not the leader.
    Voter,
    /// Keeps a copy and does not vote.
    Learner,
    /// The node is a compute node, or is not a member yet or any more.
    None,
}

/// A node's scheduling state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum NodeDuty {
    /// The node accepts new replicas.
    #[default]
    #[serde(alias = "schedulable")]
    Full,
    /// The node keeps its replicas and accepts no new ones.
    Cordoned,
    /// The node's replicas are being moved elsewhere.
    Draining,
}

/// An export of the catalogue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ClusterExport {
    /// The contents of an export file for `holdfast cluster recover`. Store this JSON text
    /// unmodified.
    pub text: String,
    /// Set when the export may be stale, with the reason.
    pub stale: Option<String>,
}

/// A node's versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Version {
    /// The program's version.
    pub version: String,
    /// The version of the protocol between nodes.
    pub protocol: u16,
}
