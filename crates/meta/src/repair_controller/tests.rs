//! Tests of the production planner and catalogue on a small model cluster. Nodes and disks fail and
//! return, two controllers act concurrently on stale observations, and model engines change the
//! replica sets.

/// Defines two tests that call a simulation with a number of seeds: one for the default run, and
/// one for `tests/run proofs`.
macro_rules! seeds {
    ($simulation:ident, few: $few:literal, proofs: $proofs:literal) => {
        mod $simulation {
            #[test]
            fn few() {
                super::$simulation($few);
            }

            #[test]
            fn proofs() {
                super::$simulation($proofs);
            }
        }
    };
}

mod disks;
mod rebalancing;
mod scaling;
mod sharing;

use super::*;
use crate::Volume;
use crate::{
    CommandOutcome, DiskSpec, NodeSpec, PlacementRules, Rejected, SchedulingState, placement,
    placement::PlacementRequest,
};
use holdfast_types::{Epoch, VolumeId};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

/// The duration of one tick, in which every actor takes one step.
const TICK_MS: u64 = 1000;
const RULES: RepairPolicy = RepairPolicy {
    replace_after_ms: 20 * TICK_MS,
    rebuilds_max: 2,
    take_over_after_ms: 4 * TICK_MS,
    fill_limits: FillLimits { nearly_full: 85, full: 92 },
    balance: true,
};
/// A member that is unavailable for this long is removed from its set.
const SHRINK_TICKS: u64 = 3;
/// The time that a new replica needs to catch up.
const REBUILD_TICKS: u64 = 5;
const VOLUMES: u128 = 6;
/// The default limit on the age of a controller's observation.
const LATE_TICKS: usize = 3;

#[derive(Clone)]
struct Drive {
    id: DiskId,
    node: NodeId,
    works: bool,
    bytes: u64,
}

#[derive(Default)]
struct RepairFixture {
    catalogue: Catalogue,
    up: BTreeMap<NodeId, bool>,
    drives: Vec<Drive>,
    /// The remaining rebuild ticks of each replica that exists on a disk.
    stored: BTreeMap<ReplicaId, u64>,
    away_since: BTreeMap<ReplicaId, u64>,
    silent_since: BTreeMap<NodeId, u64>,
    /// The node that was last granted an epoch for each volume.
    engines: BTreeMap<VolumeId, NodeId>,
    now: u64,
    ids: u128,
    news: Vec<(Catalogue, ObservedState)>,
    /// The size of one replica of each volume.
    bytes: BTreeMap<VolumeId, u64>,
    /// The requested moves in order, as volume, source disk and target disk.
    moved: Vec<(VolumeId, DiskId, DiskId)>,
    /// The maximum age of a controller's observation, in ticks.
    late: usize,
    commands: usize,
    replaced: usize,
}

impl RepairFixture {
    fn new(nodes: u128) -> Self {
        let mut world = Self { late: LATE_TICKS, ..Self::default() };
        (0..nodes).for_each(|_| world.add_node());
        (0..VOLUMES).for_each(|_| world.add_volume(3, 0));
        world
    }

    /// Adds a volume whose replicas each occupy `bytes`.
    fn add_volume(&mut self, replicas: u8, bytes: u64) {
        let number = self.bytes.len() as u128 + 1;
        let volume = VolumeId::from_u128(number);
        let request =
            PlacementRequest { replicas, size_bytes: 1 << 30, rules: &PlacementRules::default() };
        let mut members = placement::choose_stripes(&self.catalogue, request, 1, None, &|_| true)
            .unwrap()
            .concat();
        // Ids break ties between moves, so random ones would make a seed's run differ each time.
        for (nth, member) in (0..).zip(&mut members) {
            member.replica = ReplicaId::from_u128(number << 64 | nth);
        }
        self.apply(&crate::catalogue::tests::create(&format!("v{number}"), number, members))
            .unwrap();
        self.bytes.insert(volume, bytes);
    }

    fn id(&mut self) -> u128 {
        self.ids += 1;
        self.ids
    }

    fn apply(&mut self, command: &Command) -> Result<CommandOutcome, Rejected> {
        self.catalogue.apply(command)
    }

