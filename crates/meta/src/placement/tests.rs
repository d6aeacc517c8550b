//! Compares the answers to "would this fit?" with what the planner and the catalogue then do, on seeded
//! clusters. Each operation meets each limit: nodes, tags, zones, fill, reservations and overcommitment.

use super::*;
use crate::{
    Command, Creation, DiskSpec, NewVolume, NodeSpec, ProvisioningChange, TagOwner, TrashChange,
    catalogue::tests::node,
    repair_controller::{DiskUtilization, RepairPolicy, plan, shortfall_bytes, trash::Estimate},
};
use holdfast_types::{DriveId, HistoryId, VolumeId};
use rand::{RngExt as _, SeedableRng as _, seq::IndexedRandom as _};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;

const GIB: u64 = 1 << 30;

/// A volume with one stripe. Each replica occupies `held_bytes`, which includes a reservation.
#[derive(Clone)]
struct Stored {
    disks: Vec<DiskSpec>,
    size_bytes: u64,
    held_bytes: u64,
    reserve: bool,
    is_in_trash: bool,
}

/// Keeps its own accounts, from which it derives a catalogue and measurements.
#[derive(Clone)]
struct World {
    nodes: Catalogue,
    disks: Vec<DiskSpec>,
    volumes: Vec<Stored>,
    limit: Option<u32>,
    limits: FillLimits,
    emptied: BTreeSet<DriveId>,
}

fn id(index: usize) -> VolumeId {
    VolumeId::from_u128(index as u128 + 1)
}

fn creation(index: usize, size_bytes: u64, layout: Vec<Vec<ReplicaMember>>) -> Command {
    let volume = NewVolume {
        id: id(index).with_stripes(layout.len() as u8),
        name: format!("v{index}").parse().unwrap(),
        size_bytes,
        logical_block_bytes: 512,
        history: HistoryId::from_u128(1),
        replicas: layout[0].len() as u8,
        members: layout[0].clone(),
        min_replicas: 1,
    };
    Command::CreateVolume(Box::new(Creation { further: layout[1..].to_vec(), ..volume.into() }))
}

fn members(disks: &[DiskSpec]) -> Vec<ReplicaMember> {
    let member = |it: &DiskSpec| ReplicaMember {
        replica: ReplicaId::random(),
        node: it.node,
        disk: it.id,
        ready: true,
    };
    disks.iter().map(member).collect()
}

impl World {
    fn random(rng: &mut ChaCha8Rng) -> Self {
        let (mut nodes, mut disks) = (Catalogue::default(), Vec::new());
        for n in 1..=rng.random_range(3..=5) {
            let spec = NodeSpec { zone: format!("z{}", rng.random_range(0..3)), ..node(n) };
            let (id, capacity_bytes) = (DiskId::from_u128(n), rng.random_range(50..=150) * GIB);
            let (node, disk) =
                (spec.id, DiskSpec { id, node: spec.id, path: "/d".to_owned(), capacity_bytes });
            let tags = ["ssd".parse().unwrap()].into();
            let quirk = match rng.random_range(0..12) {
                0 => Command::SetSchedulingState { node, state: SchedulingState::Cordoned },
                1 => Command::Provisioning(ProvisioningChange::TieBreaker(node, true)),
                2 | 3 => Command::PutNode(spec.clone()),
                _ => Command::DeclareTags { owner: TagOwner::Node(node), tags },
            };
            for command in [Command::PutNode(spec), Command::PutDisk(disk.clone()), quirk] {
                nodes.apply(&command).unwrap();
            }
            disks.push(disk);
        }
        let limits = [FillLimits::default(), FillLimits { nearly_full: 100, full: 100 }]
            [rng.random_range(0..2)];
        let limit = rng.random_bool(0.5).then(|| rng.random_range(100..=150));
        let mut world =
            Self { nodes, disks, volumes: Vec::new(), limit, limits, emptied: BTreeSet::new() };
        for index in 0..14 {
            let (count, size_bytes, reserve) =
                (rng.random_range(1..=3), rng.random_range(5..=40) * GIB, rng.random_bool(0.3));
            let disks = Vec::from_iter(world.disks.sample(rng, count).cloned());
            let held_bytes =
                if reserve { size_bytes } else { size_bytes / 8 * rng.random_range(4..=8) };
            if disks.iter().all(|it| world.space(it).free_bytes > held_bytes + GIB) {
                let is_in_trash = index > 0 && rng.random_bool(0.4);
                world.volumes.push(Stored { disks, size_bytes, held_bytes, reserve, is_in_trash });
            }
        }
        world
    }

