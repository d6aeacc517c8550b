//! Tests of replica moves. Random clusters must converge without oscillating, to a state that
//! satisfies the placement rules and has balanced disks.

use super::*;
use crate::{NodeSpec, PlacementRules, TagOwner, Tags, ZonePolicy, repair_controller::preview};

pub(super) const GIB: u64 = 1 << 30;
/// The time limit for convergence. Each replica moves a few times at most, and a move takes a
/// rebuild, a deletion and the observation delay.
const REST_TICKS: u64 = 4000;

fn tags(words: &[&str]) -> Tags {
    words.iter().map(|word| word.parse().unwrap()).collect()
}

/// A random cluster with varied disk sizes, zones and tags. Its volumes use up to three quarters of
/// the capacity, and some have placement rules.
fn drawn(rng: &mut ChaCha8Rng) -> RepairFixture {
    let mut world = RepairFixture::default();
    let zones = rng.random_range(1..5);
    for _ in 0..rng.random_range(4..9) {
        let id = NodeId::from_u128(world.id());
        let (name, peer) = (format!("n{}", world.ids), format!("h{}:1", world.ids));
        let zone = format!("z{}", rng.random_range(0..zones));
        let node = NodeSpec { id, name, zone, peer, api: String::new(), nbd: String::new() };
        world.apply(&Command::PutNode(node)).unwrap();
        world.up.insert(id, true);
        for _ in 0..rng.random_range(1..3) {
            let disk = world.add_drive(id, rng.random_range(50..200) * GIB);
            if rng.random_bool(0.6) {
                let (owner, remove) = (TagOwner::Disk(disk.drive()), Tags::new());
                world.apply(&Command::ChangeTags { owner, add: tags(&["ssd"]), remove }).unwrap();
            }
        }
    }
    let all: u64 = world.drives.iter().map(|drive| drive.bytes).sum();
    let mut left = all / 100 * rng.random_range(20..75);
    while left > GIB {
        let (replicas, bytes) = (rng.random_range(1..4), rng.random_range(1..20) * GIB);
        world.add_volume(replicas, bytes);
        let volume = *world.bytes.keys().next_back().unwrap();
        left = left.saturating_sub(u64::from(replicas) * bytes);
        let ask = if rng.random_bool(0.3) { tags(&["ssd"]) } else { Tags::new() };
        let zones = if rng.random_bool(0.2) { ZonePolicy::Hard } else { ZonePolicy::Soft };
        let rules = PlacementRules { tags: ask, zones };
        world.apply(&Command::SetPlacementRules { volume, rules }).unwrap();
        if rng.random_bool(0.5) {
            let nodes: Vec<NodeId> = world.up.keys().copied().collect();
            let node = nodes[rng.random_range(0..nodes.len())];
            world.apply(&Command::attach(volume, node)).unwrap();
        }
    }
    world
}

/// Runs the cluster until no more commands are issued, and checks that it is healthy.
pub(super) fn rest(world: &mut RepairFixture, rng: &mut ChaCha8Rng, seed: u64) {
    let began = world.now;
    let mut quiet = 0;
    while quiet < 50 {
        let before = world.commands;
        world.tick(rng);
        quiet = if world.commands == before { quiet + 1 } else { 0 };
        assert!(world.now < began + REST_TICKS, "seed {seed}: {:?}", world.moved);
    }
    assert!(world.is_healthy(), "seed {seed}: {}", world.what_is_missing());
}

/// Checks that no replica returned to a disk that it had left, even indirectly.
fn check_no_return(world: &mut RepairFixture, seed: u64) {
    let moved = std::mem::take(&mut world.moved);
    for (at, (volume, from, to)) in moved.iter().enumerate() {
        let mut here = *from;
        for (_, before, after) in moved[..at].iter().rev().filter(|earlier| earlier.0 == *volume) {
            if *after == here {
                here = *before;
                assert_ne!(
                    here, *to,
                    "seed {seed}: {volume} returned to a disk that it had left: {moved:?}"
                );
            }
        }
    }
}

seeds!(replica_placement_converges, few: 4, proofs: 24);
fn replica_placement_converges(seeds: u64) {
    let mut moved = 0;
    for seed in 0..seeds {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut world = drawn(rng);
        world.late = if seed % 2 == 0 { 0 } else { LATE_TICKS };
        rest(&mut world, rng, seed);
        let moves = world.moved.len();
        // Controllers with stale observations may have to undo a move, but must still converge.
        if world.late == 0 {
            check_no_return(&mut world, seed);
        }
        let copies: usize =
            world.volumes().iter().map(|volume| volume.stripes[0].set.members.len()).sum();
        assert!(moves <= 2 * copies, "seed {seed}: {moves} moves");
        moved += moves;
        let observed = world.look();
        let fits =
            |volume: &Volume| placement::satisfies_rules(&world.catalogue, volume.lowest_stripe());
        // A rule may stay violated only if no single move fixes it.
        for volume in world.volumes().iter().filter(|volume| !fits(volume)) {
            let moves = preview::rebalance(&world.catalogue, &observed, RULES, Some(volume.id));
            let by_rules = moves.iter().find(|step| step.why == MoveReason::Rules);
            assert_eq!(by_rules, None, "seed {seed}: {}", volume.name);
        }
    }
    assert!(moved as u64 > 100 * seeds / 24, "{moved} replicas moved");
}

