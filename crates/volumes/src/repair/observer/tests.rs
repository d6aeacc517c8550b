//! Holds one replica in each state, and checks what the observer and the planner do about it.

use super::*;
use crate::repair::plan::{self as pass, Baseline, Facts, Step};
use holdfast_api::types::ReplicaState;
use holdfast_cluster::peer::{
    DiskReport, EngineReport, FaultKind, IoCounters, MemberReport, NodeReport, NodeState,
    PathFault, RecoveryReport, ReplicaReport, StaleVolume, Symptom, Vitals,
};
use holdfast_fixtures::{VOLUME, copy, one_volume, take_snapshot};
use holdfast_meta::{
    Access, Command, DiskSpec, FillLimits, NodeSpec, SnapshotChange, TagOwner,
    repair_controller::{plan, preview},
};
use holdfast_types::{DiskId, Lsn, SnapshotId};
use std::time::Duration;

const RULES: RepairPolicy = RepairPolicy {
    replace_after_ms: 60_000,
    rebuilds_max: 2,
    take_over_after_ms: 5000,
    fill_limits: FillLimits { nearly_full: 85, full: 92 },
    balance: false,
};
const COMMIT: Lsn = Lsn::new(5000);

/// What is wrong with the replica on node 3. It lasts for as long as that replica exists.
#[derive(Clone, Debug, PartialEq)]
enum Fault {
    /// The replica lags, and an engine reports it in this state.
    Engine(ReplicaState),
    NodeDown,
    DiskFailed,
    Vanished,
    NeverCreated,
    /// An engine repairs these two.
    Damaged,
    Behind,
    /// A catch-up that takes longer than the test.
    Advancing,
}

struct World {
    catalogue: Catalogue,
    fault: Fault,
    is_repaired: bool,
    observer: Observer,
    commands: Vec<Command>,
}

impl World {
    fn new(fault: Fault, is_attached: bool, has_spare: bool) -> Self {
        let mut world = Self {
            catalogue: one_volume(),
            fault,
            is_repaired: false,
            observer: Observer::default(),
            commands: Vec::new(),
        };
        if has_spare {
            let ReplicaMember { node, disk: id, .. } = copy(4);
            let (zone, api, nbd) = Default::default();
            let (name, peer) = ("n4".to_owned(), "h:4".to_owned());
            world.apply(Command::PutNode(NodeSpec { id: node, name, zone, peer, api, nbd }));
            let path = "/d4".to_owned();
            world.apply(Command::PutDisk(DiskSpec { id, node, path, capacity_bytes: 1 << 40 }));
        }
        world.reconcile();
        let (volume, node) = (VOLUME, copy(1).node);
        world.apply(Command::attach(volume, node));
        world.apply(Command::GrantEpoch { volume, node, expected: world.volume().epoch });
        if !is_attached {
            world.apply(Command::Detach { volume });
        }
        world
    }

    fn apply(&mut self, command: Command) {
        self.catalogue.apply(&command).unwrap_or_else(|why| panic!("{command:?}: {why}"));
    }

    fn volume(&self) -> holdfast_meta::Volume {
        self.catalogue.volume(VOLUME).unwrap().clone()
    }

    fn is_faulty(&self, member: &ReplicaMember) -> bool {
        member.replica == copy(3).replica && !self.is_repaired
    }

    fn set_voters(&mut self, members: Vec<ReplicaId>) {
        let (epoch, set) = (self.volume().epoch, self.volume().stripes.remove(0).set);
        self.apply(Command::ChangeSet {
            stripe: VOLUME.first_stripe(),
            epoch,
            generation: set.generation,
            members,
        });
    }

    /// Plays the nodes, which create and delete replicas.
    fn reconcile(&mut self) {
        for member in self.volume().stripes[0].set.all().filter(|it| !it.ready) {
            if !(self.is_faulty(member) && self.fault == Fault::NeverCreated) {
                self.apply(Command::ReplicaReady {
                    stripe: VOLUME.first_stripe(),
                    replica: member.replica,
                });
            }
        }
        for dropped in self.catalogue.dropped().copied().collect::<Vec<_>>() {
            self.apply(Command::ReplicaGone {
                stripe: VOLUME.first_stripe(),
                replica: dropped.copy.replica,
            });
        }
    }

