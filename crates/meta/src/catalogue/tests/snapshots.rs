//! Snapshots and groups: intents, names, limits, reverts and retained volumes.

mod backup_reports;
mod backups;
mod clones;
mod drills;
mod maintenance;
mod recovery;
mod released_backups;
mod schedules;
mod stripes;
mod trash;

use super::*;
use crate::SnapshotRejection as Why;
use holdfast_types::{Lsn, SnapshotId};

fn id(n: u128) -> SnapshotId {
    SnapshotId::from_u128(0x400 + n)
}

fn named(name: &str) -> SnapshotLabel {
    SnapshotLabel { name: Some(name.parse().unwrap()), ..SnapshotLabel::default() }
}

fn apply(catalogue: &mut Catalogue, change: SnapshotChange) {
    catalogue.apply(&Command::Snapshot(change)).unwrap();
}

fn refuse(catalogue: &mut Catalogue, change: SnapshotChange) -> Why {
    match reject(catalogue, &Command::Snapshot(change)) {
        Rejected::Snapshot(why) => why,
        other => panic!("{other:?}"),
    }
}

/// The intent for snapshots `first`, `first + 1` and so on, of the volumes with these ids.
fn begin(first: u128, label: SnapshotLabel, volumes: &[u128]) -> SnapshotChange {
    let part = |(n, volume): (u128, &u128)| SnapshotPart {
        id: id(n),
        volume: VolumeId::from_u128(*volume),
        engine: node_id(1),
    };
    SnapshotChange::Begin { label, parts: (first..).zip(volumes).map(part).collect() }
}

/// Creates snapshot `n` of `demo`, at LSN `n`.
fn take(catalogue: &mut Catalogue, n: u128, label: SnapshotLabel) {
    apply(catalogue, begin(n, label, &[1]));
    apply(catalogue, SnapshotChange::Finish(vec![(id(n), Lsn::new(n as u64))]));
}

fn demo(catalogue: &Catalogue) -> &Volume {
    catalogue.volume(VOLUME).unwrap()
}

fn listed(catalogue: &Catalogue) -> Vec<String> {
    catalogue.snapshots_after("", "").map(|it| it.full_name().unwrap().into()).collect()
}

fn add_other_volume(catalogue: &mut Catalogue, name: &str) {
    let members = vec![ReplicaMember { replica: replica(9), ..member(4) }];
    catalogue.apply(&create(name, 2, members)).unwrap();
}

fn end_revert(epoch: u64, n: u128, succeeded: bool) -> SnapshotChange {
    SnapshotChange::EndRevert {
        volume: VOLUME,
        epoch: Epoch::new(epoch),
        snapshot: id(n),
        succeeded,
    }
}

#[test]
fn an_intent_is_bound_to_the_running_engine_or_to_a_new_maintenance_engine() {
    let mut catalogue = sample();
    apply(&mut catalogue, begin(1, named("a"), &[1]));
    assert_eq!(catalogue.feature_level(), crate::FeatureLevel::V4);
    assert_eq!(demo(&catalogue).maintenance_node, Some(node_id(1)));
    assert_eq!(catalogue.snapshot(id(1)).unwrap().stage, SnapshotStage::Creating(Epoch::new(1)));
    let end = Command::MaintenanceAttach { volume: VOLUME, epoch: Epoch::ZERO, node: None };
    assert!(matches!(reject(&mut catalogue, &end), Rejected::Snapshot(Why::Busy(_))));

    for command in [attach(2), grant(2, 0), grant(2, 1)] {
        catalogue.apply(&command).unwrap();
    }
    apply(&mut catalogue, begin(2, named("b"), &[1]));
    assert_eq!(catalogue.snapshot(id(2)).unwrap().stage, SnapshotStage::Creating(Epoch::new(2)));
    assert_eq!(demo(&catalogue).maintenance_node, None);
}

