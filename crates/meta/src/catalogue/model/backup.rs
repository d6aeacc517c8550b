//! Backup targets, and the state of a volume's transfers to and from them (ADR 0054).

use crate::{Schedule, SnapshotName, VolumeName};
use holdfast_types::VolumeId;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The name of a backup target.
pub type TargetName = SnapshotName;

/// A backup target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTarget {
    /// The URL of the bucket or directory.
    pub url: String,
    /// The address of an S3-compatible store.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// PEM certificates of further authorities to trust.
    pub ca_certificates: Option<String>,
    /// The key of everything in the target.
    pub key: TargetKey,
    /// The identifier of `key`.
    pub key_id: String,
    /// The store's credentials and proxy, encrypted with that key.
    pub credentials: Vec<u8>,
    /// The limit on each node's backup uploads, in bytes per second.
    pub rate_bytes: Option<u64>,
    /// How long the data of a deleted backup is retained.
    pub grace_s: u64,
    /// Whether the cluster only restores from the target.
    pub read_only: bool,
}

/// A target's key as the catalogue stores it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetKey {
    /// The cluster has no wrapping key.
    Plain([u8; 32]),
    /// The key is wrapped like that of an encrypted volume.
    Wrapped(String),
}

impl fmt::Debug for TargetKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TargetKey(..)")
    }
}

/// A backup that has yet to be uploaded. The job is stored with the snapshot view, and the node
/// that runs the view's engine performs the upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupJob {
    /// A random id, which also identifies the finished backup in the target.
    pub id: u64,
    /// The target to upload to.
    pub target: TargetName,
    /// The backup's name.
    pub name: SnapshotName,
    /// The reason for the backup.
    pub kind: BackupKind,
    /// The volumes that are backed up together, if this is a group backup.
    pub group: Vec<VolumeName>,
    /// Whether the backup shares no data with earlier backups.
    pub full: bool,
    /// The Unix time at which the backup was requested, after its snapshot was taken.
    pub started_ms: u64,
}

/// The reason for a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupKind {
    /// A user requested the backup.
    Manual,
    /// The schedule of this name is due.
    Scheduled(SnapshotName),
    /// Continuous protection needs a base.
    Base,
}

/// When a volume gets backups, and how many of them are kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSchedule {
    /// The target that the schedule uses.
    pub target: TargetName,
    /// The times and the retention.
    pub schedule: Schedule,
    /// The Unix time at which the schedule was first set.
    pub created_s: u64,
}

/// The continuous protection of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protection {
    /// The target that receives the volume's log.
    pub target: TargetName,
    /// For how long each moment stays restorable.
    pub keep_s: u64,
    /// Whether the volume keeps an engine until a base of its current state is complete.
    pub needs_base: bool,
}

/// Data that flows from a target into a volume. The volume has no snapshots taken meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inflow {
    /// The target that holds the stored volume.
    pub target: TargetName,
    /// The stored volume.
    pub repository: VolumeId,
    /// The kind of transfer and its progress.
    pub stage: InflowStage,
}

/// The kind and the progress of an [`Inflow`]. The strings hold JSON in the format of
/// `holdfast-backup`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InflowStage {
    /// One point in time is being restored. Clients may already use the volume.
    Restore {
        /// The restore point.
        point: RestorePoint,
        /// All slots below this one are copied.
        cursor: u64,
        /// The bytes of data below the cursor.
        done_bytes: u64,
    },
    /// The volume replicates a stored volume from the target, and cannot be attached.
    Standby {
        /// The position that the standby has reached, or an empty string if it is unknown.
        position: String,
        /// Whether its promotion was requested.
        promote: bool,
    },
}

/// The state that a restore copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum RestorePoint {
    /// A point in a backup target, as a JSON object that only the backup code interprets.
    Stored(String),
    /// A snapshot in this cluster, for a clone with other stripes than its source.
    Snapshot(holdfast_types::SnapshotId),
}

/// Released entries, records and markers hold both kinds in one string.
impl From<String> for RestorePoint {
    fn from(text: String) -> Self {
        text.parse().map_or(Self::Stored(text), Self::Snapshot)
    }
}

impl From<RestorePoint> for String {
    fn from(point: RestorePoint) -> Self {
        match point {
            RestorePoint::Stored(text) => text,
            RestorePoint::Snapshot(id) => id.to_string(),
        }
    }
}
