//! The request queue of an attached volume, which sits between the frontends and the engine. It
//! implements `BlockDevice`, tracks sessions and their generations, and holds requests and other
//! events until the engine's next turn.

use super::{
    run_queue::{AttachedVolumeNo, RunQueue},
    turn::PendingWork,
};
use crate::core::{BACKGROUND_SESSION, EngineEvent, REQUEST_BYTES_MAX};
use holdfast_block::{
    BlockDevice, BlockError, Completion, Geometry, Op, Reply, Request, Session, SessionGenerations,
    SessionId,
};
use holdfast_types::{BLOCK_BYTES, IdMap, StripeId};
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
};

/// The sessions from which the queue accepts requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QueueAccess {
    Open,
    /// Only existing sessions. The engine has stopped, and its last replies are being delivered.
    ExistingOnly,
    Closed,
}

/// The request queue of an attached volume. Pass it to a frontend as `Rc<dyn BlockDevice>`.
pub struct RequestQueue {
    stripe: StripeId,
    attached_volume: AttachedVolumeNo,
    logical_block_bytes: u32,
    read_only: bool,
    /// Committed size.
    blocks: Cell<u64>,
    /// See [`BlockDevice::discards`].
    discards: Cell<u64>,
    access: Cell<QueueAccess>,
    sessions: RefCell<IdMap<SessionId, Rc<Session>>>,
    last_session: Cell<u64>,
    generations: RefCell<SessionGenerations>,
    /// Events that the engine has not processed, in arrival order. The queue is bounded by the
    /// sessions' requests in flight plus one read from each member's stream.
    inbox: RefCell<VecDeque<EngineEvent>>,
    run_queue: Rc<RunQueue>,
    /// The kind of work for which the volume is on the run queue.
    scheduled: Cell<PendingWork>,
}

impl RequestQueue {
    pub(super) fn new(
        stripe: StripeId,
        attached_volume: AttachedVolumeNo,
        (blocks, logical_block_bytes): (u64, u32),
        read_only: bool,
        run_queue: Rc<RunQueue>,
    ) -> Self {
        Self {
            stripe,
            attached_volume,
            logical_block_bytes,
            read_only,
            blocks: Cell::new(blocks),
            discards: Cell::new(0),
            access: Cell::new(QueueAccess::Open),
            sessions: RefCell::default(),
            last_session: Cell::new(0),
            generations: RefCell::default(),
            inbox: RefCell::default(),
            run_queue,
            scheduled: Cell::default(),
        }
    }

    /// Returns the volume's identifier.
    #[must_use]
    pub fn stripe(&self) -> StripeId {
        self.stripe
    }

    /// Returns the volume's index within its shard.
    #[must_use]
    pub fn attached_volume(&self) -> AttachedVolumeNo {
        self.attached_volume
    }

    /// Returns the committed size in blocks.
    #[must_use]
    pub fn blocks(&self) -> u64 {
        self.blocks.get()
    }

    /// Returns the number of open sessions.
    #[must_use]
    pub fn sessions(&self) -> usize {
        self.sessions.borrow().values().filter(|session| !session.is_closed()).count()
    }

