//! Tests of the relay's core against the real NBD server, over a connection that keeps breaking.

use super::core::RelayCore;
use crate::nbd::{
    Connections, Contexts, Mode, Negotiated, Transmission,
    proto::{Errno, command},
    reply::{Echo, Encoder},
};
use holdfast_block::{
    ArrivalOrder, BlockDevice, BlockError, ClientIdentity, Completion, Context, Geometry, Op,
    Payload, Reply, Request, Session, SessionId,
};
use holdfast_io::{BufPool, net::Hangup};
use holdfast_testkit::device::{MemoryDevice, Peer, flat, geometry};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::{Duration, Instant},
};

const BLOCK: u64 = 4096;
/// The volume is tiny so that requests overlap.
const BLOCKS: u64 = 4;

/// A device whose requests wait until the test executes them.
struct Device {
    volume: MemoryDevice,
    waiting: RefCell<Vec<(Rc<Session>, Request)>>,
}

impl Device {
    fn carry_out(&self, (session, request): (Rc<Session>, Request)) {
        assert!(!matches!(request.op, Op::Flush), "the relay answers a flush");
        // Only a compare can fail. A fixed offset shows that the relay passes it on.
        let result =
            self.volume.carry_out(request.op).map_err(|_| BlockError::Miscompare { at: 7 });
        session.complete(Completion { tag: request.tag, result });
    }
}

impl BlockDevice for Device {
    fn geometry(&self) -> Geometry {
        self.volume.geometry()
    }

    fn open(&self) -> Rc<Session> {
        self.volume.open()
    }

    fn submit(&self, session: &Rc<Session>, request: Request) {
        self.waiting.borrow_mut().push((session.clone(), request));
    }
}

/// The read history of a block. An overwritten value must never reappear.
#[derive(Default)]
struct Seen {
    /// The time at which each value was first read.
    first: BTreeMap<u64, u64>,
    /// The time at which each value was seen to be overwritten.
    gone: BTreeMap<u64, u64>,
    latest: u64,
    /// Values that a compare-and-write replaced.
    replaced: BTreeSet<u64>,
}

/// One request of the client.
struct Asked {
    at: u64,
    block: u64,
    blocks: u64,
    /// Zero for a read.
    value: u64,
    /// The expected value of a compare-and-write.
    compared: Option<u64>,
}

struct World {
    rng: ChaCha8Rng,
    now: u64,
    core: RelayCore,
    device: Rc<Device>,
    pool: BufPool,
    server: Option<Transmission>,
    /// The bytes in flight to and from the server.
    there: Vec<u8>,
    back: Vec<u8>,
    session: Rc<Session>,
    asked: BTreeMap<u64, Asked>,
    tags: u64,
    /// The start and completion times of each value's write, per block.
    written: [BTreeMap<u64, (u64, u64)>; BLOCKS as usize],
    seen: [Seen; BLOCKS as usize],
    answered: u64,
    swapped: u64,
    /// The values of compare-and-writes that miscompared, which must never be read.
    denied: BTreeSet<u64>,
}

