//! Snapshots, clones and retained volumes after a volume or the cluster was recovered.

use super::*;
use crate::{Incarnation, LabelReport, ReplicaLabel, recover};

fn found(n: u128, label: SnapshotLabel) -> FoundSnapshot {
    FoundSnapshot { id: id(n), lsn: Lsn::new(n as u64), size_bytes: 4096, label }
}

#[test]
fn declaring_data_lost_voids_a_revert_and_has_the_survivor_checked() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("kept"));
    take(&mut catalogue, 2, named("lost"));
    let revert = || SnapshotChange::Revert { snapshot: id(2), engine: node_id(1) };
    apply(&mut catalogue, revert());
    for step in catalogue.recovery_steps(STRIPE, member(1), HistoryId::from_u128(10)).unwrap() {
        catalogue.apply(&step).unwrap();
    }
    assert_eq!(demo(&catalogue).revert, None);
    assert!(catalogue.has_snapshot_work(demo(&catalogue)));
    assert!(matches!(refuse(&mut catalogue, revert()), Why::Busy(_)));

    let found =
        vec![found(3, named("lost")), found(4, named("kept")), found(5, SnapshotLabel::default())];
    let (volume, epoch, lost) = (VOLUME, demo(&catalogue).epoch, vec![id(2)]);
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
    assert_eq!(listed(&catalogue), ["demo@kept", "demo@kept-00000000", "demo@lost"]);
    assert!(catalogue.deletable_snapshots(VOLUME).eq([id(5)]));
    assert_eq!(refuse(&mut catalogue, revert()), Why::NoSnapshot(id(2)));
}

#[test]
fn an_old_catalogue_never_repeats_a_revert_or_abandons_a_finished_snapshot() {
    let mut catalogue = sample();
    add_other_volume(&mut catalogue, "other");
    take(&mut catalogue, 1, named("a"));
    apply(&mut catalogue, SnapshotChange::Revert { snapshot: id(1), engine: node_id(1) });
    apply(&mut catalogue, begin(2, named("b"), &[2]));
    let restored = catalogue.restored(Incarnation::FIRST, Incarnation(1 << 40));
    assert_eq!((demo(&restored).revert, restored.provisional_snapshots().count()), (None, 0));
    assert!(restored.volumes().all(|volume| volume.snapshots_unchecked));
}

#[test]
fn labels_restore_a_retained_volume_and_a_clone_that_has_taken_its_name() {
    let mut catalogue = sample();
    catalogue.apply(&Command::InitCluster { cluster: ClusterId::from_u128(1) }).unwrap();
    take(&mut catalogue, 1, named("a"));
    catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
    apply(&mut catalogue, clones::clone_of(1, "demo", 1));
    let report = |volume: &Volume| LabelReport {
        stripe: volume.id.first_stripe(),
        replica: volume.stripes[0].set.members[0].replica,
        history: volume.stripes[0].history,
        promised: Epoch::new(if volume.is_retained() { 9 } else { 2 }),
        blocks: 0,
        replica_label: ReplicaLabel::from_bytes(
            &ReplicaLabel::of(&catalogue, volume.lowest_stripe(), Incarnation::FIRST)
                .unwrap()
                .to_bytes(),
        ),
    };
    let replicas = catalogue.volumes().map(report).collect();
    let disk = recover::FoundDisk { disk: disk_id(1), path: "/d".to_owned(), replicas };
    let export = recover::catalogue_from_labels(node_id(1), &[disk]).unwrap().unwrap();
    let recovered = export.catalogue();
    let clone = recovered.find_volume("demo").unwrap();
    assert_eq!(
        (clone.id, &clone.origin),
        (clones::CLONE, &catalogue.volume(clone.id).unwrap().origin)
    );
    let retained = demo(recovered);
    assert_eq!((retained.name.as_str(), retained.phase), ("demo", LifecyclePhase::Active));
    assert!(retained.is_retained() && retained.snapshots_unchecked);
}

#[test]
fn a_late_label_cannot_delete_a_confirmed_volume() {
    let mut catalogue = sample();
    let lineage = Box::new(Lineage { retained: true, ..Lineage::default() });
    let name = demo(&catalogue).name.clone();
    apply(&mut catalogue, SnapshotChange::RestoreLineage { stripe: STRIPE, name, lineage });
    assert!(!demo(&catalogue).is_retained());
}
