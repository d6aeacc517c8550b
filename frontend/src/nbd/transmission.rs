//! The NBD transmission phase as a state machine without I/O.
//!
//! `Transmission` parses the client's bytes into device requests and encodes the device's
//! completions as replies. It never touches the socket, so the simulator and the fuzzer run the
//! same code as [`serve`](super::serve()). The owner of the connection drives it in a loop:
//!
//! 1. `complete` queues the replies of completed requests.
//! 2. `gather` returns the bytes to send, and `sent` reports how many were sent.
//! 3. `take_requests` submits buffered requests that were waiting for admission.
//! 4. `read_buffers` returns buffers to read into, and `received` reports how many bytes arrived.
//! 5. `take_requests` submits the new requests.
//!
//! Requests reach the device in arrival order, and replies reach the client in completion order.
//! [`InFlight`] limits the requests in flight. At the limit, the connection is no longer read
//! ([`Transmission::is_full`]), so the backpressure affects only this client.

mod directive;
mod end;
mod replies;

pub use end::ConnectionEnd;

use super::{
    Negotiated,
    inflight::{InFlight, InFlightEntry, Tag},
    proto::{self, Errno},
    reply::{Echo, Encoder},
    request::{Command, RequestValidator, RequestVerdict},
};
use crate::clients::{
    ConnectionRegistration, Connections, PartialPayload, ReadBuffers, ReceiveBuffer,
};
use holdfast_block::{
    BlockDevice, Context as RequestContext, Op, Payload, PeerProbe, Request, Segments, Session,
};
use holdfast_io::{
    Buf, BufPool,
    net::{Outbox, WriteSlices},
};
use holdfast_types::RECORD_BYTES_MAX;
use std::{
    ops::Range,
    rc::Rc,
    task::{Context, Poll},
    time::Instant,
};

/// A request whose payload has not arrived in full.
#[derive(Debug)]
enum PartialRequest {
    None,
    /// A write whose data is being received. A compare-and-write also has its expected data here.
    Fill(Tag, PartialPayload, Option<Segments>),
    /// A compare-and-write whose expected data is being received. The data to write follows.
    Compare(Tag, PartialPayload),
    /// A rejected request, with the number of payload bytes still to discard and the error to send
    /// afterwards.
    Drop(Tag, usize, Errno),
}

impl PartialRequest {
    /// The payload that is being received.
    fn filling(&mut self) -> Option<&mut PartialPayload> {
        match self {
            Self::Fill(_, filling, _) | Self::Compare(_, filling) => Some(filling),
            Self::None | Self::Drop(..) => None,
        }
    }
}

/// The progress of receiving a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PayloadProgress {
    /// More payload bytes are expected.
    Missing,
    /// The payload is complete, or there is none. The next header can be parsed.
    On { submitted: bool },
}

/// The transmission state of one NBD connection.
///
/// Dropping it closes its session, which drops the requests that have no LSN yet.
pub struct Transmission {
    session: Rc<Session>,
    device: Rc<dyn BlockDevice>,
    membership: ConnectionRegistration,
    pool: BufPool,
    rules: RequestValidator,
    encoder: Encoder,
    inbox: ReceiveBuffer,
    partial: PartialRequest,
    in_flight: InFlight,
    /// Replies waiting to be sent. Each is followed by its request's tag, which is released once
    /// the reply has been sent.
    outbox: Outbox<Tag>,
    /// A reusable buffer for encoding block status replies.
    scratch: Vec<u8>,
    /// The address range of the shared zero buffer. Read data that points into it is a hole.
    zeroes: Range<usize>,
    /// Set once no more requests are accepted. The connection ends with this reason when all
    /// requests in flight have been answered.
    leaving: Option<ConnectionEnd>,
    /// A request is waiting in the receive buffer for admission.
    full: bool,
    /// The connection is switching to another device and submits no requests.
    paused: bool,
    /// No further request header is parsed.
    suspending: bool,
    /// The number of requests that were submitted to the device and have not completed.
    outstanding: usize,
    /// The client is a node, whose connection carries the identities of all its own clients.
    by_node: bool,
    /// The client has sent its identity, which binds the connection to the current device.
    identified: bool,
    /// The client is Linux's NBD driver, which resends requests only after a lost connection. If
    /// the volume stops, the connection is therefore closed without an error reply.
    is_kernel: bool,
}

