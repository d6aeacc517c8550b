//! A single test node. The test acts as its peers: it sends messages to the server and checks the
//! exact outputs.

use crate::disk_store::{DiskStore, DiskStoreOptions, Event, FormatOptions, NewVolume, Tag};
use crate::server::{ConnId, ReplicaServer, ServerOutput};
use holdfast_io::{BufPool, Disk, IoQueue};
use holdfast_testkit::disk::TestDisk;
pub(crate) use holdfast_testkit::records::range;
use holdfast_testkit::records::{self, HISTORY};
use holdfast_types::{BlockRange, Epoch, Generation, Lsn, NodeId, ReplicaId, StripeId};
use holdfast_wire::catchup::{CatchUp, CatchUpRequest, CatchUpSource};
use holdfast_wire::{Append, Fence, FromReplica, Promise, RecordOp, StreamSession, ToReplica};

const MIB: u64 = 1 << 20;
pub(crate) const LEASE_MS: u64 = 1000;
pub(crate) const VOLUME: StripeId = StripeId::from_u128(1);
/// The volume's size.
pub(crate) const BLOCKS: u64 = 4096;
/// The node under test, and two remote nodes that run engines.
pub(crate) const HERE: NodeId = NodeId::from_u128(100);
pub(crate) const A: NodeId = NodeId::from_u128(101);
pub(crate) const B: NodeId = NodeId::from_u128(102);

pub(crate) fn replica(stripe: StripeId) -> ReplicaId {
    ReplicaId::from_u128(1000 + u128::from(stripe.to_bytes()[15]))
}

pub(crate) fn fence(epoch: u64, node: NodeId) -> Fence {
    Fence { stripe: VOLUME, history: HISTORY, epoch: Epoch::new(epoch), node, encrypted: false }
}

pub(crate) fn catch_up(session: u64, epoch: u64, settle: u64, nodes: &[NodeId]) -> CatchUp {
    let (session, epoch, settle) = (StreamSession(session), Epoch::new(epoch), Lsn::new(settle));
    let source = |node: &NodeId| CatchUpSource { node: *node, replica: replica(VOLUME) };
    CatchUp { session, epoch, settle, sources: nodes.iter().map(source).collect() }
}

/// Returns a write of blocks that are filled with `value`.
pub(crate) fn write(start: u64, count: u64, value: u8) -> RecordOp {
    records::filled_write(&BufPool::new(0), range(start, count), value)
}

/// A test node: a `ReplicaServer` in front of a disk store on an in-memory disk.
pub(crate) struct TestNode {
    pub(crate) disk: TestDisk,
    pub(crate) disk_store: DiskStore,
    pub(crate) server: ReplicaServer,
    pub(crate) now_ms: u64,
    queue: IoQueue,
    /// The disk store events that the server passed through.
    pub(crate) others: Vec<Event>,
    next_tag: u64,
}

impl TestNode {
    /// Creates a node with one empty replica.
    pub(crate) fn new() -> Self {
        Self::sized(64, 2)
    }

    /// Creates a node with one empty replica, and the given disk size and unapplied limit.
    pub(crate) fn sized(disk_mib: u64, unapplied_mib: u64) -> Self {
        let mut disk = TestDisk::in_order(disk_mib * MIB);
        let segments = 4 * unapplied_mib as u32;
        let format = FormatOptions { segment_bytes: MIB as u32, segments, capacity_bytes: None };
        DiskStore::format(&mut disk, &format).unwrap();
        let mut rig = Self::open(disk, 10_000, unapplied_mib);
        rig.create(VOLUME);
        rig
    }

    /// Creates a node that has promised epoch 5 to an engine on `A`, on connection 1.
    pub(crate) fn attached() -> (Self, Engine) {
        let mut rig = Self::new();
        let engine = rig.attach(1, 5, A);
        (rig, engine)
    }

    fn open(mut disk: TestDisk, now_ms: u64, unapplied_mib: u64) -> Self {
        let options = DiskStoreOptions::new(unapplied_mib * MIB, MIB, MIB);
        let (disk_store, _) = DiskStore::open(&mut disk, BufPool::new(0), options).unwrap();
        let mut server =
            ReplicaServer::new(HERE, crate::SharedGranter::new(HERE, LEASE_MS, now_ms));
        server.adopt(&disk_store, now_ms);
        let (queue, others) = (IoQueue::new(), Vec::new());
        Self { disk, disk_store, server, now_ms, queue, others, next_tag: 0 }
    }

    /// Kills and restarts the process.
    pub(crate) fn restart(self) -> Self {
        Self::open(self.disk, self.now_ms, 2)
    }

    pub(crate) fn create(&mut self, stripe: StripeId) {
        let new = NewVolume {
            stripe,
            replica: replica(stripe),
            history: HISTORY,
            blocks: BLOCKS,
            encrypted: false,
        };
        let tag = self.tag();
        self.disk_store.create_volume(tag, &new);
        self.settle();
        let done = self.others.pop();
        assert!(matches!(done, Some(Event::VolumeChanged { result: Ok(()), .. })), "{done:?}");
    }

    /// Returns a new tag for a call that the test makes as the driver.
    pub(crate) fn tag(&mut self) -> Tag {
        self.next_tag += 1;
        Tag(self.next_tag)
    }

