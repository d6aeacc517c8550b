//! A node made of the production shard core and frame codec, with a disk and sockets in memory.

use holdfast_engine::{
    core::{EngineCore, MemberId, SnapshotError, SnapshotPoint, StopReason},
    shard::{
        AttachedVolumeNo, DiskIndex, MemberSpec, ServerInput, ShardConfig, ShardCore, ShardIo,
        ShardObserver, TurnEnd, TurnTime,
    },
};
use holdfast_io::{BufPool, Completion, Disk as _, DiskError, IoQueue, net::WriteSlices};
use holdfast_replica::{
    ConnId, DiskStore, DiskStoreOptions, Event, FormatOptions, PullId, ReadError, SharedGranter,
    Tag,
};
use holdfast_testkit::disk::TestDisk;
use holdfast_types::{BlockNo, DiskId, Generation, NodeId, ReplicaId, StripeId};
use holdfast_wire::{
    Decoder, Frame, FromReplica, KindSet, Record, SendQueue, ToReplica,
    catchup::{CatchUpRequest, CatchUpResponse, CatchUpSource},
};
use std::{
    io::Read as _,
    task::{Context, Waker},
};

pub(crate) const LEASE_MS: u64 = 1000;
/// The only inbound connection of a follower.
pub(crate) const CONN: ConnId = ConnId(0);

/// One end of a replication stream.
pub(crate) struct StreamEnd {
    queue: SendQueue,
    decoder: Decoder,
    pub(crate) sent: Vec<u8>,
    pub(crate) arrived: Vec<u8>,
}

/// Appends the pieces of a vectored write to `sent`, and returns their length.
pub(crate) fn write(sent: &mut Vec<u8>, (pieces, total): (WriteSlices<'_>, usize)) -> usize {
    pieces.iter().for_each(|piece| sent.extend_from_slice(piece));
    total
}

/// The node's side of [`ShardIo`].
#[derive(Default)]
pub(crate) struct NodeIo {
    /// An engine's streams are indexed by member. A follower has one.
    pub(crate) streams: Vec<StreamEnd>,
    submitted: IoQueue,
}

pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) disk_id: DiskId,
    pub(crate) pool: BufPool,
    pub(crate) core: ShardCore,
    pub(crate) io: NodeIo,
    /// The volume whose engine runs here.
    pub(crate) attached: Option<AttachedVolumeNo>,
    disk: TestDisk,
    disk_index: DiskIndex,
    completions: Vec<Completion>,
    has_work: bool,
}

impl Node {
    pub(crate) fn new(id: NodeId) -> Self {
        let (pool, mut disk) = (BufPool::new(32 << 20), TestDisk::in_order(4 << 30));
        // The log is large enough that no row starts an apply pass by itself.
        let format = FormatOptions { segment_bytes: 2 << 20, segments: 10, capacity_bytes: None };
        DiskStore::format(&mut disk, &format).unwrap();
        let options = DiskStoreOptions::new(256 << 20, 256 << 10, 4 << 20);
        let (disk_store, _) = DiskStore::open(&mut disk, pool.clone(), options).unwrap();
        let disk_id = disk_store.disk_id();
        let config = ShardConfig {
            node: id,
            lease_ms: LEASE_MS,
            shrink_after_ms: 5000,
            pool: pool.clone(),
            siblings: 0,
            granter: SharedGranter::new(id, LEASE_MS, 0),
        };
        let mut core = ShardCore::new(config);
        let disk_index = core.add_disk(disk_store, 0);
        let (io, completions) = (NodeIo::default(), Vec::new());
        Self {
            id,
            disk_id,
            pool,
            core,
            io,
            attached: None,
            disk,
            disk_index,
            completions,
            has_work: true,
        }
    }

    pub(crate) fn add_stream(&mut self, kinds: KindSet) {
        let (queue, decoder) = (SendQueue::default(), Decoder::new(self.pool.clone(), kinds));
        self.io.streams.push(StreamEnd { queue, decoder, sent: Vec::new(), arrived: Vec::new() });
    }