    /// Returns the number of events queued for the engine's next turn.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.inbox.borrow().len()
    }

    fn open_marked(&self, mark: u64) -> Rc<Session> {
        self.last_session.set(self.last_session.get() + 1);
        let id = SessionId(self.last_session.get() | mark);
        let session = Rc::new(Session::new(id));
        match self.access.get() {
            QueueAccess::Open => {
                self.sessions.borrow_mut().insert(id, session.clone());
            }
            QueueAccess::ExistingOnly | QueueAccess::Closed => session.close(),
        }
        session
    }

    /// Records the committed size in blocks.
    pub(super) fn resized(&self, blocks: u64) {
        self.blocks.set(blocks);
    }

    /// Records the number of committed discard records.
    pub(super) fn discarded(&self, records: u64) {
        self.discards.set(records);
    }

    /// Queues an event for the engine and schedules the volume.
    #[inline]
    pub(super) fn queue_event(&self, event: EngineEvent) {
        // With no writes in flight, a flush changes nothing and can take the read fast path.
        self.schedule_for(match &event {
            EngineEvent::Request {
                request: Request { op: Op::Read { .. } | Op::Flush, .. },
                ..
            }
            | EngineEvent::ReadDone { result: Ok(_), .. } => PendingWork::Reads,
            EngineEvent::Ack { .. } => PendingWork::Writes,
            _ => PendingWork::More,
        });
        self.inbox.borrow_mut().push_back(event);
    }

    /// Puts the volume on the shard's run queue.
    pub(super) fn schedule(&self) {
        self.schedule_for(PendingWork::More);
    }

    #[inline]
    fn schedule_for(&self, what: PendingWork) {
        if self.scheduled.replace(self.scheduled.get().max(what)) == PendingWork::Nothing {
            self.run_queue.add(self.attached_volume);
        }
    }

    /// Marks the volume as taken off the run queue, and returns the kind of work it was queued for.
    pub(super) fn mark_unscheduled(&self) -> PendingWork {
        self.scheduled.take()
    }

    /// Returns whether a session has ended without the engine having been told.
    pub(super) fn has_unreported_close(&self) -> bool {
        self.sessions.borrow().values().any(Session::is_gone)
    }

    /// Passes the queued events to `deliver`. Closed sessions are reported first, so that none of
    /// their requests is sequenced after those of a newer session.
    pub(super) fn drain_events(&self, mut deliver: impl FnMut(EngineEvent)) {
        self.sessions.borrow_mut().retain(|id, session| {
            let gone = session.is_gone();
            if gone {
                deliver(EngineEvent::SessionClosed { session: *id });
            }
            !gone
        });
        loop {
            let Some(event) = self.inbox.borrow_mut().pop_front() else { return };
            if let EngineEvent::Request { session, .. } = &event
                && !self.sessions.borrow().contains_key(session)
            {
                continue;
            }
            deliver(event);
        }
    }

    /// Delivers a reply. A request that fails because the engine is stopping gets none. Its session
    /// is closed once the requests in flight are answered, and the client then reconnects to
    /// wherever the volume is served.
    pub(super) fn reply(&self, session: SessionId, tag: u64, result: Result<Reply, BlockError>) {
        if matches!(result, Err(BlockError::Stopped)) {
            return;
        }
        if let Some(session) = self.sessions.borrow().get(&session) {
            session.complete(Completion { tag, result });
        }
    }

    /// Closes all sessions without answering their requests in flight.
    pub(crate) fn close_sessions(&self) {
        for (_, session) in self.sessions.borrow_mut().drain() {
            session.close();
        }
    }

    /// Refuses new sessions, because the engine has stopped.
    pub(super) fn stop(&self) {
        if self.access.get() == QueueAccess::Open {
            self.access.set(QueueAccess::ExistingOnly);
        }
    }

    /// Closes all sessions and drops queued events, because the engine is being removed.
    pub(super) fn retire(&self) {
        self.access.set(QueueAccess::Closed);
        self.close_sessions();
        self.inbox.borrow_mut().clear();
    }
}

impl BlockDevice for RequestQueue {
    fn geometry(&self) -> Geometry {
        Geometry {
            size_bytes: self.blocks.get() * BLOCK_BYTES as u64,
            logical_block_bytes: self.logical_block_bytes,
            preferred_block_bytes: BLOCK_BYTES as u32,
            max_request_bytes: REQUEST_BYTES_MAX,
            read_only: self.read_only,
        }
    }

    fn discards(&self) -> Option<u64> {
        Some(self.discards.get())
    }

    fn open(&self) -> Rc<Session> {
        self.open_marked(0)
    }

    fn open_background(&self) -> Rc<Session> {
        self.open_marked(BACKGROUND_SESSION)
    }

    fn submit(&self, session: &Rc<Session>, request: Request) {
        if self.access.get() == QueueAccess::Closed {
            session.close();
            return;
        }
        if let Op::Identify(identity) = request.op
            && let Err(error) = self.generations.borrow_mut().admit(identity, session)
        {
            return session.complete(Completion { tag: request.tag, result: Err(error) });
        }
        self.queue_event(EngineEvent::Request { session: session.id(), request });
    }
}
