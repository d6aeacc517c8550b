//! Performs a shard's I/O, and checks it against the invariants. Disk operations are submitted
//! immediately. Everything else is deferred to the end of the turn, as the runtime's streams batch
//! their output.

use super::{
    CallId, World,
    machine::{InboundConn, PowerCutTrigger, Process},
    packet::Packet,
    params::MS,
    shards::ShardLocal as _,
};
use crate::{
    invariants::{
        Violation, i7_applied_is_committed, i9_no_silent_corruption, i10_bounded,
        i12_only_ciphertext,
    },
    net::{ConnId as NetConn, EndId},
    scenario::observe::Observer,
};
use holdfast_engine::{
    core::{
        EngineCommand, EngineCore, EngineEvent as ToEngine, MemberId, SnapshotError, SnapshotPoint,
        StopReason,
    },
    shard::{AttachedVolumeNo, DiskIndex, MemberSpec, ShardCore, ShardIo, ShardObserver},
};
use holdfast_io::{Disk, DiskError, IoQueue, Op};
use holdfast_replica::{ConnId, DiskStore, Event, PullId, ReadError, Tag};
use holdfast_types::{BlockNo, Generation, ReplicaId, StripeId};
use holdfast_wire::{
    FromReplica, Record, ToReplica,
    catchup::{CatchUpRequest, CatchUpResponse, CatchUpSource},
};
use std::collections::BTreeMap;

/// The approximate duration of a checkpoint, from its first write to the superblock.
const CHECKPOINT_NS: std::ops::Range<u64> = 1..1500 * MS / 1000;
/// Most writes of the log take longer than this.
const LOG_WRITE_NS: std::ops::Range<u64> = 1..100 * MS / 1000;

/// An action that is executed after the shard's turn.
enum DeferredIo {
    SendToMember(AttachedVolumeNo, MemberId, ToReplica),
    CloseStream(AttachedVolumeNo, MemberId, String),
    /// Sends a packet on an inbound connection.
    Send(ConnId, Packet),
    Close(ConnId, String),
    Connect(PullId, StripeId, CatchUpSource),
    Ask(PullId, CatchUpRequest),
    HangUp(PullId),
    ProposeSet(AttachedVolumeNo, Generation, Vec<ReplicaId>),
    Dropped(AttachedVolumeNo, MemberId),
    Stopped(AttachedVolumeNo, StopReason),
    Called(Tag, Event),
    SnapshotDone(Tag, Result<SnapshotPoint, SnapshotError>),
}

/// The simulator's implementation of the shard's I/O trait, which also checks invariants.
pub(super) struct SimShardIo<'a> {
    world: &'a mut World,
    node: usize,
    shard: usize,
    observers: &'a mut [Observer],
    inbound: &'a BTreeMap<NetConn, InboundConn>,
    deferred_io: Vec<DeferredIo>,
    /// The first invariant violation observed.
    violation: Option<Violation>,
}