    /// Returns whether the runtime would run a turn now, and clears the wake-up.
    pub(crate) fn take_wake_up(&mut self) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        self.core.run_queue().poll_awake(&mut context).is_ready()
            || self.has_work
            || self.io.streams.iter().any(|stream| !stream.arrived.is_empty())
    }

    /// Decodes what has arrived, runs a turn, and sends its frames.
    pub(crate) fn turn(&mut self, now: TurnTime) {
        for (member, StreamEnd { decoder, arrived, .. }) in (0..).zip(&mut self.io.streams) {
            let mut unread = &arrived[..];
            while !unread.is_empty() {
                let bytes = unread.read_vectored(&mut decoder.read_slices()).unwrap();
                decoder.received(bytes);
                while let Some(frame) = decoder.frame().unwrap() {
                    match (frame, self.attached) {
                        (Frame::FromReplica(message), Some(volume)) => self
                            .core
                            .deliver_member_message(volume, MemberId(member), message)
                            .unwrap(),
                        (Frame::ToReplica(message), None) => {
                            self.core.arrived(ServerInput::Message(CONN, message))
                        }
                        (frame, _) => panic!("unexpected {frame:?}"),
                    }
                }
            }
            arrived.clear();
        }
        self.core.complete(self.disk_index, &mut self.completions);
        self.has_work = self.core.turn(now, &mut self.io) != TurnEnd::Quiet;
        for StreamEnd { queue, sent, .. } in &mut self.io.streams {
            while !queue.is_empty() {
                let bytes = write(sent, queue.gather());
                queue.advance(bytes);
            }
        }
    }

    /// Executes the turn's disk operations. The next turn sees their completions.
    pub(crate) fn run_disk(&mut self) {
        self.disk.submit(&mut self.io.submitted);
        self.disk.poll(&mut self.completions);
        self.has_work |= !self.completions.is_empty();
    }
}

impl ShardObserver for NodeIo {}

impl ShardIo for NodeIo {
    fn submit(&mut self, _: DiskIndex, queue: &mut IoQueue) {
        queue.drain().for_each(|(token, op)| self.submitted.push(token, op));
    }

    fn send_to_member(
        &mut self,
        _: AttachedVolumeNo,
        member: MemberId,
        message: ToReplica,
    ) -> Option<Vec<Record>> {
        let frame = Frame::ToReplica(message);
        self.streams[usize::from(member.0)].queue.push(&frame).unwrap();
        match frame {
            Frame::ToReplica(ToReplica::Append(append)) => Some(append.records),
            _ => None,
        }
    }

    fn send_to_engine(&mut self, _: ConnId, message: FromReplica) {
        self.streams[0].queue.push(&Frame::FromReplica(message)).unwrap();
    }

    fn recycle(&mut self, _: ConnId, records: Vec<Record>) {
        self.streams[0].decoder.recycle(records);
    }

    fn close_member_stream(&mut self, _: AttachedVolumeNo, _: MemberId, why: String) {
        panic!("the engine closed a stream: {why}");
    }

    fn close(&mut self, _: ConnId, why: String) {
        panic!("a follower closed its stream: {why}");
    }

    fn in_flight(&mut self, _: DiskIndex) -> usize {
        0
    }

    fn free_space(&mut self, _: DiskIndex) -> Option<u64> {
        None
    }

    // The load causes no catch-up, change of the replica set or failure.
    fn send_catch_up_answer(&mut self, _: ConnId, _: CatchUpResponse) {}
    fn connect(&mut self, _: PullId, _: StripeId, _: CatchUpSource) {}
    fn send_to_source(&mut self, _: PullId, _: CatchUpRequest) {}
    fn disconnect_source(&mut self, _: PullId) {}
    fn propose_set(&mut self, _: AttachedVolumeNo, _: Generation, _: Vec<ReplicaId>) {}
    fn dropped(&mut self, _: AttachedVolumeNo, _: MemberId) {}
    fn repairing(&mut self, _: AttachedVolumeNo, _: BlockNo) {}
    fn forged(&mut self, _: StripeId, _: Option<MemberSpec>, _: BlockNo) {}
    fn serving(&mut self, _: AttachedVolumeNo, _: &EngineCore) {}
    fn resized(&mut self, _: AttachedVolumeNo) {}
    fn stopped(&mut self, _: AttachedVolumeNo, _: &EngineCore, _: StopReason) {}
    fn call_completed(&mut self, _: Tag, _: Event) {}
    fn snapshot_done(&mut self, _: Tag, _: Result<SnapshotPoint, SnapshotError>) {}
    fn disk_failed(&mut self, _: DiskIndex, _: &DiskError) {}
    fn read_failed(&mut self, _: DiskIndex, _: StripeId, _: &ReadError) {}
}