impl World {
    fn new(seed: u64) -> Self {
        let pool = BufPool::new(0);
        let volume = MemoryDevice::new(geometry(BLOCKS * BLOCK), pool.clone());
        let allocate = Op::WriteZeroes { offset: 0, len: BLOCKS * BLOCK, keep_allocated: true };
        volume.carry_out(allocate).unwrap();
        let device = Rc::new(Device { volume, waiting: RefCell::default() });
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            now: 1,
            core: RelayCore::new(pool.clone(), ClientIdentity::random()),
            device,
            pool,
            server: None,
            there: Vec::new(),
            back: Vec::new(),
            session: Rc::new(Session::new(SessionId(1))),
            asked: BTreeMap::new(),
            tags: 0,
            written: Default::default(),
            seen: Default::default(),
            answered: 0,
            swapped: 0,
            denied: BTreeSet::new(),
        }
    }

    fn connect(&mut self) {
        let negotiated = Negotiated {
            export: "db".to_owned(),
            geometry: self.device.geometry(),
            mode: Mode::Extended,
            contexts: Contexts { allocation: true },
            by_node: true,
            arrival: ArrivalOrder::next(),
            leftover: Vec::new(),
        };
        let (connections, pool) = (Connections::new(), self.pool.clone());
        let (device, here) = (self.device.clone(), Peer::new(Hangup::No));
        self.server = Some(Transmission::new(&negotiated, device, &connections, here, pool));
        self.core.connected();
    }

    /// Breaks the connection. Each request at the engine may or may not execute, without a reply.
    fn disconnect(&mut self) {
        self.server = None;
        self.there.clear();
        self.back.clear();
        for request in self.device.waiting.take() {
            if self.rng.random_bool(0.5) {
                self.device.carry_out(request);
            }
        }
        self.core.disconnected();
    }

    fn ask(&mut self) {
        let block = self.rng.random_range(0..BLOCKS);
        let blocks = self.rng.random_range(1..=2).min(BLOCKS - block);
        let (offset, len) = (block * BLOCK, blocks * BLOCK);
        self.tags += 1;
        let value = if self.rng.random_bool(0.5) { self.tags } else { 0 };
        let compares = value > 0 && blocks == 1 && self.rng.random_bool(0.5);
        let compared = compares.then_some(self.seen[block as usize].latest);
        let number = |value: u64| {
            let mut data = Payload::alloc(&self.pool, offset, len as usize);
            data.pieces[0].as_chunks_mut().0.fill(value.to_le_bytes());
            data
        };
        let op = match compared.map(|compared| number(compared).into_segments()) {
            Some(compare) => Op::CompareAndWrite { offset, compare, data: number(value) },
            None if value == 0 => Op::Read { offset, len: len as u32 },
            None => Op::Write { offset, data: number(value) },
        };
        self.asked.insert(self.tags, Asked { at: self.now, block, blocks, value, compared });
        let context = Context::new(Instant::now(), None);
        self.core.submit(&self.session, Request { tag: self.tags, context, op });
    }

    fn pass_bytes(&mut self) {
        let (pieces, total) = self.core.gather();
        let sent = if total == 0 { 0 } else { self.rng.random_range(0..=total) };
        let bytes: Vec<u8> =
            pieces.iter().flat_map(|piece| piece.iter().copied()).take(sent).collect();
        drop(pieces);
        self.core.sent(sent);
        let Some(server) = &mut self.server else { return };
        self.there.extend(bytes);
        server.complete();
        let (pieces, total) = server.gather();
        let sent = if total == 0 { 0 } else { self.rng.random_range(0..=total) };
        self.back.extend(pieces.iter().flat_map(|piece| piece.iter().copied()).take(sent));
        drop(pieces);
        server.sent(sent);
        server.take_requests(Instant::now()).unwrap();
        if !server.is_full() {
            let taken = put(&mut server.read_buffers(), &mut self.there);
            server.received(taken);
            server.take_requests(Instant::now()).unwrap();
        }
        let taken = put(&mut self.core.read_buffers(), &mut self.back);
        self.core.received(taken).unwrap();
    }

    fn check_answers(&mut self) {
        while let Some(Completion { tag, result }) = self.session.try_next() {
            let Asked { at, block, blocks, value, compared } =
                self.asked.remove(&tag).expect("each request is answered once");
            self.answered += 1;
            match result {
                Err(BlockError::Uncertain) if compared.is_some() => continue,
                Err(BlockError::Miscompare { at: 7 }) if compared.is_some() => {
                    self.denied.insert(value);
                    continue;
                }
                _ => {}
            }
            match result.unwrap() {
                Reply::Done => {
                    if let Some(compared) = compared {
                        self.swapped += 1;
                        let seen = &mut self.seen[block as usize];
                        assert!(seen.replaced.insert(compared), "{compared} was replaced twice");
                    }
                    for block in block..block + blocks {
                        self.written[block as usize].insert(value, (at, self.now));
                    }
                }
                Reply::Data(data) => {
                    let bytes = flat(&data);
                    assert_eq!(bytes.len() as u64, blocks * BLOCK);
                    for (block, bytes) in (block..).zip(bytes.chunks_exact(4096)) {
                        let value = u64::from_le_bytes(bytes[..8].try_into().unwrap());
                        self.check_read(block as usize, at, value);
                    }
                }
                Reply::Status(_) => unreachable!("the test sends no status request"),
            }
        }
    }

    fn check_read(&mut self, block: usize, at: u64, value: u64) {
        let ended =
            self.written[block].get(&value).map_or(if value == 0 { 0 } else { u64::MAX }, |w| w.1);
        let newer =
            self.written[block].iter().find(|(_, (began, end))| *began > ended && *end < at);
        assert_eq!(newer, None, "block {block} read as {value}, which was overwritten");
        assert!(!self.denied.contains(&value), "{value} was written despite a miscompare");
        let seen = &mut self.seen[block];
        seen.latest = value;
        assert!(
            seen.gone.get(&value).is_none_or(|gone| *gone >= at),
            "block {block}: the overwritten value {value} reappeared"
        );
        for (other, first) in &seen.first {
            if *other != value && *first < at {
                seen.gone.entry(*other).or_insert(self.now);
            }
        }
        seen.first.entry(value).or_insert(self.now);
    }

    fn step(&mut self, faults: bool) {
        self.now += 1;
        match self.rng.random_range(0..100) {
            0..20 if self.asked.len() < 6 && faults => self.ask(),
            20..40 => {
                let waiting = self.device.waiting.borrow().len();
                if waiting > 0 {
                    let at = self.rng.random_range(0..waiting);
                    let request = self.device.waiting.borrow_mut().remove(at);
                    self.device.carry_out(request);
                }
            }
            40..42 if faults => self.disconnect(),
            _ if self.server.is_none() => self.connect(),
            _ => self.pass_bytes(),
        }
        self.check_answers();
    }
}

