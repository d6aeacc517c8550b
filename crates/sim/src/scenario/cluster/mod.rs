//! Whole clusters: the shipping engine cores, replica disk stores with their logs and
//! stores, servers and leases of every node, and the shipping catalogue, on
//! simulated disks, clocks and a simulated network, under everything that
//! operators and bad luck do to them.
//!
//! One queue of events moves all of it. A node's *process* has one or two shipping
//! [`ShardCore`](holdfast_engine::shard::ShardCore)s (`shards`) take their turns, as the runtime's driver does. While it is
//! paused it takes no turns, and what arrives waits. When it is killed all of it is
//! gone but the disks; when its power is cut, a part of the disks too.
//!
//! The files, in the order of a request's way: `client` asks and notes what it saw,
//! `talk` puts that into NBD's bytes;
//! `turn` and `input` are a process's turn; `frontend` serves NBD to clients; `hands` carry out
//! what the shard wants, `post` is what a node keeps for each engine;
//! `outward` and `inward` are the connections that a node makes and takes, `relay` what it passes on; `reconcile` does
//! what the catalogue says. `blow` is what can go wrong, `plan` what will in this run;
//! `care` builds replicas anew, `places` gives it reasons to move them; `resort` has what people decide when too much is lost; `storm`, `weather` and `harm` (disks) are how it does, `operate` carries that out,
//! `scrub` reads and compares replicas, `rot` gives it something to find; `coded` puts messages into
//! bytes and back, `sealed` takes those through TLS; `watch` holds everything against the invariants, `calm` is the end.
//! `snapshots` and `clones` are what an operator does with those, and `snapshot_checks` verifies it.

mod bit_rot;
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
mod packet;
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
use holdfast_types::{ReplicaId, VolumeId};
use machine::Machine;
use network_faults::Outage;
use node_faults::IsolationMode;
use packet::Packet;
use params::ClusterParams;
use plan::PlannedFault;
use std::{collections::BTreeMap, time::Instant};

/// What every process's buffers come from: more than all that can be under way.
const POOL_BYTES: usize = 64 << 20;

/// What happens at some moment, besides what arrives and what disks end.
#[derive(Clone, Debug)]
enum SimEvent {
    /// A process takes a turn, unless another one was arranged since.
    Turn(usize, u64),
    /// A paused process goes on.
    Resume(usize, u64),
    /// A node that is down starts.
    Start(usize, u64),
    /// A question reaches the metadata group.
    Ask(MetadataRequest),
    /// Its answer reaches the process that asked.
    Answer(usize, u64, MetadataRequestId, crate::metadata::CommandResult),
    /// A node learns of the catalogue.
    View(usize),
    /// A client does something.
    Client(usize, u64),
    /// Something goes wrong.
    Fault(PlannedFault),
    /// What a blow has waited for has come.
    Aimed { node: usize, life: u64, seed: u64 },
    /// A node whose engine hears late is heard by nobody any more.
    Desert(IsolationMode),
    /// Those who owe an old engine its lease restart.
    Forget(IsolationMode),
    /// All lose power, one of them a part of its log; this one had lagged.
    Damage { lagging: usize, seed: u64 },
    /// A direction or a node's whole network works again.
    EndOutage(u64),
    /// The metadata group has its quorum again.
    Return,
    /// Repair controllers look at the cluster.
    Look,
    /// The scrubs of a volume take a step.
    Scrub(usize),
    /// Checks what a crash would leave on this node's disks.
    CheckPatches(usize),
    /// The operator continues a snapshot operation.
    Snapshot(snapshots::FollowUp),
    /// A node whose disk has failed is restarted.
    Restart { node: usize, life: u64, seed: u64 },
}

/// A question on its way to the metadata group.
#[derive(Clone, Debug)]
struct MetadataRequest {
    node: usize,
    life: u64,
    id: MetadataRequestId,
    command: holdfast_meta::Command,
}

