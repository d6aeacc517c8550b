//! A fault-injecting wrapper around a real disk, for tests with real processes. [`FaultConfig`]
//! selects the faults, and all other operations pass through.
//!
//! **Withholding.** A non-durable write completes immediately and stays in this process's memory,
//! where reads see it. Only an [`Op::Sync`] of its file writes it to the inner disk and flushes it.
//! Durable writes pass through. Killing the process therefore simulates a worst-case power loss:
//! all unflushed data is lost, and an incomplete durable write may or may not survive. Discards
//! pass through immediately, as a real device might apply them.
//!
//! **Slowness.** A slow operation is carried out at once; its completion comes later.
//!
//! **Ordering.** A durable write must not race with the flush of older withheld data for the same
//! blocks. A sync therefore waits for earlier durable writes, and a durable write waits for the
//! write phase of a flush.

mod config;
mod delayed;
mod withheld;

pub use config::{
    FAULTS_ENV, FaultConfig, FaultError, FaultRule, FaultTrigger, InjectedFault, OpKind,
};

use self::{
    delayed::{Backlog, DelayedCompletions},
    withheld::{Seq, WithheldWrites},
};
use crate::{
    buf::BufPool,
    disk::{
        BackingFile, Completion, Disk, DiskError, DiskErrorKind, FileId, IoQueue, Op, OpResult,
        OpenMode, Token, UnfinishedWrite,
    },
};
use holdfast_types::Rng;
use rustix::event::{
    Timespec,
    epoll::{self, CreateFlags, Event, EventData, EventFlags},
};
use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    io, mem,
    ops::Range,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    time::Duration,
};

/// A [`Disk`] that wraps a real one and injects the faults in its `FaultConfig`.
pub struct FaultDisk {
    inner: Box<dyn Disk>,
    config: FaultConfig,
    rng: Rng,
    /// The number of operations so far, by kind.
    seen: [u64; OpKind::ALL.len()],
    names: Vec<String>,
    /// The pool for copies of withheld blocks, which must not consume the shard's arena.
    pool: BufPool,
    file_states: BTreeMap<FileId, FileState>,
    next_seq: u64,
    /// The operations forwarded to `inner`, by their inner token.
    passed: HashMap<u64, ForwardedOp>,
    next_token: u64,
    queue: IoQueue,
    inner_done: Vec<Completion>,
    /// Completions that have not been delivered yet.
    held: DelayedCompletions,
    /// The operations in flight whose completion will be delayed.
    slow: HashMap<Token, Duration>,
    backlog: Backlog,
    outstanding: usize,
    /// An epoll descriptor over all wake sources, or `None` if `inner` has no descriptor.
    wake: Option<OwnedFd>,
}

/// The withholding state of one file. All files of a raw device share one.
#[derive(Default)]
struct FileState {
    withheld: WithheldWrites,
    /// The number of durable writes in flight on the inner disk.
    durable: usize,
    flush: Option<Flush>,
    /// Durable writes and syncs that must wait, in order.
    waiting: VecDeque<(Token, Op)>,
}

struct Flush {
    token: Token,
    file: FileId,
    /// The flush covers all writes that were withheld before this sequence number.
    seq: Seq,
    writes: usize,
    failed: Option<DiskError>,
}

enum ForwardedOp {
    Plain(Token),
    Read { token: Token, overlay: Vec<(usize, crate::Buf)> },
    Durable { token: Token, key: FileId, seq: Seq, range: Range<u64> },
    FlushWrite { key: FileId },
    FlushSync { key: FileId },
}

impl FaultDisk {
    /// Wraps `inner`, which must have no operations in flight.
    ///
    /// # Errors
    /// No file descriptors left.
    pub fn new(inner: Box<dyn Disk>, config: FaultConfig) -> io::Result<Self> {
        assert_eq!(inner.in_flight(), 0, "the wrapped disk has operations in flight");
        let held = DelayedCompletions::new()?;
        let wake = match inner.wake_fd() {
            None => None,
            Some(inner) => {
                let all = epoll::create(CreateFlags::CLOEXEC)?;
                epoll::add(&all, inner, EventData::new_u64(0), EventFlags::IN)?;
                for own in held.wakes() {
                    epoll::add(&all, own, EventData::new_u64(1), EventFlags::IN)?;
                }
                Some(all)
            }
        };
        Ok(Self {
            inner,
            rng: Rng(config.seed),
            config,
            seen: [0; OpKind::ALL.len()],
            backlog: Backlog::default(),
            names: Vec::new(),
            pool: BufPool::new(0),
            file_states: BTreeMap::new(),
            next_seq: 0,
            passed: HashMap::new(),
            next_token: 0,
            queue: IoQueue::new(),
            inner_done: Vec::new(),
            held,
            slow: HashMap::new(),
            outstanding: 0,
            wake,
        })
    }

