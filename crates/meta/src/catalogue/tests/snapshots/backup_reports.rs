//! Reports about backups follow what exists, and every failure has an end.

use super::{
    backups::{begin_backup, end, run, target, with_target},
    *,
};
use crate::{
    BackupChange as Change, BackupListing, DrillChange, FeatureLevel, Schedule, ScheduleAction,
    ScheduleSpec, Volume,
};
use holdfast_types::VolumeId;

const OTHER: VolumeId = VolumeId::from_u128(9);

fn schedule(action: ScheduleAction, is_set: bool) -> Change {
    let schedule = Schedule { interval_s: 60, keep: 1, last_s: 0 };
    let spec = ScheduleSpec { target: Some(target()), schedule, options: Default::default() };
    let key = (action, "daily".parse().unwrap());
    Change::PutSchedule { volume: Some(VOLUME), key, spec: is_set.then(|| spec.into()) }
}

fn listing(repository: VolumeId, root: u64, newest_ms: Option<u64>) -> Change {
    let listing = BackupListing { repository, root, newest_ms, is_empty: newest_ms.is_none() };
    Change::NoteListing { volume: VOLUME, target: target(), listing }
}

fn protect(is_on: bool) -> Change {
    Change::Protect { volume: VOLUME, protection: is_on.then(|| (target(), 60)) }
}

fn demote() -> Change {
    Change::Demote { volume: VOLUME, target: target(), repository: VOLUME }
}

/// A volume with a user's snapshot, both schedules, a backup, a failed backup and a failed drill.
fn failing(level: FeatureLevel) -> Catalogue {
    let mut catalogue = with_target();
    catalogue.apply(&Command::RaiseFeatureLevel { level }).unwrap();
    begin_backup(&mut catalogue, 1, false);
    let drill =
        |change| Change::Drill { volume: VOLUME, target: target(), requested_ms: 7, change };
    for change in [
        end(1, true),
        schedule(ScheduleAction::Backup, true),
        schedule(ScheduleAction::Drill, true),
        Change::NoteError { volume: VOLUME, target: target(), error: "away".into() },
        drill(DrillChange::Request(None)),
        drill(DrillChange::End(Some(Err("lost".into())))),
    ] {
        run(&mut catalogue, change);
    }
    assert_eq!(reports(&catalogue), "backup error drill");
    catalogue
}

/// Which of the last backup, a backup's failure and a drill's failure are reported.
fn reports(catalogue: &Catalogue) -> String {
    let volume = demo(catalogue);
    let all = [
        volume.last_backup_ms(&target()).map(|_| "backup"),
        catalogue.backup_failure(volume, &target()).map(|_| "error"),
        volume.drill_failure(&target()).map(|_| "drill"),
    ];
    all.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

#[test]
fn each_report_ends_with_its_subject() {
    let (volume, epoch) = (VOLUME, Epoch::ZERO);
    let unschedule = || schedule(ScheduleAction::Backup, false);
    let undrill = || schedule(ScheduleAction::Drill, false);
    for (changes, expected) in [
        (vec![schedule(ScheduleAction::Backup, true)], "backup error drill"),
        (vec![unschedule()], "backup drill"),
        (vec![protect(true), unschedule()], "backup error drill"),
        (vec![protect(true), unschedule(), protect(false)], "backup drill"),
        (vec![undrill()], "backup error"),
        (vec![unschedule(), undrill(), Change::RemoveTarget(target())], ""),
        (vec![listing(VOLUME, 5, None)], "error"),
        (vec![demote()], ""),
        (vec![demote(), Change::EndInflow { volume, epoch, keep_s: None }], ""),
        (vec![demote(), Change::PromoteLocally { volume, epoch, repository: OTHER }], ""),
        (vec![Change::Relink { volume, target: target(), repository: OTHER, keep_s: None }], ""),
    ] {
        let mut catalogue = failing(FeatureLevel::V7);
        changes.iter().for_each(|change| run(&mut catalogue, change.clone()));
        assert_eq!(reports(&catalogue), expected, "{changes:?}");
    }
}

#[test]
fn a_relink_resumes_only_a_protection_that_no_operator_has_ended_since_the_recovery() {
    let recover = |it: Catalogue| it.restored(crate::Incarnation::FIRST, crate::Incarnation(5000));
    let is_resumed = |catalogue: &mut Catalogue| {
        let (volume, repository, keep_s) = (VOLUME, VOLUME, Some(60));
        run(catalogue, Change::Relink { volume, target: target(), repository, keep_s });
        demo(catalogue).backups.protection.is_some()
    };
    // Nodes of release 0.6 apply a relink without this rule.
    for level in [FeatureLevel::V6, FeatureLevel::V7] {
        let mut catalogue = recover(failing(level));
        assert!(is_resumed(&mut catalogue));
        run(&mut catalogue, protect(false));
        assert_eq!(is_resumed(&mut catalogue), level == FeatureLevel::V6);
        assert!(is_resumed(&mut recover(catalogue)));
    }
}

#[test]
fn a_deleted_volume_reports_a_failure_only_while_its_backup_is_retried() {
    for level in [FeatureLevel::V6, FeatureLevel::V7] {
        let mut catalogue = failing(level);
        begin_backup(&mut catalogue, 2, true);
        run(&mut catalogue, schedule(ScheduleAction::Backup, false));
        catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
        assert_eq!(reports(&catalogue), "error");
        run(&mut catalogue, end(2, false));
        assert_eq!(reports(&catalogue), "");
    }
}

#[test]
fn the_last_backup_is_that_of_the_latest_root_of_the_own_stored_volume() {
    let mut catalogue = failing(FeatureLevel::V7);
    begin_backup(&mut catalogue, 2, true);
    for (change, expected) in [
        (listing(VOLUME, 5, Some(50)), Some(50)),
        (listing(VOLUME, 4, Some(90)), Some(50)),
        (listing(OTHER, 9, Some(90)), Some(50)),
        (listing(VOLUME, 6, Some(20)), Some(20)),
        (listing(VOLUME, 7, None), None),
        // The backup was deleted before its job ended.
        (end(2, true), None),
    ] {
        run(&mut catalogue, change.clone());
        assert_eq!(demo(&catalogue).last_backup_ms(&target()), expected, "{change:?}");
    }
    let mut bytes = Vec::new();
    demo(&catalogue).write_lowest(&mut bytes);
    assert_eq!(&Volume::read(&bytes).unwrap(), demo(&catalogue));
}
