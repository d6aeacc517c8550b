//! Node faults and concurrent operator actions. Each fault draws from its own random stream.

use super::{
    SimEvent, World,
    fault::Fault,
    lifecycle::ProcessEnd,
    machine::{ConnectionPurpose, Machine, MachineState, PowerCutTrigger},
    params::{MS, SECOND},
    plan::PlannedFault,
};
use crate::{net::EndId, rng::SimRng};
use holdfast_meta::Command;
use holdfast_types::BLOCK_BYTES;
use std::ops::Range;

/// How long a process is paused.
const PAUSE_NS: Range<u64> = 50 * MS..4000 * MS;
/// A pause that is longer than every lease and member timeout.
const LONG_PAUSE_NS: Range<u64> = 4500 * MS..10_000 * MS;
/// How long a node stays down.
const DOWN_NS: Range<u64> = 20 * MS..6000 * MS;
/// Operations of a recovery after which the power fails.
const RECOVERY_COMPLETIONS: Range<u64> = 0..60;
/// How long the metadata group has no quorum.
const AWAY_NS: Range<u64> = 200 * MS..4000 * MS;
/// The limits in blocks on one resize, and on a volume's size.
const GROWTH_BLOCKS: u64 = 48;
const BLOCKS_MAX: u64 = 480;
/// The percentage of relay changes that add a relay.
const RELAYS_PERCENT: u32 = 80;
/// The percentage of faults at which a shard stalls, in clusters with several shards on a node.
const STALLS_PERCENT: u32 = 25;

impl World {
    /// Schedules all planned faults.
    pub(super) fn schedule_faults(&mut self, plan: Vec<PlannedFault>) {
        for planned in plan {
            self.sched.at(planned.at_ns, SimEvent::Fault(planned));
        }
    }

    pub(super) fn any_node(&self, rng: &mut SimRng) -> usize {
        rng.within(0..self.machines.len() as u64) as usize
    }

    pub(super) fn any_volume(&self, rng: &mut SimRng) -> usize {
        rng.within(0..self.volumes.len() as u64) as usize
    }

    /// Injects a planned fault, unless the fault phase has ended.
    pub(super) fn inject(&mut self, planned: PlannedFault) {
        if !self.in_fault_phase {
            return;
        }
        let PlannedFault { number, fault, seed, .. } = planned;
        let rng = &mut SimRng::new(seed);
        self.trace
            .note(&[80, number as u64, fault as u64], || format!("FAULT {number}: {fault:?}"));
        let node = self.any_node(rng);
        // A stall accompanies other faults, so that fences and moves meet a shard that lags.
        let mut stalls = SimRng::of(seed, "stall");
        if stalls.percent(STALLS_PERCENT) {
            self.stall_shard(self.any_node(&mut stalls), &mut stalls);
        }
        match fault {
            Fault::Pause => {
                let for_ns = rng.within(PAUSE_NS);
                self.pause(node, for_ns);
            }
            Fault::Kill => self.take_down(node, ProcessEnd::Kill, DOWN_NS, rng),
            Fault::Cut => self.take_down(node, ProcessEnd::Cut, DOWN_NS, rng),
            Fault::CutAll => {
                self.counters.cuts_of_all += 1;
                for node in 0..self.machines.len() {
                    self.take_down(node, ProcessEnd::Cut, DOWN_NS, rng);
                }
            }
            Fault::Partition => self.partition(node, rng),
            Fault::OneWay => self.cut_one_way(node, rng),
            Fault::Hold => self.hold_one(rng),
            Fault::Reset => self.reset_one(rng),
            Fault::Slow => self.slow_one(node, rng),
            Fault::Attach => {
                let volume = self.any_volume(rng);
                self.attach_to(volume, node, rng);
            }
            Fault::HandOver => self.hand_over(rng),
            Fault::Away => {
                self.counters.metadata_away += 1;
                self.metadata.set_away(true);
                let for_ns = rng.within(AWAY_NS);
                self.sched.after(for_ns, SimEvent::Return);
            }
            Fault::Resize => self.grow(rng),
            Fault::TakeOver => self.take_over(node, rng),
            Fault::DeclareLoss => self.declare_loss(rng),
            Fault::RestoreMetadata => self.restore_metadata(rng),
            Fault::MoveEngine => {
                let (stripe, to) = (self.volumes[self.any_volume(rng)].id, self.machines[node].id);
                self.command(&Command::MoveEngine { volume: stripe.volume(), to });
            }
            Fault::Relay => {
                let (stripe, node) =
                    (self.volumes[self.any_volume(rng)].id, self.machines[node].id);
                self.command(&Command::Relay {
                    volume: stripe.volume(),
                    node,
                    relays: rng.percent(RELAYS_PERCENT),
                });
            }
            Fault::Snapshot => {
                let volume = self.any_volume(rng);
                self.operate_snapshots(volume, rng);
            }
            Fault::Damage => self.damage(rng),
            Fault::LongPause => {
                let for_ns = rng.within(LONG_PAUSE_NS);
                self.pause(node, for_ns);
            }
            Fault::SlowDisk => self.slow_disk(node, rng),
            Fault::FullDisk => self.fill_disk(node, rng),
            Fault::BrokenDisk => self.break_disk(node, rng),
            Fault::FlipData => self.flip_data(node, rng),
            Fault::StrayWrite => self.inject_stray_write(node, rng),
            Fault::CutCheckpoint => {
                self.machines[node].cut_trigger = Some((PowerCutTrigger::Checkpoint, rng.bits()))
            }
            Fault::CutLogWrite => {
                self.machines[node].cut_trigger = Some((PowerCutTrigger::LogWrite, rng.bits()))
            }
            Fault::CutRecovery => {
                let cut = (rng.within(RECOVERY_COMPLETIONS), rng.bits());
                self.machines[node].cut_opening = Some(cut);
                self.take_down(node, ProcessEnd::Cut, DOWN_NS, rng);
            }
        }
    }