    fn schedule(&mut self, node: NodeId, state: SchedulingState) {
        self.apply(&Command::SetSchedulingState { node, state }).unwrap();
    }

    fn add_node(&mut self) {
        let id = NodeId::from_u128(self.id());
        let (name, peer) = (format!("n{}", self.ids), format!("h{}:1", self.ids));
        let (zone, api, nbd) = (String::new(), String::new(), String::new());
        self.apply(&Command::PutNode(NodeSpec { id, name, zone, peer, api, nbd })).unwrap();
        self.up.insert(id, true);
        self.add_drive(id, 1 << 40);
    }

    fn add_drive(&mut self, node: NodeId, bytes: u64) -> DiskId {
        let id = DiskId::from_u128(self.id());
        let disk = DiskSpec { id, node, path: "/d".to_owned(), capacity_bytes: bytes };
        self.apply(&Command::PutDisk(disk)).unwrap();
        self.drives.push(Drive { id, node, works: true, bytes });
        id
    }

    fn works(&self, disk: DiskId) -> bool {
        self.drives.iter().any(|drive| drive.id == disk && drive.works && self.up[&drive.node])
    }

    fn is_there(&self, copy: &ReplicaMember) -> bool {
        self.works(copy.disk) && self.stored.contains_key(&copy.replica)
    }

    fn is_level(&self, copy: &ReplicaMember) -> bool {
        self.is_there(copy) && self.stored[&copy.replica] == 0
    }

    fn volumes(&self) -> Vec<Volume> {
        self.catalogue.volumes().cloned().collect()
    }

    fn replicas(&self) -> impl Iterator<Item = (VolumeId, &ReplicaMember)> {
        self.catalogue.volumes().flat_map(|it| it.stripes[0].set.all().map(|copy| (it.id, copy)))
    }

    /// Whether a quorum of the volume is reachable and in sync.
    fn commits(&self, volume: &Volume) -> bool {
        let level = volume.stripes[0].set.members.iter().filter(|copy| self.is_level(copy)).count();
        2 * level > volume.stripes[0].set.members.len()
    }

    /// Lets the nodes bring their replicas to the state in the catalogue.
    fn reconcile(&mut self) {
        for volume in self.volumes() {
            let new =
                volume.stripes[0].set.all().filter(|copy| !copy.ready && self.works(copy.disk));
            for copy in new.copied().collect::<Vec<_>>() {
                let first = volume.epoch == Epoch::ZERO;
                self.stored.insert(copy.replica, if first { 0 } else { REBUILD_TICKS });
                let (volume, replica) = (volume.id, copy.replica);
                self.catalogue
                    .apply(&Command::ReplicaReady { stripe: volume.first_stripe(), replica })
                    .unwrap();
            }
        }
        let dropped = self.catalogue.dropped().filter(|gone| self.works(gone.copy.disk));
        for gone in dropped.copied().collect::<Vec<_>>() {
            self.stored.remove(&gone.copy.replica);
            let (volume, replica) = (gone.stripe, gone.copy.replica);
            assert_eq!(
                self.apply(&Command::ReplicaGone { stripe: volume, replica }),
                Ok(CommandOutcome::Gone)
            );
        }
    }

