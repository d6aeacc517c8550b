//! What nodes exchange to compute conditions, at feature level 6 (ADR 0072). The encoding is
//! positional, so a released type never changes.

use holdfast_types::{DriveId, NodeId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How long a disk's operations take, without queueing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskPace {
    /// Absent if the disk is idle.
    pub recent_us: Option<u64>,
    /// The mean since the disk was opened. Absent if the disk has never been fast.
    pub usual_us: Option<u64>,
    /// Operations have taken several milliseconds for some seconds, which may be normal for the disk.
    pub stays_slow: bool,
    pub is_hung: bool,
    /// How long the disk has been busy without completing a read. It may have had only writes.
    pub without_read_us: u64,
}

/// The history of the health surveys. The leader maintains it, and the other nodes copy it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthHistory {
    /// The Unix time of the last survey.
    pub at_ms: u64,
    /// The conditions of that survey, by a key that is the same on every node.
    pub onsets: BTreeMap<String, Onset>,
    pub tasks: BTreeMap<(Subject, TaskKind), Task>,
}

impl HealthHistory {
    /// How long one of its tasks had made no progress at the last survey.
    pub fn idle_ms(&self, task: &Task) -> u64 {
        self.at_ms.saturating_sub(task.progressed_ms)
    }
}

/// The start of a condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Onset {
    pub since_ms: u64,
    /// The condition's subject and summary, if its start was recorded as an event.
    pub announced: Option<(Subject, String)>,
}

/// What a condition or a task is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    Cluster,
    Node(NodeId),
    Disk(DriveId),
    Volume(VolumeId),
    Target(String),
}

/// The kinds of work that become a condition when they make no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TaskKind {
    Drain,
    DiskIo,
    Rebuild,
    Placement,
    EngineMove,
    Deletion,
    Confirmation,
    Snapshot,
    Schedule,
    Backup,
    Restore,
    Standby,
    TargetAccess,
    TargetCheck,
    KeyChange,
    Upgrade,
    ClockSkew,
    FutureTime,
    /// The only replica of a volume shares a node with its spread group.
    SharedNode,
    /// A spread group is unmet in a way that no single node's loss turns into data loss.
    SpreadGroup,
    Locality,
    Reservation,
}

/// Work that was requested and has not finished.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// What the task waits for, or its last error.
    pub state: String,
    /// A number that changes whenever the task makes progress.
    pub mark: u64,
    /// [`HealthHistory::at_ms`] less the time without progress, which a monotonic clock measures.
    pub progressed_ms: u64,
    /// The highest count of remaining replicas that a drain has had.
    pub total: u64,
}
