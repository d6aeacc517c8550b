//! Forwards requests to the engine and matches the replies, without doing any I/O.
//!
//! A connection may end at any moment, and the engine may or may not have carried out the requests
//! that were in flight. They are sent again on the next connection. Three rules make that safe:
//!
//! - Every connection starts with the relay's identity and a new generation. Nothing else is sent
//!   until the engine has fenced the previous connection (ADR 0039).
//! - A write waits until every earlier write that overlaps it is answered.
//! - A compare-and-write is never sent again, because it would compare against its own data.
//!
//! Clients that identify themselves retry for themselves, possibly through another node. Their
//! sessions end with the connection on which the engine admitted them.

use super::{
    chunk::{BrokenReply, ChunkKind, ReplyChunk, parse},
    job::RelayedOp,
};
use crate::clients::{PartialPayload, ReadBuffers, ReceiveBuffer};
use holdfast_block::{
    BlockError, ClientIdentity, Completion, Extent, Payload, Reply, Request, Segments, Session,
    SessionGenerations,
};
use holdfast_io::{
    Buf, BufPool,
    net::{Outbox, WriteSlices},
};
use holdfast_types::{
    RECORD_BYTES_MAX,
    mutant::{self, Mutant},
};
use std::{
    collections::VecDeque,
    ops::Range,
    rc::Rc,
    time::{Duration, Instant},
};

/// The index of an unanswered request, which is also its NBD cookie.
type Slot = usize;

/// The cookie of the relay's own `IDENTIFY`, which no slot has.
const OWN_COOKIE: u64 = u64::MAX;

/// The unsent bytes at which requests stay in the queue. A request can be dropped from there when
/// its client leaves, but not from the outbox (ADR 0138).
const OUTBOX_BYTES: usize = 1 << 20;

/// A request that has not been answered yet.
struct InFlightRequest {
    /// The request's position in submission order.
    order: u64,
    session: Rc<Session>,
    tag: u64,
    arrived: Instant,
    io_timeout: Option<Duration>,
    job: RelayedOp,
    /// The request has been sent on the current connection.
    sent: bool,
    /// The read data received so far.
    data: Segments,
    data_bytes: u32,
    extents: Vec<Extent>,
}

/// An unanswered request that modifies the volume.
struct PendingWrite {
    slot: Slot,
    order: u64,
    bytes: Range<u64>,
}

/// A data chunk that is partially received.
struct PartialReply {
    slot: Slot,
    last: bool,
    filling: PartialPayload,
}

/// The relay's state machine, which encodes requests and parses replies. The owner of the
/// connection drives it: a [`Relay`](super::Relay)'s task, or the simulator.
pub struct RelayCore {
    pool: BufPool,
    /// The relay's own identity, with the generation of its latest connection.
    identity: ClientIdentity,
    /// The clients of the relay that have identified themselves.
    clients: SessionGenerations,
    requests: Vec<Option<InFlightRequest>>,
    free: Vec<Slot>,
    orders: u64,
    changes: Vec<PendingWrite>,
    /// The unsent requests, in submission order.
    queue: VecDeque<Slot>,
    connection: Option<RelayConnection>,
}

/// The state that is discarded when the connection ends.
struct RelayConnection {
    outbox: Outbox,
    inbox: ReceiveBuffer,
    arriving: Option<PartialReply>,
    /// The engine has answered the relay's identity, so requests may be sent.
    admitted: bool,
}

impl RelayCore {
    pub(super) fn new(pool: BufPool, identity: ClientIdentity) -> Self {
        Self {
            pool,
            identity,
            clients: SessionGenerations::default(),
            requests: Vec::new(),
            free: Vec::new(),
            orders: 0,
            changes: Vec::new(),
            queue: VecDeque::new(),
            connection: None,
        }
    }

