//! Machines and what happens to them: starts, pauses, kills, power cuts.

use super::{
    DiskCapacity, SimEvent, VolumeFacts, World,
    client::COLD_BLOCKS_FROM,
    disk_faults::OPEN_RETRY_NS,
    drive::Drive,
    machine::{Input, Machine, MachineState, Process},
    params::{ClusterParams, MS},
    plan,
    shards::Shards,
};
use crate::{
    clock::SimClock,
    disk::{Faults, SimDisk},
    invariants::{Violation, i5_nothing_acknowledged_is_lost},
    metadata::{MetadataRequestId, SimMetadata},
    model::{ReferenceLog, SECTOR_BYTES},
    net::{Arrival, Network, NetworkConditions},
    plan::Trim,
    rng::SimRng,
    scenario::disk_store::{HEADER_BITS, durable_frames},
    scenario::observe::{Observer, is_torn},
    sched::Schedule,
    trace::Trace,
};
use holdfast_engine::shard::ShardConfig;
use holdfast_io::{BufPool, signature::WipeConsent};
use holdfast_meta::{Command, ReplicaMember};
use holdfast_replica::{DiskStore, RecoveryReport, SharedGranter};
use holdfast_types::{BLOCK_BYTES, ClusterId, DiskId, HistoryId, NodeId, ReplicaId, StripeId};
use std::{collections::BTreeMap, rc::Rc, time::Instant};

/// The time within which peers notice a killed process, and a machine without power.
const KILL_DETECT_NS: u64 = 2 * MS;
const CUT_DETECT_NS: u64 = 3000 * MS;

/// The downtime of a node that lost power during startup.
const DOWN_AGAIN_NS: std::ops::Range<u64> = 20 * MS..1000 * MS;

/// The percentage of volumes whose logical block size is one sector.
const SECTORS_PERCENT: u32 = 40;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessEnd {
    Kill,
    Cut,
}

impl World {
    /// Creates a cluster with empty disks and a catalogue that lists them.
    pub(super) fn new(
        seed: u64,
        disk_capacity: DiskCapacity,
        trim: &Trim,
        trace: Trace,
    ) -> Result<Self, Violation> {
        Self::with_params(seed, ClusterParams::of(seed, disk_capacity, trim), trim, trace)
    }

    /// Like [`Self::new`], with parameters that the caller has chosen.
    pub(super) fn with_params(
        seed: u64,
        params: ClusterParams,
        trim: &Trim,
        trace: Trace,
    ) -> Result<Self, Violation> {
        let plan = plan::draw(seed, &params, trim);
        let (mut machines, mut ids) = (Vec::new(), SimRng::of(seed, "disk ids"));
        for node in 0..params.nodes {
            let mut rng = SimRng::nth(seed, "machine", node);
            let mut drives = Vec::new();
            // Shards order their work by disk id, so the id must follow from the seed.
            let mut next_id = || DiskId::from_u128(u128::from(ids.bits()) << 64 | 7);
            let disk_ids: Vec<_> = match params.divided {
                true => next_id().drive().divided_into(params.disks as u8).parts().collect(),
                false => (0..params.disks).map(|_| next_id()).collect(),
            };
            for id in disk_ids {
                let mut disk = SimDisk::new(rng.bits(), params.disk, trace.of_node(node));
                disk.set_taken(params.taken_bytes());
                let id =
                    DiskStore::format_over(&mut disk, id, &params.format, &WipeConsent::default())
                        .map_err(|error| i5_nothing_acknowledged_is_lost::check_opens(&error))?;
                drives.push(Drive::new(id, disk));
            }
            machines.push(Machine {
                id: NodeId::from_u128(u128::from(rng.bits()) << 64 | 1),
                drives,
                clock: SimClock::draw(&mut rng, 0),
                state: MachineState::Down,
                process_no: 0,
                process: None,
                rng,
                cut_trigger: None,
                cut_opening: None,
            });
        }
        let endpoints = params.nodes + params.clients;
        let pool = BufPool::new(super::POOL_BYTES);
        let sealed = (params.coded && params.encrypted.is_some())
            .then(super::tls::TlsSessions::new)
            .transpose()?;
        let mut world = Self {
            sched: Schedule::default(),
            net: Network::new(seed, endpoints),
            machines,
            metadata: SimMetadata::default(),
            questions: 0,
            volumes: Vec::new(),
            clients: Vec::new(),
            written: BTreeMap::new(),
            moment: 0,
            last_write: 0,
            base: Instant::now(),
            codec: params
                .coded
                .then(|| super::codec::Codec::new(&pool, SimRng::of(seed, "coded"), sealed)),
            pending_violation: None,
            pool,
            repair: super::repair::RepairState::default(),
            scrubs: super::scrub::Scrubs::new(seed),
            operator: super::snapshots::SnapshotOperator::new(seed),
            backups: super::disaster_recovery::Backups::default(),
            trace,
            in_fault_phase: true,
            space_returned_ns: None,
            outage_counter: 0,
            outages: BTreeMap::new(),
            turns: 0,
            counters: crate::counters::Counts::default(),
            params,
        };
        world.bootstrap(seed);
        for node in 0..world.machines.len() {
            world.start(node)?;
        }
        world.make_clients(seed);
        world.schedule_faults(plan);
        if world.params.replace_after_ms.is_some() {
            world.schedule_repair_pass();
        }
        Ok(world)
    }

