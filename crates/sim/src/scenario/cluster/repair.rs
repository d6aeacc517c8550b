//! Runs the repair controller, which replaces lost replicas. Two instances run concurrently, and
//! each may act on a stale observation.

use super::{
    SimEvent, World,
    checker::ReplicaPromises,
    machine::{Machine, MachineState},
    params::MS,
    placement::PlacementState,
};
use crate::rng::SimRng;
use holdfast_engine::core::{LinkState, StateName};
use holdfast_meta::{
    Catalogue, Command, FillLimits, SchedulingState,
    repair_controller::{ObservedState, RepairPolicy, plan},
};
use holdfast_types::{NodeId, ReplicaId};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    rc::Rc,
};

/// The interval between two passes.
const PASS_INTERVAL_NS: std::ops::Range<u64> = 200 * MS..600 * MS;
/// The number of recent observations that a controller may act on.
const OBSERVATIONS_MAX: usize = 4;
/// The percentage of passes in which a node drain starts or is cancelled.
const DRAIN_PERCENT: u32 = 8;
/// The probability of a disk drain. It is higher because few clusters have several disks per node.
const DISK_DRAIN_PERCENT: u32 = 30;
/// The free space that is reported to the repair controller for each disk.
const FREE_BYTES: u64 = 1 << 40;

/// The observations of the repair controllers.
#[derive(Default)]
pub(super) struct RepairState {
    recent_states: VecDeque<(Rc<Catalogue>, ObservedState)>,
    /// The time since which each replica has been missing.
    missing_ns: BTreeMap<ReplicaId, u64>,
    /// The time since which each node has been unresponsive.
    silent_ns: BTreeMap<NodeId, u64>,
    passes: u64,
    /// The number of consecutive passes without a command.
    quiet: u32,
    pub(super) placement: PlacementState,
}

impl World {
    /// Schedules the next pass.
    pub(super) fn schedule_repair_pass(&mut self) {
        self.repair.passes += 1;
        let in_ns =
            SimRng::nth(self.params.drawn_fault_phase_ns, "look", self.repair.passes as usize)
                .within(PASS_INTERVAL_NS);
        self.sched.after(in_ns, SimEvent::RepairPass);
    }

    /// Discards the observations, which belong to a previous metadata group.
    pub(super) fn forget_observations(&mut self) {
        self.repair.recent_states.clear();
    }

    /// Runs one pass of both repair controllers.
    pub(super) fn run_repair_controllers(&mut self) {
        self.schedule_repair_pass();
        let Some(replace_after_ms) = self.params.replace_after_ms else { return };
        let observed = self.observed_state();
        self.back_up();
        self.repair.recent_states.push_front((Rc::clone(self.metadata.catalogue()), observed));
        self.repair.recent_states.truncate(OBSERVATIONS_MAX);
        if self.metadata.is_away() {
            return;
        }
        let mut rng =
            SimRng::nth(self.params.drawn_fault_phase_ns, "care", self.repair.passes as usize);
        self.drain_one(&mut rng);
        self.drain_disk();
        self.change_placement(&mut rng);
        let rules = RepairPolicy {
            replace_after_ms,
            rebuilds_max: 2,
            take_over_after_ms: replace_after_ms,
            fill_limits: FillLimits::default(),
            balance: true,
        };
        self.repair.quiet += 1;
        for _ in 0..2 {
            let at = rng.within(0..self.repair.recent_states.len() as u64) as usize;
            let (catalogue, observed) = self.repair.recent_states[at].clone();
            let id = || ReplicaId::from_u128(u128::from(rng.bits()) << 64 | 5);
            for command in plan(&catalogue, &observed, rules, id) {
                self.repair.quiet = 0;
                if self.command(&command) {
                    self.note_repair_command(&command);
                }
            }
        }
    }

    /// Returns whether the repair controllers are idle, even on their oldest observations.
    pub(super) fn is_at_rest(&self) -> bool {
        let has_damage = self.machines.iter().any(|machine| machine.has_damage());
        self.params.replace_after_ms.is_none()
            || has_damage
            || self.repair.quiet > 2 * OBSERVATIONS_MAX as u32
    }

    /// Occasionally starts or cancels a node drain.
    fn drain_one(&mut self, rng: &mut SimRng) {
        let nodes = self.machines.len();
        let drained = (0..nodes).find(|node| {
            self.metadata.catalogue().scheduling_state(self.machines[*node].id)
                == SchedulingState::Draining
        });
        let (node, scheduling_state) = match drained {
            Some(node) if !self.in_fault_phase || rng.percent(DRAIN_PERCENT) => {
                (node, SchedulingState::Full)
            }
            None if self.in_fault_phase
                && nodes > self.params.replicas
                && rng.percent(DRAIN_PERCENT) =>
            {
                self.counters.drains += 1;
                (rng.within(0..nodes as u64) as usize, SchedulingState::Draining)
            }
            _ => return,
        };
        self.command(&Command::SetSchedulingState {
            node: self.machines[node].id,
            state: scheduling_state,
        });
    }