impl World {
    /// Calls `what` on one of a process's shards, and then executes the deferred I/O.
    pub(super) fn with_core<T>(
        &mut self,
        node: usize,
        process: &mut Process,
        shard: usize,
        what: impl FnOnce(&mut ShardCore, &mut SimShardIo<'_>) -> T,
    ) -> Result<T, Violation> {
        let Process { core, observers, inbound, .. } = process;
        let (deferred_io, violation) = (Vec::new(), None);
        let mut shard_io =
            SimShardIo { world: self, node, shard, observers, inbound, deferred_io, violation };
        let done = what(&mut core.cores[shard], &mut shard_io);
        let SimShardIo { deferred_io, violation, .. } = shard_io;
        if let Some(violation) = violation {
            return Err(violation);
        }
        for deferred in deferred_io {
            self.run_deferred(node, process, deferred);
        }
        Ok(done)
    }

    /// Identifies a call to the process that is running on `node`.
    pub(super) fn call_id(&self, node: usize, tag: Tag) -> CallId {
        (node, self.machines[node].process_no, tag)
    }

    fn run_deferred(&mut self, node: usize, process: &mut Process, deferred: DeferredIo) {
        match deferred {
            DeferredIo::SendToMember(attached_volume, member, message) => {
                // Without a connection the message is dropped. The engine learns of the disconnect
                // separately.
                if let Some(conn) = process.conn_to(attached_volume, member) {
                    let is_read = matches!(message, ToReplica::Read { .. });
                    self.counters.remote_reads += u64::from(is_read);
                    self.send(EndId { conn, dialled: true }, Packet::ToReplica(message));
                }
            }
            DeferredIo::CloseStream(attached_volume, member, why) => {
                if let Some(conn) = process.conn_to(attached_volume, member) {
                    self.close(EndId { conn, dialled: true });
                    self.outbound_closed(node, process, conn, &why);
                }
            }
            DeferredIo::Send(conn, packet) => {
                self.send(EndId { conn: NetConn(conn.0), dialled: false }, packet);
            }
            DeferredIo::Close(conn, reason) => {
                self.trace
                    .note(&[53, conn.0], || format!("{node}: server closes {}: {reason}", conn.0));
                process.inbound.remove(&NetConn(conn.0));
                self.close(EndId { conn: NetConn(conn.0), dialled: false });
            }
            DeferredIo::Connect(pull, stripe, source) => {
                self.dial_source(node, process, pull, stripe, source);
            }
            DeferredIo::Ask(pull, question) => {
                if let Some(conn) = Self::conn_of(process, pull) {
                    self.disturb_catch_up(process, conn, &question);
                    self.send(EndId { conn, dialled: true }, Packet::Question(question));
                }
            }
            DeferredIo::HangUp(pull) => {
                if let Some(conn) = Self::conn_of(process, pull) {
                    process.outbound.remove(&conn);
                    self.close(EndId { conn, dialled: true });
                }
            }
            DeferredIo::ProposeSet(attached_volume, generation, members) => {
                self.propose_set(node, process, attached_volume, generation, members);
            }
            DeferredIo::Dropped(attached_volume, member) => {
                self.hang_up_on(process, attached_volume, member)
            }
            DeferredIo::Stopped(attached_volume, reason) => {
                process.stopped.push((attached_volume, reason))
            }
            DeferredIo::SnapshotDone(tag, result) => {
                self.snapshot_done(self.call_id(node, tag), process, result);
            }
            DeferredIo::Called(tag, event) if self.operator.awaits(self.call_id(node, tag)) => {
                self.replica_answered(self.call_id(node, tag), event);
            }
            DeferredIo::Called(tag, Event::Snapshot { result, .. }) => {
                self.repair_answered(self.call_id(node, tag), result);
            }
            DeferredIo::Called(tag, Event::VolumeChanged { result, .. }) => {
                self.created(node, process, tag, &result);
            }
            DeferredIo::Called(tag, Event::Digest { result, .. }) => {
                self.digested(node, tag, result)
            }
            DeferredIo::Called(..) => {}
        }
    }
}

impl SimShardIo<'_> {
    /// The index in the machine of one of the shard's disks.
    fn drive(&self, disk_index: DiskIndex) -> usize {
        disk_index.0 * self.world.params.shards + self.shard
    }

    fn check(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.violation.get_or_insert(violation);
        }
    }
}

impl ShardObserver for SimShardIo<'_> {
    fn on_disk_store_event(
        &mut self,
        disk_index: DiskIndex,
        disk_store: &DiskStore,
        event: &Event,
    ) {
        self.world.note_disk_store_event(self.node, event);
        let seen = self.world.watch_event(self.node, self.drive(disk_index), disk_store, event);
        self.check(seen);
    }

    fn on_engine_event(&mut self, engine: &EngineCore, event: &ToEngine) {
        self.world.note_engine_event(self.node, engine, event);
        self.world.watch_requests(self.node, engine, event);
        let is_limited =
            matches!(event, ToEngine::DiskShare { share, .. } if share.depth.is_some());
        self.world.counters.shares_limited += u64::from(is_limited);
    }

    fn on_engine_commands(&mut self, engine: &EngineCore, commands: &[EngineCommand]) {
        self.world.note_engine_commands(self.node, engine, commands);
        let seen = self.world.watch_commands(self.node, engine, commands);
        self.check(seen);
    }
}