    /// Applies an operator's command to the catalogue immediately.
    pub(super) fn command(&mut self, command: &Command) -> bool {
        self.questions += 1;
        let done = self.metadata.ask(MetadataRequestId(self.questions), command);
        let accepted = matches!(done, Some(Ok(_)));
        self.trace
            .note(&[62, u64::from(accepted)], || format!("operator: {command:?}: {accepted}"));
        if accepted {
            self.counters.questions += 1;
            self.publish_catalogue();
        }
        accepted
    }

    /// Initialises the catalogue with the nodes, disks and volumes.
    fn bootstrap(&mut self, seed: u64) {
        let cluster = ClusterId::from_u128(u128::from(SimRng::of(seed, "id").bits()));
        self.command(&Command::InitCluster { cluster });
        if self.params.tight_slots.is_some() {
            self.command(&Command::RaiseFeatureLevel { level: holdfast_meta::FeatureLevel::V6 });
        } else if self.params.divided {
            self.command(&Command::RaiseFeatureLevel { level: holdfast_meta::FeatureLevel::V7 });
        }
        for node in 0..self.machines.len() {
            let id = self.machines[node].id;
            self.put_node(node, id);
            for at in 0..self.params.disks {
                let disk = self.disk_entry(node, at, id);
                self.command(&Command::PutDisk(disk));
            }
        }
        for index in 0..self.params.volumes {
            self.create_volume(index, &mut SimRng::nth(seed, "volume", index));
        }
    }

    fn create_volume(&mut self, index: usize, rng: &mut SimRng) {
        let id = StripeId::from_u128(u128::from(rng.bits()) << 64 | 3);
        let history = HistoryId::from_u128(u128::from(rng.bits()) << 64 | 4);
        let blocks = self.params.blocks;
        assert!(blocks > COLD_BLOCKS_FROM, "the volume is too small for the discard area");
        let mut members = Vec::new();
        let mut replicas = BTreeMap::new();
        let is_lone = self.params.has_lone_volume && index == 1;
        let count = if is_lone { 1 } else { self.params.replicas as u8 };
        for node in 0..usize::from(count) {
            let replica = ReplicaId::from_u128(u128::from(rng.bits()) << 64 | 5);
            let machine = &self.machines[node];
            let at = rng.within(0..self.params.disks as u64) as usize;
            let disk = machine.drives[at].id;
            replicas.insert((node, at), replica);
            members.push(ReplicaMember { replica, node: machine.id, disk, ready: false });
        }
        let Ok(name) = format!("volume{index}").parse() else { unreachable!("the name is valid") };
        let size_bytes = blocks * BLOCK_BYTES as u64;
        let logical_block_bytes = match rng.percent(SECTORS_PERCENT) {
            true => SECTOR_BYTES as u32,
            false => BLOCK_BYTES as u32,
        };
        let created = self.command(&Command::create(holdfast_meta::NewVolume {
            id: id.volume(),
            name,
            size_bytes,
            logical_block_bytes,
            history,
            members,
            replicas: count,
            min_replicas: self.params.min_replicas.min(count),
        }));
        let home = rng.within(0..self.machines.len() as u64) as usize;
        let node = self.machines[home].id;
        let attached = self.command(&Command::attach(id.volume(), node));
        assert!(created && attached, "the catalogue rejected an initial volume");
        let secrets = self.params.encrypted.map(|seed| {
            crate::model::EncryptionModel::new(id, SimRng::nth(seed, "secrets", index))
        });
        let facts = VolumeFacts::new(id, ReferenceLog::new(blocks), replicas, home);
        self.volumes.push(VolumeFacts { secrets, ..facts });
    }

