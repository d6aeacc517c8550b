//! Restores, continuous protection, standbys, and the progress of all transfers. Times are in
//! milliseconds since the Unix epoch.

use super::{ProtectionState, VolumePatch};
use serde::{Deserialize, Serialize};

/// A request to restore a volume, or to create a standby. Without `backup` and `at_ms`, the volume
/// gets the newest state that the target holds. The optional settings replace the stored ones.
/// A cluster with too few nodes creates the volume degraded, and one with too little space thin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct RestoreVolume {
    /// The name or id of the stored volume. A name that several stored volumes have is refused,
    /// unless only one of them has the backup or the time, or belongs to a volume of this cluster.
    pub source: String,
    /// The name of the new volume. The default is the stored name.
    pub name: Option<String>,
    /// The name of the backup to restore.
    pub backup: Option<String>,
    /// The time to restore. The volume gets every write that was acknowledged before that time, and
    /// none that was sent after it.
    pub at_ms: Option<u64>,
    /// Creates a standby, which follows the stored volume until it is promoted.
    pub standby: bool,
    /// Turns the existing, detached volume `name` into the standby, which downloads only the data
    /// that differs. Its present contents are kept in a snapshot.
    pub overwrite: bool,
    /// Also restores the volume's labels, snapshot schedules, backup schedules and protection.
    pub with_schedules: bool,
    /// A size larger than the stored one.
    pub size_bytes: Option<u64>,
    /// The number of stripes, from 1 to 32. Any backup can be restored with any number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stripes: Option<u8>,
    /// Whether the new volume is encrypted.
    pub encrypted: Option<bool>,
    /// Name or id of a node that should hold one of the replicas, if it is eligible.
    pub near: Option<String>,
    /// Restores the volume even if that costs the last copy of later changes, which a deleted volume
    /// in the trash has. Otherwise the restore is refused, or waits for space.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accept_data_loss: bool,
    /// The ids of further deleted volumes whose later changes count. The source and the volumes of
    /// its name always do.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keep_deleted: Vec<String>,
    /// The settings that replace the stored ones.
    #[serde(flatten)]
    pub settings: VolumePatch,
}

/// What a restore would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct RestorePreview {
    /// The name of the new volume.
    pub name: String,
    /// The id of the stored volume.
    pub source: String,
    /// The time of the state that the volume would get, or 0 if that is not known.
    pub time_ms: u64,
    /// The data of the backup from which that state is built.
    pub data_bytes: u64,
    /// Whether the volume exists already, so that the restore would create none.
    pub exists: bool,
    /// The volumes in the trash that may have to give way, oldest first.
    pub displaced: Vec<DisplacedVolume>,
    /// The warnings that the restore would give.
    pub notice: Option<String>,
}

/// A volume in the trash whose space a restore may need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct DisplacedVolume {
    /// The name that the volume had.
    pub name: String,
    /// The volume's id.
    pub id: String,
    /// Whether it may be purged. Otherwise it loses some replicas, and can still be undeleted.
    pub is_last_copy: bool,
    /// Whether the restore passes over the volume, and the volume may have data that no backup has.
    pub has_later_changes: bool,
}

/// A request for continuous protection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ProtectVolume {
    /// The name of the target.
    pub target: String,
    /// For how many seconds each moment stays restorable, up to a year.
    pub keep_s: u64,
}

/// A span of time, including both ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct TimeSpan {
    /// Its start.
    pub from_ms: u64,
    /// Its end.
    pub until_ms: u64,
}

/// The continuous protection of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ProtectionStatus {
    /// The name of the target.
    pub target: String,
    /// For how many seconds each moment stays restorable.
    pub keep_s: u64,
    /// `current`; `starting` while a base backup is being made; `behind` while uploads fail or
    /// trail; `idle` for a detached volume; `superseded` after a standby was promoted; `unknown`
    /// if the engine's node does not answer; or `diverged` in place of `current` while the target
    /// has states that another copy of the cluster has stored.
    #[cfg_attr(test, schema(value_type = String))]
    pub state: ProtectionState,
    /// For how long the oldest write that cannot be restored yet has been waiting. It is 0 if there
    /// is none, and absent without an engine.
    pub lag_ms: Option<u64>,
    /// Why protection is behind, or why the target cannot be read.
    pub error: Option<String>,
    /// The times that can be restored, oldest first.
    pub restorable: Vec<TimeSpan>,
    /// The times between those spans, which cannot be restored.
    pub gaps: Vec<TimeSpan>,
}

impl ProtectionStatus {
    /// The lag up to which protection is current.
    pub const CURRENT_LAG_MS: u64 = 10_000;
}

/// A request to promote a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct PromoteStandby {
    /// Only reports what would be lost.
    pub dry_run: bool,
    /// Promotes the standby although the old cluster may have writes that it has not shipped.
    pub accept_data_loss: bool,
}

/// A decision about a restore or a standby that a cluster recovery has left in doubt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ResolveVolume {
    /// Whether the restore was complete or the standby was promoted, so that the volume stays as it
    /// is. Otherwise the copy continues.
    pub ended: bool,
}

/// What a promotion keeps and loses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Promotion {
    /// Whether the volume was promoted, and can be attached.
    pub promoted: bool,
    /// The volume has every write that the old cluster acknowledged up to this time.
    pub until_ms: u64,
    /// Whether the old cluster's engine stopped at that time and had shipped all its writes.
    pub complete: bool,
    /// The same in a sentence.
    pub summary: String,
}

/// The kinds of transfer between the cluster and a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum TransferKind {
    /// A backup is being uploaded.
    Backup,
    /// A volume's data is being downloaded.
    Restore,
    /// A standby follows a stored volume.
    Standby,
    /// Committed writes are shipped continuously.
    Protection,
}

/// A running transfer. It continues on another node if its node fails, and is retried after errors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Transfer {
    /// The kind of transfer.
    pub kind: TransferKind,
    /// The name of the volume.
    pub volume: String,
    /// The name of the target.
    pub target: String,
    /// The name of the backup that is being uploaded.
    pub backup: Option<String>,
    /// The node that runs the transfer, if one does.
    pub node: Option<String>,
    /// The uncompressed bytes that are done.
    pub done_bytes: u64,
    /// The uncompressed bytes to transfer in total, once they are known.
    pub total_bytes: Option<u64>,
    /// For protection, see [`ProtectionStatus::lag_ms`]. For a standby, the age of the state that
    /// it has, which is absent until it has a consistent one.
    pub lag_ms: Option<u64>,
    /// The Unix time in milliseconds up to which protection has shipped every write, or a standby
    /// has applied every write.
    pub until_ms: Option<u64>,
    /// Why the last attempt failed, with the remedy.
    pub error: Option<String>,
}
