//! Backup jobs, the snapshots that they keep, protection, restores and standbys.

use super::*;
use crate::{
    BACKUP_LABEL, BackupChange as Change, BackupJob, BackupKind, BackupRejection, BackupTarget,
    InflowStage, NewClone, TargetKey, TargetName,
};

pub(super) fn target() -> TargetName {
    "store".parse().unwrap()
}

pub(super) fn put_target(url: &str) -> Change {
    let record = BackupTarget {
        url: url.to_owned(),
        endpoint: None,
        region: None,
        ca_certificates: None,
        key: TargetKey::Plain([77; 32]),
        key_id: "id".to_owned(),
        credentials: Vec::new(),
        rate_bytes: None,
        grace_s: 0,
        read_only: false,
    };
    Change::PutTarget(target(), Box::new(record))
}

pub(super) fn run(catalogue: &mut Catalogue, change: Change) {
    catalogue.apply(&Command::Backup(change)).unwrap();
}

pub(super) fn with_target() -> Catalogue {
    let mut catalogue = sample();
    run(&mut catalogue, put_target("file:///a"));
    catalogue
}

pub(super) fn view_id(n: u128) -> VolumeId {
    VolumeId::from_u128(0x800 + n)
}

/// Takes snapshot `n` as a backup does, or as a user, and begins job `n` from it.
pub(super) fn begin_backup(catalogue: &mut Catalogue, n: u128, is_own: bool) {
    let labels = is_own.then(|| (BACKUP_LABEL.to_owned(), target().to_string()));
    let label = SnapshotLabel { labels: labels.into_iter().collect(), ..named(&format!("s{n}")) };
    take(catalogue, n, label);
    let mut volume = demo(catalogue).summary();
    volume.name = catalogue.snapshot(id(n)).unwrap().full_name().unwrap();
    volume.id = view_id(n).first_stripe();
    volume.set.members =
        vec![ReplicaMember { replica: replica(100 + n), ready: true, ..member(1) }];
    let job = BackupJob {
        id: n as u64,
        target: target(),
        name: format!("b{n}").parse().unwrap(),
        kind: BackupKind::Manual,
        group: Vec::new(),
        full: false,
        // The clock runs backwards, which must not change the order of jobs.
        started_ms: 999 - n as u64,
    };
    let view = NewClone { snapshot: id(n), volume, rules: PlacementRules::default() };
    run(catalogue, Change::Begin(vec![(view, job)]));
}

pub(super) fn end(n: u128, is_complete: bool) -> Change {
    Change::End { view: view_id(n), job: n as u64, is_complete }
}

#[test]
fn a_running_job_pins_its_view_snapshot_engine_and_target() {
    let mut catalogue = with_target();
    begin_backup(&mut catalogue, 1, false);
    let view = catalogue.volume(view_id(1)).unwrap();
    assert!(view.maintenance_node.is_some() && catalogue.has_snapshot_work(view));
    assert_eq!(catalogue.idle_snapshot_views().count(), 0);
    for command in [
        Command::DeleteVolume { volume: view_id(1) },
        Command::Snapshot(SnapshotChange::Delete(vec![id(1)])),
        Command::Backup(Change::RemoveTarget(target())),
        Command::Backup(put_target("file:///b")),
    ] {
        assert!(matches!(reject(&mut catalogue, &command), Rejected::Backup(_)), "{command:?}");
    }
    run(&mut catalogue, end(1, true));
    assert!(catalogue.snapshot_view_of(id(1)).is_none());
    assert_eq!(listed(&catalogue), ["demo@s1"]);
    assert!(!format!("{catalogue:?}").contains("77, 77"), "the key must not be printed");
}

#[test]
fn a_job_ends_when_its_snapshot_is_lost_and_a_new_backup_clears_the_error() {
    let mut catalogue = with_target();
    catalogue.apply(&Command::RaiseFeatureLevel { level: crate::FeatureLevel::V6 }).unwrap();
    begin_backup(&mut catalogue, 1, true);
    begin_backup(&mut catalogue, 2, true);
    let second = catalogue.backup_jobs(VOLUME, &target())[1].1.clone();
    assert!(!catalogue.may_run(VOLUME, &second));
    assert!(catalogue.may_run(VOLUME, &BackupJob { full: true, ..second.clone() }));
    catalogue.update(VOLUME, |volume| volume.snapshots_unchecked = true).unwrap();
    let (epoch, found, lost) = (demo(&catalogue).epoch, Vec::new(), vec![id(1)]);
    apply(
        &mut catalogue,
        SnapshotChange::Checked { stripe: STRIPE, epoch, found, lost, complete: true },
    );
    assert!(catalogue.backup_error(VOLUME, &target()).unwrap().contains("b1 was lost"));
    assert!(catalogue.may_run(VOLUME, &second));
    run(&mut catalogue, end(2, true));
    assert!(catalogue.backup_jobs(VOLUME, &target()).is_empty());
    assert_eq!(catalogue.backup_error(VOLUME, &target()), None);
}

#[test]
fn only_the_snapshot_of_the_newest_complete_backup_stays() {
    let mut catalogue = with_target();
    for (n, is_own, is_complete, kept) in [
        (1, true, true, &["demo@s1"][..]),
        (2, true, false, &["demo@s1"]),
        (3, false, true, &["demo@s1", "demo@s3"]),
        (4, true, true, &["demo@s3", "demo@s4"]),
    ] {
        begin_backup(&mut catalogue, n, is_own);
        run(&mut catalogue, end(n, is_complete));
        assert_eq!(listed(&catalogue), kept, "after backup {n}");
    }
    run(&mut catalogue, Change::RemoveTarget(target()));
    assert_eq!(listed(&catalogue), ["demo@s3"]);
}

