//! Decides what a schedule's run does. This module performs no I/O.

use super::{RunError, due_s, expired, latest_s, stored_cron};
use crate::backups::start::BackupRequest;
use holdfast_calendar::CalendarError;
use holdfast_local::clock::{compact_time, next_name};
use holdfast_meta::{
    BackupChange, BackupKind, Catalogue, DrillChange, FeatureLevel, ScheduleAction, ScheduleKey,
    ScheduleSpec, SnapshotName, Volume,
};
use holdfast_types::SnapshotId;

pub(super) enum Run {
    Snapshot(SnapshotName),
    Backup(BackupRequest),
    Drill(Box<BackupChange>),
}

/// The run that a schedule of `volume` is due for, if any.
pub(super) fn run(
    catalogue: &Catalogue,
    volume: &Volume,
    (key, spec): (&ScheduleKey, &ScheduleSpec),
    now_ms: u64,
) -> Result<Option<Run>, RunError> {
    let now_s = now_ms / 1000;
    if due_s(spec, now_s) > now_s {
        return Ok(None);
    }
    let name = timed_name(volume, &key.1, spec, now_s)?;
    Ok(Some(match (key.clone(), spec.target.clone()) {
        // Below level 6, the state machine would apply the outdated retention.
        (_, None)
            if volume.recovered_ms().is_some() && catalogue.feature_level() < FeatureLevel::V6 =>
        {
            return Err(RunError::OutdatedRetention);
        }
        (_, None) => Run::Snapshot(free_name(catalogue, volume, name)),
        ((ScheduleAction::Drill, schedule), Some(target)) => {
            let change = DrillChange::Request(Some(schedule));
            let (volume, requested_ms) = (volume.id, now_ms);
            Run::Drill(Box::new(BackupChange::Drill { volume, target, requested_ms, change }))
        }
        ((_, schedule), Some(target)) => {
            let kind = BackupKind::Scheduled(schedule);
            // A backup that takes longer than the interval delays the next one.
            if catalogue.backup_jobs(volume.id, &target).iter().any(|(_, job)| job.kind == kind) {
                return Err(RunError::StillUploading);
            }
            Run::Backup(BackupRequest { target, name, kind, full: false })
        }
    }))
}

/// The snapshots to delete once a run has asked for `name`. A schedule that is the same as `before` has
/// not advanced, so the request has only found another snapshot of that name.
pub(super) fn after_snapshot(
    catalogue: &Catalogue,
    before: &Volume,
    key: &ScheduleKey,
    name: SnapshotName,
    settled_s: u64,
) -> Result<Vec<SnapshotId>, RunError> {
    let Some(volume) = catalogue.volume(before.id) else { return Ok(Vec::new()) };
    if volume.schedule(key).is_some_and(|it| Some(it) == before.schedule(key)) {
        return Err(RunError::NameTaken(name));
    }
    let own = catalogue.scheduled_snapshots(volume.id, &key.1);
    Ok(expired(settled_s, volume, key, own.iter().map(|it| (it.id, it.label.created_ms)).collect()))
}

/// Skips the names of finished snapshots, which runs under another clock may have taken. The name of
/// an unfinished snapshot stays, so that a new leader completes its predecessor's run.
fn free_name(catalogue: &Catalogue, volume: &Volume, mut name: SnapshotName) -> SnapshotName {
    while catalogue.snapshot_by_name(&volume.name.at(&name)).is_some_and(|it| it.lsn().is_some())
        && let Some(next) = next_name(name.as_str()).and_then(|next| next.parse().ok())
    {
        name = next;
    }
    name
}

/// `SCHEDULE-YYYYMMDD-HHMMSS`, with the latest time at which the schedule was due, in UTC.
fn timed_name(
    volume: &Volume,
    name: &SnapshotName,
    spec: &ScheduleSpec,
    now_s: u64,
) -> Result<SnapshotName, CalendarError> {
    let due_s =
        latest_s(spec, stored_cron(spec)?.as_ref(), now_s).ok_or(CalendarError::OutOfRange)?;
    // A recovered catalogue may have forgotten a run with this name, so the name's timestamp is
    // never earlier than the recovery.
    let recovered_s = volume.recovered_ms().map_or(0, |at_ms| now_s.min(at_ms.div_ceil(1000)));
    let name =
        compact_time(due_s.max(recovered_s)).and_then(|time| format!("{name}-{time}").parse().ok());
    name.ok_or(CalendarError::OutOfRange)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, one_volume, take_snapshot};
    use holdfast_meta::Schedule;

    #[test]
    fn one_run_stands_for_all_missed_ones_and_avoids_a_taken_name() {
        let schedule = Schedule { interval_s: 3600, keep: 2, last_s: 3600 };
        let spec = ScheduleSpec { target: None, schedule, options: Default::default() };
        let key = (ScheduleAction::Snapshot, "hourly".parse().unwrap());
        let name_at = |catalogue: &Catalogue, now_s: u64| match run(
            catalogue,
            catalogue.volume(VOLUME).unwrap(),
            (&key, &spec),
            now_s * 1000,
        ) {
            Ok(Some(Run::Snapshot(name))) => name.to_string(),
            other => format!("{:?}", other.map(|it| it.is_some())),
        };
        let mut catalogue = one_volume();
        assert_eq!(name_at(&catalogue, 7199), "Ok(false)");
        assert_eq!(name_at(&catalogue, 5 * 3600 + 7), "hourly-19700101-050000");
        take_snapshot(&mut catalogue, 1, Some("hourly-19700101-050000"));
        assert_eq!(name_at(&catalogue, 5 * 3600 + 7), "hourly-19700101-050001");
    }
}
