//! The engine's decisions, without I/O: [`Event`]s in, [`Command`]s out. It has
//! no clock, no socket, no file and no async in it, so that the simulator drives
//! the very code that ships.
//!
//! A request passes, in this order:
//! 1. its session's queue (`admission`): validation, then a place among the
//!    requests under way, which no single session can take all of;
//! 2. for a write, `conflict`: it waits behind earlier writes of which one reads
//!    a block (to fill in a part of it) that the other writes;
//! 3. `write`: reads of partial blocks, then room in the window and space on a
//!    commit quorum, then its LSNs;
//! 4. `replicate`: to every member at once; commit by quorum; the answer.
//!
//! Reads (`read`) go to the nearest member that holds all that is committed, while
//! leases (`lease`) say that no other engine serves; a bad copy of a block that one finds is
//! written anew (`mend`). `recovery` leads from an epoch granted
//! to a volume served; `catchup` brings members back that were away; `sets` takes members
//! out of the replica set and in again, `roster` brings new ones and forgets old ones; `size` lets the volume grow.
//! `encrypted` has all that is different for a volume with a key.

mod admission;
mod catchup;
mod compare;
mod conflict;
mod credits;
mod cut;
mod encrypted;
mod latency;
mod lease;
mod log;
mod member;
mod mend;
mod message;
mod ops;
mod pace;
mod past;
mod patience;
mod queues;
mod quorum;
mod read;
mod recovery;
mod replicate;
mod roster;
mod sets;
mod size;
mod state;
mod status;
mod time;
mod write;

#[cfg(test)]
mod tests;

pub use admission::{REQUEST_BYTES_MAX, SESSION_BYTES_MAX, SESSION_OPS_MAX, SESSION_QUEUE_MAX};
pub use latency::{BOUNDS_US, Histogram, Latencies};
pub use member::Link;
pub use message::{Attach, CatchUp, Command, Config, Event};
pub use ops::{OPS_MAX, OpTag};
pub use patience::STANDSTILL_MAX;
pub use quorum::{MEMBERS_MAX, MemberSet, Quorums};
pub use read::STATUS_BYTES_MAX;
pub use replicate::{APPEND_BYTES_MAX, WINDOW_BYTES_MAX, WINDOW_RECORDS_MAX};
pub use roster::{Aim, Roster};
pub use state::{StateName, StopReason};
pub use status::MemberView;
pub use write::{RESERVE_BLOCKS_MAX, UNCOMMITTED_BYTES_MAX, UNCOMMITTED_RECORDS_MAX};

use admission::Sessions;
use encrypted::Secrecy;
use holdfast_block::{BlockError, Reply, SessionId};
use holdfast_io::BufPool;
use holdfast_types::{
    BLOCK_BYTES, Epoch, HistoryId, Lsn, NodeId, VolumeId, block_crc,
    mutant::{Mutant, active},
};
use holdfast_wire::Record;
use log::RecordLog;
use member::Members;
use mend::Mends;
use ops::{OpId, Ops};
use past::Past;
use queues::Queues;
use sets::ReplicaSet;
use size::Size;
use state::State;
use std::{
    fmt,
    time::{Duration, Instant},
};
use time::Time;

/// Names a member of a volume's replica set within its engine; below [`MEMBERS_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u8);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What a volume has done since it was attached. All grow only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeCounters {
    /// Reads answered with data.
    pub reads: u64,
    /// Bytes of them.
    pub read_bytes: u64,
    /// Writes acknowledged.
    pub writes: u64,
    /// Bytes of them.
    pub write_bytes: u64,
    /// Flushes answered.
    pub flushes: u64,
    /// Discards and write-zeroes acknowledged.
    pub discards: u64,
    /// Requests answered with an error.
    pub errors: u64,
    /// Reads that a replica failed because of a bad block or its disk; another replica
    /// answers them, if there is one.
    pub failed_reads: u64,
    /// Copies of an encrypted volume's blocks that matched their checksums, and were of another version
    /// than the present one, or did not decrypt.
    pub forged_blocks: u64,
}