    /// Plays the engine, which changes the voters by one replica at a time. It removes the faulty
    /// voter as soon as the minimum allows.
    fn run_engine(&mut self) {
        let volume = self.volume();
        if self.catalogue.engine_node(&volume).is_none() {
            return;
        }
        self.is_repaired |= matches!(self.fault, Fault::Damaged | Fault::Behind);
        let (voters, wanted) =
            (&volume.stripes[0].set.members, usize::from(volume.settings.replicas));
        let staying = voters.iter().filter(|it| !self.catalogue.is_leaving(it)).count();
        let mut next: Vec<_> = voters.iter().collect();
        if voters.len() > volume.min_replicas().into() {
            next.retain(|it| !self.is_faulty(it));
        }
        if next.len() == voters.len() && staying < wanted {
            next.extend(
                volume.stripes[0].set.learners.iter().find(|it| it.ready && !self.is_faulty(it)),
            );
        }
        if next.len() != voters.len() {
            self.set_voters(next.iter().map(|it| it.replica).collect());
        }
    }

    fn answers(&self, second: u64) -> NodeStates {
        let (volume, mut answers) = (self.volume(), NodeStates::default());
        let has = |fault: Fault, node| self.fault == fault && node == copy(3).node;
        for disk in self.catalogue.parts().filter(|it| !has(Fault::NodeDown, it.drive.node)) {
            let here = volume.stripes[0].set.all().filter(|it| it.disk == disk.id && it.ready);
            let here = here.filter(|it| !(self.is_faulty(it) && self.fault == Fault::Vanished));
            let runs_engine = self.catalogue.engine_node(&volume) == Some(disk.drive.node);
            let report = NodeReport {
                version: String::new(),
                disks: vec![disk_report(disk.id, has(Fault::DiskFailed, disk.drive.node))],
                engines: runs_engine.then(|| self.engine_report()).into_iter().collect(),
                replicas: here.map(|it| self.replica_report(it)).collect(),
                ..NodeReport::default()
            };
            let mark = if self.fault == Fault::Advancing { second } else { 7 };
            let vitals =
                Vitals { rebuild_marks: vec![(VOLUME.first_stripe(), mark)], ..Vitals::default() };
            let state = NodeState {
                report: Some(report.sorted()),
                vitals: Some(vitals),
                ..NodeState::default()
            };
            answers.known.insert(disk.drive.node, state);
        }
        answers
    }

    fn replica_report(&self, member: &ReplicaMember) -> ReplicaReport {
        let suspect = self.is_faulty(member) && self.fault == Fault::Damaged;
        let last = if self.is_faulty(member) && !suspect { Lsn::ZERO } else { COMMIT };
        let ReplicaMember { replica, disk, .. } = *member;
        let (commit, applied, fetched) = (last, last, Lsn::ZERO);
        ReplicaReport {
            stripe: VOLUME.first_stripe(),
            replica,
            disk,
            blocks: 1,
            last,
            commit,
            applied,
            fetched,
            suspect,
        }
    }

    fn engine_report(&self) -> EngineReport {
        let volume = self.volume();
        let member = |it: &ReplicaMember| MemberReport {
            replica: it.replica,
            node: it.node,
            state: match &self.fault {
                _ if !self.is_faulty(it) => ReplicaState::Streaming,
                Fault::Engine(state) => state.clone(),
                Fault::Advancing => ReplicaState::CatchingUp,
                _ => ReplicaState::Down,
            },
            matched: self.replica_report(it).last,
        };
        EngineReport {
            stripe: VOLUME.first_stripe(),
            state: VolumeState::Serving,
            serving: volume.attached.is_some(),
            epoch: volume.epoch,
            generation: volume.stripes[0].set.generation,
            commit: COMMIT,
            last: COMMIT,
            size_bytes: 0,
            read_only: false,
            sessions: 0,
            in_flight: 0,
            counters: IoCounters::default(),
            members: volume.stripes[0].set.all().map(member).collect(),
        }
    }

