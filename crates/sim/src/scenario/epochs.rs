//! Successive and overlapping engines of one volume over the same replicas, on a network with
//! arbitrary delays.
//!
//! The scenario runs the production engine cores, servers, disk stores and catalogue. Time advances
//! only by explicit ticks, disks complete immediately, and there are no reads, so a run explores
//! only the random order of messages. Each message waits until it is picked. Connections are lost
//! with their messages, replicas lose power, and new engines start while old ones still run. Every
//! run therefore has situations that are rare in the cluster scenario, such as divergent log tails
//! and set changes while a member lags.
//!
//! The scenario also does something that no real connection does: it delivers an acknowledgement
//! from a closed stream to the current engine. The runtime normally discards these, so this is
//! needed to exercise the engine's own check.

mod engine;
mod full;
mod missing_write;
mod network;
mod replica;
mod rests;
mod rollback;

use super::engine::{HISTORY, VOLUME};
use crate::{
    counters::Counts,
    invariants::{Violation, i4_acked_means_committed, liveness},
    metadata::{CommandResult, MetadataRequestId, SimMetadata, put_node},
    model::{RecordId, ReferenceLog, WriteId},
    plan::{Plan, Trim},
    rng::SimRng,
    trace::Trace,
};
use engine::{EpochEngine, MemberStream};
use holdfast_io::BufPool;
use holdfast_meta::{Command, DiskSpec, ReplicaMember};
use holdfast_replica::PullId;
use holdfast_types::{BLOCK_BYTES, ClusterId, DiskId, Epoch, NodeId};
use holdfast_wire::Ack;
use replica::Replica;
use std::{collections::BTreeMap, time::Instant};

/// The number of random steps in a run.
const STEPS: std::ops::Range<u64> = 600..1500;
/// The maximum number of engines in a run, excluding the final one.
const ENGINES_MAX: usize = 12;
/// The delivery rounds within which the final engine must bring all replicas in sync.
const QUIESCENCE_ROUNDS: u32 = 400;
/// Size of the volume.
const BLOCKS: u64 = 64;
const POOL_BYTES: usize = 8 << 20;
/// The initial quiescence rounds in which half of the truncations are lost with their connections.
const LOSSES_ROUNDS: u32 = 12;
/// Of this many seeds, one also shrinks a set below its minimum, one repeats its steps with a
/// minimum above one, one rolls replicas back, and one lets a healthy volume rest.
const VARIANTS: u64 = 4;

struct World {
    replicas: Vec<Replica>,
    /// The volume's minimum number of copies.
    minimum: u8,
    engines: Vec<EpochEngine>,
    metadata: SimMetadata,
    questions: u64,
    /// The source replica and connection of each pull, by the pulling replica and pull id.
    pulls: BTreeMap<(usize, PullId), (usize, u64)>,
    conns: u64,
    reference_log: ReferenceLog,
    commit_epoch: Epoch,
    granted: BTreeMap<Epoch, usize>,
    /// Each replica's highest acknowledgement in each epoch, kept for late delivery.
    late: Vec<BTreeMap<Epoch, Ack>>,
    /// What each replica has promised.
    promised: Vec<Epoch>,
    /// A bit mask of the replicas that currently receive no messages.
    held: u32,
    /// The replica whose promises report a damaged log.
    damaged: Option<usize>,
    pool: BufPool,
    base: Instant,
    now_ms: u64,
    rng: SimRng,
    trace: Trace,
    writes: u64,
    counters: Counts,
}

/// Returns the plan of a seed. Each step is one random action with its own seed.
#[must_use]
pub fn plan(seed: u64, trim: &Trim) -> Plan {
    let picks = SimRng::of(seed, "picks").within(STEPS);
    Plan { steps: trim.steps_of(picks, "a pick"), ..Plan::default() }
}

