//! Orphaned volumes.

use serde::{Deserialize, Serialize};

/// An orphaned volume, which has replicas on disks but is missing from the
/// recovered catalogue. It was either created after the catalogue was copied, or deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct StrayVolume {
    /// The volume's id.
    pub id: String,
    /// The volume's name, if a replica records it.
    pub name: Option<String>,
    /// The volume's size.
    pub size_bytes: u64,
    /// How many replicas it had; absent if no replica records that.
    pub replicas: Option<u8>,
    /// The names of the nodes that hold its replicas.
    pub nodes: Vec<String>,
}
