//! A restore drill blocks nothing and leaves nothing behind.

use super::{
    backups::{begin_backup, end, run, target, view_id, with_target},
    *,
};
use crate::{BackupChange, DrillChange, Incarnation, NewClone};

fn step(requested_ms: u64, change: DrillChange) -> BackupChange {
    BackupChange::Drill { volume: VOLUME, target: target(), requested_ms, change }
}

/// Request 7 compares backup 1, and has begun while that backup's job still had the view.
fn drilling() -> Catalogue {
    let mut catalogue = with_target();
    reject(&mut catalogue, &Command::Backup(step(7, DrillChange::Request(None))));
    begin_backup(&mut catalogue, 0, true);
    run(&mut catalogue, end(0, true));
    begin_backup(&mut catalogue, 1, true);
    let volume = catalogue.volume(view_id(1)).unwrap().summary();
    let view = NewClone { snapshot: id(1), volume, rules: PlacementRules::default() };
    run(&mut catalogue, step(7, DrillChange::Request(None)));
    run(&mut catalogue, step(7, DrillChange::Compare(Box::new(view), 1)));
    run(&mut catalogue, end(1, true));
    assert!(catalogue.drill_view(VOLUME).is_some() && catalogue.idle_snapshot_views().count() == 0);
    catalogue
}

#[test]
fn a_replaced_snapshot_stays_until_its_drill_ends() {
    let mut catalogue = drilling();
    begin_backup(&mut catalogue, 2, true);
    run(&mut catalogue, end(2, true));
    run(&mut catalogue, step(6, DrillChange::End(None)));
    assert_eq!(listed(&catalogue), ["demo@s1", "demo@s2"]);
    run(&mut catalogue, step(7, DrillChange::End(Some(Err("lost".into())))));
    assert_eq!(listed(&catalogue), ["demo@s2"]);
    assert_eq!(demo(&catalogue).drill(&target()).unwrap().error.as_deref(), Some("lost"));
}

#[test]
fn deletions_and_a_recovery_remove_the_view_of_a_drill() {
    let after = |command| {
        let mut catalogue = drilling();
        catalogue.apply(&command).unwrap();
        assert!(listed(&catalogue).is_empty(), "{command:?}");
        catalogue
    };
    for (catalogue, requests) in [
        (after(Command::Snapshot(SnapshotChange::Delete(vec![id(1)]))), 1),
        (after(Command::DeleteVolume { volume: VOLUME }), 0),
        (after(Command::Backup(BackupChange::RemoveTarget(target()))), 0),
        (drilling().restored(Incarnation::FIRST, Incarnation(5000)), 1),
    ] {
        assert_eq!(catalogue.volume(view_id(1)).unwrap().phase, LifecyclePhase::Deleting);
        assert_eq!(catalogue.volumes_with_drills().count(), requests);
    }
}

#[test]
fn a_recovery_ends_running_backups_and_keeps_their_snapshots() {
    let mut catalogue = drilling();
    begin_backup(&mut catalogue, 2, true);
    let catalogue = catalogue.restored(Incarnation::FIRST, Incarnation(5000));
    assert!(catalogue.backup_jobs(VOLUME, &target()).is_empty());
    assert!(demo(&catalogue).backups.targets[&target()].error.as_ref().unwrap().contains("b2"));
    assert_eq!(listed(&catalogue), ["demo@s1", "demo@s2"]);
    assert_eq!(demo(&catalogue).recovered_ms(), Some(5));
}