/// Runs one seed with its plan trimmed by `trim`.
pub fn run_seed(seed: u64, trim: &Trim, trace: Trace) -> (Counts, Result<(), Violation>) {
    // The names of random streams are part of the seed, so they never change.
    let mut rng = SimRng::of(seed, "reigns");
    let members = if rng.percent(75) { 3 } else { 5 };
    let new_world = |rng: SimRng, members: usize, minimum: u8| World {
        replicas: Vec::new(),
        minimum,
        engines: Vec::new(),
        metadata: SimMetadata::default(),
        questions: 0,
        pulls: BTreeMap::new(),
        conns: 0,
        reference_log: ReferenceLog::new(BLOCKS),
        commit_epoch: Epoch::ZERO,
        granted: BTreeMap::new(),
        late: vec![BTreeMap::new(); members],
        promised: vec![Epoch::ZERO; members],
        held: 0,
        damaged: None,
        pool: BufPool::new(POOL_BYTES),
        base: Instant::now(),
        now_ms: 1,
        rng,
        trace: trace.clone(),
        writes: 0,
        counters: Counts::default(),
    };
    let mut world = new_world(rng, members, 1);
    let result = world.run(seed, trim, members).and_then(|()| {
        new_world(SimRng::of(seed, "full"), members, 1).recover_on_full_disks(members)?;
        let mut rng = SimRng::of(seed, "minimum");
        match seed % VARIANTS {
            0 => new_world(rng, 3, 2).shrink_under_a_write(),
            1 => {
                let minimum = rng.within(2..members as u64 + 1) as u8;
                new_world(rng, members, minimum).run(seed, trim, members)
            }
            2 => new_world(rng, members, 1).roll_back_replicas(members),
            _ => new_world(rng, members, 1).rest_between_writes(members),
        }?;
        new_world(SimRng::of(seed, "missing"), missing_write::MEMBERS, 1).miss_a_write(seed)
    });
    (world.counters, result)
}

impl World {
    fn run(&mut self, seed: u64, trim: &Trim, members: usize) -> Result<(), Violation> {
        self.bootstrap(members)?;
        self.start_next_epoch()?;
        for (number, _) in plan(seed, trim).steps {
            self.rng = SimRng::nth(seed, "pick", number);
            self.step()?;
        }
        self.rng = SimRng::of(seed, "calm");
        self.quiesce()
    }

    /// Initialises the catalogue, and creates `count` replicas.
    fn bootstrap(&mut self, count: usize) -> Result<(), Violation> {
        self.accepted(&Command::InitCluster { cluster: ClusterId::from_u128(3) });
        let mut members = Vec::new();
        for number in 0..count {
            let seed = self.rng.bits();
            let replica = Replica::new(number, seed, &self.pool, &self.trace)?;
            let (id, disk) = (replica.node, DiskId::from_u128(0x200 + number as u128));
            self.accepted(&put_node(id, format!("node{number}"), String::new()));
            let (path, capacity_bytes) = ("/data".to_owned(), 1 << 30);
            self.accepted(&Command::PutDisk(DiskSpec { id: disk, node: id, path, capacity_bytes }));
            members.push(ReplicaMember { replica: replica.id, node: id, disk, ready: true });
            self.replicas.push(replica);
        }
        let Ok(name) = "volume".parse() else { unreachable!("the name is valid") };
        self.accepted(&Command::create(holdfast_meta::NewVolume {
            id: VOLUME.volume(),
            name,
            size_bytes: BLOCKS * BLOCK_BYTES as u64,
            logical_block_bytes: 4096,
            history: HISTORY,
            members,
            replicas: count as u8,
            min_replicas: self.minimum,
        }));
        Ok(())
    }

    fn ask(&mut self, command: &Command) -> CommandResult {
        self.questions += 1;
        match self.metadata.ask(MetadataRequestId(self.questions), command) {
            Some(answer) => answer,
            None => unreachable!("the group always has a quorum here"),
        }
    }

    fn accepted(&mut self, command: &Command) {
        let answer = self.ask(command);
        assert!(answer.is_ok(), "a valid command was rejected: {answer:?}");
    }

    /// Performs one random action.
    fn step(&mut self) -> Result<(), Violation> {
        let engine_no = self.pick_engine();
        let member = self.rng.within(0..self.replicas.len() as u64) as usize;
        match self.rng.within(0..1000) {
            0..380 => {
                let held = self.held;
                let free = |at: usize| held & 1 << at == 0;
                let member =
                    self.pick_member(engine_no, |at, stream| !stream.to.is_empty() && free(at));
                member.map_or(Ok(()), |member| self.deliver_to_replica(engine_no, member))
            }
            380..760 => {
                let member = self.pick_member(engine_no, |_, stream| !stream.from.is_empty());
                member.map_or(Ok(()), |member| self.deliver_to_engine(engine_no, member))
            }
            760..850 => self.write(engine_no),
            850..885 => self.connect(engine_no, member),
            885..898 => self.disconnect(engine_no, member),
            898..904 => self.lose_power(member),
            904..920 => self.time_passes(),
            920..955 => self.deliver_stale_ack(engine_no, member),
            955..982 => self.answer_proposal(engine_no),
            982..991 => {
                self.held = match self.rng.within(0..10) {
                    0..2 => 0,
                    2..6 => 1 << member,
                    // Hold all replicas but one, so that only that one gets the engine's next
                    // records.
                    _ => ((1 << self.replicas.len()) - 1) & !(1 << member),
                };
                Ok(())
            }
            _ if self.engines.len() < ENGINES_MAX => self.start_next_epoch(),
            _ => Ok(()),
        }
    }

