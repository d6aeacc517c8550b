//! Where replicas are to be: tags, zones, how full disks may get, and what moves for that.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How much zones count for a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ZoneRule {
    /// Replicas go to different zones as far as there are some.
    #[default]
    Soft,
    /// No two replicas are in one zone. Nodes without a zone are in one together.
    Hard,
}

/// Where a volume's replicas may be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Placement {
    /// Each of their disks, or its node, has all of these tags.
    pub tags: Vec<String>,
    /// Whether two may be in one zone.
    pub zones: ZoneRule,
    /// One moves to the node that uses the volume, as far as tags, zones and room allow.
    #[serde(default)]
    pub local: bool,
    /// Why they are not all where they should be, and what would help; none if they are, or will be soon.
    pub problem: Option<String>,
}

/// `POST /v1/volumes/{name}/placement`. What is not said stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetPlacement {
    /// All tags that the replicas' disks or nodes must have from now on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tags: Option<Vec<String>>,
    /// Whether two replicas may be in one zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zones: Option<ZoneRule>,
    /// Whether one moves to the node that uses the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local: Option<bool>,
}

/// `POST /v1/nodes/{node}/tags` and `POST /v1/disks/{disk}/tags`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeTags {
    /// New ones: 1 to 63 of `a-z`, `A-Z`, `0-9`, `-`, `_` and `.` each.
    #[serde(default)]
    pub add: Vec<String>,
    /// Not any more.
    #[serde(default)]
    pub remove: Vec<String>,
}

/// How full a disk is, as far as that matters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DiskFullness {
    /// It has room.
    #[default]
    Room,
    /// It gets no new replicas.
    NearlyFull,
    /// Replicas move away from it.
    Full,
}

/// How full a disk may get, in percent of what data can take on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiskLimits {
    /// From here on it gets no new replicas; 100: never.
    pub nearly_full: u8,
    /// From here on replicas move away; 100: never.
    pub full: u8,
    /// They are the disk's own, and not those of the settings.
    pub own: bool,
}

/// `POST /v1/disks/{disk}/limits`. Nothing at all: as the settings say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetDiskLimits {
    /// From here on it gets no new replicas; 1 to 100 percent. The default is what holds now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nearly_full: Option<u8>,
    /// From here on replicas move away; as much or more. The default is what holds now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full: Option<u8>,
}

/// `POST /v1/cluster/rebalance`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RebalanceCluster {
    /// Only with the replicas of this volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// Only say what would move.
    #[serde(default)]
    pub preview: bool,
}

/// What moves, or would.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MovePlan {
    /// One after the other; a thousand at most.
    pub moves: Vec<PlannedMove>,
    /// Replicas that should move and cannot.
    pub stuck: Vec<StuckReplica>,
}

/// A replica, and where another is to take its place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlannedMove {
    /// The name of the volume.
    pub volume: String,
    /// The name of the node where it is.
    pub from: String,
    /// The id of its disk.
    pub from_disk: String,
    /// The name of the node that gets the new one.
    pub to: String,
    /// The id of that disk.
    pub to_disk: String,
    /// What is copied, about.
    pub bytes: u64,
    /// What for, in a few words.
    pub why: String,
}

/// A replica that should move and cannot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StuckReplica {
    /// The name of the volume.
    pub volume: String,
    /// Why, and what would help.
    pub reason: String,
}
