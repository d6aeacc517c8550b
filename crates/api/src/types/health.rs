//! How safe a volume's data is.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Whether a volume has all the replicas that it should have; if not, why, and what comes next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Health {
    /// In one word.
    pub state: HealthState,
    /// In one sentence; empty when all is well.
    pub reason: String,
}

/// What the node that serves a volume knows of reading and comparing its replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScrubStatus {
    /// How much of the present run is done, while there is one.
    pub percent: Option<u8>,
    /// How many seconds ago the last one ended; none if there was none here.
    pub age_s: Option<u64>,
    /// Blocks that it compared.
    pub blocks: u64,
    /// Blocks of which a replica had a bad copy, which were written anew.
    pub mended: u64,
    /// Other differences between replicas, and bad blocks that could not be written anew; there should never be one.
    pub different: u64,
}

/// How far a replica is that is filled with what the others hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FillStatus {
    /// How much of the volume has been gone through.
    pub percent: u8,
    /// What was copied for that.
    pub copied_bytes: u64,
    /// How fast, from the beginning on.
    pub bytes_per_s: u64,
    /// When it ends if it goes on like that; none while that cannot be said.
    pub left_s: Option<u64>,
}

/// How safe a volume's data is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum HealthState {
    /// All replicas that are wanted hold everything.
    Healthy,
    /// Fewer do, and one is being built or catches up.
    Rebuilding,
    /// Fewer do.
    Degraded,
    /// One more loss can take the volume away, or it is away already.
    InDanger,
    /// Nobody says.
    #[default]
    Unknown,
}

impl HealthState {
    /// As it is written in JSON.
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
