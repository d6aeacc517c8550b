//! Admission control, the first stage of every request.
//!
//! A request waits in its session's queue until the limits on requests in flight allow it to start,
//! and is then validated. A session that exceeds its own limit does not delay other sessions.

use super::ops::{
    Compare, Fetch, InFlightKind, InFlightOp, OPS_MAX, OpPart, SpaceReservation, Write, WriteBody,
    WriteStage,
};
use super::{
    CommandBuffer, EncryptionState, Lifecycle, Log, Members, ReadHandler, ReplicaSet, Requests,
    Responder, StateName, Time, VolumeSettings,
};
use super::{io_timeout::RequestTimer, sessions::AdmissionDecision};
use holdfast_block::{BlockError, Op as BlockOp, Payload, Reply, Request, Segments, SessionId};
use holdfast_types::{BLOCK_BYTES, BlockNo, BlockRange, Lsn};
use holdfast_wire::BlockAuths;

/// The maximum size of a read or write in bytes. NBD clients may assume this limit if none was
/// negotiated (NBD protocol, "Block size constraints").
pub const REQUEST_BYTES_MAX: u32 = 32 << 20;

/// Starts requests: it issues the reads that they need, or queues them for sequencing.
pub(super) struct Admission<'a> {
    pub(super) volume: &'a VolumeSettings,
    pub(super) state: &'a Lifecycle,
    pub(super) time: &'a Time,
    pub(super) log: &'a Log,
    pub(super) members: &'a Members,
    pub(super) set: &'a ReplicaSet,
    pub(super) encryption: &'a mut EncryptionState,
    pub(super) requests: &'a mut Requests,
    pub(super) out: &'a mut CommandBuffer,
}

impl Admission<'_> {
    /// Accepts a new request. Returns `true` if it started immediately, in which case it may be
    /// ready for sequencing.
    #[must_use]
    pub(super) fn request(&mut self, id: SessionId, request: Request) -> bool {
        if matches!(self.state.name(), StateName::Idle | StateName::Draining) {
            self.responder().refuse(id, request.tag, BlockError::Stopped);
            return false;
        }
        self.requests.timeout_timer.note_wait(&request.context);
        let at_once = self.is_open()
            && self.requests.ops.len() < OPS_MAX
            && !self.requests.throttle.is_holding()
            && self.requests.throttle.allows(id, &request);
        match self.requests.sessions.offer(id, request, at_once) {
            AdmissionDecision::Starts(request) => {
                self.start(id, request);
                return true;
            }
            AdmissionDecision::Waits => {}
            AdmissionDecision::Refused(request) => {
                self.responder().refuse(id, request.tag, BlockError::Io)
            }
        }
        false
    }

    /// Starts queued requests, round-robin across sessions, up to `OPS_MAX` in flight.
    pub(super) fn start_waiting(&mut self) {
        self.requests.throttle.retry();
        if !self.is_open() {
            return;
        }
        while self.requests.ops.len() < OPS_MAX
            && let Some((id, request)) =
                self.requests.sessions.next_waiting(&mut self.requests.throttle)
        {
            self.start(id, request);
        }
    }

    /// Returns whether requests may start.
    pub(super) fn is_open(&self) -> bool {
        self.state.serves() && !self.requests.barrier.holds_requests
    }

    /// Validates a request and starts it.
    fn start(&mut self, session: SessionId, request: Request) {
        let tag = request.tag;
        let charge_bytes = request.charge_bytes();
        let wait = RequestTimer::from(request.context);
        let load = self.requests.throttle.charge(session, &request);
        let is_continuation = request.context.is_continuation;
        let op = |kind| InFlightOp {
            session,
            tag,
            charge_bytes,
            load,
            is_continuation,
            wait,
            answered: false,
            kind,
        };
        if let Err(error) = self.check(&request.op) {
            self.responder().refuse(session, tag, error);
            return;
        }
        let identifies = matches!(request.op, BlockOp::Identify(_));
        let kind = match request.op {
            BlockOp::Read { len: 0, .. } => {
                self.responder().answer(session, tag, Reply::Data(Segments::new()));
                return;
            }
            BlockOp::Read { offset, len } => InFlightKind::Read(Fetch::new(offset, u64::from(len))),
            BlockOp::Status { offset, len, one } => {
                let len = len.min(super::STATUS_BYTES_MAX);
                InFlightKind::Status { fetch: Fetch::new(offset, len), one }
            }
            // For `Identify`, the older connection's session is already closed, and the records
            // that it had sequenced must commit before the reply.
            BlockOp::Flush | BlockOp::Identify(_)
                if self.log.all_is_committed()
                    && (identifies || self.requests.queues.committing.is_empty()) =>
            {
                if !is_continuation {
                    self.requests.stats.flushed(wait.until(self.time.now));
                }
                self.responder().answer(session, tag, Reply::Done);
                return;
            }
            BlockOp::Flush | BlockOp::Identify(_) => InFlightKind::Flush(self.log.last()),
            BlockOp::Write { offset, data } => {
                let len = data.len as u64;
                assert_eq!(
                    data.lead as u64,
                    offset % BLOCK_BYTES as u64,
                    "the payload's padding must match its offset"
                );
                InFlightKind::Write(partial_write(offset, len, WriteBody::Filling(data.pieces)))
            }
            BlockOp::CompareAndWrite { offset, compare, data } => {
                InFlightKind::Write(compare_and_write(offset, compare, data))
            }
            BlockOp::Discard { offset, len } => InFlightKind::Write(discard(offset, len)),
            BlockOp::WriteZeroes { offset, len, keep_allocated } => {
                let body = WriteBody::Zero { head: None, tail: None, keep_allocated };
                InFlightKind::Write(partial_write(offset, len, body))
            }
        };
        if let InFlightKind::Write(write) = &kind
            && write.range.count == 0
        {
            self.responder().answer(session, tag, Reply::Done);
            return;
        }
        self.requests.sessions.started(session, charge_bytes);
        self.requests.throttle.started(load);
        let id = self.requests.ops.insert(op(kind));
        match self.requests.ops.get(id).map(|op| &op.kind) {
            Some(InFlightKind::Write(_)) => self.admit_write(id),
            Some(InFlightKind::Flush(lsn)) => {
                let (lsn, queues) = (*lsn, &mut self.requests.queues);
                let queue =
                    if identifies { &mut queues.identifying } else { &mut queues.committing };
                queue.push_back((lsn, id));
            }
            _ => self.reader().fetch(id, OpPart::Whole),
        }
    }

    fn check(&self, op: &BlockOp) -> Result<(), BlockError> {
        if self.encryption.is_locked() {
            return Err(BlockError::Io);
        }
        self.volume.check(op, self.log.size().committed())
    }

    fn responder(&mut self) -> Responder<'_> {
        let Self { time, log, requests, out, .. } = self;
        Responder { time, log, requests, out }
    }

    pub(super) fn reader(&mut self) -> ReadHandler<'_> {
        let Self { volume, time, log, members, set, encryption, requests, out, .. } = self;
        ReadHandler { volume, time, log, members, set, encryption, requests, out }
    }
}