    /// Returns the key under which the file's withheld writes are stored.
    fn state_key(&self, file: FileId) -> FileId {
        if self.inner.is_device() { FileId(0) } else { file }
    }

    fn file_state(&mut self, key: FileId) -> &mut FileState {
        self.file_states.entry(key).or_default()
    }

    fn seq(&mut self) -> Seq {
        self.next_seq += 1;
        Seq(self.next_seq)
    }

    fn pass(&mut self, op: Op, passed: ForwardedOp) {
        self.next_token += 1;
        self.passed.insert(self.next_token, passed);
        self.queue.push(Token(self.next_token), op);
    }

    fn finish(&mut self, token: Token, result: Result<OpResult, DiskError>) {
        self.hand_over(Completion { token, result, unwritten: None });
    }

    fn hand_over(&mut self, completion: Completion) {
        let polls = match self.config.delay_polls {
            0 => 0,
            bound => self.rng.below(bound),
        };
        let hold = self.slow.remove(&completion.token).unwrap_or_default();
        self.held.keep(polls, hold, completion);
    }

    /// Returns the error, if any, and the delay that the rules inject into this operation.
    fn injected(&mut self, op: &Op) -> (Option<DiskError>, Duration) {
        let (kind, file, offset, len) = match op {
            Op::Read { file, offset, buf } => (OpKind::Read, *file, *offset, buf.len() as u64),
            Op::Write { file, offset, bufs, .. } => (OpKind::Write, *file, *offset, bytes(bufs)),
            Op::Sync { file } => (OpKind::Sync, *file, 0, 0),
            Op::Allocate { file, offset, len } => (OpKind::Allocate, *file, *offset, *len),
            Op::Discard { file, offset, len } => (OpKind::Discard, *file, *offset, *len),
        };
        let seen = &mut self.seen[kind as usize];
        *seen += 1;
        let seen = *seen;
        let (mut hit, mut hold) = (None, Duration::ZERO);
        for rule in self.config.rules.iter().filter(|rule| rule.kind == kind) {
            let now = match rule.when {
                FaultTrigger::Nth(n) => n == seen,
                FaultTrigger::Between(first, end) => (first..end).contains(&seen),
                FaultTrigger::OneIn(n) => self.rng.below(n) == 0,
            };
            match rule.fault {
                _ if !now => {}
                InjectedFault::Slow => {
                    hold = Duration::from_millis(1 + self.rng.below(self.config.hold_ms.max(1)));
                }
                // A sync that runs out of space has lost data, so it fails as an I/O error.
                InjectedFault::NoSpace if kind != OpKind::Sync => {
                    hit = hit.or(Some(DiskErrorKind::NoSpace));
                }
                InjectedFault::Io | InjectedFault::NoSpace => hit = hit.or(Some(DiskErrorKind::Io)),
            }
        }
        if matches!(kind, OpKind::Read | OpKind::Write) {
            hold += self.backlog.add(len, self.config.blocks_per_s);
        }
        let error = hit.map(|error| DiskError {
            op: kind.name(),
            file: self.names.get(file.0 as usize).cloned().unwrap_or_default(),
            offset,
            len,
            kind: error,
            message: format!("injected fault, {} number {seen}", kind.name()),
        });
        (error, hold)
    }

