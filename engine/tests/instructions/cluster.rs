//! An NBD client, an engine and three replicas that run in lockstep on one thread.

use crate::{
    REQUESTS,
    callgrind::counted_region,
    node::{CONN, LEASE_MS, Node, write},
};
use holdfast_block::{ArrivalOrder, BlockDevice as _};
use holdfast_engine::{
    Encryption,
    cipher::Salt,
    core::MemberId,
    shard::{AttachVolume, MemberSpec, NoopObserver, ReplicaList, TurnTime},
};
use holdfast_frontend::nbd::{
    Connections, Contexts, Mode, Negotiated, Transmission, proto::command::WRITE,
};
use holdfast_io::net::Hangup;
use holdfast_replica::NewVolume;
use holdfast_testkit::{device::Peer, nbd};
use holdfast_types::{BLOCK_BYTES, Epoch, Generation, HistoryId, NodeId, ReplicaId, StripeId};
use holdfast_wire::KindSet;
use std::{
    io::Read as _,
    time::{Duration, Instant},
};

const VOLUME: StripeId = StripeId::from_u128(7);
const HISTORY: HistoryId = HistoryId::from_u128(9);
/// Requests are this many blocks apart, so that each has a slot of its own, as random writes do.
const STRIDE_BLOCKS: usize = 17;
const BLOCKS: u64 = (REQUESTS * STRIDE_BLOCKS) as u64;
/// The bytes of a simple NBD reply without its data.
const REPLY_BYTES: usize = 16;
const TICK_MS: u64 = 100;
/// More rounds or ticks than any step of the load needs.
const STEPS_MAX: usize = 10_000;

/// The node whose instructions are counted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Engine,
    /// The first remote replica, which also serves the remote reads.
    Follower,
}

/// The engine's node comes first in `nodes`.
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    /// The member number of the second node. The other followers continue from it.
    first_remote: usize,
    now: TurnTime,
    connection: Option<Transmission>,
    requests: Vec<u8>,
    replies: Vec<u8>,
}

impl Cluster {
    /// Creates a volume with three replicas, attaches it and connects the client.
    pub(crate) fn new(engine_has_replica: bool) -> Self {
        let first_remote = usize::from(engine_has_replica);
        let nodes = (0..4 - first_remote).map(|n| Node::new(NodeId::from_u128(100 + n as u128)));
        let mut cluster = Self {
            nodes: nodes.collect(),
            first_remote,
            now: TurnTime { instant: Instant::now(), boot_ms: 2 * LEASE_MS },
            connection: None,
            requests: Vec::new(),
            replies: Vec::new(),
        };
        let members = cluster.create_replicas();
        cluster.attach(members);
        cluster.connect_client();
        cluster
    }

    fn create_replicas(&mut self) -> Vec<MemberSpec> {
        let mut members = Vec::new();
        for (n, node) in (1..).zip(&mut self.nodes[1 - self.first_remote..]) {
            let (replica, disk) = (ReplicaId::from_u128(n), node.disk_id);
            let (stripe, history, blocks) = (VOLUME, HISTORY, BLOCKS);
            let new = NewVolume { stripe, replica, history, blocks, encrypted: false };
            node.core.create_replica(disk, &new).unwrap();
            members.push(MemberSpec { replica, node: node.id, disk, voter: true, leaving: false });
        }
        self.settle(None);
        members
    }

    fn attach(&mut self, members: Vec<MemberSpec>) {
        let (engine, followers) = self.nodes.split_first_mut().unwrap();
        for (follower, member) in followers.iter_mut().zip(&members[self.first_remote..]) {
            follower.core.open_stream(CONN, VOLUME, member.replica, engine.id).unwrap();
            follower.add_stream(KindSet::TO_REPLICA);
        }
        members.iter().for_each(|_| engine.add_stream(KindSet::FROM_REPLICA));
        let attach = AttachVolume {
            stripe: VOLUME,
            history: HISTORY,
            epoch: Epoch::new(1),
            size_blocks: BLOCKS,
            logical_block_bytes: BLOCK_BYTES as u32,
            encryption: Encryption::Plain,
            read_only: false,
            bounds: holdfast_types::ProgressBounds::NONE,
            replicas: ReplicaList { generation: Generation::new(1), members, wanted: 3, least: 1 },
        };
        let volume =
            engine.core.attach(attach, Salt([0; 12]), self.now, &mut NoopObserver).unwrap();
        engine.attached = Some(volume);
        for member in self.first_remote..3 {
            engine.core.member_up(volume, MemberId(member as u8), self.now.boot_ms);
        }
        self.tick_until(None, |nodes| nodes[0].core.is_serving(volume));
    }

