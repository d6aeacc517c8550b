//! The nodes: one with the engine, and a relay on each that connects to it.

use super::{
    NODES, Pipe, SECTORS, World,
    target::{self, SilentPeer},
    wire,
};
use crate::invariants::{Invariant::I6ReadsAreLinearizable, Violation, ensure};
use holdfast_block::{
    ArrivalOrder, BlockDevice, ClientIdentity, Completion, Geometry, Op, Reply, Request, Session,
    SessionGenerations, SessionId,
};
use holdfast_frontend::{
    Relay,
    nbd::{Connections, Contexts, Mode, Negotiated, Transmission},
    nvme::VolumePath,
};
use std::{cell::RefCell, collections::VecDeque, io::Read as _, rc::Rc};

const GEOMETRY: Geometry = Geometry {
    size_bytes: 512 * SECTORS as u64,
    logical_block_bytes: 512,
    preferred_block_bytes: 4096,
    max_request_bytes: 1 << 20,
    read_only: false,
};
/// The chance in each turn that a node notices a closed connection or an engine move.
const NOTICE_PERCENT: u32 = 10;

/// An engine that commits requests in order. A replaced engine accepts them, but commits nothing.
#[derive(Default)]
struct Engine {
    generations: RefCell<SessionGenerations>,
    sessions: RefCell<Vec<Rc<Session>>>,
    queue: RefCell<VecDeque<(Rc<Session>, Request)>>,
}

impl BlockDevice for Engine {
    fn geometry(&self) -> Geometry {
        GEOMETRY
    }

    fn open(&self) -> Rc<Session> {
        let session = Rc::new(Session::new(SessionId(self.sessions.borrow().len() as u64)));
        self.sessions.borrow_mut().push(session.clone());
        session
    }

    fn submit(&self, session: &Rc<Session>, request: Request) {
        if let Op::Identify(identity) = request.op
            && let Err(error) = self.generations.borrow_mut().admit(identity, session)
        {
            return session.complete(Completion { tag: request.tag, result: Err(error) });
        }
        if !session.is_closed() {
            self.queue.borrow_mut().push_back((session.clone(), request));
        }
    }
}

impl Engine {
    fn close_sessions(&self) {
        self.sessions.borrow().iter().for_each(|session| session.close());
    }

    /// Commits the oldest request. It counts as sequenced, so it lands even if its session has
    /// closed.
    fn commit(&self, world: &mut World) -> Result<(), Violation> {
        let Some((session, request)) = self.queue.borrow_mut().pop_front() else { return Ok(()) };
        session.complete(Completion { tag: request.tag, result: Ok(Reply::Done) });
        let Op::Write { offset, data } = request.op else { return Ok(()) };
        let (sector, new) = (offset as usize / 512, wire::dword(&data.pieces[0], data.lead));
        world.trace.note(&[152, new.into()], || format!("attempt {new} lands"));
        let old = std::mem::replace(&mut world.disk[sector], new);
        ensure(I6ReadsAreLinearizable, old < new, || {
            format!("attempt {new} has overwritten attempt {old} in sector {sector}")
        })
    }
}

/// A relay's connection, with the server at the engine's end.
struct Link {
    server: Transmission,
    requests: Pipe,
    replies: Pipe,
}

impl Link {
    fn connect(relay: &Relay, engine: &Rc<Engine>, world: &mut World) -> Self {
        world.counts.relays_admitted += 1;
        relay.core().borrow_mut().connected();
        let negotiated = Negotiated {
            export: String::new(),
            geometry: GEOMETRY,
            mode: Mode::Extended,
            contexts: Contexts { allocation: true },
            by_node: true,
            arrival: ArrivalOrder::next(),
            leftover: Vec::new(),
        };
        let (peer, pool) = (Rc::new(SilentPeer), world.pool.clone());
        let server =
            Transmission::new(&negotiated, engine.clone(), &Connections::new(), peer, pool);
        Self { server, requests: Pipe::default(), replies: Pipe::default() }
    }

    /// Runs the server for one turn, and returns whether the connection is still open.
    fn serve(&mut self, world: &mut World) -> bool {
        let (server, arrived) = (&mut self.server, self.requests.deliver(&mut world.rng));
        let mut bytes = &arrived[..];
        while !bytes.is_empty() && !server.session().is_closed() {
            let read = bytes.read_vectored(&mut server.read_buffers());
            server.received(read.unwrap_or_default());
            if server.take_requests(world.now).is_err() {
                server.session().close();
            }
        }
        server.complete();
        let output: Vec<u8> = server.gather().0.iter().flat_map(|it| it.to_vec()).collect();
        server.sent(output.len());
        self.replies.segments.push_back(output);
        !server.session().is_closed()
    }