    /// Accepts a request. The sessions limit the number and size of requests.
    pub(super) fn submit(&mut self, session: &Rc<Session>, request: Request) {
        let Request { tag, context, op } = request;
        let Some(job) = RelayedOp::of(op) else {
            return session.complete(Completion { tag, result: Ok(Reply::Done) });
        };
        if let RelayedOp::Identify(identity) = job
            && let Err(error) = self.clients.admit(identity, session)
        {
            return session.complete(Completion { tag, result: Err(error) });
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.requests.push(None);
            self.requests.len() - 1
        });
        let order = self.orders;
        self.orders += 1;
        if let Some(bytes) = job.changes() {
            self.changes.push(PendingWrite { slot, order, bytes });
        }
        self.requests[slot] = Some(InFlightRequest {
            order,
            session: session.clone(),
            tag,
            arrived: context.arrived,
            io_timeout: context.io_timeout,
            job,
            sent: false,
            data: Segments::new(),
            data_bytes: 0,
            extents: Vec::new(),
        });
        self.queue.push_back(slot);
        self.forward();
    }

    /// Starts a new connection to the engine's node. All unanswered requests are sent on it once
    /// the engine has admitted the relay.
    pub fn connected(&mut self) {
        self.disconnected();
        self.identity.generation += 1;
        let (mut outbox, inbox) = (Outbox::default(), ReceiveBuffer::new(&[]));
        outbox.push(&RelayedOp::Identify(self.identity).header(OWN_COOKIE));
        self.connection = Some(RelayConnection { outbox, inbox, arriving: None, admitted: false });
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Returns whether there is a connection on which the engine has admitted the relay.
    pub(super) fn is_admitted(&self) -> bool {
        self.connection.as_ref().is_some_and(|connection| connection.admitted)
    }

    /// Handles the loss of the connection, and queues unanswered requests for resending.
    pub fn disconnected(&mut self) {
        if self.connection.take().is_none() {
            return;
        }
        if !mutant::active(Mutant::IdentityOutlivesEngine) {
            self.clients.close_all();
        }
        let (mut unanswered, mut ended) = (Vec::new(), Vec::new());
        for (slot, flight) in self.requests.iter_mut().enumerate() {
            let Some(flight) = flight else { continue };
            let result = match &flight.job {
                _ if !flight.sent => None,
                RelayedOp::CompareAndWrite { .. } => Some(Err(BlockError::Uncertain)),
                job if job.changes().is_some() && mutant::active(Mutant::RelayAnswersForEngine) => {
                    Some(Ok(Reply::Done))
                }
                _ => None,
            };
            if let Some(result) = result {
                ended.push((slot, result));
                continue;
            }
            (flight.sent, flight.data_bytes) = (false, 0);
            flight.data.clear();
            flight.extents.clear();
            unanswered.push((flight.order, slot));
        }
        unanswered.sort_unstable();
        self.queue = unanswered.into_iter().map(|(_, slot)| slot).collect();
        for (slot, result) in ended {
            self.answer(slot, result);
        }
    }

    /// Fails the requests whose I/O timeout has expired. The timeout runs from the later of the
    /// request's arrival and `lost_at`, when the engine became unreachable. It also drops the
    /// requests of clients that have left, because nothing is charged for their payload.
    pub(super) fn expire(&mut self, now: Instant, lost_at: Instant) {
        for slot in 0..self.requests.len() {
            let Some(flight) = &self.requests[slot] else { continue };
            let since = flight.arrived.max(lost_at);
            if flight.session.is_closed() {
                self.forget(slot);
            } else if flight.io_timeout.is_some_and(|limit| now.duration_since(since) >= limit) {
                self.answer(slot, Err(BlockError::TimedOut));
            } else {
                continue;
            }
            self.queue.retain(|waits| *waits != slot);
        }
    }

    /// Returns the age of the oldest request that a client still waits for.
    #[must_use]
    pub fn longest_wait(&self, now: Instant) -> Duration {
        let awaited = self.requests.iter().flatten().filter(|it| !it.session.is_closed());
        awaited.map(|it| now.saturating_duration_since(it.arrived)).max().unwrap_or_default()
    }

    /// Returns whether all requests have been answered.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.free.len() == self.requests.len()
    }

    fn flight(&mut self, slot: Slot) -> &mut InFlightRequest {
        match &mut self.requests[slot] {
            Some(flight) => flight,
            None => unreachable!("request {slot} is not in flight"),
        }
    }

    /// Moves the queued requests that need not wait to the outbox, while it has room.
    fn forward(&mut self) {
        let Some(mut connection) = self.connection.take_if(|it| it.admitted) else { return };
        let mut at = 0;
        while let Some(&slot) = self.queue.get(at) {
            if self.flight(slot).session.is_closed() {
                // The client is gone and the engine has not started the request, so drop it.
                self.queue.remove(at);
                self.forget(slot);
            } else if connection.outbox.bytes() >= OUTBOX_BYTES || self.has_to_wait(slot) {
                at += 1;
            } else {
                self.queue.remove(at);
                let flight = self.flight(slot);
                flight.sent = true;
                connection.outbox.push(&flight.job.header(slot as u64));
                flight.job.payload().for_each(|piece| connection.outbox.push_shared(piece.clone()));
            }
        }
        self.connection = Some(connection);
    }

    /// Returns whether an earlier write of the same bytes is unanswered. An identify request waits
    /// for all earlier writes, because those of the client's previous generation may be among them.
    fn has_to_wait(&self, slot: Slot) -> bool {
        let Some(flight) = &self.requests[slot] else { return false };
        let everything = matches!(flight.job, RelayedOp::Identify(_)).then_some(0..u64::MAX);
        let Some(own) = flight.job.changes().or(everything) else { return false };
        self.changes.iter().any(|other| {
            let overlaps = other.bytes.start < own.end && own.start < other.bytes.end;
            overlaps && other.order < flight.order
        })
    }

    fn forget(&mut self, slot: Slot) -> Option<InFlightRequest> {
        let flight = self.requests[slot].take()?;
        self.free.push(slot);
        if let Some(at) = self.changes.iter().position(|change| change.slot == slot) {
            self.changes.swap_remove(at);
        }
        Some(flight)
    }

    fn answer(&mut self, slot: Slot, result: Result<Reply, BlockError>) {
        if let Some(flight) = self.forget(slot) {
            flight.session.complete(Completion { tag: flight.tag, result });
        }
    }

    /// Returns the slices for the next vectored write, and their total length.
    #[must_use]
    pub fn gather(&self) -> (WriteSlices<'_>, usize) {
        match &self.connection {
            Some(connection) => connection.outbox.gather(),
            None => (WriteSlices::new(), 0),
        }
    }

    /// Records that the first `bytes` bytes of the gathered output were sent.
    pub fn sent(&mut self, bytes: usize) {
        if let Some(connection) = &mut self.connection {
            connection.outbox.advance(bytes, |never| never);
        }
        self.forward();
    }

    /// Returns the buffers for the next read from the engine's node.
    ///
    /// # Panics
    /// If there is no connection.
    pub fn read_buffers(&mut self) -> ReadBuffers<'_> {
        let Some(connection) = &mut self.connection else {
            unreachable!("only a connected relay reads")
        };
        let arriving = connection.arriving.as_mut().map(|arriving| &mut arriving.filling);
        connection.inbox.read_buffers(arriving)
    }

    /// Records that `bytes` bytes were read into the buffers from `read_buffers`, and completes the
    /// requests that are now fully answered.
    ///
    /// # Errors
    /// The connection is unusable and must be closed.
    pub fn received(&mut self, bytes: usize) -> Result<(), BrokenReply> {
        let Some(mut connection) = self.connection.take() else { return Ok(()) };
        let arriving = connection.arriving.as_mut().map(|arriving| &mut arriving.filling);
        connection.inbox.received(bytes, arriving);
        let taken = self.take_replies(&mut connection);
        self.connection = Some(connection);
        // A completed write may have unblocked queued requests.
        self.forward();
        taken
    }

    fn take_replies(&mut self, connection: &mut RelayConnection) -> Result<(), BrokenReply> {
        loop {
            if let Some(mut arriving) = connection.arriving.take() {
                connection.inbox.fill(&mut arriving.filling);
                if arriving.filling.missing() > 0 {
                    connection.arriving = Some(arriving);
                    return Ok(());
                }
                let pieces = arriving.filling.into_payload().into_segments();
                self.flight(arriving.slot).data.extend(pieces);
                if arriving.last {
                    self.finish(arriving.slot)?;
                }
            }
            let Some((chunk, bytes)) = parse(connection.inbox.unread())? else { return Ok(()) };
            connection.inbox.consume(bytes);
            if !connection.admitted {
                check_admission(&chunk)?;
                connection.admitted = true;
                continue;
            }
            let asked =
                |flight: &&Option<InFlightRequest>| flight.as_ref().is_some_and(|held| held.sent);
            let slot = usize::try_from(chunk.cookie).unwrap_or(usize::MAX);
            if self.requests.get(slot).filter(asked).is_none() {
                return Err(BrokenReply("the server answered a request that was not sent"));
            }
            match chunk.kind {
                // An engine of version 0.2 does not support the command, so treat it as successful.
                // This node still fences the client's older connections.
                ChunkKind::Failed(BlockError::Invalid)
                    if matches!(self.flight(slot).job, RelayedOp::Identify(_)) => {}
                ChunkKind::Failed(error) => {
                    self.answer(slot, Err(error));
                    continue;
                }
                ChunkKind::Differs { at } => {
                    let at = self.flight(slot).job.compare_offset_of(at).ok_or(BrokenReply(
                        "the server reported a miscompare outside the request",
                    ))?;
                    self.answer(slot, Err(BlockError::Miscompare { at }));
                    continue;
                }
                ChunkKind::Done => {}
                ChunkKind::Status(extents) => self.flight(slot).extents = extents,
                ChunkKind::Hole { at, len } => {
                    self.expect(slot, at, len)?;
                    let mut left = len as usize;
                    while left > 0 {
                        let piece = left.min(RECORD_BYTES_MAX);
                        self.flight(slot).data.push(Buf::zeroes(piece));
                        left -= piece;
                    }
                }
                ChunkKind::Data { at, len } => {
                    self.expect(slot, at, len)?;
                    let filling = PartialPayload::new(Payload::alloc(&self.pool, at, len as usize));
                    connection.arriving = Some(PartialReply { slot, last: chunk.last, filling });
                    continue;
                }
            }
            if chunk.last {
                self.finish(slot)?;
            }
        }
    }

    /// Checks that a read's chunks arrive in address order, without gaps or overlaps.
    fn expect(&mut self, slot: Slot, at: u64, len: u32) -> Result<(), BrokenReply> {
        let flight = self.flight(slot);
        let RelayedOp::Read { offset, len: wanted } = flight.job else {
            return Err(BrokenReply("the server sent data that was not requested"));
        };
        if at != offset + u64::from(flight.data_bytes) || len > wanted - flight.data_bytes {
            return Err(BrokenReply("the server sent data that does not match the request"));
        }
        flight.data_bytes += len;
        Ok(())
    }

    /// Completes a request after the final chunk of its reply.
    fn finish(&mut self, slot: Slot) -> Result<(), BrokenReply> {
        let flight = self.flight(slot);
        let reply = match &flight.job {
            RelayedOp::Read { len, .. } if flight.data_bytes == *len => {
                Reply::Data(std::mem::take(&mut flight.data))
            }
            RelayedOp::Status { .. } if !flight.extents.is_empty() => {
                Reply::Status(std::mem::take(&mut flight.extents))
            }
            RelayedOp::Read { .. } | RelayedOp::Status { .. } => {
                return Err(BrokenReply("the server's reply is incomplete"));
            }
            RelayedOp::Write { .. }
            | RelayedOp::Identify(_)
            | RelayedOp::CompareAndWrite { .. }
            | RelayedOp::Discard { .. }
            | RelayedOp::WriteZeroes { .. } => Reply::Done,
        };
        self.answer(slot, Ok(reply));
        Ok(())
    }
}

/// Checks the reply to the relay's own identity. A node of version 0.2 does not know the command,
/// and is used without fencing.
fn check_admission(chunk: &ReplyChunk) -> Result<(), BrokenReply> {
    match chunk.kind {
        _ if chunk.cookie != OWN_COOKIE || !chunk.last => {
            Err(BrokenReply("the server answered a request that was not sent"))
        }
        ChunkKind::Done | ChunkKind::Failed(BlockError::Invalid) => Ok(()),
        _ => Err(BrokenReply("the engine did not admit the connection")),
    }
}
