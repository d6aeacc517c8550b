//! Replica placement: tags, zones, disk usage thresholds and planned moves.

use serde::{Deserialize, Serialize};

/// How strictly a volume's replicas are spread over zones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ZoneRule {
    /// Replicas are placed in different zones where possible.
    #[default]
    #[value(help = "spread replicas across zones where possible")]
    Soft,
    /// No two replicas share a zone. Nodes without a zone count as one zone.
    #[value(help = "never place two replicas in one zone")]
    Hard,
}

/// The placement rules for a volume's replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Placement {
    /// Tags that each replica's disk, or its node, must have.
    pub tags: Vec<String>,
    /// Whether two replicas may be in one zone.
    pub zones: ZoneRule,
    /// Whether a replica moves to the node that uses the volume, where tags, zones and free space
    /// allow.
    #[serde(default)]
    pub local: bool,
    /// Why the placement rules are not met, and the remedy; absent if they are met or soon will be.
    pub problem: Option<String>,
    /// The group whose members avoid each other's nodes and zones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread_group: Option<String>,
    /// Whether the disks keep the space to fill and overwrite the volume. It counts as used.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reserve: bool,
}

/// A change of a volume's placement rules. Omitted fields are unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetPlacement {
    /// All tags that the replicas' disks or nodes must have from now on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tags: Option<Vec<String>>,
    /// Whether two replicas may be in one zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zones: Option<ZoneRule>,
    /// Whether a replica moves to the node that uses the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local: Option<bool>,
    /// The spread group to join, or `none` to leave it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread_group: Option<String>,
    /// Whether the disks keep the space to fill and overwrite the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserve: Option<bool>,
}

/// A change of the tags of a node or a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeTags {
    /// Tags to add. Each has 1 to 63 characters from `a-z`, `A-Z`, `0-9`, `-`, `_` and `.`.
    #[serde(default)]
    pub add: Vec<String>,
    /// Tags to remove.
    #[serde(default)]
    pub remove: Vec<String>,
}

/// Which usage threshold a disk has reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum DiskFullness {
    /// The disk has enough free space for new replicas.
    #[default]
    Room,
    /// It gets no new replicas.
    NearlyFull,
    /// Replicas move away from it.
    Full,
}

/// A disk's usage thresholds, in percent of its data capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct DiskLimits {
    /// The usage at which it stops accepting new replicas; 100 disables the threshold.
    pub nearly_full: u8,
    /// The usage at which its replicas move away; 100 disables the threshold.
    pub full: u8,
    /// Whether the thresholds were set for this disk and override the configured defaults.
    pub own: bool,
}

/// A disk's new thresholds. Omitting both fields restores the configured defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetDiskLimits {
    /// The usage at which it stops accepting new replicas, from 1 to 100 percent. The default is
    /// the current value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nearly_full: Option<u8>,
    /// The usage at which its replicas move away, at least `nearly_full`. The default is the
    /// current value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full: Option<u8>,
}

/// The scope of a rebalance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RebalanceCluster {
    /// Moves only the replicas of this volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// Returns the plan without moving anything.
    #[serde(default)]
    pub preview: bool,
}

/// The replica moves that are planned or previewed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct MovePlan {
    /// The moves in order, at most 1000.
    pub moves: Vec<PlannedMove>,
    /// Replicas that should move and cannot.
    pub stuck: Vec<StuckReplica>,
    /// Set if the moves need more space than they free, because they separate clones.
    #[serde(default)]
    pub warning: Option<String>,
}

/// The planned move of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct PlannedMove {
    /// The name of the volume.
    pub volume: String,
    /// The name of the source node.
    pub from: String,
    /// The id of the source disk.
    pub from_disk: String,
    /// The name of the target node.
    pub to: String,
    /// The id of the target disk.
    pub to_disk: String,
    /// The approximate number of bytes to copy, which the target disk needs.
    pub bytes: u64,
    /// The approximate space that the source disk gains.
    #[serde(default)]
    pub freed_bytes: Option<u64>,
    /// The reason for the move.
    pub why: String,
}

/// A replica that should move and cannot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct StuckReplica {
    /// The name of the volume, or its id if it is in the trash or another volume has had the name.
    pub volume: String,
    /// Why it cannot move, and the remedy.
    pub reason: String,
    /// The id by which commands accept the volume, if it is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted_id: Option<String>,
}
