//! The session state machine, without I/O. It turns the initiator's bytes into commands for the
//! device server, and completions into bytes for the initiator.
//!
//! The owner of the connection drives it in a loop:
//!
//! ```text
//! complete ─ gather, send, sent ─ take_requests ─ read_buffers, receive, received ─ take_requests
//! ```
//!
//! [`serve`](super::serve()) drives it with a socket on a shard, and the fuzzer with arbitrary
//! input. Commands begin in `CmdSN` order, and run once their data has arrived.

use super::{
    LoginIdentity, NegotiatedSession, Parameters, Target, TargetContext,
    encoder::PduEncoder,
    parser::{DataDestination, PduParser, ReceivedPdu},
    pdu::{PduHeader, request},
    sessions::SessionRegistration,
    tasks::IscsiTasks,
    text_exchange::TextExchange,
    window::{CommandWindow, HeldRequest},
};
use crate::{
    clients::{CloseReason, ConnectionRegistration, ReadBuffers, ReceiveBuffer},
    scsi::{FunctionId, Initiator, Nexus, NexusEvent, Tag, TaskOutcome},
};
use holdfast_block::{BlockDevice, Payload, PeerProbe, Session as DeviceSession, SessionId};
use holdfast_io::{BufPool, net::WriteSlices};
use std::{
    collections::VecDeque,
    rc::Rc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

/// The target pings an initiator that has been silent for this long, and drops it after the same
/// time again. TCP alone is not enough: the host of a hung initiator still acknowledges packets,
/// while unread responses hold memory.
pub const PING_EVERY: Duration = Duration::from_secs(30);

/// How a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionEnd {
    /// The initiator logged out.
    #[error("the initiator logged out")]
    LoggedOut,
    /// The connection closed without a logout. Requests that had no LSN yet were dropped.
    #[error("the connection was lost")]
    Lost,
    /// The initiator logged in again (session reinstatement).
    #[error("the initiator replaced this session with a new one")]
    Replaced,
    /// The initiator did not answer a ping.
    #[error("the initiator has not responded for {} s", PING_EVERY.as_secs())]
    Silent,
    /// The server is stopping.
    #[error("the server is stopping")]
    Stopped,
    /// The server closed the session.
    #[error(transparent)]
    Closed(#[from] CloseReason),
    /// The initiator committed a fatal protocol violation.
    #[error("protocol violation by the initiator: {0}")]
    Violation(&'static str),
}

/// A command that waits for memory, with the data that came with it.
#[derive(Debug)]
pub(super) struct MemoryWaiter {
    pub(super) tag: Tag,
    pub(super) data: Vec<u8>,
}

/// The state machine of one iSCSI session. Dropping it closes the device session, which drops the
/// requests that have no LSN yet.
pub struct IscsiSession {
    pub(super) nexus: Nexus,
    pub(super) device: Rc<dyn BlockDevice>,
    pub(super) session: Rc<DeviceSession>,
    pub(super) membership: ConnectionRegistration,
    pub(super) presence: SessionRegistration,
    pub(super) pool: BufPool,
    pub(super) parameters: Parameters,
    pub(super) target: Target,
    inbox: ReceiveBuffer,
    pub(super) parser: PduParser,
    pub(super) window: CommandWindow,
    pub(super) tasks: IscsiTasks,
    pub(super) encoder: PduEncoder,
    pub(super) text_exchange: TextExchange,
    /// The command that began when its header arrived, and is still receiving immediate data.
    pub(super) early: Option<Tag>,
    pub(super) memory_waiter: Option<MemoryWaiter>,
    /// No commands are submitted, because the device is about to be switched.
    pub(super) paused: bool,
    /// Commands that are ready to run once the pause ends.
    pub(super) ready: VecDeque<(Tag, Option<Payload>)>,
    /// The outstanding task management requests.
    pub(super) managing: Vec<(FunctionId, PduHeader)>,
    /// The counter from which target transfer tags are derived.
    pub(super) tag_counter: u32,
    /// The number of task management requests so far.
    pub(super) functions: u32,
    pub(super) leaving: Option<SessionEnd>,
    /// A logout request that is answered once no command is running.
    pub(super) pending_logout: Option<PduHeader>,
    /// Bytes have arrived since the last liveness check.
    has_received: bool,
    pinged: bool,
    pub(super) logout_requested: bool,
}

impl IscsiSession {
    /// Starts the full feature phase after a login. `peer` probes the initiator's connection. Any
    /// previous session of the same initiator must have ended, which [`serve`](super::serve())
    /// ensures.
    #[must_use]
    pub fn new(
        negotiated: NegotiatedSession,
        context: &TargetContext,
        peer: Rc<dyn PeerProbe>,
        pool: BufPool,
    ) -> Self {
        let parameters = negotiated.parameters;
        let LoginIdentity { initiator, isid, .. } = negotiated.identity;
        let initiator = Initiator { name: initiator, isid };
        let device = context.device.clone();
        let mut nexus = context.unit.connect(initiator.clone(), device.clone());
        if negotiated.geometry.read_only && !device.geometry().read_only {
            nexus.restrict_to_reads();
        }
        let (memory_budget, session) =
            (context.connections.memory_budget(), nexus.session().clone());
        let membership =
            context.connections.join(negotiated.arrival, peer, session.clone(), &memory_budget);
        let presence = context.sessions.join(initiator, &session);
        Self {
            session,
            inbox: ReceiveBuffer::new(&negotiated.leftover),
            parser: PduParser::new(parameters.header_digest, parameters.data_digest),
            window: CommandWindow::new(negotiated.cmd_sn),
            encoder: PduEncoder::new(negotiated.stat_sn, parameters, &negotiated.welcome),
            target: negotiated.target,
            parameters,
            text_exchange: TextExchange::default(),
            early: None,
            memory_waiter: None,
            paused: false,
            ready: VecDeque::new(),
            managing: Vec::new(),
            tag_counter: 0,
            functions: 0,
            leaving: None,
            pending_logout: None,
            has_received: false,
            pinged: false,
            logout_requested: false,
            nexus,
            device,
            membership,
            presence,
            tasks: IscsiTasks::new(memory_budget),
            pool,
        }
    }

    /// Returns the device session. It may be closed by the volume, by fencing before another
    /// connection's write, or by session reinstatement.
    #[must_use]
    pub fn session(&self) -> &Rc<DeviceSession> {
        &self.session
    }

    pub(super) fn membership(&self) -> &ConnectionRegistration {
        &self.membership
    }

    /// Returns `Ready` when a command or function has completed, or the session is closed.
    pub fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        // While quiesced, ignore the old device's session, which the device may close.
        if self.membership.is_quiesced() {
            self.session.poll_ready(cx)
        } else {
            self.nexus.poll_ready(cx)
        }
    }

    /// Returns whether the driver must stop reading (backpressure).
    #[must_use]
    pub fn is_full(&self) -> bool {
        if self.parser.is_mid_pdu() {
            return false;
        }
        // Keep reading while write data is due, because those writes may hold the memory or task
        // slots that another command waits for.
        let waits = self.memory_waiter.is_some() || self.tasks.is_full();
        self.encoder.is_full() || (waits && !self.tasks.is_awaiting_data_out())
    }

    /// Returns whether a command is waiting for memory.
    pub(super) fn short_of_memory(&self) -> bool {
        self.memory_waiter.is_some()
    }

    /// Returns `Ready` once the waiting command's memory has been granted.
    pub(super) fn poll_memory(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.tasks.memory_budget().poll(cx)
    }

    /// Records, for stall detection, whether the session is about to wait for the initiator.
    pub(super) fn prepare_to_sleep(&self) {
        let sends = self.parser.is_mid_pdu() || self.tasks.is_awaiting_data_out();
        self.tasks.memory_budget().set_clients_turn(sends || self.has_output());
    }

    /// Returns the reason for ending, if the session has stopped accepting requests.
    #[must_use]
    pub fn leaving(&self) -> Option<SessionEnd> {
        self.leaving
    }

    /// Returns the reason once the session has ended and the connection should be closed.
    #[must_use]
    pub fn ended(&self) -> Option<SessionEnd> {
        match self.leaving {
            Some(end)
                if !self.tasks.run() && self.pending_logout.is_none() && !self.has_output() =>
            {
                Some(end)
            }
            _ => self.session.is_closed().then(|| self.close_reason()),
        }
    }

    pub(super) fn close_reason(&self) -> SessionEnd {
        if self.presence.is_replaced() {
            return SessionEnd::Replaced;
        }
        self.membership.close_reason().into()
    }

    /// Returns the buffers for the next vectored read. The list is never empty.
    ///
    /// Call [`Self::take_requests`] first, so that all buffered input is consumed.
    ///
    /// # Panics
    /// Panics if the session is full or leaving.
    pub fn read_buffers(&mut self) -> ReadBuffers<'_> {
        assert!(!self.is_full() && self.leaving.is_none(), "the session is full or closing");
        self.inbox.read_buffers(self.parser.filling())
    }

    /// Records that `bytes` bytes were read into the buffers that `read_buffers` last returned.
    pub fn received(&mut self, bytes: usize) {
        self.has_received |= bytes > 0;
        self.tasks.memory_budget().moved(bytes);
        self.inbox.received(bytes, self.parser.filling());
    }

    /// Returns whether any output is queued.
    #[must_use]
    pub fn has_output(&self) -> bool {
        !self.encoder.is_empty()
    }

    /// Returns the slices for the next vectored write, and their total length.
    #[must_use]
    pub fn gather(&self) -> (WriteSlices<'_>, usize) {
        self.encoder.gather()
    }

    /// Records that the first `bytes` bytes of the gathered output were sent.
    pub fn sent(&mut self, bytes: usize) {
        self.tasks.memory_budget().moved(bytes);
        let tasks = &mut self.tasks;
        self.encoder.sent(bytes, |tag| tasks.forget(tag));
    }

    /// Records a hang-up without a logout, so that a newer connection's write may close this one.
    pub fn hang_up(&self) {
        self.membership.writer().hang_up();
    }

    /// Stops accepting requests. Commands whose data is incomplete never run.
    pub fn leave(&mut self, end: SessionEnd) {
        if self.leaving.is_none() {
            self.leaving = Some(end);
            self.tasks.memory_budget().cancel_wait();
        }
    }

    /// Pings the initiator if it has been silent. Call it every [`PING_EVERY`].
    ///
    /// # Errors
    /// The initiator did not answer the previous ping.
    pub fn check_liveness(&mut self) -> Result<(), SessionEnd> {
        // Skip the ping if bytes have arrived, or if the session is not reading and therefore could
        // not see a reply.
        if std::mem::take(&mut self.has_received) || self.is_full() || self.leaving.is_some() {
            self.pinged = false;
            return Ok(());
        }
        if self.pinged {
            return Err(SessionEnd::Silent);
        }
        self.pinged = true;
        self.ping();
        Ok(())
    }

    /// Stops submitting commands. Call it repeatedly until the last one in flight has completed.
    pub(super) fn pause(&mut self) {
        self.paused = true;
        if self.nexus.is_idle() && !self.membership.is_quiesced() {
            // Use a placeholder, because the old device may now close its sessions.
            self.change_session(Rc::new(DeviceSession::new(SessionId(0))));
            self.membership.set_quiesced();
        }
    }

    /// Resumes on `device`, unless the session already runs on it. While commands are in flight on
    /// the old device, this only pauses, and must be called again.
    pub(super) fn switch_device(&mut self, device: &Rc<dyn BlockDevice>, now: Instant) {
        if !self.paused && Rc::ptr_eq(device, &self.device) {
            return;
        }
        self.pause();
        if !self.nexus.is_idle() {
            return;
        }
        self.nexus.switch_device(device.clone());
        self.change_session(self.nexus.session().clone());
        self.device = device.clone();
        self.paused = false;
        for (tag, payload) in std::mem::take(&mut self.ready) {
            self.run(tag, payload, now);
        }
    }

    fn change_session(&mut self, session: Rc<DeviceSession>) {
        self.membership = self.membership.renew(session.clone(), self.tasks.memory_budget());
        self.presence.renew(&session);
        self.session = session;
    }

    /// Queues the responses for all completions, and returns whether there were any.
    pub fn complete(&mut self) -> bool {
        let mut any = false;
        while let Some(event) = self.nexus.next_event() {
            any = true;
            match event {
                NexusEvent::Ended { tag, ending } => self.end(tag, &ending),
                NexusEvent::Managed { id, response } => self.managed(id, response),
            }
        }
        // A reset may still wait for the commands of another session.
        if !self.tasks.run()
            && self.managing.is_empty()
            && let Some(logout) = self.pending_logout.take()
        {
            self.send_logout_response(&logout);
            any = true;
        }
        any
    }

    fn end(&mut self, tag: Tag, ending: &TaskOutcome) {
        let (command, fault) = self.tasks.end(tag);
        self.parser.forget(tag);
        self.ready.retain(|(ready, _)| *ready != tag);
        if self.memory_waiter.as_ref().is_some_and(|waiter| waiter.tag == tag) {
            self.memory_waiter = None;
            self.tasks.memory_budget().cancel_wait();
        }
        if !command.is_immediate() {
            // Open the window first, because the response advertises it.
            self.window.answered();
        }
        match (ending, fault) {
            (TaskOutcome::Answered(answer), _) => {
                self.encoder.answer(tag, &command, answer, &self.window);
            }
            (TaskOutcome::Aborted, Some(fault)) => {
                self.encoder.fault(tag, &command, fault, &self.window);
            }
            (TaskOutcome::Aborted, None) => self.tasks.forget(tag),
        }
    }

    /// Handles buffered requests until no complete one is left or a limit is reached. Returns
    /// whether there were any.
    ///
    /// # Errors
    /// The initiator violated the protocol, and the rest of the stream cannot be parsed.
    pub fn take_requests(&mut self, now: Instant) -> Result<bool, SessionEnd> {
        let mut any = false;
        while self.leaving.is_none() {
            if self.parser.is_mid_pdu() {
                let Some(unit) = self.parser.advance(&mut self.inbox) else { break };
                self.finish(unit, now)?;
                any = true;
                continue;
            }
            any |= self.retry_memory_wait(now);
            if let Some(held) = self.next_held() {
                self.window.take();
                match held {
                    Some(HeldRequest { header, data }) => self.execute(&header, &data, now)?,
                    None => self.window.answered(),
                }
                any = true;
                continue;
            }
            if self.is_full() {
                break;
            }
            let header = self.parser.header(&mut self.inbox);
            let header = header.map_err(|_| SessionEnd::Violation("header digest mismatch"))?;
            let Some(header) = header else { break };
            if header.data_bytes() > super::parameters::RECEIVE_BYTES_MAX as usize {
                return Err(SessionEnd::Violation(
                    "a PDU's data segment exceeds the maximum length",
                ));
            }
            let destination = self.destination(&header);
            self.parser.begin(header, destination);
        }
        Ok(any)
    }

    fn next_held(&mut self) -> Option<Option<HeldRequest>> {
        if self.memory_waiter.is_some() || self.tasks.is_full() {
            return None;
        }
        self.window.release()
    }

    /// Returns whether a request other than Data-Out can execute now, because it is immediate or
    /// next in `CmdSN` order.
    fn is_next_in_order(&self, header: &PduHeader) -> bool {
        if self.memory_waiter.is_some() || self.tasks.is_full() {
            return false;
        }
        header.is_immediate() || self.window.is_next(header.cmd_sn()) && self.admits(header)
    }

    fn admits(&self, header: &PduHeader) -> bool {
        self.window.admits(header.cmd_sn())
    }

    /// Chooses the destination for the data segment that follows `header`.
    fn destination(&mut self, header: &PduHeader) -> DataDestination {
        match header.opcode() {
            request::DATA_OUT => self.data_destination(header),
            request::COMMAND if header.data_bytes() > 0 && self.is_next_in_order(header) => {
                if !header.is_immediate() {
                    self.window.take();
                }
                let tag = self.begin(header);
                self.early = Some(tag);
                self.immediate_destination(tag, header)
            }
            _ => DataDestination::Aside(Vec::with_capacity(header.data_bytes())),
        }
    }

    /// Handles a completely received PDU.
    fn finish(&mut self, unit: ReceivedPdu, now: Instant) -> Result<(), SessionEnd> {
        let ReceivedPdu { header, destination, is_intact } = unit;
        if header.opcode() == request::DATA_OUT {
            self.take_data(&header, destination, is_intact, now);
            return Ok(());
        }
        if !is_intact {
            return Err(SessionEnd::Violation("data digest mismatch"));
        }
        let data = match destination {
            DataDestination::Task(tag, filling) => {
                self.early = None;
                self.take_immediate(tag, &header, filling, now);
                return Ok(());
            }
            DataDestination::Aside(data) => data,
            DataDestination::Nowhere => Vec::new(),
        };
        if let Some(tag) = self.early.take() {
            // The task may have been aborted while its data arrived.
            if self.tasks.get(tag).is_some() {
                self.resume_with_data(tag, data, now);
            }
            return Ok(());
        }
        if header.is_immediate() {
            return self.execute(&header, &data, now);
        }
        if !self.admits(&header) {
            // Duplicates and requests outside the window are silently ignored (§4.2.2.1).
            return Ok(());
        }
        if !self.is_next_in_order(&header) {
            self.window.hold(header.cmd_sn(), Some(HeldRequest { header, data }));
            return Ok(());
        }
        self.window.take();
        self.execute(&header, &data, now)
    }
}