    /// A disk can promise only eight ninths of what the trash has freed, which `promised` considers.
    fn space_of(&self, disk: &DiskSpec, promised: bool) -> DiskUtilization {
        let here = || self.volumes.iter().filter(|it| it.disks.contains(disk));
        let gone = here().filter(|it| it.is_in_trash && self.emptied.contains(&disk.id.drive()));
        let gone: u64 = gone.map(|it| it.held_bytes).sum();
        let used_bytes = here().map(|it| it.held_bytes).sum::<u64>()
            - if promised { gone / 9 * 8 } else { gone };
        DiskUtilization { used_bytes, free_bytes: disk.capacity_bytes - used_bytes }
    }

    fn space(&self, disk: &DiskSpec) -> DiskUtilization {
        self.space_of(disk, false)
    }

    fn without_trash(&self, drives: impl IntoIterator<Item = DriveId>) -> Self {
        Self { emptied: drives.into_iter().collect(), ..self.clone() }
    }

    fn observe(&self) -> (Catalogue, ObservedState) {
        let (mut catalogue, mut observed) = (self.nodes.clone(), ObservedState::default());
        let mut apply = |command| drop(catalogue.apply(&command).unwrap());
        for (index, it) in self.volumes.iter().enumerate() {
            let members = members(&it.disks);
            observed.held_bytes.extend(members.iter().map(|copy| (copy.replica, it.held_bytes)));
            apply(creation(index, it.size_bytes, vec![members]));
            apply(Command::Provisioning(ProvisioningChange::Reserve(id(index), it.reserve)));
            if it.is_in_trash {
                apply(Command::Trash(TrashChange::Put { volume: id(index), now_s: 0, keep_s: 60 }));
            }
        }
        for disk in &self.disks {
            let (space, before) = (self.space(disk), self.without_trash([]).space(disk));
            if before.percent() >= self.limits.nearly_full
                && shortfall_bytes(space, self.limits, 0) > 0
            {
                apply(Command::NoteFullness { disk: disk.id, fullness: Fullness::Nearly });
            }
            observed.spaces.insert(disk.id, self.space_of(disk, true));
            observed.disks.insert(disk.id, space.free_bytes);
        }
        apply(Command::Provisioning(ProvisioningChange::Overcommit(self.limit)));
        (catalogue, observed)
    }

    /// Whether the planner finds disks for a new volume without any help from the trash.
    fn places(&self, request: PlacementRequest<'_>, wishes: Wishes<'_>) -> bool {
        let (catalogue, observed) = self.observe();
        let usable = |disk: PartRef<'_>| accepts(&catalogue, disk, false);
        place_volume(&catalogue, (&observed, self.limits), request, 1, wishes, &usable).is_ok()
    }

    fn can_reserve(&self, disks: impl IntoIterator<Item = DiskId>, bytes: u64) -> bool {
        let disks = Vec::from_iter(disks);
        let needed = |it: &DiskSpec| disks.iter().filter(|id| **id == it.id).count() as u64 * bytes;
        let margin = |disk: &DiskSpec| {
            let mut here = self.volumes.iter().filter(|it| it.disks.contains(disk));
            if here.any(|it| it.reserve && !it.is_in_trash) { 0 } else { margin_bytes(GIB) }
        };
        let fits =
            |it| needed(it) == 0 || needed(it) + margin(it) <= self.space_of(it, true).free_bytes;
        self.disks.iter().all(fits)
    }

    fn all_drives(&self) -> Vec<DriveId> {
        self.disks.iter().map(|it| it.id.drive()).collect()
    }
}

/// The kinds of answer that each operation has had.
type Seen = BTreeSet<String>;

fn note(seen: &mut Seen, operation: &str, answer: &Result<Fit, Obstacle>) {
    let kind = match answer {
        Ok(fit) if !fit.moves.is_empty() => "moves".to_owned(),
        Ok(fit) if !fit.gives_way.is_empty() => "trash".to_owned(),
        Ok(_) => "fits".to_owned(),
        Err(it) => format!("{:?}", it.nearest().unwrap()).split(' ').next().unwrap().to_owned(),
    };
    seen.insert(format!("{operation} {kind}"));
}

