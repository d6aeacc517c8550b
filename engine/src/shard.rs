//! The shard as a state machine without I/O. It owns the replicas on the shard's disks, the server
//! for other nodes' engines, the engines of locally attached volumes, and their leases.
//!
//! The caller feeds [`ShardCore`] disk completions, messages, requests and the time. A
//! [turn](ShardCore::turn) then processes them until no work remains. The core uses no clock,
//! thread, socket or file, and performs all I/O through the [`ShardIo`] trait. The
//! [runtime](crate::runtime) and the simulator each implement that trait, so both run the same
//! logic in the same order (`docs/adr/0018-one-shard-core.md`).
//!
//! A `DiskStore` holds the replicas on one disk, which a `DiskIndex` identifies. Each
//! `AttachedVolume` has an engine and a `RequestQueue`, and the `RunQueue` lists the volumes that
//! have pending work.

mod attach;
mod attached_volume;
mod attached_volumes;
mod commands;
mod disk_stores;
mod disk_table;
mod inbound;
mod leases;
mod membership;
mod read_zones;
mod replicas;
mod request_queue;
mod run_queue;
mod sets;
mod shard_io;
mod snapshots;
mod stream;
#[cfg(test)]
mod tests;
mod tick;
mod timers;
mod turn;

pub use attach::{AttachVolume, MemberSpec, ReplicaList};
pub use attached_volumes::ATTACHED_VOLUMES_MAX;
pub use disk_table::DiskIndex;
pub use inbound::ServerInput;
pub use leases::PEER_SILENT_MS;
pub use read_zones::ReadZones;
pub use request_queue::RequestQueue;
pub use run_queue::{AttachedVolumeNo, RunQueue};
pub use sets::SetAnswer;
pub use shard_io::{NoopObserver, ShardIo, ShardObserver};
pub use stream::InvalidReply;
pub use turn::TurnEnd;

use crate::{
    core::{EngineCommand, EngineMemory},
    lease::LeaseHolder,
};
use attached_volume::{EngineResources, Reach};
use attached_volumes::AttachedVolumes;
use disk_table::DiskTable;
use holdfast_io::{BufPool, IoQueue};
use holdfast_replica::{
    self as replica, DiskStore, PullReport, ReplicaServer, ServerOutput, SharedGranter,
};
use holdfast_types::{NodeId, StripeId};
use inbound::ServerConnections;
use std::{collections::BTreeSet, rc::Rc, time::Instant};

/// The time of a turn. It must be read after the turn's input was received.
#[derive(Clone, Copy, Debug)]
pub struct TurnTime {
    /// The monotonic time, used for deadlines.
    pub instant: Instant,
    /// The boot clock in milliseconds, used for leases.
    pub boot_ms: u64,
}

/// The configuration of a shard.
#[derive(Clone)]
pub struct ShardConfig {
    /// The node that the shard belongs to.
    pub node: NodeId,
    /// Length of the leases that this node grants, in milliseconds.
    pub lease_ms: u64,
    /// The time in milliseconds after which an engine proposes to remove a member that is not
    /// streaming from the replica set.
    pub shrink_after_ms: u64,
    /// The pool for I/O buffers.
    pub pool: BufPool,
    /// The number of the node's other shards.
    pub siblings: usize,
    /// The lease granter that the node's shards share.
    pub granter: SharedGranter,
}

/// The state of one shard: its disk stores, replica server, engines and leases.
pub struct ShardCore {
    node: NodeId,
    lease_ms: u64,
    shrink_after_ms: u64,
    pool: BufPool,
    siblings: usize,
    run_queue: Rc<RunQueue>,
    disks: DiskTable,
    /// Whether [`Self::allow_redirects`] has been called.
    allows_redirects: bool,
    /// Whether [`Self::distrust_origins`] has been called.
    distrusts_origins: bool,
    /// Whether [`Self::allow_fragments`] has been called.
    allows_fragments: bool,
    memory: EngineMemory,
    attached_volumes: AttachedVolumes,
    /// Serves other nodes' requests to the local replicas.
    server: ReplicaServer,
    /// The leases that this node's engines hold from other nodes.
    leases: LeaseHolder,
    inbound: ServerConnections,
    last_call: u64,
    ticks: u32,
    pauses: tick::Pauses,
    /// The work that calls and completions have left for the disk stores since the last turn.
    touched: turn::PendingWork,
    timers: timers::EngineTimers,
    buffers: ScratchBuffers,
}