    fn begin(&mut self, token: Token, op: Op) {
        self.outstanding += 1;
        let (error, hold) = self.injected(&op);
        if !hold.is_zero() {
            self.slow.insert(token, hold);
        }
        if let Some(error) = error {
            let mut unwritten = None;
            if let Op::Write { file, offset, bufs, durable } = op
                && error.kind == DiskErrorKind::NoSpace
            {
                unwritten = Some(Box::new(UnfinishedWrite { file, offset, bufs, durable }));
            }
            self.hand_over(Completion { token, result: Err(error), unwritten });
            return;
        }
        if !self.config.withhold {
            self.pass(op, ForwardedOp::Plain(token));
            return;
        }
        match op {
            Op::Write { file, offset, bufs, durable: false } => {
                let (key, seq, pool) = (self.state_key(file), self.seq(), self.pool.clone());
                self.file_state(key).withheld.write(&pool, seq, offset, &bufs);
                self.finish(token, Ok(OpResult::Written(bufs)));
            }
            Op::Read { file, offset, buf } => {
                let key = self.state_key(file);
                let overlay =
                    self.file_state(key).withheld.overlay(offset..offset + buf.len() as u64);
                self.pass(Op::Read { file, offset, buf }, ForwardedOp::Read { token, overlay });
            }
            Op::Write { file, durable: true, .. } | Op::Sync { file } => {
                let key = self.state_key(file);
                self.file_state(key).waiting.push_back((token, op));
                self.advance(key);
            }
            Op::Allocate { .. } | Op::Discard { .. } => self.pass(op, ForwardedOp::Plain(token)),
        }
    }

    /// Starts waiting durable writes and syncs in order, as far as the ordering rules allow.
    fn advance(&mut self, key: FileId) {
        loop {
            let state = self.file_state(key);
            let writing = state.flush.as_ref().is_some_and(|flush| flush.writes > 0);
            let may = match state.waiting.front() {
                None => false,
                Some((_, Op::Sync { .. })) => state.durable == 0 && state.flush.is_none(),
                Some(_) => !writing,
            };
            if !may {
                return;
            }
            match state.waiting.pop_front() {
                Some((token, Op::Sync { file })) => self.flush(key, token, file),
                Some((token, Op::Write { file, offset, bufs, durable })) => {
                    state.durable += 1;
                    let seq = self.seq();
                    let range = offset..offset + bytes(&bufs);
                    let passed = ForwardedOp::Durable { token, key, seq, range };
                    self.pass(Op::Write { file, offset, bufs, durable }, passed);
                }
                _ => unreachable!("only durable writes and syncs wait"),
            }
        }
    }

    /// Starts a flush, which writes the withheld blocks and then syncs the file.
    fn flush(&mut self, key: FileId, token: Token, file: FileId) {
        let seq = self.seq();
        let state = self.file_state(key);
        let runs = state.withheld.runs();
        let writes = runs.len();
        state.flush = Some(Flush { token, file, seq, writes, failed: None });
        for (offset, bufs) in runs {
            let write = Op::Write { file, offset, bufs, durable: false };
            self.pass(write, ForwardedOp::FlushWrite { key });
        }
        if writes == 0 {
            self.pass(Op::Sync { file }, ForwardedOp::FlushSync { key });
        }
    }

    fn flush_written(&mut self, key: FileId, result: Result<OpResult, DiskError>) {
        let state = self.file_state(key);
        let Some(flush) = &mut state.flush else {
            unreachable!("a flush write completed without a flush in progress");
        };
        flush.writes -= 1;
        if let Err(error) = result {
            flush.failed.get_or_insert(error);
        }
        if flush.writes > 0 {
            return;
        }
        let file = flush.file;
        match flush.failed.take() {
            None => {
                state.withheld.drop_older(0..u64::MAX, flush.seq);
                self.pass(Op::Sync { file }, ForwardedOp::FlushSync { key });
            }
            Some(error) => {
                let token = flush.token;
                // Whatever the write's error was, a failed sync means data loss.
                let error = DiskError { kind: DiskErrorKind::Io, ..error };
                state.flush = None;
                self.finish(token, Err(error));
            }
        }
        self.advance(key);
    }

