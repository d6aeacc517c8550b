//! Three nodes with three replicas, where a replica can only move to another disk of its own node.

use super::rebalancing::{GIB, rest};
use super::*;
use crate::{TagOwner, Tags, repair_controller::preview};

/// Each node has a disk of 100 GiB with 60 GiB of replicas; half of the volumes are attached.
fn three_nodes(rng: &mut ChaCha8Rng) -> RepairFixture {
    let mut world = RepairFixture { late: LATE_TICKS, ..RepairFixture::default() };
    (0..3).for_each(|_| world.add_node());
    world.drives.iter_mut().for_each(|drive| drive.bytes = 100 * GIB);
    (0..4).for_each(|_| world.add_volume(3, 15 * GIB));
    for volume in &world.volumes()[..2] {
        let node = world.drives[0].node;
        world.apply(&Command::attach(volume.id, node)).unwrap();
    }
    rest(&mut world, rng, 0);
    world
}

fn replicas_on(world: &RepairFixture, disk: DiskId) -> usize {
    let copies = world.catalogue.volumes().flat_map(|volume| volume.stripes[0].set.all());
    copies.filter(|copy| copy.disk == disk).count()
}

#[test]
fn a_second_disk_takes_replicas_for_every_reason_to_move() {
    for reason in ["drain", "cordoned drain", "failure", "tags", "full", "balance"] {
        let rng = &mut ChaCha8Rng::seed_from_u64(1);
        let mut world = three_nodes(rng);
        let Drive { id: old, node, .. } = world.drives[1];
        let new = world.add_drive(node, 100 * GIB);
        let drain = Command::DrainDisk { drive: old.drive(), draining: true };
        let mut commands = Vec::new();
        match reason {
            "drain" => commands.push(drain),
            "cordoned drain" => {
                commands.extend([
                    Command::SetSchedulingState { node, state: SchedulingState::Cordoned },
                    drain,
                ]);
            }
            "failure" => world.drives[1].works = false,
            "tags" => {
                let tags: Tags = ["ssd".parse().unwrap()].into();
                commands.extend([world.drives[0].id, world.drives[2].id, new].map(|disk| {
                    Command::DeclareTags { owner: TagOwner::Disk(disk.drive()), tags: tags.clone() }
                }));
                commands.extend(world.volumes().iter().map(|volume| {
                    let rules = PlacementRules { tags: tags.clone(), ..PlacementRules::default() };
                    Command::SetPlacementRules { volume: volume.id, rules }
                }));
            }
            "full" => world.drives[1].bytes = 61 * GIB,
            _ => {}
        }
        for command in commands {
            world.apply(&command).unwrap();
        }
        rest(&mut world, rng, 0);
        let least = if matches!(reason, "full" | "balance") { 1 } else { 4 };
        assert!(replicas_on(&world, new) >= least, "{reason}: {:?}", world.moved);
        assert_eq!(replicas_on(&world, old) + replicas_on(&world, new), 4, "{reason}");
    }
}

#[test]
fn a_lagging_replica_leaves_its_full_disk_once_all_nodes_support_that() {
    let mut world = three_nodes(&mut ChaCha8Rng::seed_from_u64(1));
    let Drive { id: disk, node, .. } = world.drives[1];
    world.drives[1].bytes = 60 * GIB;
    world.apply(&Command::NoteFullness { disk, fullness: Fullness::Full }).unwrap();
    world.add_drive(node, 100 * GIB);
    let mut observed = world.look();
    for volume in world.volumes() {
        let others = volume.stripes[0].set.all().filter(|copy| copy.disk != disk);
        observed.served.insert(volume.id.first_stripe(), others.map(|copy| copy.replica).collect());
    }
    let planned =
        |observed: &ObservedState| plan(&world.catalogue, observed, RULES, ReplicaId::random);
    assert!(matches!(planned(&observed)[..], [Command::MoveWithinNode { .. }]));
    assert_eq!(planned(&ObservedState { disk_moves: false, ..observed }), []);
}

#[test]
fn a_drain_is_stuck_without_a_disk_and_a_cancelled_one_keeps_the_replicas() {
    let rng = &mut ChaCha8Rng::seed_from_u64(1);
    let mut world = three_nodes(rng);
    let Drive { id: disk, node, .. } = world.drives[1];
    let preview = |world: &RepairFixture| {
        let plan =
            preview::drain(&world.catalogue, &world.look(), RULES, TagOwner::Disk(disk.drive()));
        (plan.moves.len(), plan.stuck.len())
    };
    assert_eq!(preview(&world), (0, 4));
    let new = world.add_drive(node, 100 * GIB);
    world.apply(&Command::DrainDisk { drive: disk.drive(), draining: true }).unwrap();
    while replicas_on(&world, new) == 0 {
        world.tick(rng);
    }
    assert_eq!(preview(&world), (4, 0), "moves in progress must not count as blocked");
    let volume =
        world.volumes().into_iter().find(|held| !held.stripes[0].set.learners.is_empty()).unwrap();
    world.reconcile();
    let (epoch, generation) = (volume.epoch, volume.stripes[0].set.generation);
    let members = volume.stripes[0].set.all().map(|copy| copy.replica).collect();
    let both = world.apply(&Command::ChangeSet {
        stripe: volume.id.first_stripe(),
        epoch,
        generation,
        members,
    });
    assert!(matches!(both, Err(Rejected::Members(_))), "a node has two voters: {both:?}");
    world.apply(&Command::DrainDisk { drive: disk.drive(), draining: false }).unwrap();
    // Keeps balancing from starting new moves.
    world.apply(&Command::DrainDisk { drive: new.drive(), draining: true }).unwrap();
    rest(&mut world, rng, 0);
    assert_eq!((replicas_on(&world, disk), replicas_on(&world, new)), (4, 0));
}