    /// Runs one step of the volume's engine, if it has one.
    fn engine(&mut self, volume: &Volume) {
        let Some(node) = self.catalogue.engine_node(volume).filter(|node| self.up[node]) else {
            return;
        };
        if !self.commits(volume) {
            return;
        }
        // Each engine has an epoch of its own.
        if volume.epoch == Epoch::ZERO || self.engines.get(&volume.id) != Some(&node) {
            let grant = Command::GrantEpoch { volume: volume.id, node, expected: volume.epoch };
            self.apply(&grant).unwrap();
            self.engines.insert(volume.id, node);
            return;
        }
        if let Some(to) = self.catalogue.moves_to(volume.id).filter(|to| self.up[to]) {
            let hand_over = Command::HandOver { volume: volume.id, epoch: volume.epoch, to };
            self.apply(&hand_over).unwrap();
            return;
        }
        for copy in volume.stripes[0].set.all() {
            if self.is_there(copy) {
                let left = self.stored.get_mut(&copy.replica).unwrap();
                *left = left.saturating_sub(1);
                self.away_since.remove(&copy.replica);
            } else {
                self.away_since.entry(copy.replica).or_insert(self.now);
            }
        }
        let leaves = |copy: &ReplicaMember| self.catalogue.is_leaving(copy);
        let members = &volume.stripes[0].set.members;
        let stay = members.iter().filter(|copy| !leaves(copy)).count();
        let wanted = usize::from(volume.settings.replicas);
        let good = members.iter().filter(|copy| !leaves(copy) && self.is_level(copy)).count();
        let away = |copy: &&ReplicaMember| {
            self.away_since.get(&copy.replica).is_some_and(|at| self.now >= at + SHRINK_TICKS)
        };
        let leaving = members.iter().find(|copy| leaves(copy) && good >= wanted);
        let surplus = members.last().filter(|_| good > wanted);
        let out = members.iter().find(away).or(leaving).or(surplus);
        let ids = |keep: &dyn Fn(&ReplicaMember) -> bool| -> Vec<ReplicaId> {
            members.iter().filter(|copy| keep(copy)).map(|copy| copy.replica).collect()
        };
        let next = match out {
            Some(out) if members.len() > 1 => ids(&|copy| copy.replica != out.replica),
            _ => {
                let fits = |copy: &&ReplicaMember| {
                    let is_free = members.iter().all(|old| old.node != copy.node || leaves(old));
                    copy.ready && self.is_level(copy) && !leaves(copy) && is_free
                };
                let Some(new) =
                    volume.stripes[0].set.learners.iter().find(fits).filter(|_| stay < wanted)
                else {
                    return;
                };
                let mut next = ids(&|old| old.node != new.node);
                next.push(new.replica);
                next
            }
        };
        let (epoch, generation) = (volume.epoch, volume.stripes[0].set.generation);
        let change = Command::ChangeSet {
            stripe: volume.id.first_stripe(),
            epoch,
            generation,
            members: next,
        };
        self.apply(&change).unwrap();
    }

    fn look(&self) -> ObservedState {
        let mut observed = ObservedState { disk_moves: true, ..ObservedState::default() };
        for drive in self.drives.iter().filter(|drive| drive.works && self.up[&drive.node]) {
            let space = self.space(drive);
            observed.disks.insert(drive.id, space.free_bytes);
            observed.spaces.insert(drive.id, space);
        }
        for (volume, copy) in self.replicas() {
            if self.is_there(copy) {
                observed.held_bytes.insert(copy.replica, self.bytes_of(volume, copy.replica));
            }
        }
        for (node, since) in &self.silent_since {
            observed.silent_ms.insert(*node, (self.now - since) * TICK_MS);
        }
        for volume in self.catalogue.volumes() {
            // A replica that has not been created yet counts as missing only if its disk is
            // unavailable.
            let there = |copy: &ReplicaMember| {
                self.works(copy.disk) && (!copy.ready || self.is_there(copy))
            };
            for copy in volume.stripes[0].set.all().filter(|copy| !there(copy)) {
                let drive = self.drives.iter().find(|drive| drive.id == copy.disk).unwrap();
                if self.up[&copy.node] && !drive.works {
                    observed.lost.insert(copy.replica);
                }
                let since = self.away_since.get(&copy.replica).copied().unwrap_or(self.now);
                observed.missing_ms.insert(copy.replica, (self.now - since) * TICK_MS);
            }
            let engine = self.catalogue.engine_node(volume).is_some_and(|node| self.up[&node]);
            if engine && volume.epoch > Epoch::ZERO && self.commits(volume) {
                let level = volume.stripes[0].set.all().filter(|copy| self.is_level(copy));
                observed
                    .served
                    .insert(volume.id.first_stripe(), level.map(|copy| copy.replica).collect());
            }
        }
        observed
    }

