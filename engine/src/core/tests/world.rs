//! A randomised model with replicas, a catalogue, clients and unreliable connections. It runs the
//! current engine, and a superseded one that may not know of its successor.

use super::history::{OPEN, Register};
use super::model::Model;
use crate::core::{
    Attach, EngineCommand, EngineConfig, EngineCore, EngineEvent, LinkState, MemberId, MemberSet,
    StateName, StopReason,
};
use holdfast_block::{BlockError, Context, Op, Payload, Reply, Request, SessionId};
use holdfast_io::BufPool;
use holdfast_types::{Epoch, Generation, Lsn};
use holdfast_wire::Credits;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

pub(super) const BLOCKS: u64 = 40;
pub(super) const SECTOR: u64 = 512;
const SESSIONS: u64 = 3;
const DEPTH: usize = 6;
/// One step of the world counts as one millisecond.
const SHRINK_AFTER_MS: u64 = 300;

/// A request that a client waits for.
struct Pending {
    start: u64,
    epoch: u64,
    session: u64,
    first: u64,
    sectors: u64,
    /// The value that the request writes, if it writes one.
    value: Option<u64>,
    /// The value that a compare-and-write expects.
    compared: Option<u64>,
}

/// An engine with its links and clients.
pub(super) struct Side {
    pub(super) core: EngineCore,
    pub(super) epoch: u64,
    pub(super) up: Vec<bool>,
    pub(super) to: Vec<VecDeque<EngineCommand>>,
    pub(super) from: Vec<VecDeque<EngineEvent>>,
    /// The expiry times of the lease grants in flight from each member.
    pub(super) grants: Vec<VecDeque<u64>>,
    /// The proposal that the metadata group has not answered yet.
    pub(super) proposal: Option<(Generation, MemberSet)>,
    sessions: Vec<u64>,
    stopped: bool,
}

/// Event counts, which show that a run has exercised enough.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seen {
    pub(super) answered: u64,
    pub(super) served: u64,
    pub(super) changes: u64,
    pub(super) catch_ups: u64,
    pub(super) fenced: u64,
    pub(super) swapped: u64,
}

pub(super) struct World {
    pub(super) rng: ChaCha8Rng,
    pool: BufPool,
    began: Instant,
    /// The superseded engine, if it still exists, followed by the current one.
    pub(super) sides: Vec<Side>,
    pub(super) replicas: Vec<Model>,
    pub(super) epoch: u64,
    pub(super) generation: Generation,
    pub(super) set: MemberSet,
    pub(super) step: u64,
    next_value: u64,
    next_session: u64,
    pending: HashMap<u64, Pending>,
    registers: Vec<Register>,
    /// The first sector of the last read that was answered.
    read_last: u64,
    /// The epoch of each record that was ever committed.
    committed: Vec<Epoch>,
    zeroes: bool,
    pub(super) seen: Seen,
}

fn core(pool: &BufPool) -> EngineCore {
    EngineCore::new(EngineConfig {
        blocks: BLOCKS,
        shrink_after_ms: SHRINK_AFTER_MS,
        ..super::rig::config(pool)
    })
}

