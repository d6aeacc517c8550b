//! An attached volume: its engine, its request queue and the routes to its replicas.

use super::{
    AttachVolume, AttachedVolumeNo, DiskIndex, InvalidReply, MemberSpec, ReplicaList,
    ShardObserver, TurnTime, disk_table::DiskTable, request_queue::RequestQueue,
    run_queue::RunQueue, stream::MemberStream,
};
use crate::cipher::Salt;
use crate::core::{
    Attach, CatchUp, Colocated, EngineConfig, EngineCore, EngineEvent, MEMBERS_MAX, MemberId,
    MemberSet, ReplicaTarget, StateName,
};
use crate::lease::LeaseHolder;
use holdfast_io::BufPool;
use holdfast_replica::ReplicaServer;
use holdfast_types::{
    DiskId, Epoch, Generation, NodeId, ReplicaId,
    mutant::{Mutant, active},
};
use holdfast_wire::{
    Credits, FromReplica, Refusal,
    catchup::{self, CatchUpSource},
};
use std::{cell::Cell, collections::BTreeSet, rc::Rc};

/// The route to a replica.
pub(super) enum Route {
    /// The replica belongs to this shard and is reached by function calls. The disk index is set
    /// once the replica has been found.
    Here(Option<DiskIndex>),
    /// The replica is on another node or shard, and has no open stream.
    Closed,
    Open(MemberStream),
    /// The replica was removed from the volume.
    Gone,
}

/// Decides which replicas a shard's engines reach by calls. They reach all others by streams.
pub(super) struct Reach {
    pub(super) node: NodeId,
    /// The shard's disks. `None` means that the node has only this shard, which owns all current
    /// and future disks.
    pub(super) disks: Option<Vec<DiskId>>,
}

impl Reach {
    pub(super) fn is_here(&self, spec: &MemberSpec) -> bool {
        spec.node == self.node && self.disks.as_ref().is_none_or(|disks| disks.contains(&spec.disk))
    }
}

/// A replica of the volume and the route to it.
pub(super) struct AttachedVolumeMember {
    pub(super) spec: MemberSpec,
    pub(super) route: Route,
}

/// The shard's state for one attached volume.
pub(super) struct AttachedVolume {
    pub(super) request_queue: Rc<RequestQueue>,
    pub(super) engine: EngineCore,
    epoch: Epoch,
    /// The [version](LeaseHolder::version) of the leases that the engine has, or `None` if it may
    /// have gained a member since.
    lease_version: Option<u64>,
    /// The members, indexed by [`MemberId`].
    pub(super) members: Vec<AttachedVolumeMember>,
    /// The generation of the latest replica list that the shard has received.
    pub(super) generation: Generation,
    /// The target for the replica set that the engine was last given.
    pub(super) target: ReplicaTarget,
    /// The replica set last proposed to the metadata group.
    pub(super) proposed: MemberSet,
    pub(super) read_zones: Option<super::ReadZones>,
    /// The volume was idle at the last check, and its engine has not run since.
    pub(super) is_idle: Cell<bool>,
}

/// The settings and resources that all engines of a shard share.
pub(super) struct EngineResources {
    pub(super) reach: Reach,
    pub(super) shrink_after_ms: u64,
    pub(super) pool: BufPool,
    pub(super) run_queue: Rc<RunQueue>,
}