/// A volume, as the simulation knows it.
struct VolumeFacts {
    id: VolumeId,
    reference_log: ReferenceLog,
    /// If it is encrypted.
    secrets: Option<EncryptionModel>,
    /// The node that was given each epoch.
    granted: BTreeMap<holdfast_types::Epoch, usize>,
    /// The highest epoch under which something was committed.
    ruling: holdfast_types::Epoch,
    clients: History,
    /// Acknowledged writes: each must be committed.
    acked: u64,
    /// Highest size that an operator asked for, in blocks.
    blocks: u64,
    /// What each replica has said.
    held: BTreeMap<drive::ReplicaLocation, ReplicaPromises>,
    replicas: BTreeMap<drive::ReplicaLocation, ReplicaId>,
    /// What is watched of each engine, by node and epoch.
    engines: BTreeMap<(usize, holdfast_types::Epoch), WatchedEngine>,
    /// Where it was attached last.
    home: usize,
    /// The snapshot that it was cloned from.
    origin: Option<holdfast_types::SnapshotId>,
}

impl VolumeFacts {
    fn new(
        id: VolumeId,
        reference_log: ReferenceLog,
        replicas: BTreeMap<drive::ReplicaLocation, ReplicaId>,
        home: usize,
    ) -> Self {
        Self {
            id,
            secrets: None,
            granted: BTreeMap::new(),
            ruling: reference_log.committed().epoch,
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

/// Identifies a call to a shard: its node, the life of its process, and the shard's tag.
type CallId = (usize, u64, holdfast_replica::Tag);

/// A cluster and everything around it.
pub struct World {
    shape: ClusterParams,
    sched: Schedule<SimEvent>,
    net: Network<Packet>,
    machines: Vec<Machine>,
    metadata: SimMetadata,
    questions: u64,
    volumes: Vec<VolumeFacts>,
    clients: Vec<Client>,
    /// Names moments of the clients' histories.
    moment: u64,
    last_write: u64,
    base: Instant,
    pool: BufPool,
    /// Messages pass as bytes.
    codec: Option<codec::Codec>,
    /// What did not pass.
    garbled: Option<Violation>,
    repair: repair::RepairState,
    scrubs: scrub::Scrubs,
    operator: snapshots::SnapshotOperator,
    backups: disaster_recovery::Backups,
    trace: Trace,
    storming: bool,
    /// When others gave back the space that they had taken, after the faults.
    space_returned_ns: Option<u64>,
    outage_counter: u64,
    outages: BTreeMap<u64, Outage>,
    /// Turns in all: bounds a run that never ends.
    turns: u64,
    /// What happened.
    pub counters: Counts,
}

/// How much of their disks clusters have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskCapacity {
    /// All of them, but for a few seeds.
    Drawn,
    /// Less than their volumes take.
    Little,
}

/// What a seed's run is made of: blows.
#[must_use]
pub fn plan(seed: u64, room: DiskCapacity, trim: &Trim) -> Plan {
    let shape = ClusterParams::of(seed, room, trim);
    let text = |planned: &PlannedFault| {
        (planned.number, format!("{:?} at {} ms", planned.fault, planned.at_ns / params::MS))
    };
    Plan {
        steps: plan::draw(seed, &shape, trim).iter().map(text).collect(),
        until: shape.fault_phase_ns / params::MS,
        volumes: shape.volumes,
        clients: shape.clients,
    }
}

/// Runs one seed, but for what `trim` leaves out.
pub fn run_seed(
    seed: u64,
    room: DiskCapacity,
    trim: &Trim,
    trace: Trace,
) -> (Counts, Result<(), Violation>) {
    run(World::new(seed, room, trim, trace), World::live)
}

/// The same while scrubs go on, and with blocks that rot in the end.
pub fn run_scrubbed(seed: u64, trim: &Trim, trace: Trace) -> (Counts, Result<(), Violation>) {
    run(World::new(seed, DiskCapacity::Drawn, trim, trace), |world| {
        world.scrubs.enabled = true;
        (0..world.volumes.len()).try_for_each(|index| world.scrub(index))?;
        world.live()?;
        world.rot_and_scrub()
    })
}

fn run(
    world: Result<World, Violation>,
    life: fn(&mut World) -> Result<(), Violation>,
) -> (Counts, Result<(), Violation>) {
    let mut world = match world {
        Ok(world) => world,
        Err(violation) => return (Counts::default(), Err(violation)),
    };
    let result = life(&mut world).and_then(|()| world.check_replicas());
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

    fn volume_of(&self, id: VolumeId) -> Option<usize> {
        self.volumes.iter().position(|volume| volume.id == id)
    }
}
