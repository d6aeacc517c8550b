//! A volume's health, and the progress of scrubs and rebuilds.

use serde::{Deserialize, Serialize};

/// Whether a volume has all its replicas and, if not, why and what happens next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Health {
    /// The overall health.
    pub state: HealthState,
    /// The explanation and the remedy; empty when the volume is healthy.
    pub reason: String,
}

/// Scrub progress and results, as known to the node that serves the volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
pub struct ScrubStatus {
    /// The progress of the running scrub, if there is one.
    pub percent: Option<u8>,
    /// Seconds since the last scrub ended; absent if this node has completed none.
    pub age_s: Option<u64>,
    /// Blocks that the scrub compared.
    pub blocks: u64,
    /// Blocks with a bad copy on some replica that were repaired.
    pub mended: u64,
    /// Bad blocks that could not be repaired, plus other differences between replicas. This should
    /// always be 0.
    pub different: u64,
}

/// The progress of a replica's rebuild.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct FillStatus {
    /// The estimated percentage that is done, counting the writes that arrive in the meantime.
    pub percent: u8,
    /// Bytes copied so far.
    pub copied_bytes: u64,
    /// The average rate since the rebuild started.
    pub bytes_per_s: u64,
    /// The estimated seconds remaining; absent without an estimate, or if the replica is `slow`.
    pub left_s: Option<u64>,
}

/// How safe a volume's data is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum HealthState {
    /// The desired number of replicas is in sync.
    Healthy,
    /// Too few replicas are in sync, and one is being built or is catching up.
    Rebuilding,
    /// Too few replicas are in sync, and no rebuild is making progress.
    Degraded,
    /// One more failure can make the volume unavailable, or it already is.
    InDanger,
    /// The health was not reported.
    #[default]
    Unknown,
}

impl HealthState {
    /// The name in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Rebuilding => "rebuilding",
            Self::Degraded => "degraded",
            Self::InDanger => "in-danger",
            Self::Unknown => "unknown",
        }
    }
}