    /// Runs turns until nothing is in flight.
    pub(crate) fn settle(&mut self) {
        for _ in 0..10_000 {
            self.disk_store.flush(&mut self.queue);
            let mut moved = !self.queue.is_empty();
            self.disk.submit(&mut self.queue);
            let mut done = Vec::new();
            self.disk.poll(&mut done);
            for completion in done {
                self.disk_store.complete(completion);
            }
            let mut events = Vec::new();
            self.disk_store.drain_events(&mut events);
            moved |= !events.is_empty();
            for event in events {
                let other = self.server.event(event, &mut self.disk_store, self.now_ms);
                self.others.extend(other.filter(|other| !matches!(other, Event::CreditsGrew)));
            }
            if !moved && self.disk.in_flight() == 0 {
                return;
            }
        }
        panic!("the node never became idle");
    }

    /// Runs the disk store until it is idle, and takes the server's outputs.
    pub(crate) fn outputs(&mut self) -> Vec<ServerOutput> {
        self.settle();
        self.outputs_now()
    }

    pub(crate) fn outputs_now(&mut self) -> Vec<ServerOutput> {
        let mut out = Vec::new();
        self.server.take(&mut out);
        out
    }

    /// Like [`Self::outputs`], but omits credit updates.
    pub(crate) fn replies(&mut self) -> Vec<ServerOutput> {
        let mut out = self.outputs();
        out.retain(|out| !matches!(out, ServerOutput::Send(_, FromReplica::Credits { .. })));
        out
    }

    pub(crate) fn connect(&mut self, conn: u64, from: NodeId) {
        self.server
            .open_stream(ConnId(conn), VOLUME, replica(VOLUME), from, &self.disk_store)
            .unwrap();
    }

    pub(crate) fn send(&mut self, conn: u64, message: ToReplica) {
        self.server.message(ConnId(conn), message, &mut self.disk_store, self.now_ms);
    }

    pub(crate) fn open_source(&mut self, conn: ConnId, from: NodeId) {
        let (replica, version) = (replica(VOLUME), holdfast_wire::peer::PROTOCOL_VERSION);
        self.server.open_source(conn, VOLUME, replica, from, version, &self.disk_store).unwrap();
    }

    pub(crate) fn question(&mut self, conn: ConnId, request: CatchUpRequest) {
        self.server.question(conn, request, &mut self.disk_store, self.now_ms);
    }

    pub(crate) fn tick(&mut self, after_ms: u64) {
        self.now_ms += after_ms;
        self.server.tick(self.now_ms);
    }

    pub(crate) fn close(&mut self, conn: u64) {
        self.server.close(ConnId(conn), &mut self.disk_store, self.now_ms);
    }

    /// Sends a fence on a stream, and returns the replica's promise.
    pub(crate) fn promise(&mut self, conn: u64, epoch: u64, session: u64, node: NodeId) -> Promise {
        self.send(conn, ToReplica::Fence(fence(epoch, node), StreamSession(session)));
        let mut outputs = self.replies();
        outputs.retain(|out| matches!(out, ServerOutput::Send(..)));
        outputs.retain(|out| !matches!(out, ServerOutput::Send(_, FromReplica::Refused(..))));
        match outputs.as_slice() {
            [ServerOutput::Send(ConnId(to), FromReplica::Promised(Ok(promise)))] if *to == conn => {
                promise.clone()
            }
            other => panic!("{other:?}"),
        }
    }

    /// Opens a stream and fences the replica on it.
    pub(crate) fn attach(&mut self, conn: u64, epoch: u64, node: NodeId) -> Engine {
        self.connect(conn, node);
        let promise = self.promise(conn, epoch, 1, node);
        Engine {
            conn,
            epoch,
            session: 1,
            last: promise.last_lsn.get(),
            last_epoch: promise.last_epoch.get(),
        }
    }

    /// Reads `range` at the commit LSN, and returns the value of each block.
    pub(crate) fn contents(&mut self, range: BlockRange) -> Vec<u8> {
        let report = self.disk_store.volume_report(VOLUME).unwrap();
        let (tag, at) = (self.tag(), report.commit_lsn);
        self.disk_store.read(tag, VOLUME, report.promised, at, range);
        self.settle();
        match self.others.pop() {
            Some(Event::Read { result: Ok(segments), .. }) => records::fills(&segments),
            other => panic!("{other:?}"),
        }
    }
}

/// A minimal remote engine, which only assigns LSNs.
#[derive(Clone, Copy)]
pub(crate) struct Engine {
    pub(crate) conn: u64,
    pub(crate) epoch: u64,
    pub(crate) session: u64,
    pub(crate) last: u64,
    pub(crate) last_epoch: u64,
}

impl Engine {
    /// Builds the next append, which reports all earlier records as committed.
    pub(crate) fn append(&mut self, ops: Vec<RecordOp>) -> Append {
        let append = records::append(VOLUME, self.epoch, (self.last, self.last_epoch), ops);
        if let Some(record) = append.records.last() {
            (self.last, self.last_epoch) = (record.lsn.get(), self.epoch);
        }
        Append { generation: Generation::new(3), session: StreamSession(self.session), ..append }
    }

    pub(crate) fn send(&mut self, rig: &mut TestNode, ops: Vec<RecordOp>) {
        let append = self.append(ops);
        rig.send(self.conn, ToReplica::Append(append));
    }

    /// Sends records, and commits them once they are durable.
    pub(crate) fn commit(&mut self, rig: &mut TestNode, ops: Vec<RecordOp>) {
        self.send(rig, ops);
        let outputs = rig.replies();
        let acked = |out: &ServerOutput| matches!(out, ServerOutput::Send(_, FromReplica::Ack(ack)) if ack.durable_lsn.get() == self.last);
        assert!(outputs.iter().any(acked), "{outputs:?}");
        rig.send(self.conn, ToReplica::Commit(Lsn::new(self.last)));
    }
}
