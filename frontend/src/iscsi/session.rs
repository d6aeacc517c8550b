//! A session without I/O: bytes of the initiator in, commands to the device server out; what has
//! ended in, bytes for the initiator out.
//!
//! Whoever has the connection drives it, in rounds:
//!
//! ```text
//! complete ─ gather, send, sent ─ take_requests ─ room, receive, received ─ take_requests
//! ```
//!
//! [`serve`](super::serve()) does so with a socket on a shard, a fuzzer with whatever comes to its
//! mind. Commands begin in the order of their numbers, and run when their data is there.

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

/// An initiator that says nothing is asked after this time whether it is there, and again that long
/// later taken for gone. Its machine may answer for it: what no one reads keeps memory.
pub const PING_EVERY: Duration = Duration::from_secs(30);

/// How a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionEnd {
    /// The initiator logged out.
    #[error("the initiator logged out")]
    LoggedOut,
    /// It closed the connection without that; what was not yet sequenced was dropped.
    #[error("the connection was lost")]
    Lost,
    /// It logged in anew.
    #[error("the initiator replaced this session with a new one")]
    Replaced,
    /// It does not answer.
    #[error("the initiator has not responded for {} s", PING_EVERY.as_secs())]
    Silent,
    /// The server is stopping.
    #[error("the server is stopping")]
    Stopped,
    /// It was closed here.
    #[error(transparent)]
    Closed(#[from] CloseReason),
    /// The initiator broke the protocol in a way that ends a session.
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
    /// A command that was begun when its header came.
    pub(super) early: Option<Tag>,
    pub(super) short: Option<MemoryWaiter>,
    /// The device is about to be another one: it gets no more commands.
    pub(super) paused: bool,
    /// Commands that could run if it were not.
    pub(super) ready: VecDeque<(Tag, Option<Payload>)>,
    /// Task management requests that are not answered.
    pub(super) managing: Vec<(FunctionId, PduHeader)>,
    /// Counts requests for data, for their names.
    pub(super) names: u32,
    /// Counts task management requests.
    pub(super) functions: u32,
    pub(super) leaving: Option<SessionEnd>,
    /// A logout that is answered when the device has nothing more.
    pub(super) pending_logout: Option<PduHeader>,
    /// Something came since there was last a look.
    heard: bool,
    pinged: bool,
    pub(super) asked_to_leave: bool,
}