seeds!(a_new_node_gets_replicas_and_a_full_disk_is_relieved, few: 1, proofs: 6);
fn a_new_node_gets_replicas_and_a_full_disk_is_relieved(seeds: u64) {
    for seed in 0..seeds {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut world = RepairFixture::default();
        for _ in 0..4 {
            world.add_node();
        }
        world.drives.iter_mut().for_each(|drive| drive.bytes = 100 * GIB);
        (0..30).for_each(|_| world.add_volume(3, 3 * GIB));
        rest(&mut world, rng, seed);
        let percents = |world: &RepairFixture| -> Vec<u8> {
            world.drives.iter().map(|drive| world.space(drive).percent()).collect()
        };
        assert!(
            percents(&world).iter().all(|percent| (60..76).contains(percent)),
            "{:?}",
            percents(&world)
        );
        check_no_return(&mut world, seed);
        world.add_node();
        world.drives[4].bytes = 100 * GIB;
        rest(&mut world, rng, seed);
        let now = percents(&world);
        assert!(now[4] >= 45, "seed {seed}: {now:?}");
        // A manual rebalance is tighter, and its request is cleared when it is done.
        world.apply(&Command::Rebalance { volume: None, wanted: true }).unwrap();
        rest(&mut world, rng, seed);
        let now = percents(&world);
        assert!(now.iter().all(|percent| (50..59).contains(percent)), "seed {seed}: {now:?}");
        assert!(!world.catalogue.rebalance().all, "seed {seed}");
        assert!((15..30).contains(&world.moved.len()), "seed {seed}: {}", world.moved.len());
        check_no_return(&mut world, seed);
        // One disk shrinks, as when other users fill its file system.
        world.drives[0].bytes = world.space(&world.drives[0].clone()).used_bytes + GIB;
        rest(&mut world, rng, seed);
        let now = world.space(&world.drives[0]).percent();
        assert!(now < 89, "seed {seed}: {now}");
        check_no_return(&mut world, seed);
    }
}

#[test]
fn a_nearby_node_with_room_for_only_some_stripes_does_not_scatter_a_new_volume() {
    let mut world = RepairFixture::default();
    (0..2).for_each(|_| world.add_node());
    let mut observed = world.look();
    let small = DiskUtilization { used_bytes: 0, free_bytes: 3 * GIB };
    observed.spaces.insert(world.drives[0].id, small);
    let request =
        PlacementRequest { replicas: 1, size_bytes: GIB, rules: &PlacementRules::default() };
    let wishes = placement::Wishes { near: Some(world.drives[0].node), ..Default::default() };
    let measured = (&observed, RULES.fill_limits);
    for (stripes, drive) in [(2, 0), (4, 1)] {
        let layout =
            placement::place_volume(&world.catalogue, measured, request, stripes, wishes, &|_| {
                true
            });
        assert!(layout.unwrap().concat().iter().all(|it| it.disk == world.drives[drive].id));
    }
}

#[test]
fn disks_are_balanced_only_when_enabled_or_requested() {
    let rng = &mut ChaCha8Rng::seed_from_u64(1);
    let mut world = RepairFixture::default();
    (0..4).for_each(|_| world.add_node());
    world.drives.iter_mut().for_each(|drive| drive.bytes = 100 * GIB);
    (0..30).for_each(|_| world.add_volume(3, 3 * GIB));
    rest(&mut world, rng, 1);
    world.add_node();
    world.drives[4].bytes = 100 * GIB;
    world.reconcile();
    let (observed, rules) = (world.look(), RepairPolicy { balance: false, ..RULES });
    assert_eq!(plan(&world.catalogue, &observed, rules, || ReplicaId::from_u128(1)), []);
    let all = preview::rebalance(&world.catalogue, &observed, rules, None);
    assert!(all.len() > 10 && all.iter().all(|step| step.bytes == 3 * GIB), "{all:?}");
    let one = VolumeId::from_u128(1);
    let few = preview::rebalance(&world.catalogue, &observed, rules, Some(one));
    assert!(few.len() <= 1 && few.iter().all(|step| step.stripe.volume() == one), "{few:?}");
    let node = *world.up.keys().next().unwrap();
    let drained = preview::drain(&world.catalogue, &observed, rules, TagOwner::Node(node));
    let here =
        |volume: &&Volume| volume.stripes[0].set.members.iter().any(|copy| copy.node == node);
    assert_eq!(drained.moves.len(), world.volumes().iter().filter(here).count());
    assert!(drained.stuck.is_empty());
    let everywhere = Command::SetReplicas { volume: one, replicas: 5, min_replicas: 1 };
    world.apply(&everywhere).unwrap();
    rest(&mut world, rng, 1);
    let stuck = preview::drain(&world.catalogue, &world.look(), rules, TagOwner::Node(node)).stuck;
    assert!(stuck.len() == 1 && stuck[0].1.contains("need 5 nodes"), "{stuck:?}");
}

#[test]
fn local_replicas_follow_their_users_and_converge() {
    let mut followed = 0;
    for seed in 0..6 {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut world = drawn(rng);
        rest(&mut world, rng, seed);
        let near = |world: &RepairFixture| {
            let is_near = |volume: &&Volume| {
                volume.stripes[0]
                    .set
                    .all()
                    .any(|copy| Some(copy.node) == world.catalogue.attached_node(volume))
            };
            world.volumes().iter().filter(is_near).count()
        };
        let before = near(&world);
        for volume in world.volumes() {
            world.apply(&Command::KeepLocal { volume: volume.id, local: true }).unwrap();
        }
        rest(&mut world, rng, seed);
        followed += near(&world) - before;
    }
    assert!(followed >= 20, "{followed}");
}