    fn ended(&mut self, Completion { token, result, unwritten }: Completion) {
        let Some(passed) = self.passed.remove(&token.0) else {
            unreachable!("an operation completed that was never forwarded");
        };
        match passed {
            ForwardedOp::Plain(token) => self.hand_over(Completion { token, result, unwritten }),
            ForwardedOp::Read { token, overlay } => {
                let result = result.map(|result| match result {
                    OpResult::Read(mut buf) => {
                        for (at, block) in overlay {
                            buf[at..at + block.len()].copy_from_slice(&block);
                        }
                        OpResult::Read(buf)
                    }
                    other => other,
                });
                self.finish(token, result);
            }
            ForwardedOp::Durable { token, key, seq, range } => {
                let state = self.file_state(key);
                state.durable -= 1;
                if result.is_ok() {
                    state.withheld.drop_older(range, seq);
                }
                self.hand_over(Completion { token, result, unwritten });
                self.advance(key);
            }
            ForwardedOp::FlushWrite { key } => self.flush_written(key, result),
            ForwardedOp::FlushSync { key } => {
                let Some(flush) = self.file_state(key).flush.take() else {
                    unreachable!("a flush sync completed without a flush in progress");
                };
                self.finish(flush.token, result);
                self.advance(key);
            }
        }
    }

    /// Handles the inner disk's completions, and submits the follow-up operations.
    fn take_inner(&mut self) {
        let mut inner_done = mem::take(&mut self.inner_done);
        for completion in inner_done.drain(..) {
            self.ended(completion);
        }
        self.inner_done = inner_done;
        self.inner.submit(&mut self.queue);
    }

    /// Delivers the completions that are due, and arms wake-ups for the rest.
    fn deliver_due(&mut self, done: &mut Vec<Completion>) {
        let before = done.len();
        self.held.deliver_due(done);
        self.outstanding -= done.len() - before;
        self.set_wake();
    }

    fn set_wake(&self) {
        self.held.set_wakes();
        if let Some(wake) = &self.wake {
            // Consume the events, so that the next one triggers an edge for the caller's reactor.
            let mut events = [Event { flags: EventFlags::IN, data: EventData::new_u64(0) }; 3];
            let now = Timespec { tv_sec: 0, tv_nsec: 0 };
            let _ = epoll::wait(wake, &mut events, Some(&now));
        }
    }
}

fn bytes(bufs: &[crate::Buf]) -> u64 {
    bufs.iter().map(|buf| buf.len() as u64).sum()
}

impl Disk for FaultDisk {
    fn open(&mut self, name: &str, mode: OpenMode) -> io::Result<FileId> {
        let file = self.inner.open(name, mode)?;
        let index = file.0 as usize;
        if self.names.len() <= index {
            self.names.resize(index + 1, String::new());
        }
        self.names[index] = name.to_owned();
        Ok(file)
    }

    fn len(&mut self, file: FileId) -> io::Result<u64> {
        let len = self.inner.len(file)?;
        if self.inner.is_device() {
            return Ok(len);
        }
        Ok(len.max(self.file_state(file).withheld.end()))
    }

    fn flushes(&self, file: FileId) -> bool {
        self.inner.flushes(file)
    }

    fn is_device(&self) -> bool {
        self.inner.is_device()
    }

    fn is_thin(&self) -> bool {
        self.inner.is_thin()
    }

    fn available(&mut self) -> io::Result<u64> {
        self.inner.available()
    }

    fn free_space(&mut self) -> Option<u64> {
        self.inner.free_space()
    }

    fn holes(&mut self, file: FileId) -> Option<Vec<Range<u64>>> {
        self.inner.holes(file)
    }

    fn backing(&self, file: FileId, needed_bytes: u64) -> Vec<BackingFile> {
        self.inner.backing(file, needed_bytes)
    }

    fn warning(&self) -> Option<String> {
        self.inner.warning()
    }

    fn submit(&mut self, queue: &mut IoQueue) {
        for (token, op) in queue.drain() {
            self.begin(token, op);
        }
        self.inner.submit(&mut self.queue);
        self.set_wake();
    }

    fn poll(&mut self, done: &mut Vec<Completion>) {
        self.inner.poll(&mut self.inner_done);
        self.take_inner();
        self.deliver_due(done);
    }

    fn wait(&mut self, done: &mut Vec<Completion>) {
        let before = done.len();
        while done.len() == before && self.outstanding > 0 {
            if self.held.is_empty() {
                self.inner.wait(&mut self.inner_done);
            } else {
                self.held.sleep();
            }
            self.poll(done);
        }
    }

    fn in_flight(&self) -> usize {
        self.outstanding
    }

    fn wants_poll(&self) -> bool {
        self.inner.wants_poll()
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        self.wake.as_ref().map(AsFd::as_fd)
    }

    fn describe(&self) -> String {
        format!("{}, with injected faults ({})", self.inner.describe(), self.config)
    }
}