    /// Picks a random member whose stream to the engine satisfies `wanted`.
    fn pick_member(
        &mut self,
        engine_no: usize,
        wanted: impl Fn(usize, &MemberStream) -> bool,
    ) -> Option<usize> {
        let streams = self.engines[engine_no].members.iter().enumerate();
        let fit: Vec<usize> =
            streams.filter(|(at, stream)| wanted(*at, stream)).map(|(member, _)| member).collect();
        match fit.len() as u64 {
            0 => None,
            count => Some(fit[self.rng.within(0..count) as usize]),
        }
    }

    /// Usually picks the newest engine, and otherwise one that may not know yet that it is fenced.
    fn pick_engine(&mut self) -> usize {
        let newest = self.engines.len() - 1;
        match self.rng.percent(80) {
            true => newest,
            false => self.rng.within(0..newest as u64 + 1) as usize,
        }
    }

    /// Checks that a quorum, and the minimum number of replicas, durably hold a write that the engine acknowledges.
    fn check_reply(&self, id: WriteId, epoch: Epoch) -> Result<(), Violation> {
        let record = self.reference_log.record_of(id, epoch).unwrap_or_default();
        let Some(truth) = self.metadata.catalogue().stripe(VOLUME) else {
            unreachable!("the volume is never deleted")
        };
        let nodes = truth.set.members.iter();
        let members: Vec<usize> = nodes
            .filter_map(|member| self.replicas.iter().position(|r| r.node == member.node))
            .collect();
        let holds = |at: &usize| self.reference_log.holds(self.replicas[*at].durable(), record);
        let holders: Vec<usize> = members.iter().copied().filter(holds).collect();
        i4_acked_means_committed::check_acked(
            VOLUME,
            &self.reference_log,
            (id, epoch),
            &holders,
            &members,
        )?;
        // A later engine may have removed members whose acknowledgements this one still counts.
        let holders = match epoch == truth.volume.epoch {
            true => holders,
            false => (0..self.replicas.len()).filter(holds).collect(),
        };
        i4_acked_means_committed::check_copies(VOLUME, id, &holders, self.minimum)
    }

    /// Starts a final engine, and checks that all replicas converge once faults end.
    fn quiesce(&mut self) -> Result<(), Violation> {
        self.start_next_epoch()?;
        let last = self.engines.len() - 1;
        for round in 0..QUIESCENCE_ROUNDS {
            self.time_passes()?;
            self.answer_proposal(last)?;
            for member in 0..self.replicas.len() {
                self.connect(last, member)?;
                if round < LOSSES_ROUNDS && self.rng.percent(50) {
                    self.lose_truncation(last, member)?;
                }
                self.deliver_all(last, member)?;
            }
            if self.is_in_sync(last) {
                return Ok(());
            }
            if self.engines[last].is_over() {
                return Err(liveness::overdue("the last engine has stopped"));
            }
        }
        Err(liveness::overdue(&self.what_is_missing(last)))
    }

    /// Lets time pass, and then lets an engine talk to the metadata group and to these members.
    fn run_round(&mut self, engine_no: usize, members: &[usize]) -> Result<(), Violation> {
        self.time_passes()?;
        self.answer_proposal(engine_no)?;
        for member in members {
            self.connect(engine_no, *member)?;
            self.deliver_all(engine_no, *member)?;
        }
        Ok(())
    }

    /// Delivers the messages between an engine and a member until none is left.
    fn deliver_all(&mut self, engine_no: usize, member: usize) -> Result<(), Violation> {
        while self.engines[engine_no].members[member].has_messages() {
            self.deliver_to_replica(engine_no, member)?;
            self.deliver_to_engine(engine_no, member)?;
        }
        Ok(())
    }

    fn is_in_sync(&self, last: usize) -> bool {
        let committed = self.reference_log.committed();
        let whole = self
            .metadata
            .catalogue()
            .stripe(VOLUME)
            .is_some_and(|volume| volume.set.members.len() == self.replicas.len());
        whole
            && self.engines[last].serves()
            && self.replicas.iter().all(|replica| replica.durable() == committed)
    }

    fn what_is_missing(&self, last: usize) -> String {
        let ends: Vec<RecordId> = self.replicas.iter().map(Replica::durable).collect();
        format!(
            "the last engine is {:?}, committed is {:?}, the logs end at {ends:?}",
            self.engines[last].core.state(),
            self.reference_log.committed()
        )
    }

    fn node_of_engine(number: usize) -> NodeId {
        NodeId::from_u128(0x1000 + number as u128)
    }
}
