//! The trash: late commands, names, keys, and recovery from labels.

use super::*;
use crate::{Incarnation, LabelReport, ReplicaLabel, TrashChange, recover};
use holdfast_types::ClusterId;

const PUT: Command = Command::Trash(TrashChange::Put { volume: VOLUME, now_s: 5, keep_s: 60 });

fn undelete(name: &str) -> Command {
    Command::Trash(TrashChange::Undelete { volume: VOLUME, name: name.parse().unwrap() })
}

fn purge(version: u32, snapshots: Vec<SnapshotId>) -> Command {
    Command::Trash(TrashChange::Purge { volume: VOLUME, version, snapshots })
}

#[test]
fn late_commands_do_not_reach_an_undeleted_volume_or_its_next_stay() {
    let mut catalogue = sample();
    let before = demo(&catalogue).clone();
    catalogue.apply(&PUT).unwrap();
    catalogue.apply(&undelete("demo")).unwrap();
    assert_eq!(*demo(&catalogue), Volume { trash_version: 2, ..before });
    reject(&mut catalogue, &purge(1, Vec::new()));
    catalogue.apply(&PUT).unwrap();
    reject(&mut catalogue, &purge(1, Vec::new()));
    catalogue.apply(&Command::Trash(TrashChange::Age(vec![(VOLUME, 1, 60)]))).unwrap();
    catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
    assert_eq!(demo(&catalogue).trash_term().unwrap().aged_s, 0);
}

#[test]
fn the_data_and_the_key_stay_until_the_purge() {
    let mut catalogue = sample();
    catalogue.update(VOLUME, |it| it.wrapped_key = Some("key".to_owned())).unwrap();
    take(&mut catalogue, 1, named("a"));
    catalogue.apply(&PUT).unwrap();
    assert_eq!((demo(&catalogue).revert, catalogue.unreverted_volumes().count()), (None, 0));
    assert!(catalogue.encrypted().eq([VOLUME]));
    let mut stored = Vec::new();
    demo(&catalogue).write_lowest(&mut stored);
    assert_eq!(Volume::read(&stored).unwrap(), *demo(&catalogue));

    let mut with_snapshot = catalogue.clone();
    with_snapshot.apply(&purge(1, Vec::new())).unwrap();
    assert_eq!(demo(&with_snapshot).revert, Some(id(1)));
    reject(&mut with_snapshot, &undelete("demo"));
    catalogue.apply(&purge(1, vec![id(1)])).unwrap();
    assert_eq!(
        (demo(&catalogue).phase, catalogue.encrypted_count()),
        (LifecyclePhase::Deleting, 0)
    );
}

#[test]
fn a_write_off_takes_the_snapshots_of_a_class_but_not_those_of_a_user() {
    let schedule = Some("csi-class-hourly".parse().unwrap());
    for (label, is_lost) in [(SnapshotLabel { schedule, ..named("a") }, true), (named("a"), false)]
    {
        let (mut catalogue, volume) = (sample(), VolumeId::from_u128(2));
        catalogue.apply(&Command::RaiseFeatureLevel { level: crate::FeatureLevel::V9 }).unwrap();
        add_other_volume(&mut catalogue, "other");
        apply(&mut catalogue, begin(1, label, &[2]));
        apply(&mut catalogue, SnapshotChange::Finish(vec![(id(1), Lsn::new(1))]));
        catalogue
            .apply(&Command::Trash(TrashChange::Put { volume, now_s: 0, keep_s: 60 }))
            .unwrap();
        let (node, removal) = (node_id(4), crate::Removal::Forced);
        assert_eq!(catalogue.plan_write_off(node, removal).is_some(), is_lost);
        let write_off = crate::WriteOff { node, removal, stays: vec![(volume, 1)] };
        assert_eq!(catalogue.apply(&write_off.into()).is_ok(), is_lost);
        assert_eq!(catalogue.snapshot(id(1)).is_none(), is_lost);
        assert_eq!(catalogue.trash().next().is_none(), is_lost);
    }
}