    /// Schedules a targeted power cut within `within_ns`, now that its trigger has occurred.
    pub(super) fn schedule_targeted_cut(&mut self, node: usize, seed: u64, within_ns: Range<u64>) {
        let machine = &mut self.machines[node];
        machine.cut_trigger = None;
        let in_ns = SimRng::of(seed, "aim").within(within_ns);
        self.sched
            .after(in_ns, SimEvent::TargetedCut { node, process_no: machine.process_no, seed });
    }

    /// Executes a targeted power cut. Sometimes all other nodes lose power too.
    pub(super) fn execute_targeted_cut(&mut self, node: usize, process_no: u64, seed: u64) {
        if !self.in_fault_phase || self.machines[node].process_no != process_no {
            return;
        }
        let rng = &mut SimRng::new(seed);
        let all = rng.percent(25);
        self.counters.cuts_of_all += u64::from(all);
        for other in (0..self.machines.len()).filter(|other| all || *other == node) {
            self.take_down(other, ProcessEnd::Cut, DOWN_NS, rng);
        }
    }

    /// Restores the metadata group's quorum.
    pub(super) fn metadata_returns(&mut self) {
        self.trace.note(&[85], || "the metadata group is back".to_owned());
        self.counters.metadata_back += u64::from(self.metadata.is_away());
        self.metadata.set_away(false);
        self.publish_catalogue();
    }

    fn grow(&mut self, rng: &mut SimRng) {
        let volume = self.any_volume(rng);
        let blocks = self.volumes[volume].blocks + rng.within(1..GROWTH_BLOCKS);
        let command = Command::Resize {
            volume: self.volumes[volume].id.volume(),
            size_bytes: blocks * BLOCK_BYTES as u64,
        };
        if blocks <= BLOCKS_MAX && !self.metadata.is_away() && self.command(&command) {
            self.volumes[volume].blocks = blocks;
        }
    }

    /// Ends a node's process; another starts after a while.
    pub(super) fn take_down(
        &mut self,
        node: usize,
        end: ProcessEnd,
        down_ns: Range<u64>,
        rng: &mut SimRng,
    ) {
        if self.machines[node].state == MachineState::Down {
            return;
        }
        self.end(node, end, rng);
        let in_ns = rng.within(down_ns);
        let process_no = self.machines[node].process_no;
        self.sched.after(in_ns, SimEvent::Start(node, process_no));
    }

    pub(super) fn attach_to(&mut self, volume: usize, node: usize, rng: &mut SimRng) {
        if self.metadata.is_away() {
            return;
        }
        let id = self.volumes[volume].id;
        if rng.percent(20) {
            self.command(&Command::Detach { volume: id.volume() });
        }
        let to = self.machines[node].id;
        if self.command(&Command::attach(id.volume(), to)) {
            self.volumes[volume].home = node;
        }
    }

    /// Attaches a volume elsewhere while its old engine keeps running, unreachable for some or all
    /// nodes. This is when stale reads and split brain would occur.
    fn hand_over(&mut self, rng: &mut SimRng) {
        let volume = self.any_volume(rng);
        let old = self.volumes[volume].home;
        let nodes = self.machines.len();
        let new = (old + rng.within(1..nodes as u64) as usize) % nodes;
        if self.machines[old].state != MachineState::Up {
            return;
        }
        self.counters.hand_overs += 1;
        let for_ns = rng.within(SECOND..7 * SECOND);
        match rng.within(0..8) {
            // The old node receives messages late, including lease grants, and is then isolated.
            0 | 1 => {
                for peer in (0..nodes).filter(|peer| *peer != old) {
                    self.slow_down(peer, old, for_ns + 2 * SECOND, rng);
                }
                let in_ns = rng.within(500 * MS..SECOND);
                let isolation =
                    IsolationMode { volume, old, new, for_ns, first_phase: true, seed: rng.bits() };
                self.sched.after(in_ns, SimEvent::Isolate(isolation));
                return;
            }
            2 => self.isolate(old, for_ns, rng),
            3 => self.pause(old, for_ns / 2),
            // The old node reaches every node but the new one, and its streams stall.
            4 => {
                self.cut_off(vec![(old, new), (new, old)], for_ns, rng);
                self.hold_streams(old, for_ns, rng);
            }
            5 | 6 => return self.hand_over_past_restart((volume, old, new), for_ns, rng),
            // No fault accompanies the handover.
            _ => {}
        }
        self.attach_to(volume, new, rng);
    }