    /// Runs the relay's end for one turn.
    fn forward(&mut self, relay: &Relay, world: &mut World) {
        let (mut core, arrived) = (relay.core().borrow_mut(), self.replies.deliver(&mut world.rng));
        let mut bytes = &arrived[..];
        while !bytes.is_empty() {
            let read = bytes.read_vectored(&mut core.read_buffers());
            assert!(core.received(read.unwrap_or_default()).is_ok(), "the relay rejects a reply");
        }
        let output: Vec<u8> = core.gather().0.iter().flat_map(|it| it.to_vec()).collect();
        core.sent(output.len());
        self.requests.segments.push_back(output);
    }
}

struct Node {
    /// The connections on each of two shards.
    clients: [Connections; 2],
    relay: Rc<Relay>,
    link: Link,
    /// The latest engine that the node knows of, and whether it runs here.
    engine: Rc<Engine>,
    is_home: bool,
    /// The stopped engines that the second shard may still use.
    stopped: Vec<Rc<Engine>>,
}

impl Node {
    fn device(&self) -> Rc<dyn BlockDevice> {
        if self.is_home { self.engine.clone() } else { self.relay.clone() }
    }
}

pub(super) struct Nodes {
    all: [Node; NODES],
    engine: Rc<Engine>,
    home: usize,
    /// Connections that their relays have given up, and that may still deliver requests.
    abandoned: Vec<Link>,
}

impl Nodes {
    pub(super) fn new(world: &mut World) -> Self {
        let engine = Rc::<Engine>::default();
        let all = std::array::from_fn(|node| {
            let identity = ClientIdentity { client: node as u64, generation: 0 };
            let relay = Relay::new(world.pool.clone(), GEOMETRY, identity);
            let (link, engine) = (Link::connect(&relay, &engine, world), engine.clone());
            Node {
                clients: Default::default(),
                relay,
                link,
                engine,
                is_home: node == 0,
                stopped: Vec::new(),
            }
        });
        Self { all, engine, home: 0, abandoned: Vec::new() }
    }

    pub(super) fn path(&self, node: usize, shard: usize) -> VolumePath {
        let (node, is_home) = (&self.all[node], self.all[node].is_home);
        VolumePath {
            is_optimized: Box::new(move || is_home),
            ..target::path(node.device(), &node.clients[shard])
        }
    }

    pub(super) fn move_engine(&mut self, node: usize, world: &mut World) {
        world.trace.note(&[153, node as u64], || format!("{node}: a new engine starts"));
        world.counts.engines_moved += 1;
        (self.engine, self.home) = (Rc::default(), node);
    }

    pub(super) fn stall_relay(&mut self, node: usize, world: &mut World) {
        self.all[node].link.requests.stall(&mut world.rng);
        self.all[node].link.replies.stall(&mut world.rng);
    }

    pub(super) fn cut_relay(&mut self, node: usize, world: &mut World) {
        world.trace.note(&[154, node as u64], || format!("{node}: the relay reconnects"));
        self.stall_relay(node, world);
        let Node { relay, link, engine, .. } = &mut self.all[node];
        self.abandoned.push(std::mem::replace(link, Link::connect(relay, engine, world)));
    }

    /// Also delays the new connection, which would fence the old one.
    pub(super) fn partition_relay(&mut self, node: usize, world: &mut World) {
        self.cut_relay(node, world);
        self.stall_relay(node, world);
    }

    pub(super) fn turn(&mut self, world: &mut World) -> Result<(), Violation> {
        for index in 0..NODES {
            let node = &mut self.all[index];
            // The second shard follows late, and often keeps the relay while the first uses the engine.
            if world.has_shards && world.rng.percent(2) {
                node.stopped.drain(..).for_each(|engine| engine.close_sessions());
                node.clients[1].resume_with(if world.rng.percent(25) {
                    node.device()
                } else {
                    node.relay.clone()
                });
            }
            node.link.forward(&node.relay, world);
            let (is_open, is_current) =
                (node.link.serve(world), Rc::ptr_eq(&node.engine, &self.engine));
            if is_open && is_current || !world.rng.percent(NOTICE_PERCENT) {
                continue;
            }
            if !is_current && node.is_home {
                node.engine.close_sessions();
                node.stopped.push(node.engine.clone());
            }
            (node.engine, node.is_home) = (self.engine.clone(), index == self.home);
            node.clients[0].resume_with(node.device());
            self.cut_relay(index, world);
        }
        self.abandoned.retain_mut(|link| link.serve(world) && !link.requests.segments.is_empty());
        (0..world.rng.within(0..3)).try_for_each(|_| self.engine.commit(world))
    }
}
