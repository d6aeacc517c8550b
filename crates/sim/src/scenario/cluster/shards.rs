//! The shards of a simulated process. Like the runtime's handle, [`Shards`] routes each call to the
//! shard that owns its disk or engine.
//!
//! Each shard numbers its own engines, calls and pulls. The rest of the simulator sees these
//! numbers with the shard's index in their top bit, so a process has at most two shards.

use super::{World, machine::Process, params::MS};
use crate::{invariants::Violation, rng::SimRng};
use holdfast_engine::{
    core::{EngineCore, EngineMemory, MemberId, QosConfig, SnapshotAction, SnapshotError},
    lease::{LeaseUpdate, RENEWALS_PER_LEASE},
    runtime::ReplicaError,
    shard::{
        AttachedVolumeNo, DiskIndex, MemberSpec, ReplicaList, RequestQueue, ServerInput,
        ShardConfig, ShardCore, TurnTime,
    },
};
use holdfast_replica::{ConnId, DiskStore, MemoryShare, PullId, PullReport, Tag};
use holdfast_types::{BlockNo, DiskId, Epoch, ReplicaId, StripeId};
use holdfast_wire::FromReplica;
use std::{collections::BTreeMap, ops::Range, rc::Rc, sync::Arc, time::Instant};

/// How long one shard stalls while the other runs: often for longer than a lease.
const STALL_NS: Range<u64> = MS..2500 * MS;
/// The percentage of engines that start on the shard without their local replica, as after a move
/// between disks.
const OTHER_SHARD_PERCENT: u32 = 40;
/// The percentage of lease updates that are lost, as when a shard's queue is full.
const UPDATES_LOST_PERCENT: u32 = 3;

/// A number that is unique only within a shard.
pub(super) trait ShardLocal: Sized {
    /// Makes the number unique in the process.
    fn of_shard(self, shard: usize) -> Self;
    /// The reverse of [`Self::of_shard`].
    fn split(self) -> (usize, Self);
}

macro_rules! shard_local {
    ($($name:ident: $bits:ty),*) => {$(
        impl ShardLocal for $name {
            fn of_shard(self, shard: usize) -> Self {
                Self(self.0 | (shard as $bits).rotate_right(1))
            }

            fn split(self) -> (usize, Self) {
                (usize::from(self.0.leading_ones() > 0), Self(self.0 << 1 >> 1))
            }
        }
    )*};
}

shard_local!(AttachedVolumeNo: u16, Tag: u64, PullId: u64);