    /// Starts a process on a machine that is down.
    pub(super) fn start(&mut self, node: usize) -> Result<(), Violation> {
        let now_ns = self.now_ns();
        if self.machines[node].state != MachineState::Down {
            return Ok(());
        }
        self.settle_flips(node);
        let Some(opened) = self.open_disks(node)? else { return Ok(()) };
        let machine = &mut self.machines[node];
        machine.state = MachineState::Up;
        machine.process_no += 1;
        for (at, (disk_store, report)) in opened.iter().enumerate() {
            self.check_recovery(node, at, disk_store, report)?;
        }
        let machine = &mut self.machines[node];
        let now_ms = machine.clock.ms(now_ns);
        let config = ShardConfig {
            node: machine.id,
            lease_ms: self.params.lease_ms,
            shrink_after_ms: self.params.shrink_after_ms,
            pool: self.pool.clone(),
            siblings: self.params.shards - 1,
            granter: SharedGranter::new(machine.id, self.params.lease_ms, now_ms),
        };
        let mut core =
            Shards::new(&config, opened.into_iter().map(|(store, _)| store).collect(), now_ms);
        if self.params.is_short_of_memory {
            core.withhold_memory();
        }
        let up_ns = machine.drives.iter().map(|drive| drive.disk.now_ns()).max();
        // The process starts from the current catalogue, and its view may go stale afterwards.
        let view = Rc::clone(self.metadata.catalogue());
        let (version, up_ns) = (self.counters.questions, up_ns.unwrap_or(now_ns));
        let incarnation = self.backups.incarnation();
        let process = Process::new(core, (incarnation, view), version, up_ns);
        self.machines[node].process = Some(Box::new(process));
        self.turn_soon(node);
        Ok(())
    }

    /// Opens every disk of a machine. Returns `None` if the machine stays down or will retry later.
    fn open_disks(
        &mut self,
        node: usize,
    ) -> Result<Option<Vec<(DiskStore, RecoveryReport)>>, Violation> {
        let now_ns = self.now_ns();
        let cut_opening = self.machines[node].cut_opening.take();
        let mut opened = Vec::new();
        for at in 0..self.params.disks {
            let (pool, options) = (self.pool.clone(), self.params.disk_store.clone());
            let drive = &mut self.machines[node].drives[at];
            drive.disk.advance_to(now_ns);
            let cut = cut_opening.filter(|(_, seed)| seed % self.params.disks as u64 == at as u64);
            if let Some((completions, _)) = cut {
                drive.disk.power_off_after(completions);
            }
            let result = DiskStore::open(&mut drive.disk, pool, options);
            if let Some((_, seed)) = cut {
                if drive.disk.is_off() {
                    self.cut_while_opening(node, seed);
                    return Ok(None);
                }
                drive.disk.power_stays_on();
            }
            drive.io_errors = drive.disk.counts().io_errors;
            match result {
                Ok(mut found) => {
                    // The first node keeps the layout of release 0.5 until it has restarted.
                    if node > 0 || self.machines[node].process_no > 0 {
                        found.0.allow_redirects();
                    }
                    opened.push(found);
                }
                Err(_) if drive.disk.faults() != Faults::NONE => {
                    let machine = &mut self.machines[node];
                    for drive in &mut machine.drives {
                        drive.disk = drive.disk.killed(now_ns);
                    }
                    self.sched.after(OPEN_RETRY_NS, SimEvent::Start(node, machine.process_no));
                    return Ok(None);
                }
                // Injected damage keeps the disk from opening, so the node stays down.
                Err(_) if drive.damaged || drive.store_damaged => return Ok(None),
                Err(error) => return Err(i5_nothing_acknowledged_is_lost::check_opens(&error)),
            }
        }
        if let Some(bytes) = self.params.format.capacity_bytes.filter(|_| self.params.divided) {
            let (part, bytes) = (self.machines[node].drives[0].id, bytes * opened.len() as u64);
            let drive = holdfast_replica::Drive::of_open_parts(part, bytes);
            opened.iter_mut().for_each(|(store, _)| drive.join(store));
        }
        Ok(Some(opened))
    }

