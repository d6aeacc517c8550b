//! Whole clusters under faults and operator actions. The production engines, disk stores, replica
//! servers, leases and catalogue run on simulated disks and clocks and a simulated network.
//!
//! One event queue drives everything. A node's *process* runs the turns of one or two production
//! [`ShardCore`](holdfast_engine::shard::ShardCore)s (`shards`), as the runtime's driver does. A
//! paused process takes no turns, and its input waits. A kill destroys everything but the disks,
//! and a power cut can also lose their volatile writes.
//!
//! The main modules are:
//!
//! - `client` issues requests and records their results, and `nbd_client` encodes them.
//! - `turn` and `input` run a process's turn, and `frontend` serves NBD.
//! - `shard_io` performs a shard's I/O, and `engine_host` holds a node's state for each engine.
//! - `outbound` and `inbound` manage connections, and `relay` forwards client requests.
//! - `codec` encodes and decodes messages, and `tls` encrypts them.
//! - `reconcile` brings a node to the state in the catalogue.
//! - `fault` lists the kinds of faults, and `plan` draws those of a run.
//! - `node_faults`, `network_faults` and `disk_faults` inject them.
//! - `lifecycle` starts, pauses and ends processes.
//! - `repair` rebuilds replicas, and `placement` gives it reasons to move them.
//! - `disaster_recovery` holds an operator's responses to permanent losses.
//! - `scrub` compares replicas, and `bit_rot` corrupts them.
//! - `snapshots` and `clones` are operator workloads, which `snapshot_checks` verifies.
//! - `checker` checks the invariants during a run, and `quiescence` checks its end.
//! - [`calm`] runs a cluster without faults, and [`capped`] and [`paced`] overload its disks.

mod bit_rot;
pub mod calm;
pub mod capped;
mod checker;
mod client;
mod clones;
mod codec;
mod disaster_recovery;
mod disk_faults;
mod drive;
mod engine_host;
mod fault;
mod frontend;
mod inbound;
mod input;
mod lease_restart;
mod lifecycle;
mod machine;
mod nbd_client;
mod network_faults;
mod node_faults;
mod outbound;
pub mod paced;
mod packet;
mod page_checks;
mod params;
mod patch_checks;
mod placement;
mod plan;
mod proposals;
mod quiescence;
mod reconcile;
mod rejoin;
mod relay;
mod repair;
mod retire;
mod scrub;
mod shard_io;
mod shards;
mod snapshot_checks;
mod snapshots;
mod tls;
mod trace_format;
mod turn;

use crate::{
    counters::Counts,
    history::History,
    invariants::Violation,
    metadata::{MetadataRequestId, SimMetadata},
    model::{EncryptionModel, ReferenceLog, WriteId},
    net::Network,
    plan::{Plan, Trim},
    sched::Schedule,
    trace::Trace,
};
use checker::{ReplicaPromises, WatchedEngine};
use client::Client;
use holdfast_io::BufPool;
use holdfast_types::{ReplicaId, StripeId};
use machine::Machine;
use network_faults::Outage;
use node_faults::IsolationMode;
use packet::Packet;
use params::ClusterParams;
use plan::PlannedFault;
use std::{collections::BTreeMap, time::Instant};

/// The size of the buffer pool that all processes share. It exceeds all data that can be in flight.
const POOL_BYTES: usize = 64 << 20;

/// A scheduled event, other than a network arrival or a disk completion.
#[derive(Clone, Debug)]
enum SimEvent {
    /// A process takes a turn, unless another one was arranged since.
    Turn(usize, u64),
    /// A paused process resumes.
    Resume(usize, u64),
    /// A node that is down starts.
    Start(usize, u64),
    /// A request reaches the metadata group.
    Ask(MetadataRequest),
    /// The metadata group's reply reaches the requesting process.
    Answer(usize, u64, MetadataRequestId, crate::metadata::CommandResult),
    /// A catalogue update reaches a node.
    View(usize),
    /// A client takes a turn.
    Client(usize, u64),
    /// A planned fault is injected.
    Fault(PlannedFault),
    /// A targeted power cut happens.
    TargetedCut { node: usize, process_no: u64, seed: u64 },
    /// The isolation of an old engine's node enters its next phase.
    Isolate(IsolationMode),
    /// The nodes that granted an old engine's lease restart.
    Forget(IsolationMode),
    /// All nodes lose power while node `lagging` is behind, and another node's log is damaged.
    Damage { lagging: usize, seed: u64 },
    /// A network outage ends.
    EndOutage(u64),
    /// The metadata group has its quorum again.
    Return,
    /// The repair controllers run a pass.
    RepairPass,
    /// The scrubs of a volume take a step.
    Scrub(usize),
    /// Checks what a crash would leave on this node's disks.
    CheckPatches(usize),
    /// The operator continues a snapshot operation.
    Snapshot(snapshots::FollowUp),
    /// A node whose disk has failed is restarted.
    Restart { node: usize, process_no: u64, seed: u64 },
}

/// A request in transit to the metadata group.
#[derive(Clone, Debug)]
struct MetadataRequest {
    node: usize,
    process_no: u64,
    id: MetadataRequestId,
    command: holdfast_meta::Command,
}

