//! The quality of service settings of a volume (`docs/qos.md`).

use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// The limits of a volume, and its weight against the other volumes on its disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Qos {
    /// The limit on requests per second, or 0 for none.
    pub max_iops: u64,
    /// The limit on bytes read and written per second, or 0 for none.
    pub max_bytes_per_s: u64,
    /// The volume may save up this many seconds of its limits, and spend them at any speed.
    pub burst_seconds: u32,
    /// Busy volumes share a disk in proportion to their weights.
    pub weight: u32,
}

impl Qos {
    /// The weight of a volume that has no settings.
    pub const WEIGHT_DEFAULT: u32 = 100;
    /// The valid weights, which are those of Linux's `io.weight`.
    pub const WEIGHTS: RangeInclusive<u32> = 1..=10_000;
    /// The lowest IOPS limit. Below it, ordinary queue depths would reach clients' timeouts.
    pub const IOPS_MIN: u64 = 10;
    /// The lowest bandwidth limit. Below it, queued requests would reach clients' timeouts.
    pub const BYTES_PER_S_MIN: u64 = 1 << 20;
    /// The longest burst allowance.
    pub const BURST_SECONDS_MAX: u32 = 3600;

    /// Checks that every setting is in its range.
    ///
    /// # Errors
    ///
    /// Names the first setting that is out of range.
    pub fn check(&self) -> Result<(), QosError> {
        if (1..Self::IOPS_MIN).contains(&self.max_iops) {
            Err(QosError::Iops)
        } else if (1..Self::BYTES_PER_S_MIN).contains(&self.max_bytes_per_s) {
            Err(QosError::Bandwidth)
        } else if self.burst_seconds > Self::BURST_SECONDS_MAX {
            Err(QosError::Burst)
        } else if !Self::WEIGHTS.contains(&self.weight) {
            Err(QosError::Weight)
        } else {
            Ok(())
        }
    }
}

/// The setting that is out of range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QosError {
    /// [`Qos::max_iops`] is nonzero but below the minimum.
    #[error("an IOPS limit must be at least {}, or 0 for none", Qos::IOPS_MIN)]
    Iops,
    /// [`Qos::max_bytes_per_s`] is nonzero but below the minimum.
    #[error("a bandwidth limit must be at least 1 MiB per second, or 0 for none")]
    Bandwidth,
    /// [`Qos::burst_seconds`] exceeds the maximum.
    #[error("a burst must not exceed {} seconds", Qos::BURST_SECONDS_MAX)]
    Burst,
    /// [`Qos::weight`] is outside the valid range.
    #[error("a weight must be between {} and {}", Qos::WEIGHTS.start(), Qos::WEIGHTS.end())]
    Weight,
}

impl Default for Qos {
    fn default() -> Self {
        Self { max_iops: 0, max_bytes_per_s: 0, burst_seconds: 0, weight: Self::WEIGHT_DEFAULT }
    }
}