fn put(buffers: &mut [std::io::IoSliceMut<'_>], from: &mut Vec<u8>) -> usize {
    let taken = std::io::Read::read_vectored(&mut &from[..], buffers).unwrap();
    from.drain(..taken);
    taken
}

/// Requests are answered once, and as if the connection had never been lost.
#[test]
fn reconnects_are_invisible_to_clients() {
    let (mut answered, mut swapped) = (0, 0);
    for seed in 0..60 {
        let mut world = World::new(seed);
        for _ in 0..3000 {
            world.step(true);
        }
        for _ in 0..3000 {
            world.step(false);
        }
        assert!(
            world.asked.is_empty() && world.core.is_idle(),
            "seed {seed}: some requests were not answered"
        );
        answered += world.answered;
        swapped += world.swapped;
    }
    assert!(answered > 10_000 && swapped > 300, "{answered}, {swapped}");
}

#[test]
fn requests_with_a_timeout_expire_while_disconnected() {
    let mut core = RelayCore::new(BufPool::new(0), ClientIdentity::random());
    let session = Rc::new(Session::new(SessionId(1)));
    let (began, second) = (Instant::now(), Duration::from_secs(1));
    for (tag, max_wait) in [(1, None), (2, Some(second)), (3, Some(3 * second))] {
        let context = Context::new(began, max_wait);
        core.submit(&session, Request { tag, context, op: Op::Read { offset: 0, len: 4096 } });
    }
    core.expire(began + 2 * second, began);
    let ended = session.try_next().unwrap();
    assert!(matches!((ended.tag, ended.result), (2, Err(BlockError::TimedOut))));
    assert!(session.try_next().is_none());
    // The timeout runs only from when the engine became unreachable.
    core.expire(began + 4 * second, began + 2 * second);
    assert!(session.try_next().is_none());
    admit(&mut core, None);
    assert_eq!(core.gather().1, 64, "two requests remain queued");
}

#[test]
fn requests_of_a_closed_session_do_not_wait_for_a_connection() {
    let mut core = RelayCore::new(BufPool::new(0), ClientIdentity::random());
    let (session, now) = (Rc::new(Session::new(SessionId(1))), Instant::now());
    let op = Op::Discard { offset: 0, len: 4096 };
    core.submit(&session, Request { tag: 1, context: Context::new(now, None), op });
    core.expire(now, now);
    assert!(!core.is_idle());
    session.close();
    core.expire(now, now);
    assert!(core.is_idle());
}

#[test]
fn requests_of_a_closed_session_are_not_forwarded() {
    let mut core = RelayCore::new(BufPool::new(0), ClientIdentity::random());
    let sessions = [1, 2].map(|id| Rc::new(Session::new(SessionId(id))));
    for session in &sessions {
        let context = Context::new(Instant::now(), None);
        let op = Op::Discard { offset: 0, len: 4096 };
        core.submit(session, Request { tag: 1, context, op });
    }
    sessions[0].close();
    admit(&mut core, None);
    assert_eq!(core.gather().1, 32);
}

#[test]
fn a_stalled_connection_keeps_one_write_of_the_clients_that_have_left() {
    const BYTES: usize = 2 << 20;
    let pool = BufPool::new(0);
    let mut core = RelayCore::new(pool.clone(), ClientIdentity::random());
    admit(&mut core, None);
    for id in 0..8 {
        let (session, offset) = (Rc::new(Session::new(SessionId(id))), id * BYTES as u64);
        let op = Op::Write { offset, data: Payload::alloc(&pool, offset, BYTES) };
        core.submit(&session, Request { tag: 1, context: Context::new(Instant::now(), None), op });
        if id < 7 {
            session.close();
        }
    }
    let mut sent = 0;
    while let total @ 1.. = { core.gather().1 } {
        core.sent(total);
        sent += total;
    }
    assert_eq!(sent, 2 * (32 + BYTES), "only the first write and the live client's are sent");
}

/// Takes the one request that the relay has to send, and answers it.
fn answer(core: &mut RelayCore, error: Option<Errno>) -> u16 {
    let (pieces, total) = core.gather();
    let header: Vec<u8> = pieces.iter().flat_map(|piece| piece.to_vec()).collect();
    drop(pieces);
    assert_eq!(total, 32, "exactly one request is sent");
    core.sent(total);
    let echo = Echo { cookie: u64::from_be_bytes(header[8..16].try_into().unwrap()), offset: 0 };
    let encoder = Encoder::new(Mode::Extended);
    let mut reply = match error {
        None => encoder.done(echo).to_vec(),
        Some(errno) => encoder.error(echo, errno, "").to_vec(),
    };
    let taken = put(&mut core.read_buffers(), &mut reply);
    core.received(taken).unwrap();
    u16::from_be_bytes([header[6], header[7]])
}

/// Connects the relay, and answers its identity.
fn admit(core: &mut RelayCore, error: Option<Errno>) {
    core.connected();
    assert_eq!(answer(core, error), command::IDENTIFY);
}

#[test]
fn a_new_generation_waits_for_older_writes_and_ends_with_the_connection_to_the_engine() {
    // An engine of version 0.2 answers EINVAL.
    for error in [None, Some(Errno::Inval)] {
        let mut core = RelayCore::new(BufPool::new(0), ClientIdentity::random());
        let [old, new, anonymous] = [1, 2, 3].map(|id| Rc::new(Session::new(SessionId(id))));
        let context = Context::new(Instant::now(), None);
        let request = |op| Request { tag: 1, context, op };
        let identify = |generation| request(Op::Identify(ClientIdentity { client: 7, generation }));
        admit(&mut core, error);
        core.submit(&old, identify(1));
        assert_eq!(answer(&mut core, error), command::IDENTIFY);
        core.submit(&old, request(Op::Discard { offset: 0, len: 4096 }));
        core.submit(&new, identify(2));
        assert!(old.is_closed());
        assert_eq!(answer(&mut core, None), command::TRIM);
        assert!(new.try_next().is_none());
        assert_eq!(answer(&mut core, error), command::IDENTIFY);
        assert!(new.try_next().unwrap().result.is_ok());

        core.submit(&new, request(Op::Discard { offset: 0, len: 4096 }));
        core.submit(&anonymous, request(Op::Read { offset: 0, len: 4096 }));
        admit(&mut core, error);
        assert!(new.is_closed() && !anonymous.is_closed());
        assert_eq!(core.gather().1, 32, "only the anonymous client's request is sent again");
    }
}

#[test]
fn a_request_counts_as_waiting_until_its_client_leaves() {
    let mut core = RelayCore::new(BufPool::new(0), ClientIdentity::random());
    let session = Rc::new(Session::new(SessionId(1)));
    let (arrived, waited) = (Instant::now(), Duration::from_secs(15));
    let context = Context::new(arrived, None);
    core.submit(&session, Request { tag: 0, context, op: Op::Read { offset: 0, len: 4096 } });
    assert_eq!(core.longest_wait(arrived + waited), waited);
    session.close();
    assert_eq!(core.longest_wait(arrived + waited), Duration::ZERO);
}
