//! Conditions, of which every report of health is a view (ADR 0072).

use super::HealthState;
use serde::{Deserialize, Serialize};

/// The label in which the server of a share reports its state, as `VOLUME_ID/ATTACHMENT/ERROR`. The
/// error is empty while it serves.
pub const SHARE_STATE_LABEL: &str = "share-state";

/// Something that is wrong or unfinished. The cluster is healthy if it has no condition above
/// `info`. All texts are plain text, and may contain names and paths that users chose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Condition {
    /// The affected resource.
    #[serde(default)]
    pub subject: ConditionSubject,
    /// The heading under which a summary lists the subject, such as `offline nodes`.
    #[serde(default)]
    pub category: String,
    /// The kind of cause.
    pub cause: Cause,
    /// The condition's severity.
    pub severity: Severity,
    /// The name of the node at fault, if there is one.
    pub node: Option<String>,
    /// The id of the disk at fault, if there is one.
    pub disk: Option<String>,
    /// One sentence that names the component and the problem.
    pub summary: String,
    /// The figures that support the condition.
    pub evidence: Vec<Measurement>,
    /// What to do, in full sentences. Commands are enclosed in backticks.
    pub remedy: String,
    /// The names of up to ten volumes that are affected; empty in the explanation of a volume.
    pub volumes: Vec<String>,
    /// When the cluster first observed it, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub since_ms: u64,
    /// Whether it only follows from another condition, such as a node that is down.
    #[serde(default)]
    pub symptom: bool,
    /// The failure of a node or a disk that has led to this condition of a volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follows: Option<ConditionSource>,
    /// The progress of a drain.
    #[serde(default)]
    pub progress: Option<DrainProgress>,
}

impl Condition {
    /// The category of disks that complete no operations.
    pub const STALLED_DISKS: &str = "stalled disks";

    /// Whether the disk with this id completes no operations, as opposed to being slow.
    #[must_use]
    pub fn is_stall_of_disk(&self, id: &str) -> bool {
        self.category == Self::STALLED_DISKS && self.subject.name == id
    }

    /// Whether this condition keeps the cluster from being healthy.
    #[must_use]
    pub fn is_problem(&self) -> bool {
        self.severity > Severity::Info
    }

    /// The volume health that this condition implies, if the condition concerns availability or
    /// redundancy.
    #[must_use]
    pub fn health(&self) -> Option<HealthState> {
        match (self.severity, self.cause) {
            _ if self.subject.kind != SubjectKind::Volume => None,
            (Severity::Critical, _) => Some(HealthState::InDanger),
            (Severity::Warning, Cause::Rebuild) => Some(HealthState::Rebuilding),
            (Severity::Warning, Cause::ReplicaBehind | Cause::Placement | Cause::Replica) => {
                Some(HealthState::Degraded)
            }
            _ => None,
        }
    }
}

/// Identifies another condition of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ConditionSource {
    /// That condition's subject.
    pub subject: ConditionSubject,
    /// That condition's cause.
    pub cause: Cause,
}

/// The resource that a condition affects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ConditionSubject {
    /// The kind of object.
    pub kind: SubjectKind,
    /// Its name, or the id of a disk; empty for the cluster.
    pub name: String,
}

/// The kinds of object that have conditions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum SubjectKind {
    /// A node.
    Node,
    /// A disk.
    Disk,
    /// A volume.
    Volume,
    /// A backup target.
    Target,
    /// The cluster as a whole.
    #[default]
    #[serde(other)]
    Cluster,
}

/// The progress of a drain, in replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct DrainProgress {
    /// The replicas that have left.
    pub done: u64,
    /// The replicas that were there when the drain was first observed.
    pub total: u64,
}

/// A figure or a fact, formatted for people.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Measurement {
    /// What was measured, such as `round trip from node1 to node2`.
    pub label: String,
    /// The value with its unit, such as `41 ms`.
    pub value: String,
}

/// The severity of a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Nothing is wrong, but work is in progress, or this limits the performance.
    Info,
    /// I/O is slower than it could be, redundancy is reduced, or requested work does not finish.
    Warning,
    /// I/O or management operations fail or wait, or data is in danger.
    Critical,
}

/// The kinds of cause. Later releases may add more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// A node does not respond.
    NodeDown,
    /// A node that is named as a seed has never joined.
    SeedMissing,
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
    /// Too few of a volume's replicas have space for new data.
    NoSpace,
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
    /// A replica cannot keep up with the volume's writes.
    ReplicaBehind,
    /// A restore drill has failed.
    Drill,
    /// The volume is being restored from a backup target, or is a standby.
    Restore,
    /// No node or disk can take a missing replica.
    Placement,
    /// A replica is not in sync, for another reason.
    Replica,
    /// A limit on connections, on requests in flight or on a map cache has been reached.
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
    /// Another copy of the cluster, such as a booted machine image, has backed the volume up.
    BackupDiverged,
    /// A backup target cannot be read, or its checks do not finish.
    BackupTarget,
    /// A node or a disk is being drained.
    Drain,
    /// A drain cannot finish.
    DrainStuck,
    /// The creation or deletion of a snapshot, or a revert, does not finish.
    Snapshot,
    /// A scheduled snapshot, backup or drill has failed to start.
    Schedule,
    /// The NFS server of a share has failed or is gone.
    Share,
    /// The cluster has not reached the newest feature level, or an upgrade changes a volume.
    Upgrade,
    /// Other requested work makes no progress.
    Stalled,
    /// A node's clock is wrong, or a stored time lies in the future.
    Clock,
    /// A node cannot use its file of NVMe hosts or of iSCSI secrets.
    AccessFile,
    /// A node's disks hold volumes that the catalogue does not list.
    Orphans,
    /// A node's log reader, name server, key server, metadata store or another of its files hangs.
    Dependency,
    /// Members of a spread group share a node or a zone.
    SpreadGroup,
    /// A volume lacks the replica that it should have on the node that uses it.
    Locality,
    /// A disk lacks some of its reserved space.
    Reservation,
    /// Two running machines have the identity of one restricted node.
    DuplicateNode,
    /// A volume is only on ephemeral disks, and has no backup.
    EphemeralDisks,
    /// A cause that a later release added.
    #[serde(other)]
    Other,
}

impl Cause {
    /// Whether a `user` token sees such conditions, besides those of its own volume.
    #[must_use]
    pub fn is_shown_to_users(self) -> bool {
        matches!(self, Self::NodeDown | Self::NetworkPartition | Self::MetadataQuorum)
    }
}

macro_rules! display_as_in_json {
    ($($Type:ty),+) => {$(
        impl std::fmt::Display for $Type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                self.serialize(f)
            }
        }
    )+};
}

display_as_in_json!(Cause, Severity, SubjectKind);
