//! Snapshots, snapshot groups, schedules, and the sources of clones.

use crate::operation::query;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The parameters of a new snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateSnapshot {
    /// The snapshot's name, matching `[a-z0-9][a-z0-9-]{0,62}`. It cannot consist of digits only,
    /// because `VOLUME@NUMBER` names an attachment.
    pub name: String,
    /// Up to 16 labels, with at most 512 bytes of keys and values in total.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// A snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct SnapshotStatus {
    /// The snapshot's id, which is final once the snapshot is ready.
    pub id: String,
    /// The snapshot's name. `VOLUME@NAME` is unique in the cluster, also among snapshots of deleted volumes.
    pub name: String,
    /// The name of its volume.
    pub volume: String,
    /// The id of its volume.
    pub volume_id: String,
    /// Whether its volume has been deleted.
    pub volume_deleted: bool,
    /// Whether it can be used yet.
    pub state: SnapshotState,
    /// The snapshot's creation time (RFC 3339).
    pub created: String,
    /// The same time in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The size that the volume had.
    pub size_bytes: u64,
    /// The snapshot's position in the volume's log, once it is ready.
    pub lsn: Option<u64>,
    /// Whether its data is encrypted.
    pub encrypted: bool,
    /// The snapshot's labels.
    pub labels: BTreeMap<String, String>,
    /// The name of the group that it belongs to.
    pub group: Option<String>,
    /// The id of that group.
    pub group_id: Option<String>,
    /// The name of the schedule that created it, and whose retention will delete it.
    pub schedule: Option<String>,
    /// The names of the volumes that were cloned from it.
    pub clones: Vec<String>,
    /// The node that exports it read-only.
    pub attached: Option<String>,
    /// The space on each replica that deleting only this snapshot would free. It is
    /// reported only with `usage=true`, and only if a replica answers.
    pub exclusive_bytes: Option<u64>,
    /// The data on each replica that is new since the previous snapshot. It is reported like
    /// `exclusive_bytes`.
    #[serde(default)]
    pub written_bytes: Option<u64>,
}

impl SnapshotStatus {
    /// `VOLUME@NAME`.
    #[must_use]
    pub fn full_name(&self) -> String {
        format!("{}@{}", self.volume, self.name)
    }
}

/// The state of a snapshot or a group. Deleted snapshots are not listed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotState {
    /// A request is creating it. It disappears if that request fails.
    Creating,
    /// The snapshot is durable, and can be attached, cloned and reverted to.
    #[default]
    Ready,
}

/// Selects a page of snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields, default)]
pub struct SnapshotFilter {
    /// Only snapshots of volumes with this name, including deleted volumes.
    pub volume: Option<String>,
    /// Only snapshots of the volume with this id.
    pub volume_id: Option<String>,
    /// Only snapshots with this name.
    pub name: Option<String>,
    /// The maximum number of snapshots to return. The default and the maximum is 1000.
    pub limit: Option<u32>,
    /// The `next` token of the previous page.
    #[serde(rename = "continue")]
    pub after: Option<String>,
}

/// A page of snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct SnapshotPage {
    /// The snapshots.
    pub snapshots: Vec<SnapshotStatus>,
    /// The continuation token for the next page. The last page has none.
    pub next: Option<String>,
}

/// The optional parts of a snapshot's status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields, default)]
pub struct SnapshotDetail {
    /// Asks a replica for `exclusive_bytes`, which takes longer for a large snapshot.
    pub usage: bool,
}

/// Selects a page of changed ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields, default)]
pub struct DiffQuery {
    /// The snapshot of the same volume to compare with: `NAME`, `VOLUME@NAME` or an id. Without
    /// it, the allocated ranges are listed.
    pub base: Option<String>,
    /// Omits the ranges that end at or before this byte offset.
    pub offset: u64,
    /// The maximum number of ranges to return.
    pub limit: Option<u32>,
}

/// A page of the ranges that differ between two snapshots. It can include ranges that were
/// rewritten with the same data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct SnapshotDiff {
    /// The size of the snapshot.
    pub size_bytes: u64,
    /// The ranges start and end at multiples of this, or end at `size_bytes`.
    pub granularity_bytes: u64,
    /// The ranges in ascending order. A page can be empty without being the last one.
    pub ranges: Vec<ByteRange>,
    /// The `offset` of the next page. The last page has none.
    pub next_offset: Option<u64>,
}

/// A range of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ByteRange {
    /// Its first byte.
    pub offset: u64,
    /// Its length in bytes.
    pub length: u64,
}

/// The parameters of a new snapshot group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateSnapshotGroup {
    /// The name of the group, which is unique in the cluster, and of each of its snapshots.
    pub name: String,
    /// The names of 1 to 64 volumes.
    pub volumes: Vec<String>,
    /// The labels of each snapshot.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// Snapshots of several volumes at one write-ordered instant: if they contain a write, they contain
/// every write to any of the volumes that was acknowledged before that write was sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct SnapshotGroupStatus {
    /// The group's id, which is final once the group is ready.
    pub id: String,
    /// The group's name.
    pub name: String,
    /// Whether it can be used yet.
    pub state: SnapshotState,
    /// The group's creation time (RFC 3339).
    pub created: String,
    /// The same time in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The group's snapshots, by volume name. A snapshot that is deleted on its own leaves the group, and
    /// the group disappears with its last snapshot.
    pub snapshots: Vec<SnapshotStatus>,
}

/// A snapshot schedule of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetSchedule {
    /// The schedule's name, matching `[a-z0-9][a-z0-9-]{0,46}`. Its snapshots are named
    /// `NAME-YYYYMMDD-HHMMSS`, in UTC.
    pub name: String,
    /// The seconds between snapshots: 3600 for hourly, 86400 for daily, 604800 for weekly, or any
    /// other value up to a year. Intervals are counted from a Monday at 00:00 UTC.
    pub interval_s: u64,
    /// The number of its snapshots to keep, at least 1. Older ones are deleted.
    pub keep: u32,
}

impl SetSchedule {
    /// The intervals that have a name.
    pub const NAMED_INTERVALS: [(&str, u64); 3] =
        [("hourly", 3600), ("daily", 86_400), ("weekly", 604_800)];
}

/// A snapshot schedule and its progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ScheduleStatus {
    /// The name of its volume.
    pub volume: String,
    /// Its name.
    pub name: String,
    /// The seconds between snapshots.
    pub interval_s: u64,
    /// The number of its snapshots to keep.
    pub keep: u32,
    /// The number of its snapshots that exist.
    pub snapshots: u32,
    /// The creation time of the newest one (RFC 3339).
    pub last: Option<String>,
    /// When the next snapshot is due (RFC 3339). A past time means that the schedule is failing,
    /// and the event log has the cause.
    pub next: String,
}

/// The data that a new volume starts with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum VolumeSource {
    /// A snapshot, as `VOLUME@NAME` or by id.
    Snapshot(String),
    /// The current data of the volume with this name, which may be attached.
    Volume(String),
}

/// What a clone was made from. The snapshot and its volume may have been deleted since.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct CloneOrigin {
    /// The name of the source volume.
    pub volume: String,
    /// The id of the source volume.
    pub volume_id: String,
    /// The name of the snapshot; absent for a clone of the volume's current data.
    pub snapshot: Option<String>,
    /// The id of the snapshot; absent for a clone of the volume's current data.
    pub snapshot_id: Option<String>,
}

query!(SnapshotFilter, "give volume=, volume_id=, name=, limit=, continue= or nothing");
query!(SnapshotDetail, "give usage=true or nothing");
query!(DiffQuery, "give base=, offset=, limit= or nothing");