fn check_creation(world: &World, room: Room<'_>, rng: &mut ChaCha8Rng, seen: &mut Seen) {
    let tags = rng.random_bool(0.3).then(|| "ssd".parse().unwrap()).into_iter().collect();
    let zones = if rng.random_bool(0.3) { ZonePolicy::Hard } else { ZonePolicy::Soft };
    let (rules, size_bytes) = (PlacementRules { tags, zones }, rng.random_range(1..=60) * GIB);
    let request = PlacementRequest { replicas: rng.random_range(1..=4), size_bytes, rules: &rules };
    let (wishes, stripes) = (
        Wishes { reserve: rng.random_bool(0.5), ..Wishes::default() },
        [1, 1, 2][rng.random_range(0..3)],
    );
    let answer = room.fit(Need::Volume { request, stripes, wishes });
    note(seen, "create", &answer);
    // With this margin, the planner's own figures are as strict as the disks.
    let padded = PlacementRequest {
        size_bytes: size_bytes + u64::from(wishes.reserve) * margin_bytes(GIB),
        ..request
    };
    let places = |world: World| stripes == 1 && world.places(padded, wishes);
    match answer {
        Err(_) => assert!(!places(world.without_trash(world.all_drives()))),
        Ok(Fit { layout, gives_way, .. }) => {
            let after = world.without_trash(gives_way.clone());
            let (mut catalogue, disks) =
                (after.observe().0, Vec::from_iter(layout.concat().iter().map(|it| it.disk)));
            assert!(disks.iter().all(|it| accepts(
                &catalogue,
                catalogue.part(*it).unwrap(),
                false
            )));
            assert!(!wishes.reserve || after.can_reserve(disks, size_bytes));
            catalogue.apply(&creation(99, size_bytes * u64::from(stripes), layout)).unwrap();
            for drive in &gives_way {
                let fewer = world.without_trash(gives_way.iter().copied().filter(|it| it != drive));
                assert!(!places(fewer), "the trash gives way in vain");
            }
        }
    }
    if !rng.random_bool(0.2) {
        return;
    }
    let largest = room.capacity((request, request.replicas), 1, wishes.reserve).largest_bytes;
    let fits = |size_bytes| {
        room.fit(Need::Volume {
            request: PlacementRequest { size_bytes, ..request },
            stripes: 1,
            wishes,
        })
        .is_ok()
    };
    assert!(largest == 0 || fits(largest));
    assert!(largest == 64 << 40 || !fits(largest + (1 << 20)));
}

fn check_clone(world: &World, room: Room<'_>, rng: &mut ChaCha8Rng, seen: &mut Seen) {
    let (stored, source) = (&world.volumes[0], room.catalogue.volume(id(0)).unwrap());
    let (replicas, size_bytes, reserve) =
        (rng.random_range(1..=3), stored.size_bytes, rng.random_bool(0.6));
    let answer = room.fit(Need::Clone { source, replicas, size_bytes, reserve });
    note(seen, "clone", &answer);
    let after = world.without_trash(
        answer.as_ref().map_or(world.all_drives(), |it| Vec::from_iter(it.gives_way.clone())),
    );
    let has_room = |disk: &&DiskSpec| {
        let clone = creation(99, size_bytes, vec![members(std::slice::from_ref(disk))]);
        after.observe().0.apply(&clone).is_ok()
            && (!reserve || after.can_reserve([disk.id], size_bytes))
    };
    let (able, count) = (stored.disks.iter().filter(has_room).count(), stored.disks.len());
    assert_eq!(answer.is_ok(), able >= count.min(replicas.into()));
    assert!(answer.into_iter().all(|it| it.short_nodes.len() == count - able));
}

fn check_growth(world: &World, room: Room<'_>, rng: &mut ChaCha8Rng, seen: &mut Seen) {
    let (stored, volume) = (&world.volumes[0], room.catalogue.volume(id(0)).unwrap());
    let (size_bytes, reserve) = (
        stored.size_bytes + rng.random_range(1..=30) * GIB,
        stored.reserve || rng.random_bool(0.3),
    );
    let answer = room.fit(Need::Growth { volume, size_bytes, reserve });
    note(seen, "grow", &answer);
    let grows = |world: &World| {
        let disks = world.volumes[0].disks.iter().map(|it| it.id);
        world.observe().0.apply(&Command::Resize { volume: id(0), size_bytes }).is_ok()
            && (!reserve || world.can_reserve(disks, size_bytes - stored.held_bytes))
    };
    let grows_in_place = grows(&world.without_trash(world.all_drives()));
    let Ok(fit) = answer else { return assert!(!grows_in_place) };
    assert!(fit.moves.is_empty() || !grows_in_place, "a replica moves for nothing");
    let mut after = world.without_trash(fit.gives_way);
    for (stripe, from, to) in fit.moves {
        let (mut catalogue, set) = (room.catalogue.clone(), &volume.stripes[0].set);
        let replica = set.members.iter().find(|it| it.disk == from).unwrap().replica;
        // The target of a later move may be the node that an earlier one has left.
        if catalogue
            .apply(&Command::MoveReplica { stripe, generation: set.generation, replica, to })
            .is_ok()
        {
            let rules = RepairPolicy {
                replace_after_ms: 1,
                rebuilds_max: 0,
                take_over_after_ms: 1,
                fill_limits: world.limits,
                balance: false,
            };
            let cancels =
                |it: &Command| matches!(it, Command::MoveReplica { to, .. } if *to == from);
            assert!(!plan(&catalogue, room.observed, rules, ReplicaId::random).iter().any(cancels));
        }
        let target = world.disks.iter().find(|it| it.id == to).unwrap();
        after.volumes[0].disks.iter_mut().find(|it| it.id == from).unwrap().clone_from(target);
    }
    assert!(grows(&after));
}