/// The engine of one volume, for one epoch.
pub struct EngineCore {
    volume: VolumeId,
    history: HistoryId,
    node: NodeId,
    size: Size,
    logical_block_bytes: u64,
    read_only: bool,
    pool: BufPool,
    zero_crc: u32,
    secrecy: Secrecy,

    state: State,
    epoch: Epoch,
    set: ReplicaSet,
    members: Members,
    /// Streams opened so far.
    streams: u64,
    time: Time,
    past: Past,
    log: RecordLog,
    commit: Lsn,
    uncommitted_bytes: usize,
    discards: u64,
    sessions: Sessions,
    ops: Ops,
    queues: Queues,
    mends: Mends,
    /// What requests are answered with once stopped.
    stop_error: BlockError,
    counters: VolumeCounters,
    latencies: Latencies,

    out: Vec<Command>,
    /// Emptied lists of records, to be filled again.
    spare: Vec<Vec<Record>>,
}

impl EngineCore {
    /// An engine that waits for [`Event::Attach`].
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            volume: config.volume,
            history: config.history,
            node: config.node,
            size: Size::of(config.blocks),
            logical_block_bytes: u64::from(config.logical_block_bytes),
            read_only: config.read_only,
            pool: config.pool,
            zero_crc: block_crc(&[0; BLOCK_BYTES]),
            secrecy: Secrecy::new(config.encryption, config.volume, config.salt),
            state: State::new(),
            epoch: Epoch::ZERO,
            set: ReplicaSet::new(config.aim, config.shrink_after_ms),
            members: Members::default(),
            streams: 0,
            time: Time::default(),
            past: Past::default(),
            log: RecordLog::new(Lsn::ZERO),
            commit: Lsn::ZERO,
            uncommitted_bytes: 0,
            discards: 0,
            sessions: Sessions::default(),
            ops: Ops::default(),
            queues: Queues::default(),
            mends: Mends::default(),
            stop_error: BlockError::Stopped,
            counters: VolumeCounters::default(),
            latencies: Latencies::default(),
            out: Vec::new(),
            spare: Vec::new(),
        }
    }

    /// Takes an event.
    pub fn handle(&mut self, event: Event) {
        if self.state.name() == StateName::Stopped {
            if let Event::Request { session, request } = event {
                self.refuse(session, request.tag, self.stop_error);
            }
            return;
        }
        match event {
            Event::Attach(attach) => self.attach(attach),
            Event::Promised { member, result } => self.promised(member, result),
            Event::Truncated { member, result } => self.truncated(member, result),
            Event::Ack { member, ack } => self.ack(member, ack),
            Event::Refused { member, session, refusal } => self.refused(member, session, refusal),
            Event::Request { session, request } => self.request(session, request),
            Event::ReadDone { member, tag, result } if tag.is_poll() => {
                self.poll_answered(member, tag, result)
            }
            Event::ReadDone { member, tag, result } => self.read_done(member, tag, result),
            Event::StatusDone { member, tag, result } => self.status_done(member, tag, result),
            Event::Reserved { member, tag, granted } => self.reserved(member, tag, granted),
            Event::Credits { member, as_of, credits } => self.credits(member, as_of, credits),
            Event::Lease { member, until_ms } => self.lease(member, until_ms),
            Event::CaughtUp { member, session, result } => {
                self.caught_up(member, session, result);
            }
            Event::SetDecided { generation, members, accepted } => {
                self.set_decided(generation, members, accepted);
            }
            Event::Roster(roster) => self.follow_roster(roster),
            Event::Damaged { block } => self.mend_later(block),
            Event::Resize { blocks } => self.resize(blocks),
            Event::SessionClosed { session } => self.session_closed(session),
            Event::MemberUp { member } => self.member_up(member),
            Event::MemberDown { member } => self.member_down(member),
            Event::MemberLost { member, refusal } => self.member_lost(member, refusal),
            Event::Tick { now, boot_ms } => self.tick(now, boot_ms),
            Event::Detach { deadline } => self.detach(deadline),
        }
    }

    /// The end of a turn: lets waiting requests go on and sends what was
    /// sequenced, one batch for each member.
    pub fn flush(&mut self) {
        if matches!(self.state.name(), StateName::Idle | StateName::Stopped) {
            return;
        }
        self.count_polls();
        self.start_waiting();
        if !self.mends.is_empty() {
            self.mend();
        }
        self.unpark();
        self.retry_stalled();
        self.sequence();
        self.sequence_size();
        self.send();
        self.drive_catch_up();
        self.begin_to_serve();
        self.change_set();
        self.ask_polls();
        let drained = self.ops.is_empty() && self.sessions.backlog_is_empty();
        if self.state.name() == StateName::Draining && drained && self.all_is_committed() {
            self.release();
            self.stop(StopReason::Detached);
        }
    }

    /// Whether there is nothing to do until something other than the time is told: requests,
    /// members, set and size are all settled, so that [`Event::Tick`] and [`Self::flush`] say
    /// nothing however late they come. The next event has to come behind a tick, as every one does.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        let last = self.log.last();
        let all = self
            .members
            .which(|m| m.is_complete(last) && m.told >= self.commit && !m.pace.is_slow());
        self.state.name() == StateName::Serving
            && self.in_flight() == 0
            && self.out.is_empty()
            && self.all_is_committed()
            && self.size.logged >= self.size.wanted
            && self.mends.is_empty()
            && self.set.change.is_none()
            && self.is_as_wanted(all)
    }

    /// The commands since the last call, in order, appended to `into`.
    pub fn take_commands(&mut self, into: &mut Vec<Command>) {
        into.append(&mut self.out);
    }

    /// Takes an emptied list of records back for the next append.
    pub fn recycle(&mut self, mut records: Vec<Record>) {
        /// Lists kept: one a member and turn suffices.
        const SPARE_MAX: usize = MEMBERS_MAX as usize;
        records.clear();
        if self.spare.len() < SPARE_MAX {
            self.spare.push(records);
        }
    }

    /// Where the engine stands.
    #[must_use]
    pub fn state(&self) -> StateName {
        self.state.name()
    }

    /// Its epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// All up to here is committed.
    #[must_use]
    pub fn commit_lsn(&self) -> Lsn {
        self.commit
    }

    /// The last LSN given out, or found in the best log.
    #[must_use]
    pub fn last_lsn(&self) -> Lsn {
        self.log.last()
    }

    /// Records of discards that it has committed.
    #[must_use]
    pub fn discards(&self) -> u64 {
        self.discards
    }

    /// Requests submitted and not yet answered.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.ops.len() + self.sessions.waiting()
    }

    /// What was done so far.
    #[must_use]
    pub fn counters(&self) -> VolumeCounters {
        self.counters
    }

    /// How long that took.
    #[must_use]
    pub fn latencies(&self) -> &Latencies {
        &self.latencies
    }

    fn serves(&self) -> bool {
        matches!(self.state.name(), StateName::Serving | StateName::Draining)
    }

    fn tick(&mut self, now: Instant, boot_ms: u64) {
        self.time.now = Some(now);
        self.time.boot_ms = boot_ms;
        if self.time.next_expiry.is_some_and(|at| now >= at) {
            self.expire(now);
        }
        self.retry_members();
        self.watch_pace(now);
        if self.state.name() == StateName::Draining
            && self.time.drain_by.is_some_and(|at| now >= at)
        {
            self.stop(StopReason::Detached);
        }
    }

    fn detach(&mut self, deadline: Instant) {
        match self.state.name() {
            StateName::Serving if active(Mutant::AnswersAfterHandOver) => self.release(),
            StateName::Serving => {
                self.state.step(StateName::Draining);
                self.time.drain_by = Some(deadline);
            }
            StateName::Draining | StateName::Stopped => {}
            StateName::Idle | StateName::Fencing | StateName::Recovering | StateName::Starting => {
                self.stop(StopReason::Detached);
            }
        }
    }

    fn stop(&mut self, reason: StopReason) {
        self.state.step(StateName::Stopped);
        self.stop_error = match reason {
            StopReason::Detached | StopReason::Fenced { .. } | StopReason::SetChanged { .. } => {
                BlockError::Stopped
            }
            StopReason::Suspect
            | StopReason::NoQuorum { .. }
            | StopReason::Contradiction { .. } => BlockError::Io,
        };
        let ids: Vec<OpId> = self.ops.iter().map(|(id, _)| id).collect();
        for id in ids {
            self.finish(id, Err(self.stop_error));
        }
        for (session, request) in self.sessions.drain_waiting() {
            self.refuse(session, request.tag, self.stop_error);
        }
        self.queues.committing.clear();
        self.queues.parked.clear();
        self.queues.ready.clear();
        self.queues.stalled.clear();
        self.mends.clear();
        self.log = RecordLog::new(self.log.last());
        self.out.push(Command::Stopped { reason });
    }

    /// Answers a request that never got under way.
    fn refuse(&mut self, session: SessionId, tag: u64, error: BlockError) {
        self.counters.errors += 1;
        self.out.push(Command::Reply { session, tag, result: Err(error) });
    }

    /// Ends a request: answers its client, if it is still there and waits.
    fn finish(&mut self, id: OpId, result: Result<Reply, BlockError>) {
        let Some(op) = self.ops.remove(id) else { return };
        if let ops::Kind::Write(write) = &op.kind {
            self.queues.unpark = true;
            if write.reads()
                && let Some(at) = self.queues.partial.iter().position(|partial| *partial == id)
            {
                self.queues.partial.swap_remove(at);
            }
        }
        if op.answered {
            return;
        }
        self.count(&op, &result);
        if self.sessions.ended(op.session, op.charge_bytes) {
            self.out.push(Command::Reply { session: op.session, tag: op.tag, result });
        }
    }

    /// Answers a request's client before the request ends.
    fn answer_early(&mut self, id: OpId, error: BlockError) {
        let Some(op) = self.ops.get_mut(id) else { return };
        op.answered = true;
        op.wait.resign();
        let (session, tag) = (op.session, op.tag);
        self.counters.errors += 1;
        if self.sessions.ended(session, op.charge_bytes) {
            self.out.push(Command::Reply { session, tag, result: Err(error) });
        }
    }

    fn count(&mut self, op: &ops::Op, result: &Result<Reply, BlockError>) {
        let (counters, latencies) = (&mut self.counters, &mut self.latencies);
        let took = self.time.now.map_or(Duration::ZERO, |now| op.wait.until(now));
        match (&op.kind, result) {
            // An answer like any other.
            (_, Err(BlockError::Miscompare { .. })) => {}
            (_, Err(_)) => counters.errors += 1,
            (ops::Kind::Read(fetch), Ok(_)) => {
                counters.reads += 1;
                counters.read_bytes += fetch.len;
                latencies.reads.note(took);
            }
            (ops::Kind::Write(write), Ok(_)) => match write.body {
                ops::Body::Filling(_) | ops::Body::Data(_) => {
                    counters.writes += 1;
                    counters.write_bytes += write.len;
                    latencies.writes.note(took);
                }
                ops::Body::Discard | ops::Body::Zero { .. } => counters.discards += 1,
            },
            (ops::Kind::Flush(_), Ok(_)) => {
                counters.flushes += 1;
                latencies.flushes.note(took);
            }
            (ops::Kind::Status { .. }, Ok(_)) => {}
        }
    }
}
