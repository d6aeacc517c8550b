//! Brings a standby's backup schedules up to date when it takes its stored volume over.
//!
//! A standby gets its schedules when it is created, which may be long before its promotion. With an
//! outdated retention, its first run would delete backups that the previous owner was keeping.

use super::{Backups, stored_settings};
use holdfast_api::types::StoredSchedule;
use holdfast_backup::{Error, Result, Root};
use holdfast_local::clock::now_s;
use holdfast_meta::{
    BackupChange, ProposeError, Schedule, ScheduleAction, ScheduleOptions, ScheduleSpec,
    SnapshotName, TargetName, Volume,
};
use holdfast_types::VolumeId;

/// Updates the schedules of `volume` from the root that it has taken over. It is idempotent.
pub(super) async fn update_schedules(
    backups: &Backups,
    id: VolumeId,
    target: &TargetName,
    root: &Root,
) -> Result<()> {
    // A lost root may have had other settings.
    let volume = backups.cluster.volume(id).filter(|_| !root.follows_lost_root());
    let Some(volume) = volume else { return Ok(()) };
    for (name, spec) in changes(&volume, target, root) {
        let done = if spec.is_some() { "set" } else { "removed" };
        let (key, spec) = ((ScheduleAction::Backup, name.clone()), spec.map(Box::new));
        let put = BackupChange::PutSchedule { volume: Some(id), key, spec };
        let outcome = match backups.propose(put).await {
            Ok(()) => format!("is {done}, as in the previous owner's cluster"),
            Err(ProposeError::Rejected(why)) => format!("differs from the previous owner's: {why}"),
            Err(error) => return Err(Error::Volume(format!("cannot update a schedule: {error}"))),
        };
        backups.note(&volume.name, format!("its backup schedule {name} {outcome}"));
    }
    Ok(())
}

/// The schedules to remove, and then those to set.
fn changes(
    volume: &Volume,
    target: &TargetName,
    root: &Root,
) -> Vec<(SnapshotName, Option<ScheduleSpec>)> {
    let (stored, mut changes) = (stored_settings(root).backup_schedules, Vec::new());
    for ((action, name), own) in volume.all_schedules() {
        let is_inherited = action == ScheduleAction::Backup
            && own.target.as_ref() == Some(target)
            && own.options.selector.is_empty()
            && root.live().any(|it| it.schedule() == Some(name.as_str()));
        if is_inherited && stored.iter().all(|it| it.name != name.as_str()) {
            changes.push((name, None));
        }
    }
    for stored in stored {
        let Ok(name) = stored.name.parse::<SnapshotName>() else { continue };
        let theirs = to_spec(stored, target);
        let wanted = match volume.schedule(&(ScheduleAction::Backup, name.clone())) {
            None => Some(theirs),
            Some(own) => with_retention_of(own, &theirs),
        };
        changes.extend(wanted.map(|spec| (name, Some(spec))));
    }
    changes
}

fn to_spec(stored: StoredSchedule, target: &TargetName) -> ScheduleSpec {
    let StoredSchedule { interval_s, keep, options, .. } = stored;
    let periods = [options.keep_daily, options.keep_weekly, options.keep_monthly];
    ScheduleSpec {
        target: Some(target.clone()),
        schedule: Schedule { interval_s, keep, last_s: now_s() },
        options: ScheduleOptions {
            cron: options.cron,
            time_zone: options.time_zone,
            keep_periods: periods.map(|it| it.unwrap_or(0)),
            selector: Default::default(),
        },
    }
}

/// Extends the retention of `own` to that of `theirs`, unless it already keeps as much. The times
/// stay, and nothing is shortened, because an operator may have set the standby's schedule.
fn with_retention_of(own: ScheduleSpec, theirs: &ScheduleSpec) -> Option<ScheduleSpec> {
    let mut extended = own.clone();
    extended.schedule.keep = own.schedule.keep.max(theirs.schedule.keep);
    extended.options.keep_periods =
        std::array::from_fn(|at| own.options.keep_periods[at].max(theirs.options.keep_periods[at]));
    if own.target != theirs.target || extended == own {
        return None;
    }
    // The volume's own schedule overrides one that selects it.
    extended.options.selector.clear();
    Some(extended)
}
