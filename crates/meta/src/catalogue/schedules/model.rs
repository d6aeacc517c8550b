//! A common representation of snapshot, backup and drill schedules.

use crate::{BackupSchedule, Rejected, Schedule, SnapshotName, TargetName, Volume};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// The size limit for all text fields of a schedule combined. Each selected volume stores a copy.
const TEXT_BYTES_MAX: usize = 512;
/// A schedule that runs at least this often would have run during a step of the clock anyway.
const FREQUENT_S_MAX: u64 = 60;

/// What a schedule does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ScheduleAction {
    /// The schedule takes a snapshot.
    Snapshot,
    /// The schedule starts a backup.
    Backup,
    /// The schedule requests a restore drill.
    Drill,
}

impl fmt::Display for ScheduleAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Snapshot => "snapshot",
            Self::Backup => "backup",
            Self::Drill => "drill",
        })
    }
}

/// Identifies a schedule of a volume, or one with a selector.
pub type ScheduleKey = (ScheduleAction, SnapshotName);

/// What feature level 6 adds to a [`Schedule`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleOptions {
    /// The times of the runs. The schedule's interval is then the longest time between two of them.
    pub cron: Option<String>,
    /// The IANA zone of `cron` and of the retention's periods, instead of UTC.
    pub time_zone: Option<String>,
    /// The numbers of days, weeks and months whose newest snapshot or backup stays.
    pub keep_periods: [u32; 3],
    /// The labels that a volume must have. A volume's own schedule has none.
    pub selector: BTreeMap<String, String>,
}

impl ScheduleOptions {
    /// Checks the sizes of the texts, but not their meaning.
    ///
    /// # Errors
    /// They are too long, or cannot be printed.
    pub fn check(&self) -> Result<(), Rejected> {
        let labels = self.selector.iter().flat_map(|(key, value)| [key, value]);
        let mut texts = labels.chain(&self.cron).chain(&self.time_zone);
        if texts.clone().map(String::len).sum::<usize>() > TEXT_BYTES_MAX
            || texts.any(|text| text.contains(char::is_control))
            || self.selector.contains_key("")
        {
            return Err(Rejected::Text(format!(
                "a schedule's cron expression, time zone and selector can have {TEXT_BYTES_MAX} \
                 bytes in total and no control characters, and a label's key cannot be empty"
            )));
        }
        Ok(())
    }
}

/// A volume's schedules. [`Volume::all_schedules`] gives them one form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedules {
    /// The schedules that take snapshots.
    pub snapshots: BTreeMap<SnapshotName, Schedule>,
    /// The schedules that start backups.
    pub backups: BTreeMap<SnapshotName, BackupSchedule>,
    /// The schedules that request restore drills.
    pub drills: BTreeMap<SnapshotName, BackupSchedule>,
    /// The calendars and selectors of those schedules that have any.
    pub options: BTreeMap<ScheduleKey, ScheduleOptions>,
}

/// A complete schedule of any action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleSpec {
    /// The target of backups or drills.
    pub target: Option<TargetName>,
    /// The interval, the number of newest items to keep, and the last run.
    pub schedule: Schedule,
    /// The calendar and the selector.
    pub options: ScheduleOptions,
}

impl ScheduleSpec {
    /// The stored form of a schedule that has a target.
    #[must_use]
    pub fn targeted(&self) -> Option<BackupSchedule> {
        let schedule = self.schedule;
        Some(BackupSchedule { target: self.target.clone()?, schedule, created_s: schedule.last_s })
    }

    pub(super) fn selects(&self, volume: &Volume) -> bool {
        let labels = &volume.settings.labels;
        self.options.selector.iter().all(|(key, value)| labels.get(key) == Some(value))
    }

    pub(super) fn kept_max(&self) -> u64 {
        self.options.keep_periods.into_iter().chain([self.schedule.keep]).map(u64::from).sum()
    }
}

impl Volume {
    /// The volume's own schedules and those that select it, by action and name.
    pub fn all_schedules(&self) -> impl Iterator<Item = (ScheduleKey, ScheduleSpec)> {
        let Schedules { snapshots, backups, drills, .. } = &self.schedules;
        let snapshots = snapshots.keys().map(|name| (ScheduleAction::Snapshot, name.clone()));
        let backups = backups.keys().map(|name| (ScheduleAction::Backup, name.clone()));
        let drills = drills.keys().map(|name| (ScheduleAction::Drill, name.clone()));
        let keys = snapshots.chain(backups).chain(drills);
        keys.filter_map(|key| self.schedule(&key).map(|spec| (key, spec)))
    }

    /// The names of the targets of the volume's backup schedules and of its protection.
    #[must_use]
    pub fn automatic_targets(&self) -> std::collections::BTreeSet<String> {
        let scheduled = self.schedules.backups.values().map(|it| &it.target);
        let protected = self.backups.protection.iter().map(|it| &it.target);
        scheduled.chain(protected).map(ToString::to_string).collect()
    }

    /// Looks up one entry of [`Self::all_schedules`] by its key.
    #[must_use]
    pub fn schedule(&self, key: &ScheduleKey) -> Option<ScheduleSpec> {
        let split = |it: &BackupSchedule| (Some(it.target.clone()), it.schedule);
        let (target, schedule) = match key {
            (ScheduleAction::Snapshot, name) => (None, *self.schedules.snapshots.get(name)?),
            (ScheduleAction::Backup, name) => split(self.schedules.backups.get(name)?),
            (ScheduleAction::Drill, name) => split(self.schedules.drills.get(name)?),
        };
        let options = self.schedules.options.get(key).cloned().unwrap_or_default();
        Some(ScheduleSpec { target, schedule, options })
    }

    /// Whether the commit that adds an item also deletes the oldest. Otherwise a controller decides
    /// afterwards what has expired, because that depends on dates, or because a wrong clock may
    /// have caused the run (ADR 0088).
    #[must_use]
    pub fn expires_by_count(&self, key: &ScheduleKey) -> bool {
        self.keeps_only_a_count(key)
            && self.schedule(key).is_none_or(|it| it.schedule.interval_s <= FREQUENT_S_MAX)
    }

    pub(in crate::catalogue) fn keeps_only_a_count(&self, key: &ScheduleKey) -> bool {
        self.recovered_ms().is_none()
            && self.schedules.options.get(key).is_none_or(|it| it.keep_periods == [0; 3])
    }
}