    /// Runs for three times `--replace-after`, and checks that no intact replica is dropped.
    fn run(&mut self) {
        let start = Instant::now();
        for second in (0..180).step_by(2) {
            self.reconcile();
            self.run_engine();
            let (volume, answers) = (self.volume(), self.answers(second));
            let now = start + Duration::from_secs(second);
            let observed = self.observer.observe(
                (&self.catalogue, &[volume.lowest_stripe()]),
                &answers,
                RULES,
                now,
            );
            for command in plan(&self.catalogue, &observed, RULES, ReplicaId::random) {
                if let Command::DropReplica { replica, .. } = command {
                    assert_eq!(replica, copy(3).replica);
                }
                self.commands.push(command.clone());
                self.apply(command);
            }
        }
    }

    fn outcome(&self) -> Outcome {
        let volume = self.volume();
        let good = volume.stripes[0].set.members.iter().filter(|it| !self.is_faulty(it)).count();
        if good == 3
            && volume.stripes[0].set.all().count() == 3
            && volume.maintenance_node.is_none()
        {
            Outcome::Healthy
        } else if volume.stripes[0].set.all().any(|it| self.is_faulty(it))
            && volume.stripes[0].set.all().count() == 3
        {
            Outcome::Kept
        } else {
            panic!(
                "{:?} ends as {:#?} after {:#?}",
                self.fault, volume.stripes[0].set, self.commands
            )
        }
    }
}

