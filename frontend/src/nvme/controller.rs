//! An I/O controller with all its queues, as a state machine without I/O.
//!
//! Its owner reads into [`Controller::read_buffers`], reports that with [`Controller::received`],
//! calls [`Controller::advance`], and sends what [`Controller::gather`] returns. Queue 0 is the
//! admin queue. An I/O command passes these stages, and skips those that it does not need:
//!
//! ```text
//! parse ─▶ wait for memory ─▶ R2T and data ─▶ wait for the claim ─▶ device ─▶ response
//! ```

mod decisions;
mod fused;
mod opening;
mod queue;
mod session;
mod task;
mod timeouts;

use super::{
    ConnectedQueue, Subsystem, TransportError,
    admin::{Admin, Subject},
    claim::{self, Claim, ClaimEvent, Confirmer},
    command::Status,
    identify::Namespace,
    reservations::{self, SharedReservations},
    shared::{HostSettings, SharedController},
};
use crate::clients::{CloseReason, ConnectionRegistration, Connections, MemoryBudget, ReadBuffers};
use decisions::Decision;
use holdfast_block::{
    ArrivalOrder, BlockDevice, ClientIdentity, Geometry, PeerProbe, Session, SessionLink,
};
use holdfast_io::{BufPool, net::WriteSlices};
use holdfast_types::reservations::InitiatorNexus;
use queue::{Arrival, Queue, Slot};
use std::{
    collections::VecDeque,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Instant,
};
use task::Action;

/// A volume as one node serves it.
pub struct VolumePath {
    /// The volume's names.
    pub subsystem: Subsystem,
    /// The device that executes the commands.
    pub device: Rc<dyn BlockDevice>,
    /// All connections to the device, of any protocol.
    pub connections: Connections,
    /// The volume's persistent reservations.
    pub reservations: Rc<SharedReservations>,
    /// The host may not write, even if the device is writable.
    pub read_only: bool,
    /// Returns whether the volume's engine is currently on this node.
    pub is_optimized: Box<dyn Fn() -> bool>,
}

impl VolumePath {
    fn geometry(&self) -> Geometry {
        let geometry = self.device.geometry();
        Geometry { read_only: geometry.read_only || self.read_only, ..geometry }
    }
}