impl World {
    pub(super) fn new(seed: u64, members: usize, zeroes: bool) -> Self {
        let pool = BufPool::new(0);
        let mut world = Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            began: Instant::now(),
            sides: vec![],
            replicas: (0..members).map(|_| Model::new(pool.clone(), BLOCKS)).collect(),
            epoch: 0,
            generation: Generation::new(1),
            set: (0..members as u8).map(MemberId).collect(),
            step: 1,
            next_value: 1,
            next_session: 0,
            pending: HashMap::new(),
            registers: (0..BLOCKS * 8).map(|_| Register::default()).collect(),
            read_last: 0,
            committed: vec![],
            zeroes,
            seen: Seen::default(),
            pool,
        };
        if !zeroes {
            world.registers.iter_mut().for_each(|register| register.saw(0, 0, 0));
        }
        world.take_over();
        world
    }

    pub(super) fn chance(&mut self, p: f64) -> bool {
        self.rng.random_bool(p)
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.rng.random_range(0..end)
    }

    /// Returns the current engine.
    pub(super) fn leader(&self) -> &Side {
        let Some(side) = self.sides.last() else { unreachable!("a current engine always exists") };
        side
    }

    /// Starts a new engine. Its predecessor keeps running, and any older engine is removed.
    pub(super) fn take_over(&mut self) {
        while self.sides.len() > 1 || self.sides.first().is_some_and(|side| side.stopped) {
            let gone = self.sides.remove(0);
            self.forget_clients(gone.epoch);
        }
        self.epoch += 1;
        let members = self.replicas.len();
        let mut side = Side {
            core: core(&self.pool),
            epoch: self.epoch,
            up: vec![false; members],
            to: (0..members).map(|_| VecDeque::new()).collect(),
            from: (0..members).map(|_| VecDeque::new()).collect(),
            grants: (0..members).map(|_| VecDeque::new()).collect(),
            proposal: None,
            sessions: (0..SESSIONS).map(|n| self.next_session + n).collect(),
            stopped: false,
        };
        self.next_session += SESSIONS;
        side.core.handle(EngineEvent::Attach(Attach {
            epoch: Epoch::new(self.epoch),
            generation: self.generation,
            current: self.set,
            members: (0..members as u8).map(MemberId).collect(),
            next: None,
            bounds: holdfast_types::ProgressBounds::NONE,
            now: self.began + Duration::from_millis(self.step),
            boot_ms: self.step,
        }));
        self.sides.push(side);
        let at = self.sides.len() - 1;
        for member in 0..members {
            if self.chance(0.8) {
                self.reach(at, member);
            }
        }
        self.turn(at);
    }

    /// Abandons the pending requests of this epoch's engine.
    fn forget_clients(&mut self, epoch: u64) {
        let open = |pending: &Pending| pending.epoch == epoch;
        let tags: Vec<u64> =
            self.pending.iter().filter(|(_, p)| open(p)).map(|(tag, _)| *tag).collect();
        tags.into_iter().for_each(|tag| self.forget(tag));
    }

    fn forget(&mut self, tag: u64) {
        let Some(lost) = self.pending.remove(&tag) else { return };
        let Some(value) = lost.value else { return };
        for sector in lost.first..lost.first + lost.sectors {
            self.registers[sector as usize].saw(value, lost.start, OPEN);
        }
    }

    /// Delivers a tick and then `event` to an engine.
    pub(super) fn tell(&mut self, at: usize, event: EngineEvent) {
        let now = self.began + Duration::from_millis(self.step);
        let core = &mut self.sides[at].core;
        core.handle(EngineEvent::Tick { now, boot_ms: self.step });
        core.handle(event);
    }

    pub(super) fn turn(&mut self, at: usize) {
        let now = self.began + Duration::from_millis(self.step);
        let side = &mut self.sides[at];
        let rested = side.core.is_idle();
        side.core.handle(EngineEvent::Tick { now, boot_ms: self.step });
        side.core.flush();
        let mut commands = Vec::new();
        side.core.take_commands(&mut commands);
        assert!(!rested || commands.is_empty(), "an idle engine emitted {commands:?}");
        self.check_commit(at);
        for command in commands {
            let to = match &command {
                EngineCommand::Fence { member, .. }
                | EngineCommand::Truncate { member, .. }
                | EngineCommand::Append { member, .. }
                | EngineCommand::Commit { member, .. }
                | EngineCommand::Read { member, .. }
                | EngineCommand::ReadAuthMetadata { member, .. }
                | EngineCommand::Status { member, .. }
                | EngineCommand::Reserve { member, .. }
                | EngineCommand::Unreserve { member, .. }
                | EngineCommand::CatchUp { member, .. }
                | EngineCommand::Load { member, .. }
                | EngineCommand::Release { member, .. } => usize::from(member.0),
                EngineCommand::Reply { .. } => {
                    self.reply(command);
                    continue;
                }
                EngineCommand::ProposeSet { generation, members } => {
                    self.sides[at].proposal = Some((*generation, *members));
                    continue;
                }
                EngineCommand::Serving => {
                    self.seen.served += 1;
                    continue;
                }
                EngineCommand::Stopped { reason } => {
                    self.stopped(at, reason);
                    continue;
                }
                EngineCommand::Repairing { .. } | EngineCommand::Forged { .. } => continue,
                EngineCommand::Dropped { member } => panic!("the test never dropped {member}"),
                EngineCommand::SnapshotDone { .. } => panic!("the test never requested a snapshot"),
                EngineCommand::Resized { blocks } => {
                    panic!("the test never requested {blocks} blocks")
                }
            };
            if self.sides[at].up[to] {
                self.sides[at].to[to].push_back(command);
            }
        }
    }

    fn stopped(&mut self, at: usize, reason: &StopReason) {
        match reason {
            StopReason::Fenced { .. } => self.seen.fenced += 1,
            StopReason::Detached => {}
            // A superseded engine may see logs that a newer engine has changed.
            StopReason::Contradiction { .. } | StopReason::Diverged { .. }
                if self.sides[at].epoch < self.epoch => {}
            other => panic!("stopped: {other}"),
        }
        self.sides[at].stopped = true;
    }

    /// Checks that a majority holds each newly committed record, and remembers its epoch for the
    /// final check.
    fn check_commit(&mut self, at: usize) {
        let commit = self.sides[at].core.commit_lsn();
        for lsn in self.committed.len() as u64 + 1..=commit.get() {
            let lsn = Lsn::new(lsn);
            let mut counts: HashMap<Epoch, usize> = HashMap::new();
            for member in self.set.iter() {
                if let Some(epoch) = self.replicas[usize::from(member.0)].epoch_at(lsn) {
                    *counts.entry(epoch).or_default() += 1;
                }
            }
            let majority = self.set.len() as usize / 2 + 1;
            let held = counts.iter().find(|(_, count)| **count >= majority);
            let Some((epoch, _)) = held else {
                panic!("LSN {lsn} is on no quorum of {:?}: {counts:?} (I4)", self.set)
            };
            self.committed.push(*epoch);
        }
    }

    fn reply(&mut self, command: EngineCommand) {
        let EngineCommand::Reply { tag, result, .. } = command else { return };
        let Some(request) = self.pending.remove(&tag) else { panic!("answered twice: {tag}") };
        self.seen.answered += u64::from(result.is_ok());
        let (start, end) = (request.start, self.step);
        let sectors = request.first..request.first + request.sectors;
        match (result, request.value) {
            (Ok(Reply::Data(segments)), None) => {
                let bytes: Vec<u8> = segments.iter().flat_map(|s| s.iter().copied()).collect();
                assert_eq!(bytes.len() as u64, request.sectors * SECTOR);
                self.read_last = request.first;
                for (sector, data) in sectors.zip(bytes.chunks_exact(SECTOR as usize)) {
                    assert!(data.chunks_exact(8).all(|word| word == &data[..8]), "torn sector");
                    let value = u64::from_le_bytes(data[..8].try_into().unwrap());
                    self.registers[sector as usize].latest = value;
                    if value > 0 || !self.zeroes {
                        self.registers[sector as usize].saw(value, start, end);
                    }
                }
            }
            (Err(BlockError::Miscompare { at }), Some(_)) => {
                assert!(request.compared.is_some() && at < SECTOR as u32);
            }
            (result, Some(value)) => {
                if let (Ok(_), Some(compared)) = (&result, request.compared) {
                    let register = &mut self.registers[request.first as usize];
                    register.saw(compared, start, end);
                    register.replace(compared);
                    self.seen.swapped += 1;
                }
                let end = if result.is_ok() { end } else { OPEN };
                for sector in sectors {
                    self.registers[sector as usize].saw(value, start, end);
                }
            }
            (_, None) => {}
        }
    }

    fn submit(&mut self, at: usize) {
        let session = self.below(SESSIONS as usize);
        let session = self.sides[at].sessions[session];
        if self.pending.values().filter(|p| p.session == session).count() >= DEPTH {
            return;
        }
        // Use few blocks, so that requests often overlap.
        let all = BLOCKS * 8;
        let rng = &mut self.rng;
        let (first, sectors) = match rng.random_range(0..4) {
            0 => (rng.random_range(0..24), rng.random_range(1..6)),
            1 => (rng.random_range(0..4) * 8, 8),
            2 => (rng.random_range(0..3) * 8, rng.random_range(1..5) * 8),
            _ => (rng.random_range(0..100), rng.random_range(1..all - 100)),
        };
        let (offset, len) = (first * SECTOR, sectors * SECTOR);
        let (mut value, tag) = (None, self.next_value);
        let op = match rng.random_range(0..20) {
            0..8 => Op::Read { offset, len: len as u32 },
            8 => Op::Flush,
            9 if self.zeroes => Op::Discard { offset, len },
            10 if self.zeroes => {
                let keep_allocated = rng.random_bool(0.5);
                Op::WriteZeroes { offset, len, keep_allocated }
            }
            11..13 if self.registers[self.read_last as usize].latest > 0 => {
                return self.compare_and_write(at, session, self.read_last);
            }
            _ => {
                value = Some(tag);
                let mut data = Payload::alloc(&self.pool, offset, len as usize);
                for part in data.parts_mut() {
                    for word in part.chunks_exact_mut(8) {
                        word.copy_from_slice(&tag.to_le_bytes());
                    }
                }
                Op::Write { offset, data }
            }
        };
        self.request(at, session, first, sectors, value, op);
    }

    /// Submits a compare-and-write that expects the value last read from the sector.
    fn compare_and_write(&mut self, at: usize, session: u64, first: u64) {
        let (offset, tag) = (first * SECTOR, self.next_value);
        let compared = self.registers[first as usize].latest;
        let sector = |value: u64| {
            let mut data = Payload::alloc(&self.pool, offset, SECTOR as usize);
            for word in data.parts_mut().flat_map(|part| part.chunks_exact_mut(8)) {
                word.copy_from_slice(&value.to_le_bytes());
            }
            data
        };
        let (compare, data) = (sector(compared).into_segments(), sector(tag));
        self.request(
            at,
            session,
            first,
            1,
            Some(tag),
            Op::CompareAndWrite { offset, compare, data },
        );
        if let Some(pending) = self.pending.get_mut(&tag) {
            pending.compared = Some(compared);
        }
    }

    fn request(
        &mut self,
        at: usize,
        session: u64,
        first: u64,
        sectors: u64,
        value: Option<u64>,
        op: Op,
    ) {
        let (tag, epoch, start) = (self.next_value, self.sides[at].epoch, self.step);
        self.next_value += 1;
        self.pending
            .insert(tag, Pending { start, epoch, session, first, sectors, value, compared: None });
        let context = Context::new(Instant::now(), None);
        let request = Request { tag, context, op };
        self.tell(at, EngineEvent::Request { session: SessionId(session), request });
    }

    /// Reads one block through the current engine.
    pub(super) fn read_block(&mut self, block: u64) {
        let at = self.sides.len() - 1;
        let session = self.sides[at].sessions[0];
        let op = Op::Read { offset: block * 4096, len: 4096 };
        self.request(at, session, block * 8, 8, None, op);
    }

    fn close_a_session(&mut self, at: usize) {
        let index = self.below(SESSIONS as usize);
        let session = std::mem::replace(&mut self.sides[at].sessions[index], self.next_session);
        self.next_session += 1;
        self.tell(at, EngineEvent::SessionClosed { session: SessionId(session) });
        // Replies from before the session closed still count.
        self.turn(at);
        let tags: Vec<u64> =
            self.pending.iter().filter(|(_, p)| p.session == session).map(|(t, _)| *t).collect();
        tags.into_iter().for_each(|tag| self.forget(tag));
    }

    pub(super) fn one_step(&mut self) {
        self.step += 1;
        let at = if self.chance(0.75) { self.sides.len() - 1 } else { 0 };
        let member = self.below(self.replicas.len());
        let many = self.replicas.len() > 1;
        let up = self.sides[at].up[member];
        match self.rng.random_range(0..200) {
            0..50 => self.submit(at),
            50..105 if up => drop(self.deliver(at, member)),
            105..150 if up => drop(self.hear(at, member)),
            150..154 => {
                let (most, forget) = (self.rng.random_range(1..5), self.chance(0.3));
                self.replicas[member].apply(most, forget);
            }
            154..163 => self.pull(member),
            163..170 if up => self.renew(at, member),
            170..176 => self.granted(at, member),
            176 if many && up && self.chance(0.3) => self.cut(at, member),
            177 if many && self.chance(0.1) => self.restart(member),
            178..181 if !up && self.chance(0.3) => self.reach(at, member),
            181 if self.chance(0.15) => self.take_over(),
            182 if self.chance(0.3) => self.close_a_session(at),
            183..185 => self.decide(at),
            _ => {
                let credits = Credits {
                    slots: self.rng.random_range(0..40),
                    wal_bytes: self.rng.random_range(0..4) * 128 * 1024,
                };
                self.credits(at, member, credits);
            }
        }
        if self.chance(0.3) && at < self.sides.len() {
            self.turn(at);
        }
        if self.leader().stopped {
            self.take_over();
        }
    }

    fn credits(&mut self, at: usize, member: usize, credits: Credits) {
        let as_of = self.replicas[member].last().1;
        self.tell(at, EngineEvent::Credits { member: MemberId(member as u8), as_of, credits });
    }

    /// Runs without faults until all requests are answered and all replicas are in sync.
    pub(super) fn settle(&mut self) {
        while self.sides.len() > 1 {
            let gone = self.sides.remove(0);
            self.forget_clients(gone.epoch);
        }
        for _ in 0..100_000 {
            self.step += 1;
            if self.leader().stopped {
                self.take_over();
                self.sides.drain(..self.sides.len() - 1);
            }
            for member in 0..self.replicas.len() {
                self.reach(0, member);
                self.credits(0, member, Credits { slots: 1 << 20, wal_bytes: 1 << 30 });
                while self.deliver(0, member) || self.hear(0, member) {}
                self.pull(member);
                self.renew(0, member);
                self.granted(0, member);
            }
            self.decide(0);
            self.turn(0);
            if self.is_settled() {
                return;
            }
        }
        let states: Vec<_> = self.leader().core.status().collect();
        panic!("{} requests are still in flight, {states:?}", self.pending.len());
    }

    fn is_settled(&self) -> bool {
        let core = &self.leader().core;
        self.pending.is_empty()
            && self.leader().to.iter().all(VecDeque::is_empty)
            && core.state() == StateName::Serving
            && core.status().all(|member| member.voter && member.link == LinkState::Streaming)
            && core.status().all(|member| member.matched == core.last_lsn())
            && core.commit_lsn() == core.last_lsn()
            && self.set.len() as usize == self.replicas.len()
    }

    /// Checks that the engine of a settled world becomes idle, and then emits no command however
    /// much time passes.
    pub(super) fn rest(&mut self) {
        // This outlasts every timer of the engine.
        for _ in 0..100 {
            self.step += 100;
            self.turn(0);
        }
        self.settle();
        assert!(self.leader().core.is_idle(), "the engine never becomes idle");
        for _ in 0..10 {
            self.step += 60_000;
            self.turn(0);
        }
    }

    /// Checks the invariants at the end of a run.
    pub(super) fn check(&self) {
        assert_eq!(self.leader().core.in_flight(), 0);
        for (lsn, epoch) in self.committed.iter().enumerate() {
            let lsn = Lsn::new(lsn as u64 + 1);
            let held = self.replicas.iter().all(|r| r.epoch_at(lsn) == Some(*epoch));
            assert!(held, "LSN {lsn} was committed and is gone (I3)");
        }
        for replica in &self.replicas {
            assert_eq!(
                replica.log.len(),
                self.committed.len(),
                "every replica holds all committed records"
            );
        }
        for (sector, register) in self.registers.iter().enumerate() {
            if let Err(problem) = register.check() {
                panic!("sector {sector} is not linearizable: {problem}");
            }
        }
    }
}