    /// Isolates the old engine's node in two phases. First its outgoing directions are cut. Once
    /// the delayed messages have reached it, its incoming directions are cut and the volume moves.
    pub(super) fn advance_isolation(&mut self, isolation: IsolationMode) {
        if !self.in_fault_phase {
            return;
        }
        let IsolationMode { volume, old, new, for_ns, first_phase, seed } = isolation;
        let rng = &mut SimRng::new(seed);
        let others = (0..self.machines.len()).filter(|other| *other != old);
        let way = |other| if first_phase { (old, other) } else { (other, old) };
        let directions = others.map(way).collect();
        self.cut_off(directions, for_ns, rng);
        if first_phase {
            let next = IsolationMode { first_phase: false, seed: rng.bits(), ..isolation };
            self.sched.after(super::network_faults::SLOW_NS.end + 20 * MS, SimEvent::Isolate(next));
        } else {
            self.attach_to(volume, new, rng);
            self.split_clients(volume, new);
        }
    }

    /// Stalls the streams from members to the engines on `node`, but not the lease traffic.
    fn hold_streams(&mut self, node: usize, for_ns: u64, rng: &mut SimRng) {
        let until_ns = self.now_ns() + for_ns;
        let Some(process) = &self.machines[node].process else { return };
        let streams: Vec<_> = process
            .outbound
            .iter()
            .filter(|(_, outbound)| matches!(outbound.what, ConnectionPurpose::Stream(..)))
            .map(|(conn, _)| *conn)
            .collect();
        for conn in streams {
            self.net.hold(EndId { conn, dialled: false }, until_ns);
            if rng.percent(50) {
                self.net.hold(EndId { conn, dialled: true }, until_ns);
            }
        }
    }

    /// Lets one replica lag briefly before all nodes lose power. Of the two replicas that hold the
    /// writes acknowledged meanwhile, one returns late and the other with a damaged log.
    fn damage(&mut self, rng: &mut SimRng) {
        let damaged = self.machines.iter().any(Machine::has_damage);
        let all_up = self.machines.iter().all(|machine| machine.state == MachineState::Up);
        if damaged || !all_up || !self.net.conditions().is_fully_connected() {
            return;
        }
        let lagging = rng.within(0..self.params.replicas as u64) as usize;
        // The missed records must be so recent that the other logs do not yet mark them as
        // committed. A replica refuses to truncate records that it knows to be committed.
        let for_ns = match rng.percent(75) {
            true => rng.within(3 * MS..40 * MS),
            false => rng.within(100 * MS..400 * MS),
        };
        self.isolate(lagging, for_ns + 50 * MS, rng);
        self.sched.after(for_ns, SimEvent::Damage { lagging, seed: rng.bits() });
    }

    /// The second phase of `damage`, which cuts the power and damages the log.
    pub(super) fn damage_now(&mut self, lagging: usize, seed: u64) {
        if !self.in_fault_phase {
            return;
        }
        let rng = &mut SimRng::new(seed);
        let replicas = self.params.replicas;
        let damaged = (lagging + 1) % replicas;
        for node in 0..self.machines.len() {
            let down_ns = match node == lagging || node == damaged {
                true => 20 * MS..200 * MS,
                false => 4 * SECOND..8 * SECOND,
            };
            self.take_down(node, ProcessEnd::Cut, down_ns, rng);
        }
        // Damage to the first frame usually makes this log shorter than the lagging one. An engine
        // that trusted it would choose the lagging log as the best.
        let first = rng.percent(75);
        self.damage_log(damaged, first, rng);
        for volume in 0..self.volumes.len() {
            self.attach_to(volume, lagging, rng);
        }
    }
}

/// The parameters of a handover in which the old engine's node is isolated in phases.
#[derive(Clone, Copy, Debug)]
pub(super) struct IsolationMode {
    pub(super) volume: usize,
    pub(super) old: usize,
    pub(super) new: usize,
    pub(super) for_ns: u64,
    pub(super) first_phase: bool,
    pub(super) seed: u64,
}