fn disk_report(disk: DiskId, has_failed: bool) -> DiskReport {
    let end = String::new();
    DiskReport {
        disk,
        path: String::new(),
        capacity_bytes: 1 << 40,
        backend: String::new(),
        free_bytes: 1 << 40,
        wal_free_bytes: 1 << 30,
        failure: has_failed.then(String::new),
        recovery: RecoveryReport { records: 0, wal_bytes: 0, took_ms: 0, end, suspect: false },
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    /// Three intact replicas vote, and nothing else is left.
    Healthy,
    /// The replica stays, so that it can rejoin.
    Kept,
}

/// Every fault, with the outcome if there is no spare node.
fn faults() -> Vec<(Fault, Outcome)> {
    let states = ReplicaState::ALL.iter().cloned().chain([ReplicaState::Other("new".to_owned())]);
    let of_engine = states.map(|state| {
        let outcome = if state == ReplicaState::Lost { Outcome::Healthy } else { Outcome::Kept };
        (Fault::Engine(state), outcome)
    });
    let others = [
        (Fault::NodeDown, Outcome::Kept),
        (Fault::DiskFailed, Outcome::Kept),
        (Fault::NeverCreated, Outcome::Kept),
        (Fault::Vanished, Outcome::Healthy),
        (Fault::Damaged, Outcome::Healthy),
        (Fault::Behind, Outcome::Healthy),
    ];
    of_engine.chain(others).collect()
}

#[test]
fn no_state_of_a_replica_is_a_dead_end() {
    let mut wrong = Vec::new();
    for (fault, without_spare) in faults() {
        for case in 0..8 {
            let [is_voter, is_attached, has_spare] = [1, 2, 4].map(|bit| case & bit != 0);
            let mut world = World::new(fault.clone(), is_attached, has_spare);
            if !is_voter {
                world.set_voters(vec![copy(1).replica, copy(2).replica]);
            }
            world.run();
            if world.outcome() != if has_spare { Outcome::Healthy } else { without_spare } {
                wrong.push((fault.clone(), is_voter, is_attached, has_spare));
            }
        }
    }
    assert!(wrong.is_empty(), "(fault, voter, attached, spare): {wrong:?}");
}

#[test]
fn a_voter_that_the_minimum_keeps_in_the_set_is_replaced() {
    for (fault, _) in faults() {
        let mut world = World::new(fault.clone(), true, true);
        world.apply(Command::SetReplicas { volume: VOLUME, replicas: 3, min_replicas: 3 });
        world.run();
        assert_eq!(world.outcome(), Outcome::Healthy, "{fault:?}");
    }
}

#[test]
fn a_rebuild_that_makes_progress_is_left_alone_however_long_it_takes() {
    let mut world = World::new(Fault::Advancing, true, true);
    world.run();
    assert_eq!(world.commands, []);
}

#[test]
fn a_lost_replica_is_kept_while_the_voters_have_no_quorum() {
    let mut world = World::new(Fault::Engine(ReplicaState::Lost), true, false);
    world.set_voters(vec![copy(1).replica, copy(2).replica]);
    let (volume, mut answers, start) = (world.volume(), world.answers(0), Instant::now());
    answers.known.remove(&copy(2).node);
    report(&mut answers, copy(1).node).engines[0].members[1].state = ReplicaState::Down;
    for now in [start, start + Duration::from_secs(3600)] {
        let observed = world.observer.observe(
            (&world.catalogue, &[volume.lowest_stripe()]),
            &answers,
            RULES,
            now,
        );
        assert_eq!(plan(&world.catalogue, &observed, RULES, ReplicaId::random), []);
    }
}

#[test]
fn a_voter_that_streams_from_a_failed_drive_makes_way_for_its_replacement() {
    let mut world = World::new(Fault::DiskFailed, true, true);
    world.is_repaired = true;
    let [add] = plan_after(&world, &world.answers(0), 0).try_into().unwrap();
    world.apply(add);
    world.reconcile();
    assert_eq!(plan_after(&world, &world.answers(0), 0), [], "an earlier release would refuse");
    world.apply(Command::RaiseFeatureLevel { level: FeatureLevel::V9 });
    let [release] = plan_after(&world, &world.answers(0), 0).try_into().unwrap();
    world.apply(release);
    let to = world.catalogue.replica_move(copy(3).replica).map(|it| it.to);
    assert_eq!(to, Some(copy(4).disk));
    assert_eq!(plan_after(&world, &world.answers(0), 0), []);
}

#[test]
fn an_engine_that_has_lost_its_only_voter_gets_no_learner_and_cannot_be_drained() {
    let mut world = World::new(Fault::DiskFailed, true, true);
    world.apply(Command::SetReplicas { volume: VOLUME, replicas: 1, min_replicas: 1 });
    world.set_voters(vec![copy(2).replica, copy(3).replica]);
    world.set_voters(vec![copy(3).replica]);
    for replica in [copy(1).replica, copy(2).replica] {
        let generation = world.volume().stripes[0].set.generation;
        world.apply(Command::DropReplica { stripe: VOLUME.first_stripe(), generation, replica });
    }
    world.reconcile();
    let answers = world.answers(0);
    assert_eq!(plan_after(&world, &answers, 3600), []);
    let (observed, drive) = (facts(&world, &answers).observed, copy(3).disk.drive());
    let drain = preview::drain(&world.catalogue, &observed, RULES, TagOwner::Disk(drive));
    assert_eq!((drain.moves.len(), drain.stuck.len()), (0, 1));
}

#[test]
fn an_at_risk_voter_that_is_half_of_its_set_gets_a_maintenance_engine() {
    let mut world = World::new(Fault::DiskFailed, true, false);
    world.set_voters(vec![copy(2).replica, copy(3).replica]);
    world.apply(Command::Detach { volume: VOLUME });
    let mut observed = facts(&world, &world.answers(0)).observed;
    observed.lost.insert(copy(2).replica);
    assert_eq!(plan(&world.catalogue, &observed, RULES, ReplicaId::random), []);
    observed.still_readable.insert(copy(2).replica);
    let (epoch, node) = (world.volume().epoch, Some(copy(2).node));
    let commands = plan(&world.catalogue, &observed, RULES, ReplicaId::random);
    assert_eq!(commands, [Command::MaintenanceAttach { volume: VOLUME, epoch, node }]);
}

fn report(states: &mut NodeStates, node: NodeId) -> &mut NodeReport {
    states.known.get_mut(&node).unwrap().report.as_mut().unwrap()
}

fn cut(states: &mut NodeStates, from: NodeId, to: NodeId) {
    let fault = PathFault { to, symptom: Symptom::Cut, is_lasting: true, detour: None };
    states.known.get_mut(&from).unwrap().path_faults.push(fault);
}

fn sicken(states: &mut NodeStates, node: NodeId, kind: FaultKind) {
    states
        .known
        .get_mut(&node)
        .unwrap()
        .faults
        .push(holdfast_cluster::peer::Fault::new(kind, "sick"));
}

/// Returns the plan after the nodes have given the same answers for `seconds`.
fn plan_after(world: &World, answers: &NodeStates, seconds: u64) -> Vec<Command> {
    let (volume, mut observer, start) = (world.volume(), Observer::default(), Instant::now());
    let [_, observed] = [start, start + Duration::from_secs(seconds)].map(|now| {
        observer.observe((&world.catalogue, &[volume.lowest_stripe()]), answers, RULES, now)
    });
    plan(&world.catalogue, &observed, RULES, ReplicaId::random)
}

#[test]
fn a_rebuild_leaves_a_hung_disk_and_chooses_none() {
    let mut world = World::new(Fault::Engine(ReplicaState::CatchingUp), true, true);
    world.set_voters(vec![copy(1).replica, copy(2).replica]);
    let hang = |answers: &mut NodeStates, member: ReplicaMember| {
        let pace = holdfast_cluster::peer::DiskPace { is_hung: true, ..Default::default() };
        answers.known.get_mut(&member.node).unwrap().vitals.as_mut().unwrap().disk_paces =
            vec![(member.disk.drive(), pace)];
    };
    let mut answers = world.answers(0);
    assert_eq!(plan_after(&world, &answers, 30), []);
    hang(&mut answers, copy(3));
    assert_eq!(plan_after(&world, &answers, 29), []);
    assert!(matches!(plan_after(&world, &answers, 30)[..], [Command::AddReplica { .. }]));
    hang(&mut answers, copy(4));
    assert_eq!(plan_after(&world, &answers, 3600), []);
}

#[test]
fn an_engine_that_cannot_start_on_a_sick_node_fails_over() {
    let (volume, [at, to, third]) = (VOLUME, [1, 2, 3].map(|it| copy(it).node));
    for is_link in [false, true] {
        let mut world = World::new(Fault::Behind, true, false);
        world.is_repaired = true;
        world.apply(Command::Relay { volume, node: to, relays: true });
        let (mut slow, mut sick) = (world.answers(0), world.answers(0));
        report(&mut slow, at).engines.clear();
        assert_eq!(plan_after(&world, &slow, 3600), []);
        if is_link {
            cut(&mut sick, at, to);
            cut(&mut sick, at, third);
        } else {
            sicken(&mut sick, at, FaultKind::StoreHung);
        }
        assert_eq!(plan_after(&world, &sick, 3600), [], "a serving engine stays");
        report(&mut sick, at).engines.clear();
        assert_eq!(plan_after(&world, &sick, 9), []);
        assert_eq!(plan_after(&world, &sick, 10), [Command::MoveEngine { volume, to }]);
        world.apply(Command::MoveEngine { volume, to });
        let epoch = world.volume().epoch;
        assert_eq!(plan_after(&world, &sick, 1), [Command::HandOver { volume, epoch, to }]);
    }
}

#[test]
fn an_engine_that_has_missed_a_user_fails_over_unless_it_has_clients() {
    let (volume, [at, to]) = (VOLUME, [1, 2].map(|it| copy(it).node));
    let mut world = World::new(Fault::Behind, true, false);
    world.is_repaired = true;
    world.apply(Command::Relay { volume, node: to, relays: true });
    for (remote_users, has_clients, moves) in
        [(vec![to], false, false), (vec![], true, false), (vec![], false, true)]
    {
        let mut answers = world.answers(0);
        sicken(&mut answers, at, FaultKind::StoreHung);
        report(&mut answers, at).stale_volumes =
            vec![StaleVolume { volume, remote_users, has_clients }];
        let expected = Vec::from_iter(moves.then_some(Command::MoveEngine { volume, to }));
        assert_eq!(plan_after(&world, &answers, if moves { 0 } else { 3600 }), expected);
    }
}

#[test]
fn the_engine_of_an_earlier_attachment_prevents_no_failover() {
    let (volume, [at, to]) = (VOLUME, [1, 2].map(|it| copy(it).node));
    let mut world = World::new(Fault::Behind, false, false);
    world.is_repaired = true;
    for node in [at, to] {
        world.apply(Command::Attach { volume, node, access: Access::Shared { read_only: false } });
    }
    let mut answers = world.answers(0);
    sicken(&mut answers, at, FaultKind::StoreHung);
    assert_eq!(plan_after(&world, &answers, 10), [Command::MoveEngine { volume, to }]);
}

#[test]
fn a_revert_does_not_wait_for_an_engine_on_a_node_that_misses_changes() {
    let (volume, [sick, to]) = (VOLUME, [1, 2].map(|it| copy(it).node));
    let mut world = World::new(Fault::Behind, false, false);
    world.is_repaired = true;
    take_snapshot(&mut world.catalogue, 1, Some("a"));
    let snapshot = SnapshotId::from_u128(1);
    world.apply(Command::Snapshot(SnapshotChange::Revert { snapshot, engine: sick }));
    let mut answers = world.answers(0);
    assert_eq!(plan_after(&world, &answers, 3600), []);
    sicken(&mut answers, sick, FaultKind::StoreHung);
    let moved = Command::MaintenanceAttach { volume, epoch: world.volume().epoch, node: Some(to) };
    assert_eq!(plan_after(&world, &answers, 0), std::slice::from_ref(&moved));
    world.apply(moved);
    let observed = facts(&world, &answers).observed;
    assert!(observed.served.is_empty(), "the old engine does not count");
    assert!(observed.unserved_ms.contains_key(&volume.first_stripe()));
    assert_eq!(plan_after(&world, &answers, 3600), []);
}

#[test]
fn the_planner_avoids_a_node_behind_broken_paths() {
    let [at, second, sick] = [1, 2, 3].map(|it| copy(it).node);
    let mut world = World::new(Fault::Behind, true, false);
    world.is_repaired = true;
    let (mut answers, mut observed) = (world.answers(0), ObservedState::default());
    cut(&mut answers, sick, second);
    let is_cut_off = |gone: Option<NodeId>| {
        answers.broken_paths().cut_off(&world.catalogue, (VOLUME, sick), |it| Some(it) != gone)
    };
    assert!(!is_cut_off(None) && is_cut_off(Some(at)));
    cut(&mut answers, sick, at);
    let stripes: Vec<_> = world.catalogue.stripes().collect();
    avoid_unfit_nodes(
        (&answers, &answers.broken_paths()),
        &world.catalogue,
        &stripes,
        &mut observed,
    );
    assert_eq!(Vec::from_iter(observed.unfit_hosts), [(VOLUME, sick)]);
    assert_eq!(Vec::from_iter(observed.avoided_drives), [copy(3).disk.drive()]);
}

#[test]
fn only_a_handover_starts_a_grace_period_and_it_ends() {
    let (volume, to, now) = (VOLUME, copy(2).node, Instant::now());
    let mut world = World::new(Fault::Behind, true, false);
    let mut handovers = holdfast_cluster::handovers::Handovers::default();
    let before = world.catalogue.clone();
    world.apply(Command::MoveEngine { volume, to });
    handovers.record(&before, &world.catalogue, now);
    assert!(!handovers.is_recent(volume, now));
    let epoch = world.volume().epoch;
    world.apply(Command::HandOver { volume, epoch, to });
    handovers.record(&before, &world.catalogue, now);
    assert!(handovers.is_recent(volume, now));
    assert!(!handovers.is_recent(volume, now + Duration::from_secs(3)));
}

const FAULT_KINDS: [FaultKind; 4] =
    [FaultKind::DataDirectory, FaultKind::StoreFailed, FaultKind::StoreHung, FaultKind::Unknown];

fn facts<'a>(world: &'a World, states: &'a NodeStates) -> Facts<'a> {
    let (catalogue, stripes) = (&world.catalogue, Vec::from_iter(world.catalogue.stripes()));
    let observed =
        Observer::default().observe((catalogue, &stripes), states, RULES, Instant::now());
    Facts { catalogue, rules: RULES, stripes, states, observed, checked_keys: [].into() }
}

#[test]
fn a_node_with_a_fault_of_any_kind_gets_no_replica_and_lacks_no_key() {
    let (world, spare) = (World::new(Fault::DiskFailed, true, true), copy(4));
    let plan = |states: &NodeStates| pass::for_all(&facts(&world, states), || spare.replica);
    let fit = world.answers(0);
    let steps = plan(&fit).unwrap().steps;
    let [Step { command: Command::AddReplica { member, .. }, event }] = &steps[..] else {
        panic!("{steps:?}")
    };
    assert_eq!(member.disk, spare.disk);
    assert!(event.ends_with(": building a new replica on n4"), "{event}");
    for kind in FAULT_KINDS {
        let mut states = world.answers(0);
        sicken(&mut states, spare.node, kind);
        assert_eq!(plan(&states).unwrap().steps, [], "{kind:?}");
        assert_eq!(Vec::from_iter(states.usable_disks()), [copy(1).disk, copy(2).disk]);
        let observed = facts(&world, &states).observed;
        assert_eq!(Vec::from_iter(observed.unfit_nodes), [spare.node]);
        assert!(observed.keyless.is_empty());
    }
}

#[test]
fn an_engine_fails_over_to_an_unfit_node_only_if_no_other_is_left_and_it_would_learn_of_it() {
    let (volume, [at, second, third]) = (VOLUME, [1, 2, 3].map(|it| copy(it).node));
    let mut world = World::new(Fault::Behind, true, false);
    world.is_repaired = true;
    world.apply(Command::Relay { volume, node: second, relays: true });
    let destination = |sick: &[NodeId], kind| {
        let mut states = world.answers(0);
        states.known.remove(&at);
        sick.iter().for_each(|node| sicken(&mut states, *node, kind));
        plan_after(&world, &states, 10).into_iter().find_map(|command| match command {
            Command::MoveEngine { to, .. } | Command::HandOver { to, .. } => Some(to),
            _ => None,
        })
    };
    for (kind, last_resort) in FAULT_KINDS.into_iter().zip([Some(second), None, None, Some(second)])
    {
        assert_eq!(destination(&[], kind), Some(second));
        assert_eq!(destination(&[second], kind), Some(third), "{kind:?}");
        assert_eq!(destination(&[second, third], kind), last_resort, "{kind:?}");
    }
}

#[test]
fn a_fault_of_the_data_directory_neither_blocks_nor_causes_a_failover() {
    let (volume, [at, to, third]) = (VOLUME, [1, 2, 3].map(|it| copy(it).node));
    let mut world = World::new(Fault::Behind, true, false);
    world.is_repaired = true;
    world.apply(Command::Relay { volume, node: to, relays: true });
    let [mut slow, mut stuck, mut lost] = [0; 3].map(|second| world.answers(second));
    report(&mut slow, at).engines.clear();
    sicken(&mut slow, at, FaultKind::DataDirectory);
    assert_eq!(plan_after(&world, &slow, 3600), []);

    report(&mut stuck, at).engines.clear();
    sicken(&mut stuck, at, FaultKind::StoreHung);
    sicken(&mut stuck, to, FaultKind::DataDirectory);
    sicken(&mut stuck, third, FaultKind::DataDirectory);
    assert_eq!(plan_after(&world, &stuck, 10), [Command::MoveEngine { volume, to }]);

    // The only fit node lacks the key.
    lost.known.remove(&at);
    sicken(&mut lost, to, FaultKind::DataDirectory);
    let mut observed = facts(&world, &lost).observed;
    observed.silent_ms.insert(at, 10_000);
    observed.keyless.insert((volume, third));
    let commands = plan(&world.catalogue, &observed, RULES, ReplicaId::random);
    assert_eq!(commands, [Command::MoveEngine { volume, to }]);
}

#[test]
fn a_full_pass_follows_when_a_node_leaves_or_becomes_fit() {
    let mut world = World::new(Fault::Behind, true, true);
    world.is_repaired = true;
    let [fit, mut unfit, mut gone] = [0; 3].map(|second| world.answers(second));
    sicken(&mut unfit, copy(4).node, FaultKind::DataDirectory);
    gone.known.remove(&copy(4).node);
    let steps = |before, now| {
        let baseline = Baseline::of(&facts(&world, before));
        pass::for_changed(&facts(&world, now), &baseline).map(|plan| plan.steps)
    };
    assert_eq!(steps(&fit, &fit), Some(Vec::new()));
    assert_eq!(steps(&unfit, &unfit), Some(Vec::new()));
    assert_eq!(steps(&unfit, &fit), None);
    assert_eq!(steps(&fit, &gone), None);
}