/// Builds a write that first reads its first and last block if it covers them only partially.
#[inline]
fn partial_write(offset: u64, len: u64, body: WriteBody) -> Write {
    const BLOCK: u64 = BLOCK_BYTES as u64;
    let range = if len == 0 {
        BlockRange::new(BlockNo::containing(offset), 0)
    } else {
        BlockRange::covering(offset, len)
    };
    let end = offset + len;
    let edge = |block: BlockNo| Some(Fetch::new(block.offset(), BLOCK));
    let head_partial =
        !offset.is_multiple_of(BLOCK) || (range.count == 1 && !end.is_multiple_of(BLOCK));
    let tail_partial = range.count > 1 && !end.is_multiple_of(BLOCK);
    Write {
        body,
        offset,
        len,
        range,
        next: range.start,
        last: Lsn::ZERO,
        head: if head_partial { edge(range.start) } else { None },
        tail: if tail_partial { edge(BlockNo::new(range.end().get() - 1)) } else { None },
        compare: None,
        auth_metadata: BlockAuths::NONE,
        reading: 0,
        stage: WriteStage::Ready,
        reserve: SpaceReservation::default(),
        error: None,
    }
}

/// Builds a compare-and-write. It reads its whole range, and that read also supplies the rest of
/// any partially covered block.
fn compare_and_write(offset: u64, with: Segments, data: Payload) -> Write {
    let len = data.len as u64;
    let mut write = partial_write(offset, len, WriteBody::Filling(data.pieces));
    (write.head, write.tail) = (None, None);
    write.compare = Some(Box::new(Compare { fetch: Fetch::new(offset, len), with }));
    write
}

/// Builds a discard of the blocks that lie entirely within the range.
fn discard(offset: u64, len: u64) -> Write {
    let start = offset.div_ceil(BLOCK_BYTES as u64);
    let end = (offset + len) / BLOCK_BYTES as u64;
    let range = BlockRange::new(BlockNo::new(start), end.saturating_sub(start));
    let mut write = partial_write(range.start.offset(), range.bytes(), WriteBody::Discard);
    write.range = range;
    write
}