    /// Counts and checks the result of a disk's recovery.
    fn check_recovery(
        &mut self,
        node: usize,
        at: usize,
        disk_store: &DiskStore,
        report: &RecoveryReport,
    ) -> Result<(), Violation> {
        self.counters.suspect_logs += u64::from(report.suspect);
        self.counters.torn_tails += u64::from(!report.suspect && is_torn(&report.end));
        self.trace.note(&[63, node as u64, report.records, u64::from(report.suspect)], || {
            format!("{node}: STARTS, {} records in log {at}: {}", report.records, report.end)
        });
        let drive = &mut self.machines[node].drives[at];
        let damaged = drive.damaged || drive.store_damaged;
        i5_nothing_acknowledged_is_lost::check_trusted(damaged, report.suspect, &report.end)?;
        drive.damaged |= report.suspect;
        if self.lacks_replica(node, disk_store) {
            i5_nothing_acknowledged_is_lost::check_replica(damaged, node)?;
            // The damage destroyed the replica's creation record. A replica id is never created
            // twice, so exempt this disk from the liveness checks.
            self.machines[node].drives[at].store_damaged = true;
        }
        self.check_reachability_after_crash((node, at))?;
        self.watch_opened(node, at, disk_store)
    }

    /// Ends a process by a kill or a power cut.
    pub(super) fn end(&mut self, node: usize, end: ProcessEnd, rng: &mut SimRng) {
        let now_ns = self.now_ns();
        let seed = rng.bits();
        let machine = &mut self.machines[node];
        if machine.state == MachineState::Down {
            return;
        }
        let in_checkpoint = machine
            .process
            .as_ref()
            .is_some_and(|process| process.observers.iter().any(Observer::in_checkpoint));
        machine.process = None;
        machine.cut_trigger = None;
        machine.state = MachineState::Down;
        self.trace.note(&[64, node as u64, u64::from(end == ProcessEnd::Cut)], || {
            format!("{node}: {}", if end == ProcessEnd::Cut { "POWER CUT" } else { "KILLED" })
        });
        let machine = &mut self.machines[node];
        for (drive, nth) in machine.drives.iter_mut().zip(0..) {
            // Bring the disk's clock up to the time of the crash.
            drive.disk.advance_to(now_ns);
            drive.disk = match end {
                ProcessEnd::Cut => drive.disk.power_cut(seed ^ nth),
                ProcessEnd::Kill => drive.disk.killed(seed ^ nth),
            };
            self.counters.changes_torn += drive.disk.counts().torn;
        }
        if end == ProcessEnd::Cut {
            machine.clock = SimClock::draw(rng, now_ns);
            self.counters.cuts += 1;
            self.counters.cuts_in_checkpoint += u64::from(in_checkpoint);
        } else {
            self.counters.kills += 1;
        }
        self.settle_stray_writes(node, seed);
        for end_at in self.net.ends_at(node) {
            let within_ns = if end == ProcessEnd::Cut { CUT_DETECT_NS } else { KILL_DETECT_NS };
            self.net.break_from(now_ns, end_at, within_ns);
        }
    }