#[test]
fn a_deleted_volume_stays_until_its_running_backup_ends() {
    let mut catalogue = with_target();
    begin_backup(&mut catalogue, 1, true);
    run(&mut catalogue, end(1, true));
    begin_backup(&mut catalogue, 2, true);
    catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
    assert!(demo(&catalogue).is_retained());
    assert_eq!(listed(&catalogue), ["demo@s2"]);
    run(&mut catalogue, end(2, true));
    assert_eq!(demo(&catalogue).phase, LifecyclePhase::Deleting);
}

#[test]
fn a_standby_is_not_attached_and_only_its_current_engine_reports() {
    let (mut catalogue, repository) = (with_target(), VolumeId::from_u128(9));
    run(&mut catalogue, Change::Demote { volume: VOLUME, target: target(), repository });
    for command in [attach(1), Command::Snapshot(begin(1, named("a"), &[1]))] {
        let rejected = reject(&mut catalogue, &command);
        assert!(matches!(rejected, Rejected::Backup(BackupRejection::Standby(_))), "{rejected:?}");
    }
    catalogue.apply(&grant(1, 0)).unwrap();
    run(&mut catalogue, Change::Promote(VOLUME));
    let stage = |promote| InflowStage::Standby { position: "p".to_owned(), promote };
    let advance =
        |epoch| Change::Advance { volume: VOLUME, epoch: Epoch::new(epoch), stage: stage(false) };
    assert!(matches!(
        reject(&mut catalogue, &Command::Backup(advance(0))),
        Rejected::EpochMoved { .. }
    ));
    run(&mut catalogue, advance(1));
    assert_eq!(demo(&catalogue).inflow().unwrap().stage, stage(true));

    run(
        &mut catalogue,
        Change::EndInflow { volume: VOLUME, epoch: Epoch::new(1), keep_s: Some(60) },
    );
    assert_eq!(demo(&catalogue).repository(&target()), repository);
    assert!(demo(&catalogue).backups.protection.as_ref().is_some_and(|it| it.needs_base));
    catalogue.apply(&attach(1)).unwrap();
}

#[test]
fn a_revert_keeps_an_engine_until_the_new_state_has_a_base() {
    let mut catalogue = with_target();
    take(&mut catalogue, 1, named("a"));
    run(&mut catalogue, Change::Protect { volume: VOLUME, protection: Some((target(), 60)) });
    run(
        &mut catalogue,
        Change::SetNeedsBase { volume: VOLUME, epoch: Epoch::ZERO, needs_base: false },
    );
    assert!(!catalogue.has_snapshot_work(demo(&catalogue)));
    apply(&mut catalogue, SnapshotChange::Revert { snapshot: id(1), engine: node_id(1) });
    apply(&mut catalogue, end_revert(0, 1, true));
    assert!(catalogue.has_snapshot_work(demo(&catalogue)));
}

#[test]
fn role_changes_follow_the_transition_table_and_roles_round_trip() {
    use crate::{Inflow, VolumeRole as Role, catalogue::RoleChange};
    let inflow = |stage| Inflow { target: target(), repository: VOLUME, stage };
    let restore =
        inflow(InflowStage::Restore { point: "p".to_owned().into(), cursor: 1, done_bytes: 2 });
    let follow = inflow(InflowStage::Standby { position: "p".into(), promote: true });
    let roles = [
        ('P', Role::Primary, "RSPD"),
        ('E', Role::SnapshotView, "--ED"),
        ('D', Role::Retained, "--DD"),
        ('R', Role::Restoring(restore.clone().into(), crate::InflowGuard::Unmarked), "-SPD"),
        ('S', Role::Standby(follow.clone().into(), crate::InflowGuard::Marked), "-SPD"),
    ];
    let changes = [
        RoleChange::BeginInflow(restore),
        RoleChange::FindInflow(follow),
        RoleChange::EndInflow,
        RoleChange::Retain,
    ];
    for (letter, role, expected) in &roles {
        let name = crate::VolumeName::parse_with_snapshot(if *letter == 'E' { "a@b" } else { "a" })
            .unwrap();
        let volume = crate::Volume { name, role: role.clone(), ..demo(&sample()).clone() };
        let mut bytes = Vec::new();
        volume.write_lowest(&mut bytes);
        assert_eq!(crate::Volume::read(&bytes).unwrap(), volume);
        let result = |change| {
            let mut volume = volume.clone();
            let changed = volume.change_role(change).is_ok();
            roles.iter().find(|it| changed && it.1 == volume.role).map_or('-', |it| it.0)
        };
        assert_eq!(String::from_iter(changes.clone().map(result)), *expected, "{role:?}");
    }
}

#[test]
fn a_recovery_leaves_an_unmarked_standby_in_doubt_and_cancels_its_promotion() {
    let mut catalogue = with_target();
    run(&mut catalogue, Change::Demote { volume: VOLUME, target: target(), repository: VOLUME });
    run(&mut catalogue, Change::Promote(VOLUME));
    assert!(!catalogue.marks_inflows());
    catalogue.mark_all_unconfirmed(crate::Incarnation::FIRST);
    assert!(catalogue.marks_inflows());
    assert_eq!(demo(&catalogue).inflow_guard(), crate::InflowGuard::Doubtful);
    let stage = &demo(&catalogue).inflow().unwrap().stage;
    assert!(matches!(stage, InflowStage::Standby { promote: false, .. }));
}
