//! The comparison of a volume's replicas.

use serde::{Deserialize, Serialize};

/// The result of reading every replica's store and log from its device, and comparing block
/// presence and checksums at one LSN.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct VerifyReport {
    /// The name of the volume.
    pub volume: String,
    /// The result of the comparison.
    pub verdict: Verdict,
    /// The LSN that was compared.
    pub lsn: u64,
    /// Slots of the volume that were compared.
    pub slots_compared: u64,
    /// Blocks that some replica has.
    pub blocks_compared: u64,
    /// The replicas.
    pub replicas: Vec<VerifiedReplica>,
    /// All differences found.
    pub differences_found: u64,
    /// The first differences that were found.
    pub differences: Vec<Difference>,
}

/// The result of comparing replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// All replicas were read and are identical.
    Identical,
    /// At least two differ, or a block cannot be read.
    Different,
    /// No difference was found, but the comparison did not cover everything.
    Incomplete,
}

/// A replica in a comparison.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct VerifiedReplica {
    /// Its id.
    pub id: String,
    /// The name of its node.
    pub node: String,
    /// Whether it votes in quorums; otherwise it is a learner.
    pub voter: bool,
    /// Blocks that it has at the LSN compared.
    pub blocks: u64,
    /// Why it was not compared to the end.
    pub error: Option<String>,
}

/// One block in which a replica differs from what most of the others hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Difference {
    /// The replica.
    pub replica: String,
    /// The name of its node.
    pub node: String,
    /// The slot, of 64 KiB, in the volume.
    pub slot: u64,
    /// The block, of 4 KiB, in the volume.
    pub block: u64,
    /// The kind of difference.
    pub what: String,
}
