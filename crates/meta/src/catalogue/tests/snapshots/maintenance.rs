//! The maintenance engines that the repair controller runs for snapshots and clones.

use super::{clones::CLONE, *};
use crate::repair_controller::{ObservedState, RepairPolicy, plan_maintenance};

const RULES: RepairPolicy = RepairPolicy {
    replace_after_ms: 20_000,
    rebuilds_max: 2,
    take_over_after_ms: 4000,
    fill_limits: FillLimits { nearly_full: 85, full: 92 },
    balance: false,
};

/// Plans for one volume alone. Every disk works, and an engine has every created replica in sync.
fn plan(catalogue: &Catalogue, id: VolumeId) -> Option<Vec<Command>> {
    let volume = catalogue.volume(id).unwrap();
    let disks = catalogue.disks().map(|disk| (disk.id, 1 << 40)).collect();
    let in_sync = volume.set.all().filter(|it| it.ready).map(|it| it.replica).collect();
    let served = volume.maintenance_node.map(|_| (id, in_sync)).into_iter().collect();
    let sight = ObservedState { disks, served, ..ObservedState::default() };
    plan_maintenance(catalogue, &sight, RULES, &[volume])
}

/// Applies the one command that the volume needs, and returns the node of its engine afterwards.
fn step(catalogue: &mut Catalogue, id: VolumeId) -> Option<NodeId> {
    let commands = plan(catalogue, id).unwrap();
    assert_eq!(commands.len(), 1, "{commands:?}");
    catalogue.apply(&commands[0]).unwrap();
    catalogue.maintenance_attachment(id)
}

#[test]
fn the_engines_for_a_detached_volume_s_snapshots_need_no_plan_for_other_volumes() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("a"));
    assert_eq!(step(&mut catalogue, VOLUME), None);
    apply(&mut catalogue, SnapshotChange::Delete(vec![id(1)]));
    assert!(step(&mut catalogue, VOLUME).is_some());
    assert_eq!(plan(&catalogue, VOLUME), Some(Vec::new()));
    apply(&mut catalogue, SnapshotChange::Forget(vec![id(1)]));
    assert_eq!(step(&mut catalogue, VOLUME), None);

    let more = Command::SetReplicas { volume: VOLUME, replicas: 4, min_replicas: 1 };
    catalogue.apply(&more).unwrap();
    assert!(step(&mut catalogue, VOLUME).is_some());
    assert_eq!(plan(&catalogue, VOLUME), None, "a rebuild depends on the other volumes");
}

#[test]
fn a_clone_gets_an_engine_that_demotes_a_member_whose_disk_has_lost_the_origin() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("a"));
    let mut new = clones::new_clone(1, "copy", 1);
    let first = |n| ReplicaMember { replica: replica(10 + n), ready: false, ..member(n) };
    new.volume.set = ReplicaSet::first((1..=3).map(first).collect());
    apply(&mut catalogue, SnapshotChange::Clone(Box::new(new)));
    apply(&mut catalogue, SnapshotChange::Delete(vec![id(1)]));
    let ready = |n: u128| Command::ReplicaReady { volume: CLONE, replica: replica(10 + n) };
    catalogue.apply(&ready(1)).unwrap();
    assert_eq!(plan(&catalogue, CLONE), Some(Vec::new()), "an engine would have no quorum");
    catalogue.apply(&ready(2)).unwrap();

    // The third member is never cloned, so it pins the origin for as long as it votes.
    let node = step(&mut catalogue, CLONE).unwrap();
    assert!(catalogue.is_pinned(id(1)));
    catalogue.apply(&Command::GrantEpoch { volume: CLONE, node, expected: CLONE_EPOCH }).unwrap();
    let voters = |generation, members: &[u128]| Command::ChangeSet {
        volume: CLONE,
        epoch: CLONE_EPOCH.next(),
        generation: Generation::new(generation),
        members: members.iter().map(|n| replica(10 + n)).collect(),
    };
    catalogue.apply(&voters(1, &[1, 2])).unwrap();
    assert!(catalogue.deletable_snapshots(VOLUME).eq([id(1)]));

    // It votes again only once it exists, and the engine stays until then.
    assert!(matches!(reject(&mut catalogue, &voters(2, &[1, 2, 3])), Rejected::Members(_)));
    assert_eq!(plan(&catalogue, CLONE), Some(Vec::new()));
    catalogue.apply(&ready(3)).unwrap();
    catalogue.apply(&voters(2, &[1, 2, 3])).unwrap();
    assert!(!catalogue.is_pinned(id(1)));
    assert_eq!(step(&mut catalogue, CLONE), None);
}
