//! How volumes share a disk: an engine reports its load, and the replica answers with the volume's
//! share (ADR 0062). Both need feature level 5. They affect only speed, so any value is valid.
//!
//! A *depth* is the cost of the requests in flight, in hundredths of a small request.

use serde::{Deserialize, Serialize};

/// The depth of one small request.
pub const REQUEST_DEPTH: u32 = 100;

/// Engine to replica: the volume's recent load on the replica's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientLoad {
    /// The volume's weight.
    pub weight: u32,
    /// The mean depth of the volume's client requests, including those that waited for a share.
    pub depth: u32,
    /// The latency of client requests, as a percentage of the lowest recent latency.
    pub slowdown_percent: u32,
    /// Whether the engine also reads for a backup.
    pub has_background: bool,
}

/// Replica to engine: how much of the disk the volume may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskShare {
    /// The limit on the depth of client requests, if the volume crowds out another one.
    pub depth: Option<u32>,
    /// The limit on background reads, if the disk has clients.
    pub background_bytes_per_s: Option<u64>,
}
