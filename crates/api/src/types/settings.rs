//! The settings of a volume, as every request names them.

use super::{SetPlacement, SetQos, VolumeStatus, ZoneRule};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Settings of a volume. An absent one stays as it is. For a new volume, it comes from the source or
/// has its default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(default)]
pub struct VolumePatch {
    /// The number of replicas, each on a different node. The default is that of the cluster. Nodes
    /// that are cordoned, down or still starting count towards a cluster's size.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// The number of replicas that must store a write before it is acknowledged. The default is 1,
    /// or the cluster's (`/v1/cluster/defaults`) with three or more replicas. A minimum that was set
    /// earlier drops to `replicas` if that is less.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_replicas: Option<u8>,
    /// All tags that each replica's disk, or its node, must have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tags: Option<Vec<String>>,
    /// Whether two replicas may be in one zone; the default is soft.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zones: Option<ZoneRule>,
    /// Whether a replica moves to the node that uses the volume. A clone does not inherit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local: Option<bool>,
    /// The group whose members avoid each other's nodes and zones, or `none`. Its name has the form
    /// of a tag. Only a restore under the source's name inherits it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spread_group: Option<String>,
    /// Whether the disks keep the space to fill and overwrite the volume. Only a restore under the
    /// source's name inherits it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserve: Option<bool>,
    /// The volume's limits and weight. A clone does not inherit them.
    #[serde(skip_serializing_if = "SetQos::is_empty")]
    pub qos: SetQos,
    /// The new value of each label, or null to remove it. A volume has at most 16, with 4096 bytes of
    /// keys and values. Only a restore `with_schedules` inherits them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, Option<String>>,
    /// Whether the cluster refuses to delete the volume. No copy inherits it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_protection: Option<bool>,
}

impl VolumePatch {
    /// Whether the patch names no setting.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl From<SetPlacement> for VolumePatch {
    fn from(SetPlacement { tags, zones, local, spread_group, reserve }: SetPlacement) -> Self {
        Self { tags, zones, local, spread_group, reserve, ..Self::default() }
    }
}

/// A request to change a volume's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeSettings {
    /// The new settings.
    #[serde(flatten)]
    pub settings: VolumePatch,
    /// Changes nothing, and only reports what would change or why the request would be refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

impl ChangeSettings {
    /// The lowest [`Version::protocol`](super::Version::protocol) of a node that takes this request.
    pub const PROTOCOL_MIN: u16 = 9;
}

/// The response to a change of settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct SettingsChanged {
    /// The volume as it is now.
    pub volume: VolumeStatus,
    /// The settings that have changed, or that a dry run would change, with their new values.
    pub changes: VolumePatch,
    /// The settings that result. An absent one has its default.
    pub settings: VolumePatch,
}
