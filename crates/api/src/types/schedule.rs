//! Schedules of any action, and restore drills. Times are in milliseconds since the Unix epoch.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The calendar and the selector of a schedule. Any of them needs feature level 6.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(default)]
pub struct ScheduleOptions {
    /// The cron expression. `interval_s` is then the longest time between two runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// The IANA time zone, unless it is the default of UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// The number of days whose newest snapshot or backup stays.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_daily: Option<u32>,
    /// The same for weeks from Monday to Sunday.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_weekly: Option<u32>,
    /// The same for months.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_monthly: Option<u32>,
    /// The labels by which the schedule selects volumes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub selector: BTreeMap<String, String>,
}

/// A schedule. It has either `volume` or `selector`, and either `interval_s` or `cron`. Snapshots
/// and backups need at least one of the `keep` fields, and stay if any of those keeps them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct PutSchedule {
    /// The schedule's name, matching `[a-z0-9][a-z0-9-]{0,46}`.
    pub name: String,
    /// The name of its volume.
    pub volume: Option<String>,
    /// Selects every volume that has all these labels, now or later.
    pub selector: BTreeMap<String, String>,
    /// The target of backups or drills.
    pub target: Option<String>,
    /// The seconds between runs, up to a year. Intervals are counted from a Monday at 00:00 UTC.
    pub interval_s: Option<u64>,
    /// The minute, hour, day, month and weekday of the runs, such as `30 2 * * MON-FRI`.
    pub cron: Option<String>,
    /// The IANA time zone of `cron` and of the retention's periods. The default is UTC.
    pub time_zone: Option<String>,
    /// The number of newest snapshots or backups that stay.
    pub keep: Option<u32>,
    /// The number of days whose newest one stays. Only days that have one count.
    pub keep_daily: Option<u32>,
    /// The same for weeks from Monday to Sunday.
    pub keep_weekly: Option<u32>,
    /// The same for months.
    pub keep_monthly: Option<u32>,
}

/// A schedule and its progress. It has all fields of `ScheduleStatus` and `BackupScheduleStatus`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(default)]
pub struct ScheduleDetail {
    /// The name of its volume. A schedule with a selector is listed once with an empty name here,
    /// and once for each volume that it selects.
    pub volume: String,
    /// Its name.
    pub name: String,
    /// The target of its backups or drills.
    pub target: Option<String>,
    /// The seconds between runs.
    pub interval_s: u64,
    /// The number of newest snapshots or backups that stay, or 0 for drills.
    pub keep: u32,
    /// Its calendar and selector.
    #[serde(flatten)]
    pub options: ScheduleOptions,
    /// The number of its snapshots that exist, for a volume's snapshot schedule.
    pub snapshots: Option<u32>,
    /// The time of its newest snapshot, or of the newest backup or successful drill in the target.
    pub last_ms: Option<u64>,
    /// The same time in RFC 3339.
    pub last: Option<String>,
    /// When the next run is due. A past time means that the schedule is failing or paused.
    pub next_ms: Option<u64>,
    /// The same time in RFC 3339.
    pub next: Option<String>,
    /// Why the volume's last backup or drill in the target failed.
    pub error: Option<String>,
    /// The time of a cluster recovery. The schedule deletes nothing older until the volume's label
    /// `holdfast.io/recovered-ms` is removed.
    pub recovered_ms: Option<u64>,
    /// A warning that the schedule selects no volume.
    pub notice: Option<String>,
}

/// The restore drills of a volume's backups in one target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct DrillStatus {
    /// The name of the volume.
    pub volume: String,
    /// The name of the target.
    pub target: String,
    /// The time of the request, while a drill is waiting or running.
    pub requested_ms: Option<u64>,
    /// The last drill that succeeded.
    pub last_success: Option<DrillResult>,
    /// Why the last drill failed. A successful drill clears it.
    pub error: Option<String>,
}

/// A successful restore drill.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct DrillResult {
    /// The name of the backup, or of the base of continuous protection.
    pub backup: String,
    /// The time at which the drill ended.
    pub ended_ms: u64,
    /// How long the restore and the comparison took.
    pub duration_ms: u64,
    /// The data that was restored, without holes and zeroes.
    pub data_bytes: u64,
    /// Whether the data was compared with its snapshot. If that was deleted, the data was only
    /// authenticated.
    pub compared: bool,
}