#[test]
fn a_new_name_covers_a_running_backup_and_takes_no_other_snapshot_s_name() {
    let mut catalogue = backups::with_target();
    backups::begin_backup(&mut catalogue, 1, true);
    add_other_volume(&mut catalogue, "other");
    apply(&mut catalogue, begin(2, named("s1"), &[2]));
    catalogue.apply(&Command::DeleteVolume { volume: VolumeId::from_u128(2) }).unwrap();
    catalogue.apply(&PUT).unwrap();
    assert!(matches!(
        reject(&mut catalogue, &undelete("other")),
        Rejected::Snapshot(Why::NameTaken(_))
    ));
    catalogue.apply(&undelete("back")).unwrap();
    assert_eq!(catalogue.snapshot_view_of(id(1)).unwrap().name.as_str(), "back@s1");
}

#[test]
fn labels_alone_restore_the_trash_and_leave_the_name_to_the_live_volume() {
    let mut catalogue = sample();
    catalogue.apply(&Command::InitCluster { cluster: ClusterId::from_u128(1) }).unwrap();
    catalogue.apply(&PUT).unwrap();
    add_other_volume(&mut catalogue, "demo");
    let report = |volume: &Volume| LabelReport {
        stripe: volume.id.first_stripe(),
        replica: volume.stripes[0].set.members[0].replica,
        history: volume.stripes[0].history,
        promised: Epoch::new(if volume.is_in_trash() { 9 } else { 2 }),
        blocks: 0,
        replica_label: ReplicaLabel::from_bytes(
            &ReplicaLabel::of(&catalogue, volume.lowest_stripe(), Incarnation::FIRST)
                .unwrap()
                .to_bytes(),
        ),
    };
    let (replicas, stale) = (catalogue.volumes().map(report).collect(), report(demo(&catalogue)));
    let disk = recover::FoundDisk { disk: disk_id(1), path: "/d".to_owned(), replicas };
    let export = recover::catalogue_from_labels(node_id(1), &[disk]).unwrap().unwrap();
    let mut recovered = export.catalogue().clone();
    assert_ne!(recovered.find_volume("demo").unwrap().id, VOLUME);
    assert!(recovered.trash().map(|it| (it.id, it.name.as_str())).eq([(VOLUME, "demo")]));
    assert_eq!(recovered.expendable_stripes().count(), 0);
    recovered.apply(&undelete("back")).unwrap();
    assert_eq!(recovered.lineage_to_restore(&stale), None);
}

#[test]
fn namesakes_that_swapped_places_are_recovered_in_either_order() {
    let mut saved = sample();
    saved.apply(&PUT).unwrap();
    add_other_volume(&mut saved, "demo");
    let (undeleted, deleted) = ((VOLUME, 2), (saved.find_volume("demo").unwrap().id, 1));
    for reports in [[undeleted, deleted], [deleted, undeleted]] {
        let mut catalogue = saved.restored(Incarnation::FIRST, Incarnation(1));
        for (volume, version) in reports {
            let (name, lineage) = ("demo".parse().unwrap(), Box::default());
            catalogue
                .apply(&Command::Trash(TrashChange::Recover {
                    stripe: volume.first_stripe(),
                    name,
                    lineage,
                    version,
                }))
                .unwrap();
        }
        assert_eq!(catalogue.find_volume("demo").map(|it| it.id), Some(VOLUME));
        assert!(catalogue.trash().map(|it| it.id).eq([deleted.0]));
    }
}

#[test]
fn only_the_snapshots_that_a_purge_deletes_count_as_free_space() {
    let scheduled =
        |name: &str| SnapshotLabel { schedule: Some(name.parse().unwrap()), ..named("a") };
    let labels = [(crate::BACKUP_LABEL.to_owned(), "vault".to_owned())].into();
    for (label, stays) in [
        (named("a"), true),
        (scheduled("hourly"), true),
        (scheduled("csi-class-hourly"), false),
        (SnapshotLabel { labels, ..named("a") }, false),
    ] {
        let mut catalogue = sample();
        take(&mut catalogue, 1, named("a"));
        let snapshot = crate::Snapshot { label, ..catalogue.snapshot(id(1)).unwrap().clone() };
        let of_class = Vec::from_iter(snapshot.is_of_class().then_some(id(1)));
        catalogue.snapshots.put(snapshot);
        catalogue.apply(&PUT).unwrap();
        assert_eq!(crate::repair_controller::trash::may_free_nothing(&catalogue, VOLUME), stays);
        catalogue.apply(&purge(1, of_class)).unwrap();
        assert_eq!(demo(&catalogue).phase == LifecyclePhase::Active, stays);
    }
}
