//! Diagnoses of a volume or of the cluster.

use super::{Condition, Measurement};
use serde::{Deserialize, Serialize};

/// Why a volume or the cluster is slow, degraded or unavailable. All texts are plain text, and may
/// contain names and paths that users chose.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Explanation {
    /// The name of the volume; absent for the cluster.
    pub volume: Option<String>,
    /// The answer in one sentence.
    pub summary: String,
    /// The conditions that concern the subject, and those that the measurement has found, the most
    /// important first. Symptoms are omitted, and volumes with the same condition share an entry.
    pub findings: Vec<Condition>,
    /// What was measured, whether or not something is wrong.
    pub measurements: Vec<Measurement>,
    /// For how long the nodes were measured, in milliseconds.
    pub window_ms: u64,
}