/// The reason why a controller ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControllerEnd {
    /// The connection of the admin queue was closed or failed.
    #[error("the host disconnected")]
    Disconnected,
    /// The host sent nothing for longer than its keep-alive timeout.
    #[error("the host's keep-alive timeout expired")]
    KeepAliveExpired,
    /// A command has waited in vain for the host's confirmation. The host can connect again.
    #[error(
        "the host does not poll its admin queue, which it must do to write after a change of path"
    )]
    Unconfirmed,
    /// The node is stopping, and every submitted command has been answered.
    #[error("the node is stopping")]
    Stopped,
    /// The node closed the session.
    #[error(transparent)]
    Closed(#[from] CloseReason),
    /// A queue had a fatal transport error.
    #[error(transparent)]
    Transport(#[from] TransportError),
}

#[derive(Clone, Copy)]
struct TaskId {
    queue: u16,
    slot: Slot,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Serving,
    /// Nothing is submitted, because of a pause, a device switch or a shutdown.
    Draining,
}

/// The queues that a task serves.
enum Scope {
    /// The admin queue, and any I/O queues that are added to it.
    Admin(Box<Admin>, Confirmer),
    /// One I/O queue, until its link is closed.
    Io(u16, SessionLink),
}

/// An I/O controller, or one I/O queue of it. Dropping it closes its session.
///
/// The methods that take a queue id panic unless that queue is open.
pub struct Controller {
    scope: Scope,
    shared: Arc<SharedController>,
    /// The waker that `shared` has.
    waker: Option<Waker>,
    queues: Vec<Option<Queue>>,
    device: Rc<dyn BlockDevice>,
    geometry: Geometry,
    is_optimized: Box<dyn Fn() -> bool>,
    session: Rc<Session>,
    connections: Connections,
    registration: ConnectionRegistration,
    budget: MemoryBudget,
    pool: BufPool,
    mode: Mode,
    identity: ClientIdentity,
    reservations: Rc<SharedReservations>,
    registrant: InitiatorNexus,
    decision: Option<Decision>,
    claim: Claim,
    /// The token with which a separate I/O queue has claimed on its present session.
    token: Option<u64>,
    /// The earliest time for the next claim of a non-optimized path.
    claim_after: Instant,
    /// The last session was closed before its claim was granted.
    was_displaced: bool,
    /// Commands that wait for memory. The queues' sizes bound this list and the next three.
    starved: VecDeque<TaskId>,
    /// Commands that wait for a decision about reservations.
    undecided: VecDeque<TaskId>,
    /// Commands that are ready for the device and need no claim.
    reads: VecDeque<TaskId>,
    /// Commands that are ready for the device and need a confirmed claim.
    writes: VecDeque<TaskId>,
    /// The number of requests that the device has not completed.
    submitted: usize,
    /// The first tick after the host last sent anything.
    silent_since: Option<Instant>,
    /// The first tick at which a command waited for the host's confirmation.
    unconfirmed_since: Option<Instant>,
}

impl Controller {
    /// Creates the controller of an admin queue, whose connection `peer` observes.
    #[must_use]
    pub fn new(
        queue: &ConnectedQueue,
        path: VolumePath,
        peer: Rc<dyn PeerProbe>,
        pool: BufPool,
        now: Instant,
    ) -> Self {
        let namespace = Namespace {
            subsystem: path.subsystem.clone(),
            geometry: path.geometry(),
            is_optimized: (path.is_optimized)(),
            ana_changes: 0,
            has_changed: false,
        };
        let admin = Box::new(Admin::new(queue, Subject::Volume(namespace)));
        queue.shared.set_host(admin.settings());
        Self::with_scope(Scope::Admin(admin, Confirmer::default()), queue, path, peer, pool, now)
    }

    /// Serves one I/O queue apart from its admin queue, on any thread.
    ///
    /// # Errors
    /// As for [`Self::add_queue`].
    pub fn for_io_queue(
        queue: &ConnectedQueue,
        path: VolumePath,
        peer: Rc<dyn PeerProbe>,
        pool: BufPool,
        now: Instant,
    ) -> Result<Self, Vec<u8>> {
        let link =
            queue.shared.open_queue(queue.id).ok_or_else(|| queue.refusal(Status::SEQUENCE))?;
        let mut controller =
            Self::with_scope(Scope::Io(queue.id, link), queue, path, peer, pool, now);
        controller.begin_opening(queue.id);
        Ok(controller)
    }

    fn with_scope(
        scope: Scope,
        queue: &ConnectedQueue,
        path: VolumePath,
        peer: Rc<dyn PeerProbe>,
        pool: BufPool,
        now: Instant,
    ) -> Self {
        let geometry = path.geometry();
        let VolumePath { subsystem, device, connections, reservations, is_optimized, .. } = path;
        let (session, budget) = (device.open(), connections.memory_budget());
        if let Scope::Io(_, link) = &scope {
            session.end_with(link);
        }
        let registrant = reservations::registrant(&queue.host);
        reservations.track(&registrant, &session);
        Self {
            scope,
            shared: queue.shared.clone(),
            waker: None,
            queues: (0..=subsystem.io_queues())
                .map(|id| (id == queue.id).then(|| Queue::new(queue, None)))
                .collect(),
            registration: connections.join(ArrivalOrder::next(), peer, session.clone(), &budget),
            device,
            geometry,
            is_optimized,
            session,
            connections,
            budget,
            pool,
            mode: Mode::Serving,
            identity: claim::identity(&queue.host),
            reservations,
            registrant,
            decision: None,
            claim: Claim::None,
            token: None,
            claim_after: now,
            was_displaced: false,
            starved: VecDeque::new(),
            undecided: VecDeque::new(),
            reads: VecDeque::new(),
            writes: VecDeque::new(),
            submitted: 0,
            silent_since: None,
            unconfirmed_since: None,
        }
    }

    fn queue(&mut self, id: u16) -> &mut Queue {
        open(&mut self.queues, id)
    }

    /// The queue without which this task ends.
    #[must_use]
    pub fn own_queue(&self) -> u16 {
        if let Scope::Io(id, _) = self.scope { id } else { 0 }
    }

    /// Returns whether a queue is open. A reset or a shutdown closes all I/O queues.
    #[must_use]
    pub fn has_queue(&self, id: u16) -> bool {
        self.queues.get(usize::from(id)).is_some_and(Option::is_some)
    }

    /// Opens an I/O queue, and returns its id.
    ///
    /// # Errors
    /// The controller is not enabled, or the queue exists. The error is the response to send.
    pub fn add_queue(&mut self, queue: &ConnectedQueue) -> Result<u16, Vec<u8>> {
        if !self.shared.host().is_ready || self.has_queue(queue.id) {
            return Err(queue.refusal(Status::SEQUENCE));
        }
        let new = Queue::new(queue, Some(self.connections.memory_budget()));

        self.queues[usize::from(queue.id)] = Some(new);
        self.begin_opening(queue.id);
        Ok(queue.id)
    }

    /// Closes an I/O queue, if it is open. The host may retry its commands anywhere, so this also
    /// ends the session and its claim.
    pub fn remove_queue(&mut self, id: u16) {
        assert_ne!(id, 0, "the admin queue ends with its controller");
        let Some(queue) = self.queues[usize::from(id)].take() else { return };
        self.session.close();
        self.budget.cancel_wait();
        queue.release_all(&self.budget);
        self.decision.take_if(|decision| decision.task.queue == id);
        for list in [&mut self.starved, &mut self.undecided, &mut self.reads, &mut self.writes] {
            list.retain(|task| task.queue != id);
        }
    }

    /// Returns the buffers for the next read from a queue's connection. The list is never empty.
    pub fn read_buffers(&mut self, queue: u16) -> ReadBuffers<'_> {
        self.queue(queue).read_buffers()
    }

    /// Handles the `bytes` bytes that were read into the buffers from `read_buffers`.
    ///
    /// # Errors
    /// The controller has ended. The queue's remaining output tells the host why.
    pub fn received(&mut self, queue: u16, bytes: usize) -> Result<(), ControllerEnd> {
        self.budget.moved(if queue == 0 { 0 } else { bytes });
        if bytes > 0 {
            self.silent_since = None;
            self.use_queue(queue);
        }
        self.queue(queue).received(bytes);
        let parsed = if queue == 0 { self.parse_admin() } else { self.parse_io(queue) };
        Ok(parsed.inspect_err(|error| self.queue(queue).terminate(*error))?)
    }

    fn parse_admin(&mut self) -> Result<(), TransportError> {
        while let Scope::Admin(admin, confirmer) = &mut self.scope
            && open(&mut self.queues, 0).execute_admin(admin, |event| {
                confirmer.apply(event, &self.shared);
                self.unconfirmed_since = None;
            })?
        {
            self.shared.set_host(admin.settings());
            if !admin.is_ready() {
                (1..self.queues.len() as u16).for_each(|id| self.remove_queue(id));
            }
        }
        Ok(())
    }

    fn parse_io(&mut self, queue: u16) -> Result<(), TransportError> {
        while let Some(arrival) =
            open(&mut self.queues, queue).next_arrival(&self.geometry, &self.budget, &self.pool)?
        {
            match arrival {
                Arrival::NeedsMemory(slot) => self.starved.push_back(TaskId { queue, slot }),
                Arrival::Complete(slot) => {
                    if let Some(slot) = self.queue(queue).join(slot) {
                        self.enqueue(TaskId { queue, slot });
                    }
                }
            }
        }
        Ok(())
    }

    /// Queues a command for the device once it has its memory and its data.
    fn enqueue(&mut self, id: TaskId) {
        let queue = open(&mut self.queues, id.queue);
        let task = &mut queue.tasks[id.slot];
        let action = task.action;
        match task.prepare(&self.geometry) {
            Ok(true) => self.line_up(id, action),
            Ok(false) => queue.respond(id.slot, &Status::SUCCESS.into()),
            Err(status) => queue.respond(id.slot, &status.into()),
        }
    }

    fn line_up(&mut self, id: TaskId, action: Action) {
        match action {
            Action::Reserve(_) | Action::Report { .. } => self.undecided.push_back(id),
            _ if action.modifies() => self.writes.push_back(id),
            _ => self.reads.push_back(id),
        }
    }

    fn grant_memory(&mut self) {
        while let Some(&id) = self.starved.front() {
            let queue = open(&mut self.queues, id.queue);
            let task = &mut queue.tasks[id.slot];
            let Some(source) = self.budget.take(task.action.data_bytes()) else { return };
            task.memory = Some(source);
            self.starved.pop_front();
            if task.action.takes_data() {
                queue.request_data(id.slot, &self.pool);
            } else {
                self.enqueue(id);
            }
        }
    }

    /// Answers completed requests and submits waiting commands. Call it after every other event.
    ///
    /// # Errors
    /// The controller has ended.
    pub fn advance(&mut self, cx: &mut Context<'_>, now: Instant) -> Result<(), ControllerEnd> {
        if !self.waker.as_ref().is_some_and(|it| it.will_wake(cx.waker())) {
            self.shared.register(self.own_queue(), self.waker.insert(cx.waker().clone()).clone());
        }
        while let Some(completion) = self.session.try_next() {
            self.complete(completion);
        }
        let directive = self.registration.poll_directive(cx);
        self.follow(&directive, now)?;
        self.grant_memory();
        self.submit_waiting(now);
        while self.poll_decision(cx).is_ready() && !self.session.is_closed() {
            self.submit_waiting(now);
        }
        if let Scope::Admin(admin, confirmer) = &mut self.scope {
            confirmer.prompt(&self.shared, admin);
            if let Some((command_id, notice)) = admin.take_notice() {
                open(&mut self.queues, 0).respond_to(command_id, &notice);
                confirmer.apply(ClaimEvent::NoticeSent, &self.shared);
            }
        }
        Ok(())
    }

    /// See [`SharedController::request_confirmation`].
    fn request_confirmation(&mut self) -> u64 {
        let number = self.shared.request_confirmation();
        if let Scope::Admin(admin, confirmer) = &mut self.scope {
            confirmer.prompt(&self.shared, admin);
        }
        number
    }

    /// Returns `Ready` if the device or the memory pool has more work for [`Self::advance`].
    pub fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.budget.set_clients_turn(self.queues.iter().flatten().any(Queue::awaits_host));
        if self.budget.poll(cx).is_ready() { Poll::Ready(()) } else { self.session.poll_ready(cx) }
    }

    fn observe(&mut self) {
        // Never shrink the size. After a device switch, the new device may not know yet that the
        // volume has grown.
        self.geometry.size_bytes = self.geometry.size_bytes.max(self.device.geometry().size_bytes);
        if let Scope::Admin(admin, _) = &mut self.scope {
            admin.observe(self.geometry.size_bytes, (self.is_optimized)());
        }
    }

    /// Returns whether a queue has anything to send.
    #[must_use]
    pub fn has_output(&self, queue: u16) -> bool {
        self.queues[usize::from(queue)].as_ref().is_some_and(|queue| !queue.outbox.is_empty())
    }

    /// Returns the slices for a queue's next vectored write, and their total length.
    pub fn gather(&mut self, queue: u16) -> (WriteSlices<'_>, usize) {
        self.queue(queue).outbox.gather()
    }

    /// Records that the first `bytes` bytes of the gathered output were sent.
    pub fn sent(&mut self, queue: u16, bytes: usize) {
        // Admin traffic does not count as progress, so that Keep Alive commands cannot hide a host
        // that has stalled while holding memory.
        self.budget.moved(if queue == 0 { 0 } else { bytes });
        open(&mut self.queues, queue).sent(bytes, &self.budget);
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        match &self.scope {
            Scope::Admin(..) => self.shared.set_host(HostSettings::default()),
            Scope::Io(_, link) => {
                link.close();
                // The host may retry this queue's writes on another one.
                self.token.into_iter().for_each(|token| self.shared.retire(token));
                self.shared.wake();
            }
        }
    }
}

fn open(queues: &mut [Option<Queue>], id: u16) -> &mut Queue {
    match &mut queues[usize::from(id)] {
        Some(queue) => queue,
        None => unreachable!("queue {id} is not open"),
    }
}