/// Forwards methods of [`ShardCore`] to the shard of the engine that they name.
macro_rules! of_engine {
    ($($name:ident(&$($mut:ident)?; $($arg:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        pub(super) fn $name(&$($mut)? self, no: AttachedVolumeNo, $($arg: $type),*) $(-> $result)? {
            let (shard, no) = no.split();
            self.cores[shard].$name(no, $($arg),*)
        }
    )*};
}

/// The shards of a process. Its disks are assigned to them round-robin.
pub(super) struct Shards {
    pub(super) cores: Vec<ShardCore>,
    /// The shard of each inbound connection.
    conns: BTreeMap<ConnId, usize>,
    /// The lease updates that the second shard has not applied yet.
    updates: Vec<Arc<LeaseUpdate>>,
    renew_own_at_ns: u64,
    /// A shard that takes no turns, and until when.
    stall: Option<(usize, u64)>,
}

impl Shards {
    pub(super) fn new(config: &ShardConfig, disk_stores: Vec<DiskStore>, now_ms: u64) -> Self {
        let count = config.siblings + 1;
        assert!(count <= 2, "volume numbers have only one bit for the shard");
        let mut cores: Vec<_> = (0..count).map(|_| ShardCore::new(config.clone())).collect();
        for (drive, disk_store) in disk_stores.into_iter().enumerate() {
            cores[drive % count].add_disk(disk_store, now_ms);
        }
        Self { cores, conns: BTreeMap::new(), updates: Vec::new(), renew_own_at_ns: 0, stall: None }
    }

    /// Leaves no memory for the holders that wait for it.
    pub(super) fn withhold_memory(&mut self) {
        let (replies, uncommitted) = (MemoryShare::new(0), MemoryShare::new(0));
        let memory = EngineMemory { replies, uncommitted, ..EngineMemory::default() };
        self.cores.iter_mut().for_each(|core| core.limit_memory(memory.clone(), u64::MAX));
    }

    /// Returns the shard of a machine's drive, and the drive's index there.
    pub(super) fn of_drive(&self, drive: usize) -> (usize, DiskIndex) {
        (drive % self.cores.len(), DiskIndex(drive / self.cores.len()))
    }

    pub(super) fn is_stalled(&self, shard: usize, now_ns: u64) -> bool {
        self.stall.is_some_and(|(stalled, until_ns)| stalled == shard && now_ns < until_ns)
    }

    /// Returns the earliest deadline of the shards that are not stalled.
    pub(super) fn next_deadline(&self, now: TurnTime, now_ns: u64) -> Option<Instant> {
        let running = self.cores.iter().enumerate().filter(|(at, _)| !self.is_stalled(*at, now_ns));
        running.filter_map(|(_, core)| core.next_deadline(now)).min()
    }

    pub(super) fn disk_stores(&self) -> impl Iterator<Item = (DiskIndex, &DiskStore)> {
        self.cores.iter().flat_map(ShardCore::disk_stores)
    }

    /// Returns the disk stores with the indexes of their drives.
    pub(super) fn into_disk_stores(self) -> impl Iterator<Item = (usize, DiskStore)> {
        let count = self.cores.len();
        self.cores.into_iter().enumerate().flat_map(move |(shard, core)| {
            let stores = core.into_disk_stores().into_iter();
            stores.map(move |(disk_index, store)| (disk_index.0 * count + shard, store))
        })
    }

    pub(super) fn pulls(&self) -> Vec<PullReport> {
        self.cores.iter().flat_map(ShardCore::pulls).collect()
    }

    /// Returns the shard that renews and grants leases.
    pub(super) fn first(&mut self) -> &mut ShardCore {
        &mut self.cores[0]
    }

    fn owner(&self, disk: DiskId) -> Option<usize> {
        self.cores.iter().position(|core| core.disk_stores().any(|(_, it)| it.disk_id() == disk))
    }

    pub(super) fn of_disk(&mut self, disk: DiskId) -> &mut ShardCore {
        let shard = self.owner(disk).unwrap_or(0);
        &mut self.cores[shard]
    }

    /// Makes a call to a disk whose result is awaited by its tag.
    pub(super) fn call(
        &mut self,
        disk: DiskId,
        call: impl FnOnce(&mut ShardCore) -> Result<Tag, ReplicaError>,
    ) -> Result<Tag, ReplicaError> {
        let shard = self.owner(disk).unwrap_or(0);
        call(&mut self.cores[shard]).map(|tag| tag.of_shard(shard))
    }

    /// Gives an inbound connection to the shard that holds its replica.
    pub(super) fn accept(
        &mut self,
        conn: ConnId,
        stripe: StripeId,
        replica: ReplicaId,
    ) -> &mut ShardCore {
        let shard = self.cores.iter().position(|core| core.holds(stripe, replica)).unwrap_or(0);
        self.conns.insert(conn, shard);
        &mut self.cores[shard]
    }

    pub(super) fn arrived(&mut self, mut arrival: ServerInput) {
        let shard = match &mut arrival {
            ServerInput::Message(conn, _)
            | ServerInput::Question(conn, _)
            | ServerInput::Unsent(conn, _)
            | ServerInput::Closed(conn) => self.conns[conn],
            ServerInput::SourceUp(pull)
            | ServerInput::Answer(pull, _)
            | ServerInput::SourceDown(pull, _) => {
                let shard;
                (shard, *pull) = pull.split();
                shard
            }
        };
        self.cores[shard].arrived(arrival);
    }

    /// Chooses the shard for a new engine whose local replica, if any, is on `disk`.
    pub(super) fn choose(&self, disk: Option<DiskId>, rng: &mut SimRng) -> usize {
        match self.cores.len() {
            1 => 0,
            _ => {
                disk.and_then(|it| self.owner(it)).unwrap_or(0)
                    ^ usize::from(rng.percent(OTHER_SHARD_PERCENT))
            }
        }
    }

    pub(super) fn attached_volume_of(&self, stripe: StripeId) -> Option<AttachedVolumeNo> {
        let mut cores = self.cores.iter().enumerate();
        cores.find_map(|(shard, core)| Some(core.attached_volume_of(stripe)?.of_shard(shard)))
    }

    pub(super) fn snapshot_action(
        &mut self,
        stripe: StripeId,
        epoch: Epoch,
        action: SnapshotAction,
    ) -> Result<Tag, SnapshotError> {
        let (shard, _) = self.attached_volume_of(stripe).ok_or(SnapshotError::NoEngine)?.split();
        self.cores[shard].snapshot_action(stripe, epoch, action).map(|tag| tag.of_shard(shard))
    }

    of_engine! {
        engine(&;) -> Option<&EngineCore>;
        is_serving(&;) -> bool;
        progress(&;) -> Option<holdfast_types::ProgressReport>;
        member(&; member: MemberId) -> Option<MemberSpec>;
        remotes(&;) -> impl Iterator<Item = (MemberId, MemberSpec)>;
        request_queue(&;) -> Option<&Rc<RequestQueue>>;
        deliver_member_message(&mut; member: MemberId, message: FromReplica)
            -> Result<(), holdfast_engine::shard::InvalidReply>;
        detach(&mut; deadline: Instant);
        member_down(&mut; member: MemberId);
        member_up(&mut; member: MemberId, now_ms: u64);
        repair(&mut; block: BlockNo);
        resize(&mut; blocks: u64);
        retire(&mut;);
        set_qos(&mut; config: QosConfig);
        set_read_zones(&mut; zones: holdfast_engine::shard::ReadZones);
        set_replicas(&mut; replicas: &ReplicaList) -> Vec<(MemberId, MemberSpec)>;
    }
}

impl World {
    /// Stops one shard of a process for a while, if the process has another shard that keeps
    /// running.
    pub(super) fn stall_shard(&mut self, node: usize, rng: &mut SimRng) {
        let now_ns = self.now_ns();
        let Some(process) = &mut self.machines[node].process else { return };
        if process.core.cores.len() > 1 {
            let (shard, for_ns) = (usize::from(rng.percent(70)), rng.within(STALL_NS));
            process.core.stall = Some((shard, now_ns + for_ns));
            self.counters.shard_stalls += 1;
            self.trace.note(&[69, node as u64, shard as u64, for_ns], || {
                format!("{node}: shard {shard} STALLS for {} ms", for_ns / MS)
            });
        }
    }

    /// Renews the lease that a node with several shards holds from itself.
    pub(super) fn renew_own_lease(
        &mut self,
        node: usize,
        process: &mut Process,
    ) -> Result<(), Violation> {
        let (shards, now_ns) = (&mut process.core, self.now_ns());
        if shards.cores.len() == 1
            || shards.is_stalled(0, now_ns)
            || now_ns < shards.renew_own_at_ns
        {
            return Ok(());
        }
        shards.renew_own_at_ns = now_ns + self.params.lease_ms * MS / RENEWALS_PER_LEASE;
        let now_ms = self.time_at(node).boot_ms;
        let update =
            self.with_core(node, process, 0, |core, io| core.renew_own_lease(now_ms, io))?;
        self.broadcast_lease(node, process, update);
        Ok(())
    }

    /// Queues a grant for the second shard.
    pub(super) fn broadcast_lease(
        &mut self,
        node: usize,
        process: &mut Process,
        update: Option<Arc<LeaseUpdate>>,
    ) {
        let rng = &mut self.machines[node].rng;
        let arrives = |_: &_| !(self.in_fault_phase && rng.percent(UPDATES_LOST_PERCENT));
        process.core.updates.extend(update.filter(arrives));
    }

    /// Lets the second shard apply the queued grants, unless it is stalled.
    pub(super) fn follow_leases(
        &mut self,
        node: usize,
        process: &mut Process,
    ) -> Result<(), Violation> {
        if process.core.is_stalled(1, self.now_ns()) {
            return Ok(());
        }
        for update in std::mem::take(&mut process.core.updates) {
            self.with_core(node, process, 1, |core, io| core.follow_lease(&update, io))?;
            process.needs_turn = true;
        }
        Ok(())
    }
}