impl Transmission {
    /// Starts the transmission phase with the options that the handshake agreed on, and opens a
    /// session on `device`. `peer` reports whether the client has hung up.
    #[must_use]
    pub fn new(
        negotiated: &Negotiated,
        device: Rc<dyn BlockDevice>,
        connections: &Connections,
        peer: Rc<dyn PeerProbe>,
        pool: BufPool,
    ) -> Self {
        let session = device.open();
        let zeroes = Buf::zeroes(RECORD_BYTES_MAX);
        let memory_budget = connections.memory_budget();
        Self {
            membership: connections.join(negotiated.arrival, peer, session.clone(), &memory_budget),
            rules: RequestValidator::of(negotiated),
            encoder: Encoder::new(negotiated.mode),
            inbox: ReceiveBuffer::new(&negotiated.leftover),
            partial: PartialRequest::None,
            in_flight: InFlight::new(memory_budget),
            outbox: Outbox::default(),
            scratch: Vec::new(),
            zeroes: zeroes.as_ptr() as usize..zeroes.as_ptr() as usize + zeroes.len(),
            leaving: None,
            full: false,
            paused: false,
            suspending: false,
            outstanding: 0,
            by_node: negotiated.by_node,
            identified: false,
            is_kernel: false,
            session,
            device,
            pool,
        }
    }

    /// Returns the device session. It wakes the task when a request completes, and may be closed by
    /// the volume or to fence it before another connection's write.
    #[must_use]
    pub fn session(&self) -> &Rc<Session> {
        &self.session
    }

    pub(super) fn membership(&self) -> &ConnectionRegistration {
        &self.membership
    }

