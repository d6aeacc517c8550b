//! Tests of correcting a restored catalogue from the replicas' labels.

use super::*;
use crate::{Incarnation, LabelReport, ReplicaLabel};

/// The report of node `n`'s replica, if its label was written from this catalogue.
fn label_report(catalogue: &Catalogue, n: u128) -> LabelReport {
    let volume = catalogue.volume(VOLUME).unwrap();
    LabelReport {
        stripe: VOLUME.first_stripe(),
        replica: replica(n),
        history: volume.stripes[0].history,
        promised: volume.epoch,
        blocks: volume.size_bytes / 4096,
        replica_label: ReplicaLabel::of(catalogue, volume.lowest_stripe(), Incarnation::FIRST),
    }
}

fn remind(n: u128, label_report: LabelReport) -> Command {
    Command::ReportReplicas { disk: disk(n), replicas: vec![label_report] }
}

/// `demo` on nodes 1, 2 and 3, in a cluster that has an id.
fn in_cluster() -> Catalogue {
    let mut catalogue = sample();
    catalogue.apply(&Command::InitCluster { cluster: ClusterId::from_u128(8) }).unwrap();
    catalogue.apply(&attach(1)).unwrap();
    catalogue.apply(&grant(1, 0)).unwrap();
    catalogue
}

fn brought_back(old: &Catalogue) -> Catalogue {
    let mut catalogue = old.clone();
    catalogue.mark_all_unconfirmed(Incarnation::FIRST);
    catalogue.raise_epochs(Epoch::new(100));
    catalogue
}

#[test]
fn no_epoch_is_granted_before_a_majority_reports_its_labels() {
    let old = in_cluster();
    let mut catalogue = brought_back(&old);
    assert_eq!(
        reject(&mut catalogue, &grant(1, 100)),
        Rejected::VolumeUnconfirmed { heard: 0, of: 3 }
    );
    catalogue.apply(&remind(2, label_report(&old, 2))).unwrap();
    catalogue.apply(&remind(2, label_report(&old, 2))).unwrap();
    assert_eq!(
        reject(&mut catalogue, &grant(1, 100)),
        Rejected::VolumeUnconfirmed { heard: 1, of: 3 }
    );
    let add = Command::AddReplica {
        stripe: STRIPE,
        generation: Generation::new(1),
        member: ReplicaMember { ready: false, ..member(4) },
    };
    assert!(matches!(reject(&mut catalogue, &add), Rejected::VolumeUnconfirmed { .. }));
    catalogue.apply(&remind(3, label_report(&old, 3))).unwrap();
    assert!(catalogue.unconfirmed_stripe(STRIPE).is_none());
    catalogue.apply(&grant(1, 100)).unwrap();
}

#[test]
fn a_label_of_the_same_rank_restores_a_resize_that_no_log_has() {
    for (level, factor) in [(crate::FeatureLevel::V8, 1), (crate::FeatureLevel::V9, 2)] {
        let mut old = in_cluster();
        old.cluster_mut().stored_level = level;
        let size_bytes = old.volume(VOLUME).unwrap().size_bytes;
        let mut held = label_report(&old, 1);
        held.replica_label.as_mut().unwrap().size_bytes = 2 * size_bytes;

        let mut newer = old.newer_replica(Incarnation::FIRST, &held).unwrap();
        newer.is_node_restored = true;
        let (mut outdated, mut recovered) = (old.clone(), brought_back(&old));
        outdated.mark_outdated(Incarnation::FIRST, 1, &[newer]);
        recovered.apply(&remind(1, held)).unwrap();
        for catalogue in [outdated, recovered] {
            assert_eq!(catalogue.volume(VOLUME).unwrap().size_bytes, factor * size_bytes);
        }
    }
}

#[test]
fn a_newer_label_corrects_the_replica_set() {
    let old = in_cluster();
    // Replica 4 replaced replica 1, so later writes may exist only on replicas 3 and 4.
    let mut later = old.clone();
    later.apply(&change(1, 1, &[2, 3])).unwrap();
    let new = ReplicaMember { ready: false, ..member(4) };
    let (volume, generation) = (VOLUME, Generation::new(2));
    later
        .apply(&Command::AddReplica { stripe: volume.first_stripe(), generation, member: new })
        .unwrap();
    later
        .apply(&Command::ReplicaReady { stripe: volume.first_stripe(), replica: replica(4) })
        .unwrap();
    later.apply(&change(1, 3, &[2, 3, 4])).unwrap();
    later
        .apply(&Command::DropReplica {
            stripe: volume.first_stripe(),
            generation: Generation::new(4),
            replica: replica(1),
        })
        .unwrap();

    let mut catalogue = brought_back(&old);
    catalogue.apply(&remind(1, label_report(&old, 1))).unwrap();
    catalogue.apply(&remind(2, label_report(&later, 2))).unwrap();
    let held = catalogue.volume(VOLUME).unwrap();
    assert_eq!(held.stripes[0].set.members, later.volume(VOLUME).unwrap().stripes[0].set.members);
    assert_eq!(
        held.stripes[0].set.learners,
        [member(1)],
        "the replica remains a learner until the volume is healthy"
    );
    assert_eq!(
        reject(&mut catalogue, &grant(1, 100)),
        Rejected::VolumeUnconfirmed { heard: 1, of: 3 }
    );
    catalogue.apply(&remind(4, label_report(&later, 4))).unwrap();
    catalogue.apply(&grant(1, 100)).unwrap();
}