impl AttachedVolume {
    /// Creates an engine and attaches it. The local replica, if any, is ordered first so that reads
    /// prefer it.
    ///
    /// # Errors
    ///
    /// Returns a description of the problem if the member list is invalid.
    pub(super) fn new(
        attach: AttachVolume,
        salt: Salt,
        no: AttachedVolumeNo,
        resources: EngineResources,
        now: TurnTime,
        observer: &mut impl ShardObserver,
    ) -> Result<Self, &'static str> {
        let EngineResources { reach, shrink_after_ms, pool, run_queue } = resources;
        let node = reach.node;
        let ReplicaList { generation, mut members, wanted, least } = attach.replicas;
        members.sort_by_key(|member| (!reach.is_here(member), member.node != node));
        check(&members)?;
        let ids = || (0..).map(MemberId).zip(&members);
        let colocated = Colocated::of(ids().map(|(id, spec)| (id, spec.node)));
        let target = ReplicaTarget {
            replicas: wanted,
            min_replicas: least,
            leaving: leaving(&members),
            colocated,
        };
        let mut engine = EngineCore::new(EngineConfig {
            stripe: attach.stripe,
            history: attach.history,
            node,
            blocks: attach.size_blocks,
            logical_block_bytes: attach.logical_block_bytes,
            read_only: attach.read_only,
            encryption: attach.encryption,
            salt,
            target,
            shrink_after_ms,
            pool,
        });
        // `Attach` must precede every other event, including the news that the engine is fenced.
        let begin = EngineEvent::Attach(Attach {
            epoch: attach.epoch,
            generation,
            members: ids().map(|(id, _)| id).collect(),
            current: ids().filter(|(_, spec)| spec.voter).map(|(id, _)| id).collect(),
            next: None,
            bounds: attach
                .bounds
                .with_ids(|replica| Some(ids().find(|(_, it)| it.replica == replica)?.0)),
            now: now.instant,
            boot_ms: now.boot_ms,
        });
        observer.on_engine_event(&engine, &begin);
        engine.handle(begin);
        let size = (attach.size_blocks, attach.logical_block_bytes);
        let request_queue = RequestQueue::new(attach.stripe, no, size, attach.read_only, run_queue);
        Ok(Self {
            request_queue: Rc::new(request_queue),
            engine,
            lease_version: None,
            epoch: attach.epoch,
            members: members
                .into_iter()
                .map(|spec| AttachedVolumeMember::new(spec, &reach))
                .collect(),
            generation,
            target,
            proposed: MemberSet::EMPTY,
            read_zones: None,
            is_idle: Cell::new(false),
        })
    }

    /// Returns the members whose replica is on this shard. There are two while a replica moves
    /// between the shard's disks.
    pub(super) fn local_specs(&self) -> impl Iterator<Item = MemberSpec> {
        let here = self.members.iter().filter(|member| matches!(member.route, Route::Here(_)));
        here.map(|member| member.spec)
    }

    /// The member whose replica is on this disk of the shard.
    pub(super) fn member_at(&self, index: DiskIndex) -> Option<MemberId> {
        let is_there = |member: &AttachedVolumeMember| matches!(member.route, Route::Here(Some(at)) if at == index);
        self.members.iter().position(is_there).map(|at| MemberId(at as u8))
    }

    /// Returns whether no remote member is a voter.
    pub(super) fn has_no_remote_voter(&self) -> bool {
        self.remotes().all(|(_, spec)| !spec.voter)
    }

    /// Returns the description of a member.
    pub(super) fn spec(&self, member: MemberId) -> Option<MemberSpec> {
        self.members.get(usize::from(member.0)).map(|member| member.spec)
    }

    /// Returns the member that represents `replica`.
    pub(super) fn member_of(&self, replica: ReplicaId) -> Option<MemberId> {
        let mut known = self.known();
        known.find(|(_, member)| member.spec.replica == replica).map(|(id, _)| id)
    }

    /// Members on other nodes or shards.
    pub(super) fn remotes(&self) -> impl Iterator<Item = (MemberId, MemberSpec)> {
        let elsewhere = self.known().filter(|(_, member)| !matches!(member.route, Route::Here(_)));
        elsewhere.map(|(id, member)| (id, member.spec))
    }

    /// Members that are part of the volume.
    pub(super) fn known(&self) -> impl Iterator<Item = (MemberId, &AttachedVolumeMember)> + Clone {
        let members = (0..).map(MemberId).zip(&self.members);
        members.filter(|(_, member)| !matches!(member.route, Route::Gone))
    }

    /// Open streams to members.
    pub(super) fn streams(&self) -> impl Iterator<Item = (MemberId, NodeId, &MemberStream)> {
        (0..).map(MemberId).zip(&self.members).filter_map(|(id, member)| match &member.route {
            Route::Open(stream) => Some((id, member.spec.node, stream)),
            Route::Here(_) | Route::Closed | Route::Gone => None,
        })
    }

    /// Connects local members whose replica has appeared on a disk, and disconnects those whose
    /// disk was removed. Leases within a process never expire. Returns whether all local members
    /// are connected.
    pub(super) fn connect_replicas(&mut self, disks: &DiskTable) -> bool {
        for (member, AttachedVolumeMember { spec, route }) in
            (0..).map(MemberId).zip(&mut self.members)
        {
            let Route::Here(index) = route else { continue };
            index.take_if(|index| disks.get(*index).is_none());
            if index.is_none()
                && let Some(found) = disks.holding(self.request_queue.stripe(), spec.replica)
            {
                *index = Some(found);
                self.request_queue.queue_event(EngineEvent::Lease { member, until_ms: u64::MAX });
                self.request_queue.queue_event(EngineEvent::MemberUp { member });
            }
        }
        !self.members.iter().any(|member| matches!(member.route, Route::Here(None)))
    }

    /// Tells the engine the exact credits of its local members: everything that was sequenced for
    /// their disks has reached them.
    pub(super) fn update_credits(&mut self, disks: &DiskTable, server: &ReplicaServer) {
        for (member, AttachedVolumeMember { route, .. }) in (0..).map(MemberId).zip(&self.members) {
            if let Route::Here(Some(index)) = route
                && let Some(disk_store) = disks.get(*index)
            {
                let held = disk_store.credits_of(self.request_queue.stripe());
                let slots = held.slots.saturating_sub(server.slots_lent(disk_store.disk_id()));
                let (as_of, credits) = (self.engine.last_lsn(), Credits { slots, ..held });
                self.engine.set_credits(member, as_of, credits);
            }
        }
    }

    /// Records that the stream to a member has opened or closed, and notifies the engine.
    pub(super) fn set_stream(&mut self, member: MemberId, stream: Option<MemberStream>) {
        let Some(AttachedVolumeMember { route, .. }) = self.members.get_mut(usize::from(member.0))
        else {
            return;
        };
        let event = match stream {
            Some(_) => EngineEvent::MemberUp { member },
            None if matches!(route, Route::Open(_)) => EngineEvent::MemberDown { member },
            None => return,
        };
        if matches!(route, Route::Gone) {
            return;
        }
        *route = stream.map_or(Route::Closed, Route::Open);
        self.request_queue.queue_event(event);
    }

    /// Validates a message from a member and queues it for the engine. On error, the caller must
    /// close the stream.
    pub(super) fn take(
        &mut self,
        member: MemberId,
        message: FromReplica,
    ) -> Result<(), InvalidReply> {
        let stripe = self.request_queue.stripe();
        if let Some(AttachedVolumeMember { spec, route: Route::Open(stream) }) =
            self.members.get_mut(usize::from(member.0))
        {
            self.request_queue.queue_event(stream.take(stripe, (member, &*spec), message)?);
        }
        Ok(())
    }

    /// Handles a promise made to epoch `promised`. If this engine's epoch is lower, it stops before
    /// this returns, and so before it can serve another read.
    pub(super) fn fence_off(&mut self, promised: Epoch, observer: &mut impl ShardObserver) {
        if self.epoch < promised && !active(Mutant::AnswersAfterHandOver) {
            let refusal = Refusal::Fenced { promised };
            let event = EngineEvent::MemberLost { member: MemberId(0), refusal };
            observer.on_engine_event(&self.engine, &event);
            self.engine.handle(event);
            self.request_queue.schedule();
        }
    }

    /// Returns whether requests may be waiting for a lease from `node`.
    pub(super) fn waits_for(&self, node: NodeId) -> bool {
        self.remotes().any(|(_, spec)| spec.node == node) && self.engine.in_flight() > 0
    }

    /// Schedules the volume if it may have time-driven work, and otherwise marks it idle.
    pub(super) fn schedule_if_due(&self) {
        match self.request_queue.has_unreported_close() || !self.engine.is_idle() {
            true => self.request_queue.schedule(),
            false => self.is_idle.set(true),
        }
    }

    /// Passes the current lease expiry times to the engine. Call it before running the engine or
    /// reading its status.
    #[inline]
    pub(super) fn update_leases(&mut self, leases: &LeaseHolder) {
        if self.lease_version.replace(leases.version()) == Some(leases.version()) {
            return;
        }
        for (id, member) in (0..).map(MemberId).zip(&self.members) {
            if !matches!(member.route, Route::Here(_) | Route::Gone) {
                let until_ms = leases.until_ms(member.spec.node);
                self.engine.set_lease(id, until_ms);
            }
        }
    }

    /// Passes the queued events to the engine.
    pub(super) fn deliver_queued_events(&mut self, observer: &mut impl ShardObserver) {
        let Self { request_queue, engine, lease_version, .. } = self;
        request_queue.drain_events(|event| {
            if matches!(event, EngineEvent::MembershipUpdate(_) | EngineEvent::MemberUp { .. }) {
                *lease_version = None;
            }
            observer.on_engine_event(engine, &event);
            engine.handle(event);
        });
    }

    pub(super) fn is_serving(&self) -> bool {
        self.engine.state() == StateName::Serving
    }

    /// Resolves the source members of a catch-up to nodes and replicas.
    pub(super) fn locate(&self, catch_up: CatchUp) -> catchup::CatchUp {
        let CatchUp { session, epoch, settle, sources } = catch_up;
        // List only one source per node, because a node accepts one connection per volume from the
        // replica that catches up.
        let mut nodes = BTreeSet::new();
        let sources = sources.into_iter().filter_map(|member| self.spec(member));
        let sources = sources.filter(|spec| nodes.insert(spec.node));
        let sources = sources.map(|spec| CatchUpSource { node: spec.node, replica: spec.replica });
        catchup::CatchUp { session, epoch, settle, sources: sources.collect() }
    }
}

impl AttachedVolumeMember {
    /// Creates the entry for a replica that has not been reached yet.
    pub(super) fn new(spec: MemberSpec, reach: &Reach) -> Self {
        Self { spec, route: if reach.is_here(&spec) { Route::Here(None) } else { Route::Closed } }
    }
}

/// Returns the members that are to be replaced. Their identifiers are their list indexes.
fn leaving(members: &[MemberSpec]) -> MemberSet {
    (0..).map(MemberId).zip(members).filter(|(_, spec)| spec.leaving).map(|(id, _)| id).collect()
}

fn check(members: &[MemberSpec]) -> Result<(), &'static str> {
    if members.len() > usize::from(MEMBERS_MAX) {
        return Err("there are too many members");
    }
    if !members.iter().any(|member| member.voter) {
        return Err("no member is a voter");
    }
    for (at, member) in members.iter().enumerate() {
        let before = &members[..at];
        let clashes = |other: &MemberSpec| {
            let may_share = other.disk != member.disk && !(other.voter && member.voter);
            other.replica == member.replica || other.node == member.node && !may_share
        };
        if before.iter().any(clashes) {
            return Err("two members are identical, share a disk, or vote on the same node");
        }
    }
    Ok(())
}
