//! Clones and the views of snapshots.

use super::*;
use crate::{Creation, VolumeName, VolumeSource, VolumeSummary};

pub(super) const CLONE: VolumeId = VolumeId::from_u128(7);

pub(super) fn new_clone(n: u128, name: &str, disk: u128) -> NewClone {
    let members = vec![ReplicaMember { replica: replica(7), ready: false, ..member(disk) }];
    let volume = VolumeSummary {
        id: CLONE.first_stripe(),
        name: VolumeName::parse_with_snapshot(name).unwrap(),
        set: ReplicaSet::first(members),
        ..demo(&sample()).summary()
    };
    NewClone { snapshot: id(n), volume, rules: PlacementRules::default() }
}

/// A clone of snapshot `n` that wants three replicas, and starts with one on `disk`.
pub(super) fn clone_of(n: u128, name: &str, disk: u128) -> SnapshotChange {
    SnapshotChange::Clone(Box::new(new_clone(n, name, disk)))
}

fn ready() -> Command {
    Command::ReplicaReady { stripe: CLONE.first_stripe(), replica: replica(7) }
}

#[test]
fn a_clone_starts_on_the_disks_of_a_ready_snapshot_and_is_not_smaller() {
    let mut catalogue = sample();
    apply(&mut catalogue, begin(1, named("a"), &[1]));
    assert!(matches!(refuse(&mut catalogue, clone_of(1, "copy", 1)), Why::Busy(_)));
    apply(&mut catalogue, SnapshotChange::Finish(vec![(id(1), Lsn::new(1))]));
    assert!(matches!(refuse(&mut catalogue, clone_of(1, "copy", 4)), Why::SourceMoved(_)));
    let mut small = new_clone(1, "copy", 1);
    small.volume.size_bytes = 4096;
    assert_eq!(
        refuse(&mut catalogue, SnapshotChange::Clone(Box::new(small))),
        Why::TooSmall(1 << 30)
    );
    apply(&mut catalogue, clone_of(1, "copy", 1));
    let clone = catalogue.volume(CLONE).unwrap();
    assert_eq!(
        (clone.epoch, clone.settings.replicas, clone.stripes[0].set.members.len()),
        (CLONE_EPOCH, 3, 1)
    );
    assert!(catalogue.clones_of(id(1)).eq([clone]));
}

#[test]
fn the_origin_and_its_volume_stay_until_the_clone_has_its_replicas() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, SnapshotLabel::default());
    apply(&mut catalogue, clone_of(1, "copy", 1));
    assert_eq!(catalogue.snapshot(id(1)).unwrap().stage, SnapshotStage::Deleting);
    catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
    assert_eq!(demo(&catalogue).phase, LifecyclePhase::Active);
    assert_eq!(catalogue.deletable_snapshots(VOLUME).count(), 0);

    let before = catalogue.clone();
    catalogue.apply(&ready()).unwrap();
    assert!(catalogue.changed_volumes(&before).eq([VOLUME, CLONE]));
    assert!(catalogue.deletable_snapshots(VOLUME).eq([id(1)]));
    apply(&mut catalogue, SnapshotChange::Forget(vec![id(1)]));
    assert_eq!(demo(&catalogue).phase, LifecyclePhase::Deleting);
}

#[test]
fn a_view_is_read_only_and_keeps_its_snapshot_while_it_is_attached() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("a"));
    apply(&mut catalogue, clone_of(1, "demo@a", 1));
    assert_eq!(
        (catalogue.idle_snapshot_views().count(), catalogue.clones_of(id(1)).count()),
        (1, 0)
    );
    let attach = |read_only| Command::Attach {
        volume: CLONE,
        node: node_id(1),
        access: Access::Unnumbered { read_only },
    };
    let grow = Command::Resize { volume: CLONE, size_bytes: 2 << 30 };
    for change in [attach(false), grow, Command::Snapshot(begin(2, named("b"), &[7]))] {
        assert!(matches!(reject(&mut catalogue, &change), Rejected::Snapshot(Why::ReadOnly(_))));
    }
    catalogue.apply(&attach(true)).unwrap();
    assert!(matches!(
        refuse(&mut catalogue, SnapshotChange::Delete(vec![id(1)])),
        Why::Exported(_)
    ));
    catalogue.apply(&Command::Detach { volume: CLONE }).unwrap();
    apply(&mut catalogue, SnapshotChange::Delete(vec![id(1)]));
    assert_eq!(catalogue.volume(CLONE).unwrap().phase, LifecyclePhase::Deleting);
}

#[test]
fn the_view_of_a_lost_snapshot_keeps_its_name_from_a_new_snapshot() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("a"));
    apply(&mut catalogue, clone_of(1, "demo@a", 1));
    apply(&mut catalogue, SnapshotChange::RequestCheck(VOLUME));
    let (volume, epoch, found, lost) = (VOLUME, Epoch::ZERO, Vec::new(), vec![id(1)]);
    apply(
        &mut catalogue,
        SnapshotChange::Checked {
            stripe: volume.first_stripe(),
            epoch,
            found,
            lost,
            complete: true,
        },
    );
    assert_eq!(refuse(&mut catalogue, begin(2, named("a"), &[1])), Why::NameTaken("demo@a".into()));
    catalogue.apply(&Command::DeleteVolume { volume: CLONE }).unwrap();
    take(&mut catalogue, 2, named("a"));
}

#[test]
fn a_clone_shares_the_key_and_erasing_a_copy_removes_it_despite_snapshots() {
    let mut catalogue = sample();
    let volume = demo(&catalogue).summary().into();
    catalogue.volumes.remove(VOLUME);
    let (rules, wrapped_key) = (PlacementRules::default(), Some("key".to_owned()));
    catalogue
        .apply(&Command::CreateVolume(Box::new(Creation {
            volume,
            rules,
            wrapped_key,
            degraded: false,
            further: Vec::new(),
            source: VolumeSource::Empty,
            settings: Vec::new(),
        })))
        .unwrap();
    take(&mut catalogue, 1, named("a"));
    apply(&mut catalogue, clone_of(1, "copy", 1));
    let clone = catalogue.volume(CLONE).unwrap();
    assert_eq!((clone.key_id(), clone.wrapped_key.as_deref()), (VOLUME, Some("key")));
    assert!(catalogue.erase(VOLUME));
    assert!(catalogue.encrypted().eq([CLONE]));
}