    fn connect_client(&mut self) {
        let engine = &self.nodes[0];
        let device = engine.core.request_queue(engine.attached.unwrap()).unwrap().clone();
        let negotiated = Negotiated {
            export: String::new(),
            geometry: device.geometry(),
            mode: Mode::Simple,
            contexts: Contexts::default(),
            by_node: false,
            arrival: ArrivalOrder::next(),
            leftover: Vec::new(),
        };
        let (peer, pool) = (Peer::new(Hangup::No), engine.pool.clone());
        self.connection =
            Some(Transmission::new(&negotiated, device, &Connections::new(), peer, pool));
    }

    /// Writes or reads [`REQUESTS`] blocks in batches of `depth`, and checks every reply.
    pub(crate) fn run(&mut self, command: u16, depth: usize, counted: Option<Role>) {
        let contents = |request: usize| [request as u8 | 1; BLOCK_BYTES];
        for first in (0..REQUESTS).step_by(depth) {
            for request in first..first + depth {
                let offset = request * 101 % REQUESTS * STRIDE_BLOCKS * BLOCK_BYTES;
                let [cookie, offset, len] = [request, offset, BLOCK_BYTES].map(|it| it as u64);
                self.requests.extend(nbd::header(
                    nbd::Mode::Simple,
                    command,
                    0,
                    cookie,
                    offset,
                    len,
                ));
                if command == WRITE {
                    self.requests.extend_from_slice(&contents(request));
                }
            }
            self.settle(counted);
            let reply_bytes = REPLY_BYTES + if command == WRITE { 0 } else { BLOCK_BYTES };
            assert_eq!(self.replies.len(), depth * reply_bytes);
            for reply in self.replies.chunks(reply_bytes) {
                assert_eq!(reply[4..8], [0; 4], "the request failed");
                let request = u64::from_be_bytes(reply[8..16].try_into().unwrap()) as usize;
                assert!(command == WRITE || reply[REPLY_BYTES..] == contents(request));
            }
            self.replies.clear();
        }
    }

    /// Makes every replica apply its log.
    pub(crate) fn apply(&mut self, counted: Option<Role>) {
        // The followers learn the last commit LSN at a tick.
        self.tick(None);
        self.nodes.iter_mut().for_each(|node| node.core.drain(None));
        self.tick_until(counted, |nodes| nodes.iter().all(|node| node.core.is_drained(None)));
    }

    fn tick_until(&mut self, counted: Option<Role>, is_done: impl Fn(&[Node]) -> bool) {
        for _ in 0..STEPS_MAX {
            self.tick(counted);
            if is_done(&self.nodes) {
                return;
            }
        }
        panic!("the cluster makes no progress");
    }

    /// Advances the clock, renews the leases and runs the resulting turns.
    fn tick(&mut self, counted: Option<Role>) {
        self.now.instant += Duration::from_millis(TICK_MS);
        self.now.boot_ms += TICK_MS;
        let now_ms = self.now.boot_ms;
        let (engine, followers) = self.nodes.split_first_mut().unwrap();
        for follower in followers {
            let renewal = engine.core.renewal(now_ms, follower.id);
            let grant = follower.core.grant(now_ms, engine.id, &renewal);
            assert!(engine.core.granted(now_ms, follower.id, &grant, &mut NoopObserver).is_none());
        }
        self.nodes.iter_mut().for_each(|node| node.core.tick(now_ms, &mut node.io));
        self.settle(counted);
    }

    /// Gives the nodes turns in rotation until none has work.
    fn settle(&mut self, counted: Option<Role>) {
        for _ in 0..STEPS_MAX {
            let mut is_settled = true;
            for n in 0..self.nodes.len() {
                if !self.nodes[n].take_wake_up() && (n > 0 || self.requests.is_empty()) {
                    continue;
                }
                is_settled = false;
                match (n, counted) {
                    (0, Some(Role::Engine)) | (1, Some(Role::Follower)) => {
                        counted_region(&mut || self.turn(n))
                    }
                    _ => self.turn(n),
                }
                self.nodes[n].run_disk();
                self.deliver();
            }
            if is_settled {
                return;
            }
        }
        panic!("the nodes never become idle");
    }

    fn turn(&mut self, n: usize) {
        let Some(connection) = self.connection.as_mut().filter(|_| n == 0) else {
            return self.nodes[n].turn(self.now);
        };
        let mut unread = &self.requests[..];
        while !unread.is_empty() {
            let bytes = unread.read_vectored(&mut connection.read_buffers()).unwrap();
            connection.received(bytes);
            connection.take_requests(self.now.instant).unwrap();
        }
        self.requests.clear();
        self.nodes[0].turn(self.now);
        connection.complete();
        while connection.has_output() {
            let bytes = write(&mut self.replies, connection.gather());
            connection.sent(bytes);
        }
    }

    /// Moves the bytes that were sent on each stream to its other end.
    fn deliver(&mut self) {
        let (engine, followers) = self.nodes.split_first_mut().unwrap();
        for (near, follower) in engine.io.streams.iter_mut().skip(self.first_remote).zip(followers)
        {
            let far = &mut follower.io.streams[0];
            far.arrived.append(&mut near.sent);
            near.arrived.append(&mut far.sent);
        }
    }
}