#[test]
fn an_abandoned_intent_cannot_finish_and_a_finished_one_cannot_be_abandoned() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("a"));
    apply(&mut catalogue, begin(2, named("b"), &[1]));
    assert!(matches!(refuse(&mut catalogue, begin(3, named("b"), &[1])), Why::NameTaken(_)));
    apply(&mut catalogue, SnapshotChange::Abandon(vec![id(1), id(2)]));
    assert_eq!(listed(&catalogue), ["demo@a"]);
    let late = SnapshotChange::Finish(vec![(id(2), Lsn::new(2))]);
    assert_eq!(refuse(&mut catalogue, late), Why::NoSnapshot(id(2)));
    take(&mut catalogue, 3, named("b"));
    assert!(catalogue.deletable_snapshots(VOLUME).eq([id(2)]));
    apply(&mut catalogue, SnapshotChange::Forget(vec![id(1), id(2)]));
    assert_eq!(catalogue.snapshot_count(), 2);
    assert!(!catalogue.has_snapshot_work(demo(&catalogue)));
}

#[test]
fn a_snapshot_group_begins_and_finishes_atomically() {
    let mut catalogue = sample();
    add_other_volume(&mut catalogue, "other");
    let group = |n, name| SnapshotLabel { group: Some(id(n)), ..named(name) };
    apply(&mut catalogue, begin(1, named("taken"), &[2]));
    assert!(matches!(
        refuse(&mut catalogue, begin(2, group(90, "taken"), &[1, 2])),
        Why::NameTaken(_)
    ));
    let twice = Command::Snapshot(begin(2, group(90, "g"), &[1, 1]));
    assert!(matches!(reject(&mut catalogue, &twice), Rejected::Text(_)));
    apply(&mut catalogue, begin(2, group(90, "g"), &[1, 2]));
    assert_eq!(catalogue.group_by_name(&"g".parse().unwrap()), Some(id(90)));
    apply(&mut catalogue, SnapshotChange::Delete(vec![id(3)]));
    let finish = SnapshotChange::Finish(vec![(id(2), Lsn::new(1)), (id(3), Lsn::new(1))]);
    assert_eq!(refuse(&mut catalogue, finish), Why::NoSnapshot(id(3)));
    assert_eq!(refuse(&mut catalogue, begin(4, group(91, "g"), &[2])), Why::NameTaken("g".into()));
}

#[test]
fn limits_are_refused_and_the_largest_label_fits_a_log_record() {
    let mut catalogue = sample();
    let labels = (0..16).map(|n| (format!("{n:016}"), "v".repeat(16))).collect();
    let (group, schedule) = (Some(SnapshotId::from_u128(u128::MAX)), named(&"s".repeat(47)).name);
    let mut label =
        SnapshotLabel { labels, group, schedule, created_ms: u64::MAX, ..named(&"n".repeat(63)) };
    assert!(label.to_bytes().len() <= 1024);
    assert_eq!(SnapshotLabel::from_bytes(&label.to_bytes()), Some(label.clone()));
    assert_eq!(catalogue.check_new_snapshot(demo(&catalogue), &label), Ok(()));
    label.labels.values_mut().for_each(|value| value.push('v'));
    assert!(matches!(
        catalogue.check_new_snapshot(demo(&catalogue), &label),
        Err(Rejected::Text(_))
    ));
    assert!("2024".parse::<crate::SnapshotName>().is_err());

    for n in 1..=SNAPSHOTS_PER_VOLUME_MAX as u128 {
        apply(&mut catalogue, begin(n, named(&format!("s{n}")), &[1]));
    }
    assert!(matches!(refuse(&mut catalogue, begin(0, named("more"), &[1])), Why::Limit(_)));
}

#[test]
fn a_listing_continues_after_a_name_and_stays_within_its_volume() {
    let mut catalogue = sample();
    add_other_volume(&mut catalogue, "demo2");
    apply(&mut catalogue, begin(9, named("a"), &[2]));
    for (n, name) in [(1, "b"), (2, "a"), (3, "ab")] {
        take(&mut catalogue, n, named(name));
    }
    assert!(catalogue.snapshots_after("demo@", "demo@a").map(|it| it.id).eq([id(3), id(1)]));
    assert!(catalogue.snapshots_after("demo@", "").map(|it| it.id).eq([id(2), id(3), id(1)]));
    assert_eq!(catalogue.snapshots_after("demo@", "zzz").count(), 0);
}