/// Vectors that are reused across turns to avoid allocation.
#[derive(Default)]
struct ScratchBuffers {
    events: Vec<replica::Event>,
    outputs: Vec<ServerOutput>,
    commands: Vec<EngineCommand>,
    queue: IoQueue,
}

impl ShardCore {
    /// Creates a shard without disks.
    #[must_use]
    pub fn new(config: ShardConfig) -> Self {
        let ShardConfig { node, lease_ms, shrink_after_ms, pool, siblings, granter } = config;
        Self {
            node,
            lease_ms,
            shrink_after_ms,
            pool,
            siblings,
            run_queue: Rc::default(),
            disks: DiskTable::default(),
            allows_redirects: false,
            distrusts_origins: false,
            allows_fragments: false,
            memory: EngineMemory::default(),
            attached_volumes: AttachedVolumes::default(),
            server: ReplicaServer::new(node, granter),
            leases: LeaseHolder::new(),
            inbound: ServerConnections::default(),
            last_call: 0,
            ticks: 0,
            pauses: tick::Pauses::default(),
            touched: turn::PendingWork::Nothing,
            timers: timers::EngineTimers::default(),
            buffers: ScratchBuffers::default(),
        }
    }

    /// Limits the memory of the engines that start from now on, and of this shard's catch-ups.
    pub fn limit_memory(&mut self, engines: EngineMemory, catch_up_bytes: u64) {
        self.server.limit_replies(engines.replies.clone());
        self.memory = engines;
        self.server.limit_catch_ups(catch_up_bytes);
    }

    /// Returns the run queue, which signals when a turn is due.
    #[must_use]
    pub fn run_queue(&self) -> &Rc<RunQueue> {
        &self.run_queue
    }

    /// Returns the disk stores with their disk indexes.
    pub fn disk_stores(&self) -> impl Iterator<Item = (DiskIndex, &DiskStore)> {
        self.disks.iter()
    }

    /// Returns the disk store at a disk index.
    #[must_use]
    pub fn disk_store(&self, disk_index: DiskIndex) -> Option<&DiskStore> {
        self.disks.get(disk_index)
    }

    /// Consumes the shard and returns its disk stores.
    #[must_use]
    pub fn into_disk_stores(mut self) -> Vec<(DiskIndex, DiskStore)> {
        let indexes: Vec<DiskIndex> =
            self.disk_stores().map(|(disk_index, _)| disk_index).collect();
        indexes
            .into_iter()
            .filter_map(|disk_index| Some((disk_index, self.disks.take(disk_index)?)))
            .collect()
    }

    /// Returns the volumes whose engine has run since the previous call. Only measurements depend
    /// on this.
    pub fn take_recently_active(&mut self) -> BTreeSet<AttachedVolumeNo> {
        self.attached_volumes.take_recently_active()
    }

    /// Lists the local replicas that are catching up.
    #[must_use]
    pub fn pulls(&self) -> Vec<PullReport> {
        self.server.pulls()
    }

    /// Returns the volumes whose local replica may have lost a promise. No lease is extended until
    /// [`Self::floor_leases`] has been called for them.
    #[must_use]
    pub fn unfloored(&self) -> Vec<StripeId> {
        self.server.unfloored()
    }

    fn reach(&self) -> Reach {
        let disks = || self.disk_stores().map(|(_, disk_store)| disk_store.disk_id()).collect();
        Reach { node: self.node, disks: (self.siblings > 0).then(disks) }
    }

    fn engine_resources(&self) -> EngineResources {
        EngineResources {
            reach: self.reach(),
            shrink_after_ms: self.shrink_after_ms,
            pool: self.pool.clone(),
            run_queue: self.run_queue.clone(),
        }
    }

    /// Schedules a turn to process the effects of a call made to a disk store between turns.
    fn touch(&mut self) {
        self.touched = turn::PendingWork::More;
        self.run_queue.wake();
    }
}