    /// The space that a replica occupies, which grows as it is rebuilt.
    fn bytes_of(&self, volume: VolumeId, replica: ReplicaId) -> u64 {
        let all = self.bytes.get(&volume).copied().unwrap_or(0);
        let left = self.stored.get(&replica).copied().unwrap_or(REBUILD_TICKS);
        all * (REBUILD_TICKS - left) / REBUILD_TICKS
    }

    fn space(&self, drive: &Drive) -> DiskUtilization {
        let dropped = self.catalogue.dropped().map(|gone| (gone.stripe.volume(), &gone.copy));
        let here = self.replicas().chain(dropped).filter(|(_, copy)| copy.disk == drive.id);
        let used_bytes =
            here.map(|(volume, copy)| self.bytes_of(volume, copy.replica)).sum::<u64>();
        DiskUtilization { used_bytes, free_bytes: drive.bytes.saturating_sub(used_bytes) }
    }

    /// Tracks how long nodes and replicas have been absent. Detached volumes have no engine to do
    /// that.
    fn count_absences(&mut self) {
        self.silent_since.retain(|node, _| !self.up[node]);
        for (node, _) in self.up.iter().filter(|(_, is_up)| !**is_up) {
            self.silent_since.entry(*node).or_insert(self.now);
        }
        for volume in self.volumes() {
            for copy in volume.stripes[0].set.all() {
                match self.is_there(copy) {
                    true => drop(self.away_since.remove(&copy.replica)),
                    false => drop(self.away_since.entry(copy.replica).or_insert(self.now)),
                }
            }
        }
    }

    /// Runs a controller on an observation that is `late` ticks old. It must never remove a voter.
    fn manage(&mut self, late: usize) {
        let Some(at) = self.news.len().checked_sub(1 + late) else { return };
        let (catalogue, observed) = self.news[at].clone();
        let mut ids = self.ids;
        let commands = plan(&catalogue, &observed, RULES, || {
            ids += 1;
            ReplicaId::from_u128(ids)
        });
        self.ids = ids;
        // The check that lets the controller skip a plan must not miss a volume. Only the first
        // move is tested, because later moves may depend on the space that it frees.
        let is_move = |it: &Command| {
            matches!(it, Command::MoveReplica { .. } | Command::MoveWithinNode { .. })
        };
        for (nth, command) in commands.iter().enumerate() {
            if is_move(command) && commands[..nth].iter().any(is_move) {
                continue;
            }
            let stripe = match command {
                Command::AddReplica { stripe, .. }
                | Command::DropReplica { stripe, .. }
                | Command::MoveReplica { stripe, .. }
                | Command::MoveWithinNode { stripe, .. } => *stripe,
                Command::MoveEngine { volume, .. }
                | Command::HandOver { volume, .. }
                | Command::MaintenanceAttach { volume, .. } => volume.first_stripe(),
                _ => continue,
            };
            let alone = plan_maintenance(
                &catalogue,
                &observed,
                RULES,
                &[catalogue.stripe(stripe).unwrap()],
            );
            assert!(alone.is_none_or(|it| it == std::slice::from_ref(command)), "{command:?}");
        }
        for command in commands {
            let before = self.volumes();
            if self.apply(&command).is_ok() {
                self.commands += 1;
                if let Command::MoveReplica { stripe, replica, to, .. } = &command {
                    let mut copies = before.iter().flat_map(|volume| volume.stripes[0].set.all());
                    let from = copies.find(|copy| copy.replica == *replica).unwrap().disk;
                    // A move to the current disk is a cancellation.
                    self.moved.extend((from != *to).then_some((stripe.volume(), from, *to)));
                }
                if let Command::MoveWithinNode { stripe, member, .. } = &command {
                    let mut copies = before
                        .iter()
                        .filter(|held| held.id == stripe.volume())
                        .flat_map(|held| held.stripes[0].set.all());
                    let from = copies.find(|copy| copy.node == member.node).unwrap().disk;
                    self.moved.push((stripe.volume(), from, member.disk));
                }
                self.replaced += usize::from(matches!(command, Command::AddReplica { .. }));
                for (old, new) in before.iter().zip(self.volumes()) {
                    assert_eq!(
                        old.stripes[0].set.members, new.stripes[0].set.members,
                        "{command:?}"
                    );
                }
            }
        }
    }