#[test]
fn a_revert_needs_a_detached_volume_and_blocks_clients_until_it_ends() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("a"));
    let revert = || SnapshotChange::Revert { snapshot: id(1), engine: node_id(2) };
    catalogue.apply(&attach(1)).unwrap();
    assert_eq!(
        reject(&mut catalogue, &Command::Snapshot(revert())),
        Rejected::Attached(node_id(1))
    );
    catalogue.apply(&Command::Detach { volume: VOLUME }).unwrap();
    apply(&mut catalogue, begin(2, named("b"), &[1]));
    assert!(matches!(refuse(&mut catalogue, revert()), Why::Busy(_)));
    apply(&mut catalogue, SnapshotChange::Abandon(vec![id(2)]));

    apply(&mut catalogue, revert());
    catalogue.apply(&grant(1, 0)).unwrap();
    assert!(matches!(reject(&mut catalogue, &attach(1)), Rejected::Snapshot(Why::Busy(_))));
    assert!(matches!(refuse(&mut catalogue, SnapshotChange::Delete(vec![id(1)])), Why::Busy(_)));
    assert!(matches!(refuse(&mut catalogue, begin(3, named("c"), &[1])), Why::Busy(_)));
    let stale = Command::Snapshot(end_revert(0, 1, true));
    assert!(matches!(reject(&mut catalogue, &stale), Rejected::EpochMoved { .. }));
    apply(&mut catalogue, end_revert(1, 1, true));
    assert_eq!(demo(&catalogue).reverted_to, Some(id(1)));
    apply(&mut catalogue, revert());
    apply(&mut catalogue, end_revert(1, 1, false));
    assert_eq!(demo(&catalogue).reverted_to, None);
    catalogue.apply(&attach(1)).unwrap();
}

#[test]
fn a_deleted_volume_stays_for_its_snapshots_and_goes_with_the_last() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("a"));
    take(&mut catalogue, 2, named("b"));
    catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
    assert_eq!(
        (demo(&catalogue).phase, demo(&catalogue).revert),
        (LifecyclePhase::Active, Some(id(2)))
    );
    apply(&mut catalogue, end_revert(0, 2, true));
    assert!(matches!(reject(&mut catalogue, &attach(1)), Rejected::Snapshot(Why::Retained(_))));
    assert!(catalogue.find_volume("demo").is_none());
    assert!(catalogue.find_volume(&VOLUME.to_string()).is_some());

    add_other_volume(&mut catalogue, "demo");
    assert!(matches!(refuse(&mut catalogue, begin(3, named("a"), &[2])), Why::NameTaken(_)));
    apply(&mut catalogue, SnapshotChange::Delete(vec![id(2)]));
    assert_eq!(demo(&catalogue).revert, Some(id(1)));
    apply(&mut catalogue, SnapshotChange::Delete(vec![id(1)]));
    assert_eq!((demo(&catalogue).phase, catalogue.snapshot_count()), (LifecyclePhase::Deleting, 0));
}

#[test]
fn the_revert_of_a_deleted_volume_can_be_retried_after_running_out_of_space() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("a"));
    let delete = Command::DeleteVolume { volume: VOLUME };
    for succeeded in [false, true] {
        catalogue.apply(&delete).unwrap();
        assert_eq!(demo(&catalogue).revert, Some(id(1)));
        assert_eq!(catalogue.unreverted_volumes().count(), 0);
        apply(&mut catalogue, end_revert(0, 1, succeeded));
        assert_eq!(catalogue.unreverted_volumes().count(), usize::from(!succeeded));
    }
    assert_eq!(listed(&catalogue), ["demo@a"]);
}

#[test]
fn an_intent_after_the_end_of_maintenance_awaits_a_new_engine_on_the_same_node() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("a"));
    catalogue.apply(&grant(1, 0)).unwrap();
    apply(&mut catalogue, begin(2, named("b"), &[1]));
    assert!(!catalogue.awaits_next_engine(demo(&catalogue)));
    apply(&mut catalogue, SnapshotChange::Finish(vec![(id(2), Lsn::new(2))]));

    let before = demo(&catalogue).clone();
    let end = Command::MaintenanceAttach { volume: VOLUME, epoch: Epoch::new(1), node: None };
    catalogue.apply(&end).unwrap();
    apply(&mut catalogue, begin(3, named("c"), &[1]));
    assert_eq!(*demo(&catalogue), before, "the volume's record does not show the change");
    assert!(catalogue.awaits_next_engine(demo(&catalogue)));
    catalogue.apply(&grant(1, 1)).unwrap();
    assert!(!catalogue.awaits_next_engine(demo(&catalogue)));
}