/// A volume, as the simulation knows it.
struct VolumeFacts {
    id: StripeId,
    reference_log: ReferenceLog,
    /// The encryption model, if the volume is encrypted.
    secrets: Option<EncryptionModel>,
    /// The node that was given each epoch.
    granted: BTreeMap<holdfast_types::Epoch, usize>,
    /// The highest epoch under which something was committed.
    commit_epoch: holdfast_types::Epoch,
    clients: History,
    /// The number of acknowledged writes.
    acked: u64,
    /// Highest size that an operator asked for, in blocks.
    blocks: u64,
    /// The guarantees that each replica has given.
    held: BTreeMap<drive::ReplicaLocation, ReplicaPromises>,
    replicas: BTreeMap<drive::ReplicaLocation, ReplicaId>,
    /// The checker's state for each engine, by node and epoch.
    engines: BTreeMap<(usize, holdfast_types::Epoch), WatchedEngine>,
    /// The node to which the volume was last attached.
    home: usize,
    /// The snapshot that the volume was cloned from.
    origin: Option<holdfast_types::SnapshotId>,
}

impl VolumeFacts {
    fn new(
        id: StripeId,
        reference_log: ReferenceLog,
        replicas: BTreeMap<drive::ReplicaLocation, ReplicaId>,
        home: usize,
    ) -> Self {
        Self {
            id,
            secrets: None,
            granted: BTreeMap::new(),
            commit_epoch: reference_log.committed().epoch,
            clients: History::default(),
            acked: 0,
            blocks: reference_log.blocks().len() as u64,
            held: replicas.keys().map(|site| (*site, ReplicaPromises::default())).collect(),
            reference_log,
            replicas,
            engines: BTreeMap::new(),
            home,
            origin: None,
        }
    }
}

/// Identifies a call to a shard: its node, the number of its process, and the shard's tag.
type CallId = (usize, u64, holdfast_replica::Tag);

/// A cluster and everything around it.
pub struct World {
    params: ClusterParams,
    sched: Schedule<SimEvent>,
    net: Network<Packet>,
    machines: Vec<Machine>,
    metadata: SimMetadata,
    questions: u64,
    volumes: Vec<VolumeFacts>,
    clients: Vec<Client>,
    /// The bytes that each write of a client covers.
    written: BTreeMap<WriteId, std::ops::Range<u64>>,
    /// The logical clock of the client histories.
    moment: u64,
    last_write: u64,
    base: Instant,
    pool: BufPool,
    /// The codec, if this run serialises its messages.
    codec: Option<codec::Codec>,
    /// A violation that could not be returned where it was found. It ends the run after the current
    /// step.
    pending_violation: Option<Violation>,
    repair: repair::RepairState,
    scrubs: scrub::Scrubs,
    operator: snapshots::SnapshotOperator,
    backups: disaster_recovery::Backups,
    trace: Trace,
    in_fault_phase: bool,
    /// The time at which other users freed their disk space, after the faults.
    space_returned_ns: Option<u64>,
    outage_counter: u64,
    outages: BTreeMap<u64, Outage>,
    /// The total number of turns, which is limited to detect a livelock.
    turns: u64,
    /// The run's event counters.
    pub counters: Counts,
}

/// How much disk space is available to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskCapacity {
    /// The whole disks, except in a few seeds.
    Drawn,
    /// The disks have less space than the volumes need.
    Little,
    /// Each node has one drive, whose two parts share its capacity.
    Divided,
}

/// Returns the plan of a seed. Each step is a fault.
#[must_use]
pub fn plan(seed: u64, disk_capacity: DiskCapacity, trim: &Trim) -> Plan {
    let params = ClusterParams::of(seed, disk_capacity, trim);
    let text = |planned: &PlannedFault| {
        (planned.number, format!("{:?} at {} ms", planned.fault, planned.at_ns / params::MS))
    };
    Plan {
        steps: plan::draw(seed, &params, trim).iter().map(text).collect(),
        until: params.fault_phase_ns / params::MS,
        volumes: params.volumes,
        clients: params.clients,
    }
}

/// Runs one seed with its plan trimmed by `trim`.
pub fn run_seed(
    seed: u64,
    disk_capacity: DiskCapacity,
    trim: &Trim,
    trace: Trace,
) -> (Counts, Result<(), Violation>) {
    run(World::new(seed, disk_capacity, trim, trace), World::run)
}

/// Runs one seed with continuous scrubs, and injects bit rot at the end.
pub fn run_scrubbed(seed: u64, trim: &Trim, trace: Trace) -> (Counts, Result<(), Violation>) {
    run(World::new(seed, DiskCapacity::Drawn, trim, trace), |world| {
        world.scrubs.enabled = true;
        (0..world.volumes.len()).try_for_each(|index| world.scrub(index))?;
        world.run()?;
        world.rot_and_scrub()?;
        world.finish_moves()
    })
}

fn run(
    world: Result<World, Violation>,
    body: impl FnOnce(&mut World) -> Result<(), Violation>,
) -> (Counts, Result<(), Violation>) {
    let mut world = match world {
        Ok(world) => world,
        Err(violation) => return (Counts::default(), Err(violation)),
    };
    let result = body(&mut world).and_then(|()| world.check_replicas());
    (world.totals(), result)
}

impl World {
    fn now_ns(&self) -> u64 {
        self.sched.now_ns()
    }

    fn next_write(&mut self) -> WriteId {
        self.last_write += 1;
        WriteId(self.last_write)
    }

    fn next_moment(&mut self) -> u64 {
        self.moment += 1;
        self.moment
    }

    fn volume_of(&self, id: StripeId) -> Option<usize> {
        self.volumes.iter().position(|volume| volume.id == id)
    }
}