impl ShardIo for SimShardIo<'_> {
    fn submit(&mut self, disk_index: DiskIndex, queue: &mut IoQueue) {
        let at = self.drive(disk_index);
        let World { machines, counters: counts, params, .. } = &mut *self.world;
        let machine = &mut machines[self.node];
        let (disk, observer) = (&mut machine.drives[at].disk, &mut self.observers[at]);
        let mut observed = IoQueue::new();
        for (token, op) in queue.drain() {
            observer.submitted(disk, token, &op, counts);
            if let (Some(_), Op::Write { bufs, .. }) = (params.encrypted, &op)
                && let Err(violation) = i12_only_ciphertext::check_encrypted("a disk", bufs)
            {
                self.violation.get_or_insert(violation);
            }
            observed.push(token, op);
        }
        disk.submit(&mut observed);
        let schedule_targeted_cut = match machine.cut_trigger {
            Some((PowerCutTrigger::Checkpoint, seed)) if observer.in_checkpoint() => {
                Some((seed, CHECKPOINT_NS))
            }
            Some((PowerCutTrigger::LogWrite, seed)) if observer.in_log_write() => {
                Some((seed, LOG_WRITE_NS))
            }
            _ => None,
        };
        let order = i7_applied_is_committed::check_order(disk.misuse());
        let bound = i10_bounded::check_in_flight(disk.in_flight());
        self.check(order.and(bound));
        if let Some((seed, within_ns)) = schedule_targeted_cut {
            self.world.schedule_targeted_cut(self.node, seed, within_ns);
        }
    }

    fn in_flight(&mut self, disk_index: DiskIndex) -> usize {
        let at = self.drive(disk_index);
        self.world.machines[self.node].drives[at].disk.in_flight()
    }

    fn free_space(&mut self, disk_index: DiskIndex) -> Option<u64> {
        let at = self.drive(disk_index);
        self.world.machines[self.node].drives[at].disk.free_space()
    }

    fn send_to_member(
        &mut self,
        attached_volume: AttachedVolumeNo,
        member: MemberId,
        message: ToReplica,
    ) -> Option<Vec<Record>> {
        self.deferred_io.push(DeferredIo::SendToMember(
            attached_volume.of_shard(self.shard),
            member,
            message,
        ));
        None
    }

    fn close_member_stream(
        &mut self,
        attached_volume: AttachedVolumeNo,
        member: MemberId,
        why: String,
    ) {
        self.deferred_io.push(DeferredIo::CloseStream(
            attached_volume.of_shard(self.shard),
            member,
            why,
        ));
    }

    fn send_to_engine(&mut self, conn: ConnId, message: FromReplica) {
        if let Some(InboundConn::Stream(replica)) = self.inbound.get(&NetConn(conn.0)) {
            let seen = self.world.watch_answer(*replica, &message);
            self.check(seen);
        }
        self.deferred_io.push(DeferredIo::Send(conn, Packet::FromReplica(message)));
    }

    fn send_catch_up_answer(&mut self, conn: ConnId, answer: CatchUpResponse) {
        self.deferred_io.push(DeferredIo::Send(conn, Packet::Answer(answer)));
    }

    fn close(&mut self, conn: ConnId, reason: String) {
        self.deferred_io.push(DeferredIo::Close(conn, reason));
    }

    fn recycle(&mut self, _conn: ConnId, _records: Vec<Record>) {}

    fn connect(&mut self, pull: PullId, stripe: StripeId, source: CatchUpSource) {
        self.deferred_io.push(DeferredIo::Connect(pull.of_shard(self.shard), stripe, source));
    }

    fn send_to_source(&mut self, pull: PullId, question: CatchUpRequest) {
        self.deferred_io.push(DeferredIo::Ask(pull.of_shard(self.shard), question));
    }

    fn disconnect_source(&mut self, pull: PullId) {
        self.deferred_io.push(DeferredIo::HangUp(pull.of_shard(self.shard)));
    }

    fn propose_set(
        &mut self,
        attached_volume: AttachedVolumeNo,
        generation: Generation,
        members: Vec<ReplicaId>,
    ) {
        self.deferred_io.push(DeferredIo::ProposeSet(
            attached_volume.of_shard(self.shard),
            generation,
            members,
        ));
    }

    fn dropped(&mut self, attached_volume: AttachedVolumeNo, member: MemberId) {
        self.deferred_io.push(DeferredIo::Dropped(attached_volume.of_shard(self.shard), member));
    }

    fn repairing(&mut self, _attached_volume: AttachedVolumeNo, _block: BlockNo) {
        self.world.counters.blocks_repaired += 1;
    }

    fn forged(&mut self, _volume: StripeId, _member: Option<MemberSpec>, block: BlockNo) {
        self.check(i9_no_silent_corruption::check_forgery_report(block, false));
    }

    fn serving(&mut self, _attached_volume: AttachedVolumeNo, engine: &EngineCore) {
        let (node, epoch) = (self.node, engine.epoch());
        self.world.counters.served += 1;
        self.world.trace.note(&[42, node as u64, epoch.get()], || {
            format!("{node}: engine {epoch} SERVES {}", engine.stripe())
        });
    }

    fn resized(&mut self, _attached_volume: AttachedVolumeNo) {
        self.world.counters.resizes += 1;
    }

    fn stopped(
        &mut self,
        attached_volume: AttachedVolumeNo,
        engine: &EngineCore,
        reason: StopReason,
    ) {
        let (node, epoch) = (self.node, engine.epoch());
        self.world.trace.note(&[43, node as u64, epoch.get()], || {
            format!("{node}: engine {epoch} STOPS: {reason}")
        });
        self.deferred_io.push(DeferredIo::Stopped(attached_volume.of_shard(self.shard), reason));
    }

    fn call_completed(&mut self, tag: Tag, answer: Event) {
        self.deferred_io.push(DeferredIo::Called(tag.of_shard(self.shard), answer));
    }

    fn snapshot_done(&mut self, tag: Tag, result: Result<SnapshotPoint, SnapshotError>) {
        self.deferred_io.push(DeferredIo::SnapshotDone(tag.of_shard(self.shard), result));
    }

    /// The failure was already handled as a disk store event.
    fn disk_failed(&mut self, _disk: DiskIndex, _error: &DiskError) {}

    fn read_failed(&mut self, _disk: DiskIndex, _volume: StripeId, _error: &ReadError) {}
}
