//! What the simulator does for a shard: disks at once, everything else when the turn is over,
//! as the runtime's streams send what gathered; and it holds what it sees against the invariants.

use super::{
    World,
    machine::{Aim, Inward, Process},
    packet::Packet,
    shape::MS,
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
    core::{Command, EngineCore, Event as ToEngine, MemberId, StopReason},
    shard::{MemberSpec, Outlet, PlaceNo, SeatNo, ShardCore, Witness},
};
use holdfast_io::{Disk, DiskError, IoQueue, Op};
use holdfast_replica::{ConnId, Event, PullId, ReadError, Shelf, Tag};
use holdfast_types::{BlockNo, Generation, ReplicaId, VolumeId};
use holdfast_wire::{
    FromReplica, Record, ToReplica,
    catchup::{Answer, Question, Source},
};
use std::collections::BTreeMap;

/// A checkpoint takes about so long, from its first write to the superblock.
const CHECKPOINT_NS: std::ops::Range<u64> = 1..1500 * MS / 1000;
/// Most writes of the log take longer than this.
const LOG_WRITE_NS: std::ops::Range<u64> = 1..100 * MS / 1000;

/// What a shard wants done when its turn is over.
enum Wish {
    SendToMember(SeatNo, MemberId, ToReplica),
    Cut(SeatNo, MemberId, String),
    /// On a connection that this node took.
    Send(ConnId, Packet),
    Close(ConnId, String),
    Connect(PullId, VolumeId, Source),
    Ask(PullId, Question),
    HangUp(PullId),
    ProposeSet(SeatNo, Generation, Vec<ReplicaId>),
    Dropped(SeatNo, MemberId),
    Stopped(SeatNo, StopReason),
    Called(Tag, Event),
}

/// The simulator's implementation of the shard's I/O trait, which also checks invariants.
pub(super) struct Hands<'a> {
    world: &'a mut World,
    node: usize,
    observers: &'a mut [Observer],
    inward: &'a BTreeMap<NetConn, Inward>,
    wishes: Vec<Wish>,
    /// The first invariant violation observed.
    violation: Option<Violation>,
}

impl World {
    /// Has a process's shard do something, and carries out what it wants.
    pub(super) fn with_core<T>(
        &mut self,
        node: usize,
        process: &mut Process,
        what: impl FnOnce(&mut ShardCore, &mut Hands<'_>) -> T,
    ) -> Result<T, Violation> {
        let Process { core, observers, inward, .. } = process;
        let (wishes, violation) = (Vec::new(), None);
        let mut hands = Hands { world: self, node, observers, inward, wishes, violation };
        let done = what(core, &mut hands);
        let Hands { wishes, violation, .. } = hands;
        if let Some(violation) = violation {
            return Err(violation);
        }
        for wish in wishes {
            self.fulfil(node, process, wish);
        }
        Ok(done)
    }

    fn fulfil(&mut self, node: usize, process: &mut Process, wish: Wish) {
        match wish {
            Wish::SendToMember(seat, member, message) => {
                // Without a connection the engine hears of it.
                if let Some(conn) = process.conn_to(seat, member) {
                    let is_read = matches!(message, ToReplica::Read { .. });
                    self.counts.remote_reads += u64::from(is_read);
                    self.send(EndId { conn, dialled: true }, Packet::ToReplica(message));
                }
            }
            Wish::Cut(seat, member, why) => {
                if let Some(conn) = process.conn_to(seat, member) {
                    self.close(EndId { conn, dialled: true });
                    self.outward_gone(node, process, conn, &why);
                }
            }
            Wish::Send(conn, packet) => {
                self.send(EndId { conn: NetConn(conn.0), dialled: false }, packet);
            }
            Wish::Close(conn, reason) => {
                self.trace
                    .note(&[53, conn.0], || format!("{node}: server closes {}: {reason}", conn.0));
                process.inward.remove(&NetConn(conn.0));
                self.close(EndId { conn: NetConn(conn.0), dialled: false });
            }
            Wish::Connect(pull, volume, source) => {
                self.dial_source(node, process, pull, volume, source);
            }
            Wish::Ask(pull, question) => {
                if let Some(conn) = Self::conn_of(process, pull) {
                    self.send(EndId { conn, dialled: true }, Packet::Question(question));
                }
            }
            Wish::HangUp(pull) => {
                if let Some(conn) = Self::conn_of(process, pull) {
                    process.outward.remove(&conn);
                    self.close(EndId { conn, dialled: true });
                }
            }
            Wish::ProposeSet(seat, generation, members) => {
                self.propose_set(node, process, seat, generation, members);
            }
            Wish::Dropped(seat, member) => self.hang_up_on(process, seat, member),
            Wish::Stopped(seat, reason) => process.stopped.push((seat, reason)),
            Wish::Called(tag, Event::VolumeChanged { result, .. }) => {
                self.created(node, process, tag, &result);
            }
            Wish::Called(tag, Event::Digest { result, .. }) => self.digested(node, tag, result),
            Wish::Called(..) => {}
        }
    }
}

impl Hands<'_> {
    fn check(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.violation.get_or_insert(violation);
        }
    }
}