impl IscsiSession {
    /// What follows the login that agreed on `negotiated`, with the initiator that `peer` knows. An older
    /// session of the same initiator must have ended ([`serve`](super::serve()) sees to it).
    #[must_use]
    pub fn new(
        negotiated: NegotiatedSession,
        door: &TargetContext,
        peer: Rc<dyn PeerProbe>,
        pool: BufPool,
    ) -> Self {
        let parameters = negotiated.parameters;
        let LoginIdentity { initiator, isid, .. } = negotiated.identity;
        let initiator = Initiator { name: initiator, isid };
        let device = door.device.clone();
        let mut nexus = door.unit.connect(initiator.clone(), device.clone());
        if negotiated.geometry.read_only && !device.geometry().read_only {
            nexus.restrict_to_reads();
        }
        let (memory_budget, session) = (door.connections.memory_budget(), nexus.session().clone());
        let membership =
            door.connections.join(negotiated.arrival, peer, session.clone(), &memory_budget);
        let presence = door.sessions.join(initiator, session.clone());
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
            short: None,
            paused: false,
            ready: VecDeque::new(),
            managing: Vec::new(),
            names: 0,
            functions: 0,
            leaving: None,
            pending_logout: None,
            heard: false,
            pinged: false,
            asked_to_leave: false,
            nexus,
            device,
            membership,
            presence,
            tasks: IscsiTasks::new(memory_budget),
            pool,
        }
    }

    /// The device's session: closed by the volume, for a newer connection's writes, or for the
    /// initiator's new session.
    #[must_use]
    pub fn session(&self) -> &Rc<DeviceSession> {
        &self.session
    }

    pub(super) fn membership(&self) -> &ConnectionRegistration {
        &self.membership
    }

    /// Ready when something has ended or the session is closed.
    pub fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        // The device's own session means nothing while it rests.
        if self.membership.is_quiesced() {
            self.session.poll_ready(cx)
        } else {
            self.nexus.poll_ready(cx)
        }
    }

    /// Nothing is to be received until something else has happened.
    #[must_use]
    pub fn is_full(&self) -> bool {
        if self.parser.is_within() {
            return false;
        }
        // What a command waits for may be held by others that still want data.
        let waits = self.short.is_some() || self.tasks.is_full();
        self.encoder.is_full() || (waits && !self.tasks.are_owed_data())
    }

    /// A command waits for memory.
    pub(super) fn short_of_memory(&self) -> bool {
        self.short.is_some()
    }

    /// Ready when there is memory for the command that waits for some.
    pub(super) fn poll_memory(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.tasks.memory_budget().poll(cx)
    }

    /// Nothing can be done until something happens: notes whether that is up to the initiator.
    pub(super) fn prepare_to_sleep(&self) {
        let sends = self.parser.is_within() || self.tasks.are_owed_data();
        self.tasks.memory_budget().set_clients_turn(sends || self.has_output());
    }

    /// No more requests are taken, and why.
    #[must_use]
    pub fn leaving(&self) -> Option<SessionEnd> {
        self.leaving
    }

    /// The end, once it has come: the connection is to be closed.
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

    /// Where the next bytes go that the initiator sent, in order: never empty.
    ///
    /// Call [`Self::take_requests`] first until it has seen all that is there.
    ///
    /// # Panics
    /// If it is full or leaving.
    pub fn read_buffers(&mut self) -> ReadBuffers<'_> {
        assert!(!self.is_full() && self.leaving.is_none(), "nothing is received now");
        self.inbox.read_buffers(self.parser.filling())
    }

    /// That many bytes were put into the room last given, in order.
    pub fn received(&mut self, bytes: usize) {
        self.heard |= bytes > 0;
        self.tasks.memory_budget().moved(bytes);
        self.inbox.received(bytes, self.parser.filling());
    }

    /// Whether there is something to send.
    #[must_use]
    pub fn has_output(&self) -> bool {
        !self.encoder.is_empty()
    }

    /// What the next write should send, in order, and how many bytes that is.
    #[must_use]
    pub fn gather(&self) -> (WriteSlices<'_>, usize) {
        self.encoder.gather()
    }

    /// As many bytes of what was gathered have been sent.
    pub fn sent(&mut self, bytes: usize) {
        self.tasks.memory_budget().moved(bytes);
        let tasks = &mut self.tasks;
        self.encoder.sent(bytes, |tag| tasks.forget(tag));
    }

    /// The initiator has hung up without a logout: newer connections' writes may close this one.
    pub fn hang_up(&self) {
        self.membership.writer().hang_up();
    }

    /// Takes no further request. Commands that have not all of their data are forgotten.
    pub fn leave(&mut self, end: SessionEnd) {
        if self.leaving.is_none() {
            self.leaving = Some(end);
            self.tasks.memory_budget().cancel_wait();
        }
    }

    /// To be called every [`PING_EVERY`]: asks a silent initiator whether it is there.
    ///
    /// # Errors
    /// It was asked, and does not answer.
    pub fn check_liveness(&mut self) -> Result<(), SessionEnd> {
        // What it says is not heard while nothing is read.
        if std::mem::take(&mut self.heard) || self.is_full() || self.leaving.is_some() {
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

    /// Hands the device no further command. To be repeated until its last answer has come.
    pub(super) fn pause(&mut self) {
        self.paused = true;
        if self.nexus.is_idle() && !self.membership.is_quiesced() {
            // The device may end its sessions now.
            self.change_session(Rc::new(DeviceSession::new(SessionId(0))));
            self.membership.set_quiesced();
        }
    }

    /// Goes on with this device, unless that is what it does. One that still has an answer to
    /// come from another does so later.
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
        self.presence.renew(session.clone());
        self.session = session;
    }

    /// Queues the answers to what has ended; whether there were any.
    pub fn complete(&mut self) -> bool {
        let mut any = false;
        while let Some(event) = self.nexus.next_event() {
            any = true;
            match event {
                NexusEvent::Ended { tag, ending } => self.end(tag, &ending),
                NexusEvent::Managed { id, response } => self.managed(id, response),
            }
        }
        if !self.tasks.run()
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
        if self.short.as_ref().is_some_and(|short| short.tag == tag) {
            self.short = None;
            self.tasks.memory_budget().cancel_wait();
        }
        if !command.is_immediate() {
            // Before the answer says how many may come.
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

    /// Handles the requests that have been received, until there is no whole one or
    /// bounds are met; whether there were any.
    ///
    /// # Errors
    /// The initiator broke the protocol: nothing it sends can be understood any more.
    pub fn take_requests(&mut self, now: Instant) -> Result<bool, SessionEnd> {
        let mut any = false;
        while self.leaving.is_none() {
            if self.parser.is_within() {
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
            let place = self.destination(&header);
            self.parser.begin(header, place);
        }
        Ok(any)
    }

    fn next_held(&mut self) -> Option<Option<HeldRequest>> {
        if self.short.is_some() || self.tasks.is_full() {
            return None;
        }
        self.window.release()
    }

    /// Whether a request that is no unit of data may be carried out now, as the next in order or at once.
    fn has_its_turn(&self, header: &PduHeader) -> bool {
        if self.short.is_some() || self.tasks.is_full() {
            return false;
        }
        header.is_immediate() || self.window.is_next(header.cmd_sn()) && self.admits(header)
    }

    fn admits(&self, header: &PduHeader) -> bool {
        self.window.admits(header.cmd_sn())
    }

    /// Where the data of a unit goes that has begun to come.
    fn destination(&mut self, header: &PduHeader) -> DataDestination {
        match header.opcode() {
            request::DATA_OUT => self.data_destination(header),
            request::COMMAND if header.data_bytes() > 0 && self.has_its_turn(header) => {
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

    /// A unit has come as a whole.
    fn finish(&mut self, unit: ReceivedPdu, now: Instant) -> Result<(), SessionEnd> {
        let ReceivedPdu { header, destination: place, is_intact } = unit;
        if header.opcode() == request::DATA_OUT {
            self.take_data(&header, place, is_intact, now);
            return Ok(());
        }
        if !is_intact {
            return Err(SessionEnd::Violation("data digest mismatch"));
        }
        let data = match place {
            DataDestination::Task(tag, filling) => {
                self.early = None;
                self.take_immediate(tag, &header, filling, now);
                return Ok(());
            }
            DataDestination::Aside(data) => data,
            DataDestination::Nowhere => Vec::new(),
        };
        if let Some(tag) = self.early.take() {
            // It has ended meanwhile if it was aborted.
            if self.tasks.get(tag).is_some() {
                self.bring(tag, data, now);
            }
            return Ok(());
        }
        if header.is_immediate() {
            return self.execute(&header, &data, now);
        }
        if !self.admits(&header) {
            // Beyond the window, or a second time: it is not there (§4.2.2.1).
            return Ok(());
        }
        if !self.has_its_turn(&header) {
            self.window.hold(header.cmd_sn(), Some(HeldRequest { header, data }));
            return Ok(());
        }
        self.window.take();
        self.execute(&header, &data, now)
    }
}
