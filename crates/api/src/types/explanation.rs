//! Diagnoses of a volume or of the cluster.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Why a volume or the cluster is slow, degraded or unavailable. All texts are plain text, and may
/// contain names and paths that users chose.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// The name of the volume; absent for the cluster.
    pub volume: Option<String>,
    /// The answer in one sentence.
    pub summary: String,
    /// The causes that were found, the most important first. A healthy cluster has none with a
    /// severity above `info`.
    pub findings: Vec<Finding>,
    /// What was measured, whether or not something is wrong.
    pub measurements: Vec<Measurement>,
    /// For how long the nodes were measured, in milliseconds.
    pub window_ms: u64,
}

/// One cause, with its evidence and its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Finding {
    /// The kind of cause.
    pub cause: Cause,
    /// How much it matters.
    pub severity: Severity,
    /// The name of the node at fault, if there is one.
    pub node: Option<String>,
    /// The id of the disk at fault, if there is one.
    pub disk: Option<String>,
    /// One sentence that names the place and the problem.
    pub summary: String,
    /// The figures that support the finding.
    pub evidence: Vec<Measurement>,
    /// What to do, in full sentences. Commands are enclosed in backticks.
    pub remedy: String,
    /// In an explanation of the cluster, the names of up to ten volumes that are affected.
    pub volumes: Vec<String>,
}

/// A figure or a fact, formatted for people.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Measurement {
    /// What was measured, such as `round trip from node1 to node2`.
    pub label: String,
    /// The value with its unit, such as `41 ms`.
    pub value: String,
}

/// How much a finding matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Nothing is wrong, but the finding explains the observed performance.
    Info,
    /// I/O is slower than it could be, or redundancy is reduced.
    Warning,
    /// I/O or management operations fail or wait, or data is in danger.
    Critical,
}

/// The kinds of cause. Later releases may add more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// A node does not respond.
    NodeDown,
    /// Two running nodes cannot reach each other.
    NetworkPartition,
    /// A disk has failed or is missing.
    DiskFailed,
    /// A disk is full or nearly full.
    DiskFull,
    /// A node cannot obtain an encrypted volume's key.
    KeyUnavailable,
    /// The metadata group has no quorum, or a node cannot take part in it.
    MetadataQuorum,
    /// Too few replicas are available to serve the volume.
    ReplicaQuorum,
    /// The volume's engine does not serve it, for another reason.
    NotServing,
    /// A disk's operations are slow or do not complete.
    SlowDisk,
    /// The network to a node is slow.
    SlowNetwork,
    /// A node's data plane thread is saturated or waits for a core.
    Cpu,
    /// A write-ahead log is full, so writes wait for it to be applied.
    LogFull,
    /// A replica is being rebuilt.
    Rebuild,
    /// A restore drill has failed.
    Drill,
    /// The volume is being restored from a backup target, or is a standby.
    Restore,
    /// No node or disk can take a missing replica.
    Placement,
    /// A replica is not in sync, for another reason.
    Replica,
    /// A limit on connections or on requests in flight has been reached.
    Limit,
    /// Other volumes use most of a saturated node.
    NoisyNeighbour,
    /// The volume waits for its own limits, or for its fair share of a disk.
    Throttled,
    /// The client limits the throughput, or its requests fail.
    Client,
    /// A backup, a restore or a standby fails, or continuous protection is behind.
    BackupTransfer,
    /// Objects in a backup target are missing or damaged.
    BackupDamage,
    /// A cause that a later release added.
    #[serde(other)]
    Other,
}