impl Witness for Hands<'_> {
    fn shelf_says(&mut self, place: PlaceNo, shelf: &Shelf, event: &Event) {
        self.world.note_shelf_event(self.node, event);
        let seen = self.world.watch_event(self.node, place.0, shelf, event);
        self.check(seen);
    }

    fn engine_hears(&mut self, engine: &EngineCore, event: &ToEngine) {
        self.world.note_engine_event(self.node, engine, event);
        self.world.watch_requests(self.node, engine, event);
    }

    fn engine_wants(&mut self, engine: &EngineCore, commands: &[Command]) {
        self.world.note_engine_commands(self.node, engine, commands);
        let seen = self.world.watch_commands(self.node, engine, commands);
        self.check(seen);
    }
}

impl Outlet for Hands<'_> {
    fn submit(&mut self, place: PlaceNo, queue: &mut IoQueue) {
        let World { machines, counts, shape, .. } = &mut *self.world;
        let machine = &mut machines[self.node];
        let (disk, observer) = (&mut machine.drives[place.0].disk, &mut self.observers[place.0]);
        let mut observed = IoQueue::new();
        for (token, op) in queue.drain() {
            observer.submitted(disk, token, &op, counts);
            if let (Some(_), Op::Write { bufs, .. }) = (shape.encrypted, &op)
                && let Err(violation) = i12_only_ciphertext::check_hidden("a disk", bufs)
            {
                self.violation.get_or_insert(violation);
            }
            observed.push(token, op);
        }
        disk.submit(&mut observed);
        let aimed = match machine.aim {
            Some((Aim::Checkpoint, seed)) if observer.in_checkpoint() => {
                Some((seed, CHECKPOINT_NS))
            }
            Some((Aim::LogWrite, seed)) if observer.in_log_write() => Some((seed, LOG_WRITE_NS)),
            _ => None,
        };
        let order = i7_applied_is_committed::check_order(disk.misuse());
        let bound = i10_bounded::check_in_flight(disk.in_flight());
        self.check(order.and(bound));
        if let Some((seed, within_ns)) = aimed {
            self.world.aimed(self.node, seed, within_ns);
        }
    }

    fn room(&mut self, place: PlaceNo) -> Option<u64> {
        self.world.machines[self.node].drives[place.0].disk.room()
    }

    fn send_to_member(
        &mut self,
        seat: SeatNo,
        member: MemberId,
        message: ToReplica,
    ) -> Option<Vec<Record>> {
        self.wishes.push(Wish::SendToMember(seat, member, message));
        None
    }

    fn cut(&mut self, seat: SeatNo, member: MemberId, why: String) {
        self.wishes.push(Wish::Cut(seat, member, why));
    }

    fn send_to_engine(&mut self, conn: ConnId, message: FromReplica) {
        if let Some(Inward::Stream(replica)) = self.inward.get(&NetConn(conn.0)) {
            let seen = self.world.watch_answer(*replica, &message);
            self.check(seen);
        }
        self.wishes.push(Wish::Send(conn, Packet::FromReplica(message)));
    }

    fn answer(&mut self, conn: ConnId, answer: Answer) {
        self.wishes.push(Wish::Send(conn, Packet::Answer(answer)));
    }

    fn close(&mut self, conn: ConnId, reason: String) {
        self.wishes.push(Wish::Close(conn, reason));
    }

    fn recycle(&mut self, _conn: ConnId, _records: Vec<Record>) {}

    fn connect(&mut self, pull: PullId, volume: VolumeId, source: Source) {
        self.wishes.push(Wish::Connect(pull, volume, source));
    }

    fn ask(&mut self, pull: PullId, question: Question) {
        self.wishes.push(Wish::Ask(pull, question));
    }

    fn hang_up(&mut self, pull: PullId) {
        self.wishes.push(Wish::HangUp(pull));
    }

    fn propose_set(&mut self, seat: SeatNo, generation: Generation, members: Vec<ReplicaId>) {
        self.wishes.push(Wish::ProposeSet(seat, generation, members));
    }

    fn dropped(&mut self, seat: SeatNo, member: MemberId) {
        self.wishes.push(Wish::Dropped(seat, member));
    }

    fn mends(&mut self, _seat: SeatNo, _block: BlockNo) {
        self.world.counts.blocks_mended += 1;
    }

    fn forged(&mut self, _volume: VolumeId, _member: Option<MemberSpec>, block: BlockNo) {
        self.check(i9_no_silent_corruption::check_accused(block, false));
    }

    fn serving(&mut self, _seat: SeatNo, engine: &EngineCore) {
        let (node, epoch) = (self.node, engine.epoch());
        self.world.counts.served += 1;
        self.world.trace.note(&[42, node as u64, epoch.get()], || {
            format!("{node}: engine {epoch} SERVES {}", engine.volume())
        });
    }

    fn resized(&mut self, _seat: SeatNo) {
        self.world.counts.resizes += 1;
    }

    fn stopped(&mut self, seat: SeatNo, engine: &EngineCore, reason: StopReason) {
        let (node, epoch) = (self.node, engine.epoch());
        self.world.trace.note(&[43, node as u64, epoch.get()], || {
            format!("{node}: engine {epoch} STOPS: {reason}")
        });
        self.wishes.push(Wish::Stopped(seat, reason));
    }

    fn called(&mut self, tag: Tag, answer: Event) {
        self.wishes.push(Wish::Called(tag, answer));
    }

    /// Seen as the shelf said it.
    fn disk_failed(&mut self, _place: PlaceNo, _error: &DiskError) {}

    fn read_failed(&mut self, _place: PlaceNo, _volume: VolumeId, _error: &ReadError) {}
}