    /// Occasionally starts or cancels a disk drain on a node with several disks.
    fn drain_disk(&mut self) {
        let rng = &mut SimRng::nth(
            self.params.drawn_fault_phase_ns,
            "drain",
            self.repair.passes as usize,
        );
        let catalogue = self.metadata.catalogue();
        let drained = catalogue.parts().map(|disk| disk.id).find(|id| catalogue.is_draining(*id));
        let (disk, draining) = match drained {
            Some(disk) if !self.in_fault_phase || rng.percent(DISK_DRAIN_PERCENT) => (disk, false),
            None if self.in_fault_phase
                && self.params.disks > 1
                && rng.percent(DISK_DRAIN_PERCENT) =>
            {
                let (node, at) = (self.any_node(rng), rng.within(0..self.params.disks as u64));
                (self.drive_at((node, at as usize)).id, true)
            }
            _ => return,
        };
        self.command(&Command::DrainDisk { drive: disk.drive(), draining });
    }

    fn observed_state(&mut self) -> ObservedState {
        let mut observed = ObservedState { disk_moves: true, ..ObservedState::default() };
        let now_ns = self.now_ns();
        let mut held = BTreeSet::new();
        for machine in self.machines.iter().filter(|machine| machine.state == MachineState::Up) {
            let Some(process) = &machine.process else { continue };
            let works =
                process.core.disk_stores().filter(|(_, disk_store)| disk_store.failure().is_none());
            observed.disks.extend(works.map(|(_, disk_store)| (disk_store.disk_id(), FREE_BYTES)));
            let replicas =
                process.core.disk_stores().flat_map(|(_, disk_store)| disk_store.volumes());
            held.extend(replicas.map(|report| report.replica));
            for host in process.hosts.values() {
                let level =
                    process.core.attached_volume_of(host.stripe).and_then(|attached_volume| {
                        let engine = process.core.engine(attached_volume)?;
                        let commit = engine.commit_lsn();
                        let level = engine.status().filter(|member| {
                            member.link == LinkState::Streaming && member.matched >= commit
                        });
                        let replicas = level.filter_map(|member| {
                            process.core.member(attached_volume, member.member)
                        });
                        let replicas = replicas.map(|spec| spec.replica).collect();
                        (engine.state() == StateName::Serving).then_some(replicas)
                    });
                observed.served.extend(level.map(|level| (host.stripe, level)));
            }
        }
        let mut still = BTreeMap::new();
        for copy in self.metadata.catalogue().stripes().flat_map(|volume| volume.get().set.all()) {
            let works = observed.disks.contains_key(&copy.disk);
            if works && (!copy.ready || held.contains(&copy.replica)) {
                continue;
            }
            let since = self.repair.missing_ns.get(&copy.replica).copied().unwrap_or(now_ns);
            still.insert(copy.replica, since);
            let missing_ms = (now_ns - since) / MS;
            observed.missing_ms.insert(copy.replica, missing_ms);
            let failed = self.node_of(copy.node).is_some_and(|node| self.has_failed(node));
            if failed || works && missing_ms >= self.params.replace_after_ms.unwrap_or(u64::MAX) {
                observed.lost.insert(copy.replica);
            }
        }
        self.repair.missing_ns = still;
        if self.params.relays {
            observed.silent_ms = self.silent_ms();
        }
        self.report_utilization(&mut observed);
        observed
    }

    /// For how long nodes have been down or paused.
    fn silent_ms(&mut self) -> BTreeMap<NodeId, u64> {
        let now_ns = self.now_ns();
        let silent = self.machines.iter().filter(|machine| machine.state != MachineState::Up);
        let since = |machine: &Machine| {
            let since_ns = self.repair.silent_ns.get(&machine.id).copied().unwrap_or(now_ns);
            (machine.id, since_ns)
        };
        self.repair.silent_ns = silent.map(since).collect();
        let for_ms = |(node, since_ns): (&NodeId, &u64)| (*node, (now_ns - since_ns) / MS);
        self.repair.silent_ns.iter().map(for_ms).collect()
    }

    /// Updates the model and the counters after a repair command.
    fn note_repair_command(&mut self, command: &Command) {
        match command {
            Command::AddReplica { stripe, member, .. }
            | Command::MoveWithinNode { stripe, member, .. } => {
                let (Some(index), Some(site)) =
                    (self.volume_of(*stripe), self.site_of(member.node, member.disk))
                else {
                    return;
                };
                self.counters.replicas_added += 1;
                self.counters.clone_replicas_added +=
                    u64::from(self.volumes[index].origin.is_some());
                self.counters.moves_within_nodes +=
                    u64::from(matches!(command, Command::MoveWithinNode { .. }));
                let volume = &mut self.volumes[index];
                volume.replicas.insert(site, member.replica);
                volume.held.insert(site, ReplicaPromises::default());
            }
            Command::DropReplica { stripe, replica, .. } => {
                let Some(index) = self.volume_of(*stripe) else { return };
                self.counters.replicas_dropped += 1;
                let volume = &mut self.volumes[index];
                volume.replicas.retain(|_, held| held != replica);
                volume.held.retain(|site, _| volume.replicas.contains_key(site));
            }
            Command::MoveReplica { .. } => self.counters.replicas_moved += 1,
            Command::HandOver { volume, .. } => {
                if let Some(volume) =
                    self.metadata.catalogue().volume(*volume).map(|it| it.summary())
                {
                    self.engine_moved(&volume);
                }
            }
            _ => {}
        }
    }
}
