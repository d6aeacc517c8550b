//! The maintenance engines that the repair controller runs for snapshots and clones.

use super::{clones::CLONE, *};
use crate::repair_controller::{ObservedState, RepairPolicy, plan_maintenance};
use holdfast_types::VolumeId;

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
    let disks = catalogue.parts().map(|disk| (disk.id, 1 << 40)).collect();
    let in_sync = volume.stripes[0].set.all().filter(|it| it.ready).map(|it| it.replica).collect();
    let served =
        volume.maintenance_node.map(|_| (id.first_stripe(), in_sync)).into_iter().collect();
    let observed = ObservedState { disks, served, ..ObservedState::default() };
    plan_maintenance(catalogue, &observed, RULES, &[volume.lowest_stripe()])
}

/// Applies the one command that the volume needs, and returns the node of its engine afterwards.
fn step(catalogue: &mut Catalogue, id: VolumeId) -> Option<NodeId> {
    let commands = plan(catalogue, id).unwrap();
    assert_eq!(commands.len(), 1, "{commands:?}");
    catalogue.apply(&commands[0]).unwrap();
    catalogue.maintenance_attachment(id)
}

#[test]
fn snapshot_work_on_a_detached_volume_is_planned_without_other_volumes() {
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
    let ready =
        |n: u128| Command::ReplicaReady { stripe: CLONE.first_stripe(), replica: replica(10 + n) };
    catalogue.apply(&ready(1)).unwrap();
    assert_eq!(plan(&catalogue, CLONE), Some(Vec::new()), "an engine would have no quorum");
    catalogue.apply(&ready(2)).unwrap();

    // The third member is never cloned, so it pins the origin for as long as it votes.
    let node = step(&mut catalogue, CLONE).unwrap();
    assert!(catalogue.is_pinned(id(1)));
    catalogue.apply(&Command::GrantEpoch { volume: CLONE, node, expected: CLONE_EPOCH }).unwrap();
    let voters = |generation, members: &[u128]| Command::ChangeSet {
        stripe: CLONE.first_stripe(),
        epoch: CLONE_EPOCH.next(),
        generation: Generation::new(generation),
        members: members.iter().map(|n| replica(10 + n)).collect(),
    };
    catalogue.apply(&voters(1, &[1, 2])).unwrap();
    assert!(catalogue.deletable_snapshots(VOLUME).eq([id(1)]));

    // The replica votes again only after it has been created, and the engine keeps running until
    // then.
    assert!(matches!(reject(&mut catalogue, &voters(2, &[1, 2, 3])), Rejected::Members(_)));
    assert_eq!(plan(&catalogue, CLONE), Some(Vec::new()));
    catalogue.apply(&ready(3)).unwrap();
    catalogue.apply(&voters(2, &[1, 2, 3])).unwrap();
    assert!(!catalogue.is_pinned(id(1)));
    assert_eq!(step(&mut catalogue, CLONE), None);
}

#[test]
fn a_clone_without_a_quorum_of_first_members_starts_from_the_remaining_replicas() {
    let clone_on = |nodes: u128| {
        let mut catalogue = sample();
        take(&mut catalogue, 1, named("a"));
        let mut new = clones::new_clone(1, "copy", 1);
        let first = |n| ReplicaMember { replica: replica(10 + n), ready: false, ..member(n) };
        new.volume.set = ReplicaSet::first((1..=nodes).map(first).collect());
        apply(&mut catalogue, SnapshotChange::Clone(Box::new(new)));
        catalogue
    };
    // The first node is down.
    let next = |catalogue: &Catalogue, waited_ms| {
        let observed = ObservedState {
            disks: [2, 3].map(|n| (disk_id(n), 1 << 40)).into(),
            missing_ms: [1, 11].map(|n| (replica(n), waited_ms)).into(),
            unstarted_ms: [(CLONE.first_stripe(), waited_ms)].into(),
            ..ObservedState::default()
        };
        let mut commands =
            crate::repair_controller::plan(catalogue, &observed, RULES, || replica(20)).into_iter();
        commands.find(|it| matches!(it, Command::ChangeSet { .. } | Command::Snapshot(_)))
    };
    let ready = |n| Command::ReplicaReady { stripe: CLONE.first_stripe(), replica: replica(n) };
    for (nodes, survivor) in [(1, 20), (2, 12), (3, 12)] {
        let mut catalogue = clone_on(nodes);
        if nodes > 1 {
            assert_eq!(next(&catalogue, 5000), None, "the second member may still be created");
            catalogue.apply(&ready(12)).unwrap();
        }
        assert_eq!(next(&catalogue, 1000), None);

        // A node of an earlier release takes an epoch at once, and its engine may commit writes.
        let (mut started, node) = (catalogue.clone(), node_id(2));
        started.apply(&Command::attach(CLONE, node)).unwrap();
        started.apply(&Command::GrantEpoch { volume: CLONE, node, expected: CLONE_EPOCH }).unwrap();
        reject(&mut started, &next(&catalogue, 5000).unwrap());

        while let Some(command) = next(&catalogue, 5000) {
            catalogue.apply(&command).unwrap();
        }
        catalogue.apply(&ready(survivor)).unwrap();
        let clone = catalogue.volume(CLONE).unwrap();
        assert_eq!(
            clone.stripes[0].set.members,
            [ReplicaMember { replica: replica(survivor), ready: true, ..member(2) }]
        );
        assert!(!clone.lowest_stripe().awaits_first_members() && !catalogue.is_pinned(id(1)));
    }
}

#[test]
fn a_clone_leaves_a_sick_node_that_has_not_created_it() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("a"));
    let mut new = clones::new_clone(1, "copy", 1);
    let first = ReplicaMember { replica: replica(11), ready: false, ..member(1) };
    new.volume.set = ReplicaSet::first(vec![first]);
    apply(&mut catalogue, SnapshotChange::Clone(Box::new(new)));
    for (sick, expected) in [(vec![], None), (vec![1], Some(node_id(2))), (vec![1, 2, 3], None)] {
        let observed = ObservedState {
            disks: [1, 2, 3].map(|n| (disk_id(n), 1 << 40)).into(),
            avoided_drives: sick.into_iter().map(|n| disk_id(n).drive()).collect(),
            unstarted_ms: [(CLONE.first_stripe(), 5000)].into(),
            ..ObservedState::default()
        };
        let commands = crate::repair_controller::plan(&catalogue, &observed, RULES, || replica(20));
        let restarted = commands.iter().find_map(|command| match command {
            Command::Snapshot(SnapshotChange::RestartClone { member, .. }) => Some(member.node),
            _ => None,
        });
        assert_eq!(restarted, expected);
    }
}