    fn tick(&mut self, rng: &mut ChaCha8Rng) {
        self.now += 1;
        self.reconcile();
        self.count_absences();
        for volume in self.volumes() {
            self.engine(&volume);
        }
        self.news.push((self.catalogue.clone(), self.look()));
        if self.news.len() > LATE_TICKS + 1 {
            self.news.remove(0);
        }
        self.manage(rng.random_range(0..=self.late));
        self.manage(rng.random_range(0..=self.late));
    }

    /// Fails a node or its disks, unless a volume would lose its quorum of in-sync replicas.
    fn harm(&mut self, rng: &mut ChaCha8Rng) {
        let nodes: Vec<NodeId> = self.up.keys().copied().collect();
        let node = nodes[rng.random_range(0..nodes.len())];
        let before = (self.up.clone(), self.drives.clone());
        match rng.random_range(0..4) {
            0 | 1 => drop(self.up.insert(node, false)),
            _ => self.drives.iter_mut().filter(|drive| drive.node == node).for_each(|drive| {
                drive.works = false;
            }),
        }
        if !self.volumes().iter().all(|volume| self.commits(volume)) {
            (self.up, self.drives) = before;
        }
    }

    /// Restarts a node, adds a new one, or replaces a failed disk with an empty one.
    fn repair_fault(&mut self, rng: &mut ChaCha8Rng) {
        let down: Vec<NodeId> = self.up.iter().filter(|(_, up)| !**up).map(|(id, _)| *id).collect();
        match down.first() {
            Some(node) if rng.random_bool(0.6) => drop(self.up.insert(*node, true)),
            Some(_) if self.up.len() < 9 => self.add_node(),
            _ => {
                let without = self.up.keys().copied().find(|node| {
                    !self.drives.iter().any(|drive| drive.node == *node && drive.works)
                });
                if let Some(node) = without {
                    self.add_drive(node, 1 << 40);
                }
            }
        }
    }

    fn is_healthy(&self) -> bool {
        self.what_is_missing().is_empty()
    }

    fn what_is_missing(&self) -> String {
        let lacks = |volume: &&Volume| {
            volume.stripes[0].set.members.len() != usize::from(volume.settings.replicas)
                || !volume.stripes[0].set.learners.is_empty()
                || !volume.stripes[0].set.members.iter().all(|copy| self.is_level(copy))
        };
        let copy = |copy: &ReplicaMember| (copy.node, self.up[&copy.node], self.is_level(copy));
        let show = |volume: &Volume| {
            let (members, learners) =
                (&volume.stripes[0].set.members, &volume.stripes[0].set.learners);
            let members: Vec<_> = members.iter().map(copy).collect();
            let learners: Vec<_> = learners.iter().map(copy).collect();
            let engine = self.catalogue.engine_node(volume);
            format!("{}: engine {engine:?}, {members:?} and {learners:?}; ", volume.name)
        };
        self.catalogue.volumes().filter(lacks).map(show).collect()
    }
}

#[test]
fn engines_leave_nodes_that_are_drained_and_those_that_are_gone() {
    for seed in 0..50 {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut world = RepairFixture::new(4);
        let nodes: Vec<NodeId> = world.up.keys().copied().collect();
        for volume in world.volumes() {
            let attach = Command::attach(volume.id, nodes[0]);
            world.apply(&attach).unwrap();
        }
        (0..10).for_each(|_| world.tick(rng));
        let at = |world: &RepairFixture| -> Vec<NodeId> {
            world.volumes().iter().map(|volume| volume.attached.unwrap().node).collect()
        };
        assert!(
            at(&world).iter().all(|node| *node == nodes[0]),
            "engines must not move before the drain"
        );
        world.schedule(nodes[0], SchedulingState::Draining);
        (0..20).for_each(|_| world.tick(rng));
        let homes = at(&world);
        assert!(!homes.contains(&nodes[0]), "seed {seed}: {homes:?}");
        assert!(
            homes.iter().collect::<BTreeSet<_>>().len() > 1,
            "the engines must spread over several nodes"
        );
        // Clients on the relay wait for an engine, so losing its node causes a failover.
        let lost = homes[0];
        world.up.insert(lost, false);
        (0..20).for_each(|_| world.tick(rng));
        let homes = at(&world);
        assert!(!homes.contains(&lost) && !homes.contains(&nodes[0]), "seed {seed}: {homes:?}");
        for volume in world.volumes() {
            assert!(world.catalogue.relays(volume.id).any(|node| node == nodes[0]));
        }
    }
}

