//! What nodes exchange to compute conditions, at feature level 6 (ADR 0072). The encoding is
//! positional, so a released type never changes.

use holdfast_types::{DriveId, NodeId, StripeId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The health information that a node has without a probe, in addition to its report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Vitals {
    /// The peers that renew their leases.
    pub(crate) reachable: Vec<NodeId>,
    /// The peers that have been silent for some seconds, with the error of the last connection.
    pub(crate) unreachable: Vec<(NodeId, String)>,
    /// The distinct seeds that the node was started with.
    pub(crate) seeds: Vec<String>,
    /// The number of client connections that the node allows and the remedy, if all are in use.
    pub(crate) connection_limit: Option<(u64, String)>,
    /// The disks with operations in flight, each with the number that it has completed.
    pub(crate) busy_disks: Vec<(DriveId, u64)>,
    /// For each recent rebuild on the node, a number that changes whenever it makes progress.
    pub(crate) rebuild_marks: Vec<(StripeId, u64)>,
    /// The protocols whose access files the node cannot use, each with the reason. This field
    /// travels beside the others, whose encoding is released.
    #[serde(skip)]
    pub(crate) unusable_files: Vec<(String, String)>,
    /// Some names of volumes that the node's disks hold and the catalogue lacks. They travel likewise.
    #[serde(skip)]
    pub(crate) orphans: Vec<String>,
    /// The longest overdue wait for each kind of dependency. They travel likewise.
    #[serde(skip)]
    pub(crate) overdue: Vec<holdfast_types::waits::OverdueWait>,
    /// The pace of each working disk. They travel likewise.
    #[serde(skip)]
    pub(crate) disk_paces: Vec<(DriveId, DiskPace)>,
}

/// How long a disk's operations take, without queueing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskPace {
    /// Absent if the disk is idle.
    pub(crate) recent_us: Option<u64>,
    /// The mean since the disk was opened. Absent if the disk has never been fast.
    pub(crate) usual_us: Option<u64>,
    /// Operations have taken several milliseconds for some seconds, which may be normal for the disk.
    pub(crate) stays_slow: bool,
    pub(crate) is_hung: bool,
    /// How long the disk has been busy without completing a read. It may have had only writes.
    pub(crate) without_read_us: u64,
}

impl Vitals {
    /// Whether the node's metadata store hangs, so that it learns of no new work.
    pub(crate) fn is_store_hung(&self) -> bool {
        self.overdue
            .iter()
            .any(|it| it.dependency == holdfast_types::waits::Dependency::MetadataStore)
    }

    /// The mark of a volume's rebuild. One that has not begun may wait for the node's other
    /// rebuilds, so it uses their marks.
    pub(crate) fn rebuild_mark(&self, volume: StripeId) -> u64 {
        let own = self.rebuild_marks.iter().find(|(id, _)| *id == volume);
        own.map_or_else(|| self.queue_mark(), |(_, mark)| *mark)
    }

    /// A number that changes whenever any of the node's rebuilds makes progress.
    pub(crate) fn queue_mark(&self) -> u64 {
        self.rebuild_marks.iter().map(|(_, mark)| *mark).fold(0, u64::wrapping_add)
    }
}

/// The history of the health surveys. The leader maintains it, and the other nodes copy it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HealthHistory {
    /// The Unix time of the last survey.
    pub(crate) at_ms: u64,
    /// The conditions of that survey, by a key that is the same on every node.
    pub(crate) onsets: BTreeMap<String, Onset>,
    pub(crate) tasks: BTreeMap<(Subject, TaskKind), Task>,
}

impl HealthHistory {
    /// How long one of its tasks had made no progress at the last survey.
    pub(crate) fn idle_ms(&self, task: &Task) -> u64 {
        self.at_ms.saturating_sub(task.progressed_ms)
    }
}

/// The start of a condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Onset {
    pub(crate) since_ms: u64,
    /// The condition's subject and summary, if its start was recorded as an event.
    pub(crate) announced: Option<(Subject, String)>,
}

/// What a condition or a task is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Subject {
    Cluster,
    Node(NodeId),
    Disk(DriveId),
    Volume(VolumeId),
    Target(String),
}

/// The kinds of work that become a condition when they make no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum TaskKind {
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
pub(crate) struct Task {
    /// What the task waits for, or its last error.
    pub(crate) state: String,
    /// A number that changes whenever the task makes progress.
    pub(crate) mark: u64,
    /// [`HealthHistory::at_ms`] less the time without progress, which a monotonic clock measures.
    pub(crate) progressed_ms: u64,
    /// The highest count of remaining replicas that a drain has had.
    pub(crate) total: u64,
}