    /// Handles a power cut during recovery.
    fn cut_while_opening(&mut self, node: usize, seed: u64) {
        let now_ns = self.now_ns();
        let rng = &mut SimRng::new(seed);
        let machine = &mut self.machines[node];
        for drive in &mut machine.drives {
            drive.disk = drive.disk.power_cut(rng.bits());
        }
        machine.clock = SimClock::draw(rng, now_ns);
        let process_no = machine.process_no;
        self.trace.note(&[67, node as u64], || format!("{node}: POWER CUT while it starts"));
        self.counters.cuts += 1;
        self.counters.cuts_in_recovery += 1;
        self.sched.after(rng.within(DOWN_AGAIN_NS), SimEvent::Start(node, process_no));
    }

    /// Pauses a process, which takes no turns until it is resumed.
    pub(super) fn pause(&mut self, node: usize, for_ns: u64) {
        let machine = &mut self.machines[node];
        if machine.state != MachineState::Up {
            return;
        }
        machine.state = MachineState::Paused;
        if let Some(process) = &mut machine.process {
            process.turn_at_ns = None;
            process.turn += 1;
        }
        self.counters.pauses += 1;
        self.counters.pauses_beyond_lease += u64::from(for_ns > self.params.lease_ms * MS);
        let process_no = machine.process_no;
        self.trace
            .note(&[65, node as u64, for_ns], || format!("{node}: PAUSED for {} ms", for_ns / MS));
        self.sched.after(for_ns, SimEvent::Resume(node, process_no));
    }

    pub(super) fn resume(&mut self, node: usize, process_no: u64) {
        let machine = &mut self.machines[node];
        if machine.state == MachineState::Paused && machine.process_no == process_no {
            machine.state = MachineState::Up;
            self.trace.note(&[66, node as u64], || format!("{node}: resumes"));
            self.turn_soon(node);
        }
    }

    /// Flips a bit in a durable log frame of a machine that is down. With `first`, it picks the
    /// first frame, which makes the whole log unreadable.
    pub(super) fn damage_log(&mut self, node: usize, first: bool, rng: &mut SimRng) {
        if self.params.disk.device || self.machines[node].state != MachineState::Down {
            return;
        }
        let at = self.any_drive(rng);
        let drive = &mut self.machines[node].drives[at];
        let Some(durable) = durable_frames(&mut drive.disk) else { return };
        let Some(last) = durable.len().checked_sub(1) else { return };
        let back = rng.within(0..last as u64 + 1) as usize;
        let back = if first { last } else { back };
        let bit = rng.within(0..HEADER_BITS) as usize;
        if drive.disk.flip_bit("wal", durable[last - back] / 4096, bit).is_some() {
            drive.damaged = true;
            self.counters.bit_flips += 1;
        }
    }

    /// Delivers the next arrival at `end` to its node or client.
    pub(super) fn deliver(&mut self, end: crate::net::EndId) -> Result<(), Violation> {
        let Some((network_index, arrival)) = self.net.arrive(end) else { return Ok(()) };
        if network_index >= self.machines.len() {
            return self.client_receives(network_index, end, arrival);
        }
        match self.machines[network_index].state {
            MachineState::Down => {
                // No process is listening.
                self.net.close(self.sched.now_ns(), end);
            }
            MachineState::Up | MachineState::Paused => {
                if let (Arrival::Closed, Some(process)) =
                    (&arrival, &self.machines[network_index].process)
                    && let Some(frontend) = process.frontends.get(&end.conn)
                    && !end.dialled
                {
                    frontend.hang_up(end.conn);
                }
                self.enqueue(network_index, Input::Arrived(end, arrival));
            }
        }
        Ok(())
    }

    pub(super) fn network_conditions(&mut self) -> &mut NetworkConditions {
        self.net.conditions_mut()
    }
}