#[test]
fn a_volume_whose_maintenance_engine_does_not_serve_keeps_no_node_busy() {
    let mut world = RepairFixture::new(3);
    let volume = world.volumes().remove(0);
    let can_copy = |catalogue: &Catalogue, observed: &ObservedState| {
        let stripe = catalogue.stripe(volume.id.first_stripe()).unwrap();
        StripePlanner { catalogue, observed, rules: RULES, stripe }.can_copy()
    };
    let mut observed = world.look();
    assert!(can_copy(&world.catalogue, &observed));
    let node = Some(volume.stripes[0].set.members[0].node);
    let attach = Command::MaintenanceAttach { volume: volume.id, epoch: volume.epoch, node };
    world.apply(&attach).unwrap();
    observed.unserved_ms.insert(volume.id.first_stripe(), ENGINE_START_MS - 1);
    assert!(can_copy(&world.catalogue, &observed), "a starting engine keeps its slot");
    observed.unserved_ms.insert(volume.id.first_stripe(), ENGINE_START_MS);
    assert!(!can_copy(&world.catalogue, &observed));
    observed.served.insert(volume.id.first_stripe(), BTreeSet::new());
    assert!(can_copy(&world.catalogue, &observed));
}

seeds!(volumes_heal_automatically_and_then_nothing_moves, few: 8, proofs: 50);
fn volumes_heal_automatically_and_then_nothing_moves(seeds: u64) {
    let mut replaced = 0;
    for seed in 0..seeds {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut world = RepairFixture::new(rng.random_range(4..7));
        let nodes: Vec<NodeId> = world.up.keys().copied().collect();
        for number in 0..VOLUMES / 2 {
            let node = nodes[rng.random_range(0..nodes.len())];
            let volume = VolumeId::from_u128(number + 1);
            world.apply(&Command::attach(volume, node)).unwrap();
        }
        for _ in 0..300 {
            world.tick(rng);
            match rng.random_range(0..100) {
                0..4 => world.harm(rng),
                4..12 => world.repair_fault(rng),
                12 => {
                    let node = nodes[rng.random_range(0..nodes.len())];
                    let scheduling_state =
                        [SchedulingState::Full, SchedulingState::Draining][rng.random_range(0..2)];
                    world.schedule(node, scheduling_state);
                }
                _ => {}
            }
        }
        // Failed nodes stay down, and new ones are added until there are enough.
        nodes.iter().for_each(|node| {
            world.schedule(*node, SchedulingState::Full);
        });
        let able = |world: &RepairFixture| -> BTreeSet<NodeId> {
            world
                .drives
                .iter()
                .filter(|drive| world.works(drive.id))
                .map(|drive| drive.node)
                .collect()
        };
        while able(&world).len() < 4 {
            world.add_node();
        }
        let homes: Vec<_> = world.volumes().iter().filter_map(|volume| volume.attached).collect();
        world.up.extend(homes.iter().map(|home| (home.node, true)));
        let began = world.now;
        while !world.is_healthy() {
            world.tick(rng);
            assert!(world.now < began + 400, "seed {seed}: {}", world.what_is_missing());
        }
        (0..10).for_each(|_| world.tick(rng));
        let before = world.commands;
        (0..100).for_each(|_| world.tick(rng));
        assert_eq!(world.commands, before, "seed {seed}: the repair controller never becomes idle");
        assert!(world.is_healthy(), "seed {seed}");
        assert!(
            world.volumes().iter().all(|v| world.catalogue.maintenance_attachment(v.id).is_none()),
            "{seed}"
        );
        replaced += world.replaced;
    }
    assert!(replaced as u64 > 5 * seeds, "{replaced} replicas were rebuilt");
}