    /// Returns whether the caller must stop reading from the client, because a request is waiting
    /// for admission or the connection is switching devices.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.full || self.paused
    }

    /// Returns `Ready` once the waiting request has been granted its memory.
    pub(super) fn poll_memory(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.in_flight.memory_budget().poll(cx)
    }

    /// Records, before the task sleeps, whether it is waiting for the client. Stall detection uses
    /// this.
    pub(super) fn prepare_to_sleep(&self) {
        let sends = !matches!(self.partial, PartialRequest::None);
        self.in_flight.memory_budget().set_clients_turn(sends || self.has_output());
    }

    /// Returns the reason why the connection accepts no more requests, if it is shutting down.
    #[must_use]
    pub fn leaving(&self) -> Option<ConnectionEnd> {
        self.leaving
    }

    /// Returns the reason why the connection has ended, if it has. The caller must then close it.
    #[must_use]
    pub fn ended(&self) -> Option<ConnectionEnd> {
        match self.leaving {
            Some(end) if self.in_flight.is_empty() => Some(end),
            _ => self.session.is_closed().then(|| self.membership.close_reason().into()),
        }
    }

    /// Returns the buffers for the next read from the client, in order. The list is never empty.
    ///
    /// Call [`Self::take_requests`] first, so that the bytes already received are consumed.
    ///
    /// # Panics
    ///
    /// Panics if `is_full` is true or the connection is shutting down (`leaving`).
    pub fn read_buffers(&mut self) -> ReadBuffers<'_> {
        assert!(!self.is_full() && self.leaving.is_none(), "the connection is full or closing");
        self.inbox.read_buffers(self.partial.filling())
    }

    /// Records that `bytes` bytes were read into the buffers that `read_buffers` last returned.
    pub fn received(&mut self, bytes: usize) {
        self.in_flight.memory_budget().moved(bytes);
        self.inbox.received(bytes, self.partial.filling());
    }

    /// Returns whether any output is queued.
    #[must_use]
    pub fn has_output(&self) -> bool {
        !self.outbox.is_empty()
    }

    /// Returns the slices for the next vectored write, in order, and their total length in bytes.
    #[must_use]
    pub fn gather(&self) -> (WriteSlices<'_>, usize) {
        self.outbox.gather()
    }

    /// Records that the first `bytes` bytes returned by `gather` were sent.
    pub fn sent(&mut self, bytes: usize) {
        let in_flight = &mut self.in_flight;
        in_flight.memory_budget().moved(bytes);
        self.outbox.advance(bytes, |tag| in_flight.release(tag));
    }

    /// Records that the client hung up without `NBD_CMD_DISC`. A write on another connection may
    /// now close this one.
    pub fn hang_up(&self) {
        self.membership.writer().hang_up();
    }

    /// Stops accepting requests. A request with an incomplete payload is discarded without a reply.
    pub fn leave(&mut self, end: ConnectionEnd) {
        if self.leaving.is_some() {
            return;
        }
        self.leaving = Some(end);
        self.full = false;
        self.in_flight.memory_budget().cancel_wait();
        match std::mem::replace(&mut self.partial, PartialRequest::None) {
            PartialRequest::Fill(tag, ..)
            | PartialRequest::Compare(tag, _)
            | PartialRequest::Drop(tag, ..) => {
                self.in_flight.release(tag);
            }
            PartialRequest::None => {}
        }
    }

    /// Stops parsing after the request that is being received.
    pub(super) fn suspend(&mut self) {
        self.suspending = true;
    }

    /// Returns the unparsed bytes once, after [`Self::suspend`], every reply has been sent.
    pub(super) fn suspended(&self) -> Option<&[u8]> {
        self.in_flight.is_empty().then(|| self.inbox.unread())
    }

    /// Queues the replies of completed requests. Returns whether there were any.
    pub fn complete(&mut self) -> bool {
        let mut any = false;
        while let Some(completion) = self.session.try_next() {
            self.answer(completion);
            any = true;
        }
        any
    }

    /// Parses and submits received requests until no complete request is left or a limit is
    /// reached. Returns whether any request was submitted to the device.
    ///
    /// # Errors
    ///
    /// Returns `ConnectionEnd::Violation` after a protocol violation. The rest of the stream cannot be
    /// parsed.
    pub fn take_requests(&mut self, now: Instant) -> Result<bool, ConnectionEnd> {
        let mut any = false;
        self.full = false;
        while self.leaving.is_none() && !self.paused {
            if !matches!(self.partial, PartialRequest::None) {
                match self.take_payload(now) {
                    PayloadProgress::Missing => break,
                    PayloadProgress::On { submitted } => any |= submitted,
                }
            }
            if self.suspending {
                self.full = true;
                break;
            }
            let unread = self.inbox.unread();
            let header_bytes = self.rules.header_bytes();
            if unread.len() < header_bytes {
                break;
            }
            let Some(header) = self.rules.parse(unread) else {
                return Err(ConnectionEnd::Violation("bad request magic"));
            };
            let verdict = self.rules.validate(&header);
            let command = match verdict {
                RequestVerdict::Execute(command) => command,
                RequestVerdict::Refuse { .. } => Command::Nothing,
                RequestVerdict::Disconnect => {
                    self.inbox.consume(header_bytes);
                    self.membership.writer().mark_clean_disconnect();
                    self.leave(ConnectionEnd::Disconnected);
                    break;
                }
                RequestVerdict::Violation(what) => return Err(ConnectionEnd::Violation(what)),
            };
            self.is_kernel |= header.command == proto::command::IDENTIFY_KERNEL;
            let echo = Echo { cookie: header.cookie, offset: header.offset };
            let Some(tag) = self.in_flight.admit(InFlightEntry { echo, command }) else {
                self.full = true;
                break;
            };
            self.inbox.consume(header_bytes);
            match verdict {
                RequestVerdict::Refuse { error, payload_bytes: 0 } => self.refuse(tag, error),
                RequestVerdict::Refuse { error, payload_bytes } => {
                    self.partial = PartialRequest::Drop(tag, payload_bytes as usize, error);
                }
                _ => any |= self.begin(tag, echo, command, now),
            }
        }
        Ok(any)
    }

    /// Continues receiving the current payload, and submits its write once it is complete.
    fn take_payload(&mut self, now: Instant) -> PayloadProgress {
        match std::mem::replace(&mut self.partial, PartialRequest::None) {
            PartialRequest::None => PayloadProgress::On { submitted: false },
            PartialRequest::Compare(tag, mut filling) => {
                self.inbox.fill(&mut filling);
                if filling.missing() > 0 {
                    self.partial = PartialRequest::Compare(tag, filling);
                    return PayloadProgress::Missing;
                }
                let compare = filling.into_payload();
                let offset = self.in_flight.get(tag).echo.offset;
                let data = PartialPayload::new(Payload::alloc(&self.pool, offset, compare.len));
                self.partial = PartialRequest::Fill(tag, data, Some(compare.into_segments()));
                self.take_payload(now)
            }
            PartialRequest::Fill(tag, mut filling, compare) => {
                self.inbox.fill(&mut filling);
                if filling.missing() > 0 {
                    self.partial = PartialRequest::Fill(tag, filling, compare);
                    return PayloadProgress::Missing;
                }
                let offset = self.in_flight.get(tag).echo.offset;
                let data = filling.into_payload();
                let op = match compare {
                    None => Op::Write { offset, data },
                    Some(compare) => Op::CompareAndWrite { offset, compare, data },
                };
                self.submit(tag, op, now);
                PayloadProgress::On { submitted: true }
            }
            PartialRequest::Drop(tag, missing, error) => {
                let dropped = missing.min(self.inbox.unread().len());
                self.inbox.consume(dropped);
                if dropped < missing {
                    self.partial = PartialRequest::Drop(tag, missing - dropped, error);
                    return PayloadProgress::Missing;
                }
                self.refuse(tag, error);
                PayloadProgress::On { submitted: false }
            }
        }
    }

    /// Starts a command. Returns whether a request was submitted to the device. A write is
    /// submitted later, when its payload is complete.
    fn begin(&mut self, tag: Tag, echo: Echo, command: Command, now: Instant) -> bool {
        let offset = echo.offset;
        let op = match command {
            Command::Nothing => {
                let bytes = self.encoder.done(echo);
                self.reply(tag, &bytes);
                return false;
            }
            Command::Write { len } => {
                let payload = Payload::alloc(&self.pool, offset, len as usize);
                self.partial = PartialRequest::Fill(tag, PartialPayload::new(payload), None);
                return false;
            }
            Command::CompareAndWrite { len } => {
                let payload = Payload::alloc(&self.pool, offset, len as usize);
                self.partial = PartialRequest::Compare(tag, PartialPayload::new(payload));
                return false;
            }
            Command::Read { len, .. } => Op::Read { offset, len },
            Command::Flush => Op::Flush,
            Command::Identify(_) if self.identified && !self.by_node => {
                self.refuse(tag, Errno::Inval);
                return false;
            }
            Command::Identify(identity) => {
                self.identified = true;
                Op::Identify(identity)
            }
            Command::Trim { len } => Op::Discard { offset, len },
            Command::WriteZeroes { len, no_hole } => {
                Op::WriteZeroes { offset, len, keep_allocated: no_hole }
            }
            Command::Status { len, one } => Op::Status { offset, len, one },
        };
        self.submit(tag, op, now);
        true
    }

    fn submit(&mut self, tag: Tag, op: Op, now: Instant) {
        match op {
            Op::Write { .. }
            | Op::CompareAndWrite { .. }
            | Op::Discard { .. }
            | Op::WriteZeroes { .. } => {
                self.membership.writer().before_write();
            }
            Op::Read { .. } | Op::Flush | Op::Identify(_) | Op::Status { .. } => {}
        }
        let context = RequestContext::new(now, None);
        self.outstanding += 1;
        self.device.submit(&self.session, Request { tag: u64::from(tag), context, op });
    }
}