#[test]
fn snapshots_survive_the_stored_format_with_their_indexes() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, SnapshotLabel { group: Some(id(90)), ..named("a") });
    apply(&mut catalogue, clones::clone_of(1, "demo@a", 3));
    apply(&mut catalogue, schedules::set("daily", 86_400, 2));
    let state =
        crate::raft::ReplicatedState { catalogue: Arc::new(catalogue), ..Default::default() };
    let read = crate::raft::snapshot::decode(&crate::raft::snapshot::encode(&state)).unwrap();
    assert_eq!(read.catalogue, state.catalogue);
}

fn replica_with_later_epoch(catalogue: &Catalogue) -> crate::LabelReport {
    let (volume, incarnation) = (demo(catalogue), crate::Incarnation::FIRST);
    crate::LabelReport {
        stripe: VOLUME.first_stripe(),
        replica: volume.stripes[0].set.members[0].replica,
        history: volume.stripes[0].history,
        promised: volume.epoch.next(),
        blocks: 1,
        replica_label: crate::ReplicaLabel::of(catalogue, volume.lowest_stripe(), incarnation),
    }
}

#[test]
fn a_diverged_replica_still_gives_its_volume_the_later_size() {
    let mut catalogue = sample();
    catalogue.cluster_mut().id = Some(ClusterId::from_u128(1));
    let (incarnation, mut held) = (crate::Incarnation::FIRST, replica_with_later_epoch(&catalogue));
    let mut volume = demo(&catalogue).clone();
    volume.stripes[0].doubts.insert(held.replica, crate::Doubt::Diverged);
    let later_bytes = 2 * volume.size_bytes;
    catalogue.volumes.put(volume);
    assert_eq!(catalogue.newer_replica(incarnation, &held), None);

    held.replica_label.as_mut().unwrap().size_bytes = later_bytes;
    let newer = catalogue.newer_replica(incarnation, &held).unwrap();
    catalogue.mark_outdated(incarnation, 1, &[newer]);
    assert_eq!(demo(&catalogue).size_bytes, later_bytes);
    assert_eq!(catalogue.newer_replica(incarnation, &held), None);
}

#[test]
fn the_choice_of_the_current_history_supersedes_the_set_of_a_diverged_replica() {
    let mut catalogue = sample();
    catalogue.cluster_mut().id = Some(ClusterId::from_u128(1));
    let (incarnation, mut held) = (crate::Incarnation::FIRST, replica_with_later_epoch(&catalogue));
    held.replica_label.as_mut().unwrap().set.generation = Generation::new(9);
    let mut volume = demo(&catalogue).clone();
    volume.stripes[0].doubts.insert(held.replica, crate::Doubt::Diverged);
    catalogue.volumes.put(volume);
    let newer = catalogue.newer_replica(incarnation, &held).unwrap();
    catalogue.mark_outdated(incarnation, 1, &[newer]);

    let current = demo(&catalogue).stripes[0].set.members[1];
    for step in catalogue.recovery_steps(held.stripe, current, HistoryId::from_u128(77)).unwrap() {
        catalogue.apply(&step).unwrap();
    }
    assert_eq!(catalogue.newer_replica(incarnation, &held), None);
}

#[test]
fn a_replica_with_a_forgotten_epoch_cancels_a_pending_revert() {
    let mut catalogue = sample();
    catalogue.cluster_mut().id = Some(ClusterId::from_u128(1));
    take(&mut catalogue, 1, named("a"));
    apply(&mut catalogue, SnapshotChange::Revert { snapshot: id(1), engine: node_id(1) });
    let (incarnation, held) = (crate::Incarnation::FIRST, replica_with_later_epoch(&catalogue));
    let newer = catalogue.newer_replica(incarnation, &held).unwrap();
    catalogue.mark_outdated(incarnation, 1, &[newer]);
    assert!(demo(&catalogue).revert.is_none() && demo(&catalogue).snapshots_unchecked);
}
