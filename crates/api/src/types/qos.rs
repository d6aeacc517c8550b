//! The limits and the weight of a volume.

use serde::{Deserialize, Serialize};

/// A change of a volume's limits and weight. A setting that is absent stays as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetQos {
    /// The limit on reads, writes and discards per second: at least 10, or 0 for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_iops: Option<u64>,
    /// The limit on bytes read and written per second: at least 1 MiB, or 0 for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bytes_per_s: Option<u64>,
    /// The volume may save up this many seconds of its limits, at most 3600, and spend them at any
    /// speed. The default is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub burst_seconds: Option<u32>,
    /// Busy volumes share a disk in proportion to their weights, from 1 to 10000. The default is 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
    /// Whether reads may overflow from a busy replica to one in another zone. The default is false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cross_zone_reads: Option<bool>,
}

impl SetQos {
    /// Whether the request leaves every setting unchanged.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A volume's limits and weight, and their effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct VolumeQos {
    /// The limit on reads, writes and discards per second, if there is one.
    pub max_iops: Option<u64>,
    /// The limit on bytes read and written per second, if there is one.
    pub max_bytes_per_s: Option<u64>,
    /// The seconds of its limits that the volume may save up.
    pub burst_seconds: u32,
    /// Its weight; absent if it has the default of 100.
    pub weight: Option<u32>,
    /// Reported for a single served volume, not in lists.
    pub throttled: Option<ThrottledTime>,
    /// Whether reads may overflow to other zones; absent if they may not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cross_zone_reads: bool,
}

/// For how long a volume has had throttled requests, since its engine started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ThrottledTime {
    /// The milliseconds for which requests waited for the volume's limits.
    pub limit_ms: u64,
    /// The milliseconds for which requests waited for the volume's fair share of a disk.
    pub share_ms: u64,
}