fn check_snapshot(world: &World, room: Room<'_>, rng: &mut ChaCha8Rng, seen: &mut Seen) {
    let stored = &world.volumes[0];
    let (snapshots, bytes) =
        ([room.catalogue.volume(id(0)).unwrap().clone()], rng.random_range(0..=stored.size_bytes));
    let left =
        |it: &DiskSpec| (it.id.drive(), i128::from(world.space(it).free_bytes) - i128::from(bytes));
    let reservable = stored.disks.iter().map(left).collect();
    let answer =
        Room { snapshots: &snapshots, reservable: &reservable, ..room }.fit(Need::Snapshots);
    note(seen, "snapshot", &answer);
    let after = world.without_trash(
        answer.as_ref().map_or(world.all_drives(), |it| Vec::from_iter(it.gives_way.clone())),
    );
    assert_eq!(
        answer.is_ok(),
        !stored.reserve || after.can_reserve(stored.disks.iter().map(|it| it.id), bytes)
    );
}

#[test]
fn the_largest_reservation_covers_unequal_stripes_and_their_common_margin() {
    const MIB: u64 = 1 << 20;
    let (mut catalogue, mut observed) = (Catalogue::default(), ObservedState::default());
    let mut disks = Vec::new();
    for n in 1..=2 {
        let (id, path) = (DiskId::from_u128(n), "/d".to_owned());
        let disk = DiskSpec { id, node: node(n).id, path, capacity_bytes: GIB };
        catalogue.apply(&Command::PutNode(node(n))).unwrap();
        catalogue.apply(&Command::PutDisk(disk)).unwrap();
        observed.spaces.insert(id, DiskUtilization { used_bytes: 0, free_bytes: GIB });
        observed.disks.insert(id, GIB);
        disks.push(id);
    }
    let rules = PlacementRules::default();
    for (left_bytes, replicas) in (8..40_u64).flat_map(|mib| [(mib * MIB, 1), (mib * MIB, 2)]) {
        let reservable = disks.iter().map(|it| (it.drive(), i128::from(left_bytes))).collect();
        let room = Room {
            catalogue: &catalogue,
            observed: &observed,
            limits: FillLimits::default(),
            snapshots: &[],
            reservable: &reservable,
            estimate: Estimate::Measured,
        };
        let request = PlacementRequest { replicas, size_bytes: 0, rules: &rules };
        let size_bytes = room.capacity((request, replicas), 2, true).largest_bytes;
        // With one replica, each stripe has a drive of its own.
        let first = holdfast_types::StripePlace { index: 0, count: 2 };
        let most = if replicas == 1 { first.share_of(size_bytes) } else { size_bytes };
        assert!(most > 0 && most + margin_bytes(most) <= left_bytes, "{most} of {left_bytes}");
    }
}

fn check_seeds(seeds: u64) -> Seen {
    let mut seen = Seen::new();
    for seed in 0..seeds {
        println!("seed {seed}");
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let world = World::random(rng);
        let ((catalogue, observed), reservable) = (world.observe(), BTreeMap::new());
        let (limits, estimate) = (world.limits, Estimate::Measured);
        let room = Room {
            catalogue: &catalogue,
            observed: &observed,
            limits,
            snapshots: &[],
            reservable: &reservable,
            estimate,
        };
        for check in [check_creation, check_clone, check_growth, check_snapshot] {
            check(&world, room, rng, &mut seen);
        }
    }
    seen
}

/// Fails unless each operation has had each of its kinds of answer.
fn require(seen: &Seen, expected: &[(&str, &str)]) {
    for (operation, kinds) in expected {
        assert!(kinds.split(' ').all(|it| seen.contains(&format!("{operation} {it}"))), "{seen:?}");
    }
}

#[test]
fn the_answer_agrees_with_what_then_happens() {
    let expected = [("create", "fits trash Overcommitted"), ("clone", "trash"), ("grow", "moves")];
    require(&check_seeds(40), &expected);
}

#[test]
fn proofs() {
    let expected = [
        ("create", "fits trash SameNode TieBreaker Tags Zone Cordoned Full Reserved Overcommitted"),
        ("clone", "fits trash Reserved Overcommitted"),
        ("grow", "fits trash moves Reserved Overcommitted"),
        ("snapshot", "fits trash Reserved"),
    ];
    require(&check_seeds(600), &expected);
}