#[test]
fn an_unlabelled_replica_confirms_the_set_only_if_unused_since() {
    let old = in_cluster();
    let mut catalogue = brought_back(&old);
    let silent = |n, promised| LabelReport {
        replica_label: None,
        promised: Epoch::new(promised),
        ..label_report(&old, n)
    };
    catalogue.apply(&remind(1, silent(1, 2))).unwrap();
    catalogue.apply(&remind(2, silent(2, 1))).unwrap();
    assert_eq!(
        reject(&mut catalogue, &grant(1, 100)),
        Rejected::VolumeUnconfirmed { heard: 1, of: 3 }
    );
    catalogue.apply(&remind(3, silent(3, 1))).unwrap();
    catalogue.apply(&grant(1, 100)).unwrap();
}

#[test]
fn the_survivor_of_a_recovery_may_still_report_the_old_history() {
    let old = in_cluster();
    let mut later = old.clone();
    let (epoch, generation) = (Epoch::new(1), Generation::new(1));
    let (volume, history) = (VOLUME, HistoryId::from_u128(10));
    later
        .apply(&Command::RecoverVolume {
            stripe: volume.first_stripe(),
            epoch,
            generation,
            replica: replica(2),
            history,
        })
        .unwrap();
    let mut catalogue = brought_back(&later);
    catalogue.apply(&remind(1, label_report(&old, 1))).unwrap();
    assert!(
        catalogue.unconfirmed_stripe(STRIPE).is_some(),
        "a replica of an abandoned history does not confirm the volume"
    );
    catalogue.apply(&remind(2, label_report(&old, 2))).unwrap();
    assert!(catalogue.unconfirmed_stripe(STRIPE).is_none());
    assert_eq!(catalogue.volume(VOLUME).unwrap().stripes[0].history, history);
}

#[test]
fn a_node_that_lost_its_metadata_reclaims_its_disk_under_a_new_id() {
    let old = in_cluster();
    let mut catalogue = brought_back(&old);
    let stranger = DiskSpec { node: node_id(5), ..disk(2) };
    catalogue.apply(&Command::PutNode(node(5))).unwrap();
    let by = |disk: &DiskSpec| Command::ReportReplicas {
        disk: disk.clone(),
        replicas: vec![label_report(&old, 2)],
    };
    let held = Rejected::DiskElsewhere { drive: disk_id(2).drive(), node: node_id(2) };
    assert_eq!(reject(&mut catalogue, &by(&stranger)), held);
    // The same address and name, under another id.
    let again = NodeSpec { id: node_id(6), ..node(2) };
    catalogue.apply(&Command::PutNode(again)).unwrap();
    catalogue.apply(&by(&DiskSpec { node: node_id(6), ..disk(2) })).unwrap();
    let held = catalogue.volume(VOLUME).unwrap();
    assert_eq!(held.stripes[0].set.members[1], ReplicaMember { node: node_id(6), ..member(2) });
    assert_eq!(catalogue.unconfirmed_stripe(STRIPE).unwrap().reported.len(), 1);
}

#[test]
fn a_volume_that_only_its_replicas_know_can_be_adopted() {
    let old = in_cluster();
    let mut catalogue = sample();
    catalogue.apply(&Command::InitCluster { cluster: ClusterId::from_u128(8) }).unwrap();
    catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
    for n in 1..=3 {
        catalogue.apply(&Command::ReplicaGone { stripe: STRIPE, replica: replica(n) }).unwrap();
    }
    catalogue.apply(&remind(1, label_report(&old, 1))).unwrap();
    assert!(catalogue.volume(VOLUME).is_none(), "a report alone must not adopt the volume");
    let adopt = |label_report| Command::Adopt {
        report: Box::new(label_report),
        member: member(1),
        floor: Epoch::new(100),
    };
    let held = volume(catalogue.apply(&adopt(label_report(&old, 1))));
    assert_eq!((held.name.as_str(), held.epoch.get(), held.attached), ("demo", 100, None));
    assert_eq!(held.stripes[0].set.members.len(), 3);
    assert!(catalogue.unconfirmed_stripe(STRIPE).is_some());
    // A disk that the catalogue did not know is on a node that has another id by now.
    let back = DiskSpec { id: disk_id(9), ..disk(4) };
    let elsewhere = ReplicaMember { disk: back.id, node: node_id(9), ..member(3) };
    catalogue.update(VOLUME, |volume| volume.stripes[0].set.members[2] = elsewhere).unwrap();
    catalogue.apply(&Command::PutDisk(back)).unwrap();
    assert_eq!(catalogue.volume(VOLUME).unwrap().stripes[0].set.members[2].node, node_id(4));
    // Without labels, the volume's name is unknown and an operator must choose the replica to
    // recover from.
    let id = VolumeId::from_u128(2);
    let bare = |n| LabelReport {
        stripe: id.first_stripe(),
        replica: replica(10 + n),
        replica_label: None,
        ..label_report(&old, n)
    };
    let alone = ReplicaMember { replica: replica(11), ..member(1) };
    let adopt = Command::Adopt { report: Box::new(bare(1)), member: alone, floor: Epoch::new(100) };
    let held = volume(catalogue.apply(&adopt));
    assert_eq!(held.name.as_str(), "found-00000000");
    for n in 1..=3 {
        catalogue.apply(&remind(n, bare(n))).unwrap();
    }
    assert!(catalogue.unconfirmed_stripe(id.first_stripe()).unwrap().is_open);
    let held = catalogue.volume(id).unwrap().clone();
    assert_eq!((held.stripes[0].set.members.len(), held.settings.replicas), (3, 3));
    let recover = Command::RecoverVolume {
        stripe: id.first_stripe(),
        epoch: held.epoch,
        generation: held.stripes[0].set.generation,
        replica: replica(12),
        history: HistoryId::from_u128(10),
    };
    catalogue.apply(&recover).unwrap();
    assert!(catalogue.unconfirmed_stripe(id.first_stripe()).is_none());
}