#[test]
fn the_trash_makes_no_room_for_a_replica_that_only_a_hung_disk_holds_up() {
    let mut world = RepairFixture { late: LATE_TICKS, ..RepairFixture::default() };
    (0..3).for_each(|_| world.add_node());
    (0..2).for_each(|_| world.add_volume(1, GIB));
    let [live, deleted] = [1, 2].map(VolumeId::from_u128);
    world.apply(&Command::attach(live, world.drives[0].node)).unwrap();
    rest(&mut world, &mut ChaCha8Rng::seed_from_u64(1), 0);
    let mut observed = world.look();
    let full = world.catalogue.volume(deleted).unwrap().stripes[0].set.members[0].disk;
    let empty = world.drives.iter().find(|it| replicas_on(&world, it.id) == 0).unwrap().id;
    let put = crate::TrashChange::Put { volume: deleted, now_s: 0, keep_s: 60 };
    world.apply(&Command::Trash(put)).unwrap();
    world.apply(&Command::SetReplicas { volume: live, replicas: 2, min_replicas: 1 }).unwrap();
    observed.spaces.insert(full, DiskUtilization { used_bytes: 99 * GIB, free_bytes: GIB });
    let demands = |observed: &ObservedState| {
        let stripes = Vec::from_iter(world.catalogue.stripes());
        let found = trash::demands(
            &world.catalogue,
            observed,
            RULES,
            &stripes,
            trash::Estimate::UpperBound,
        );
        Vec::from_iter(found.iter().map(|it| it.disk))
    };
    observed.hung_drives.insert(empty.drive());
    assert!(demands(&observed).is_empty());
    observed.disks.remove(&empty);
    assert_eq!(demands(&observed), [full], "a failed disk justifies the purge");
}

#[test]
fn an_engine_that_cannot_start_at_its_minimum_gets_one_learner_on_a_further_node() {
    let mut world = RepairFixture::default();
    (0..2).for_each(|_| world.add_node());
    world.add_volume(2, 0);
    world.reconcile();
    let (volume, kept, failed) =
        (VolumeId::from_u128(1), world.drives[0].node, world.drives[1].node);
    world.apply(&Command::SetReplicas { volume, replicas: 2, min_replicas: 2 }).unwrap();
    world
        .apply(&Command::MaintenanceAttach { volume, epoch: Epoch::ZERO, node: Some(kept) })
        .unwrap();
    world.apply(&Command::GrantEpoch { volume, node: kept, expected: Epoch::ZERO }).unwrap();
    world.drives[1].works = false;
    world.add_drive(failed, 1 << 42);
    let planned = |world: &RepairFixture| {
        plan(&world.catalogue, &world.look(), RULES, || ReplicaId::from_u128(99))
    };
    assert_eq!(planned(&world), []);

    world.add_node();
    let commands = planned(&world);
    let [Command::AddReplica { member, .. }] = &commands[..] else { panic!("{commands:?}") };
    assert_eq!(member.disk, world.drives[3].id);
    world.apply(&commands[0]).unwrap();
    world.add_node();
    assert_eq!(planned(&world), []);
}

#[test]
fn a_new_replica_goes_only_where_its_engine_reaches() {
    let mut world = RepairFixture::default();
    (0..3).for_each(|_| world.add_node());
    world.add_volume(1, 0);
    world.reconcile();
    let volume = VolumeId::from_u128(1);
    let home = world.catalogue.volume(volume).unwrap().stripes[0].set.members[0].node;
    world.apply(&Command::attach(volume, home)).unwrap();
    rest(&mut world, &mut ChaCha8Rng::seed_from_u64(1), 0);
    world.apply(&Command::SetReplicas { volume, replicas: 2, min_replicas: 1 }).unwrap();
    let others = Vec::from_iter(world.drives.iter().map(|it| it.node).filter(|it| *it != home));
    let [a, b] = others[..] else { panic!("{others:?}") };
    for (paths, expected) in [
        (vec![(home, a)], Some(b)),
        (vec![(home, b), (b, a)], Some(a)),
        (vec![(home, a), (home, b)], None),
    ] {
        let observed = ObservedState { broken_paths: paths.into_iter().collect(), ..world.look() };
        let commands = plan(&world.catalogue, &observed, RULES, || ReplicaId::from_u128(99));
        let added = commands.iter().find_map(|command| match command {
            Command::AddReplica { member, .. } => Some(member.node),
            _ => None,
        });
        assert_eq!(added, expected);
    }
}

/// A move ends by itself, so neither its two replicas nor the deletion of the old one block a drain.
#[test]
fn no_drain_is_reported_as_stuck_while_replicas_move_to_a_fourth_node() {
    for seed in 1..=4 {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut world = three_nodes(rng);
        world.add_node();
        world.drives[3].bytes = 100 * GIB;
        for tick in 0..100 {
            world.tick(rng);
            for &node in world.up.keys() {
                let target = TagOwner::Node(node);
                let stuck = preview::drain(&world.catalogue, &world.look(), RULES, target).stuck;
                assert_eq!(stuck, [], "seed {seed}, tick {tick}, node {node}");
            }
        }
        assert!(replicas_on(&world, world.drives[3].id) > 0 && !world.moved.is_empty());
    }
}
