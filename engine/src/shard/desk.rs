//! An attached volume as frontends on its shard see it: a block device, and what waits for its
//! engine's next turn.

use super::{
    agenda::{Agenda, SeatNo},
    turn::Moved,
};
use crate::core::{Event, REQUEST_BYTES_MAX};
use holdfast_block::{
    BlockDevice, BlockError, Completion, Generations, Geometry, Op, Reply, Request, Session,
    SessionId,
};
use holdfast_types::{BLOCK_BYTES, IdMap, VolumeId};
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
};

/// Whom the desk takes requests of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Everybody,
    /// Those who are here: the engine has stopped, and its last answers are on their way.
    NobodyNew,
    Nobody,
}

/// See the module. Hand it to a frontend as `Rc<dyn BlockDevice>`.
pub struct Desk {
    volume: VolumeId,
    seat: SeatNo,
    logical_block_bytes: u32,
    read_only: bool,
    /// Committed size.
    blocks: Cell<u64>,
    /// See [`BlockDevice::discards`].
    discards: Cell<u64>,
    access: Cell<Access>,
    sessions: RefCell<IdMap<SessionId, Rc<Session>>>,
    last_session: Cell<u64>,
    generations: RefCell<Generations>,
    /// What the engine has not heard yet, in the order in which it came. Bounded by what the
    /// sessions have under way, and by what one read of each member's stream brings.
    inbox: RefCell<VecDeque<Event>>,
    agenda: Rc<Agenda>,
    /// For what it is on the agenda.
    listed: Cell<Moved>,
    /// Nothing was due when that was looked at last, and the engine had no turn since.
    rests: Cell<bool>,
}

impl Desk {
    pub(super) fn new(
        volume: VolumeId,
        seat: SeatNo,
        (blocks, logical_block_bytes): (u64, u32),
        read_only: bool,
        agenda: Rc<Agenda>,
    ) -> Self {
        Self {
            volume,
            seat,
            logical_block_bytes,
            read_only,
            blocks: Cell::new(blocks),
            discards: Cell::new(0),
            access: Cell::new(Access::Everybody),
            sessions: RefCell::default(),
            last_session: Cell::new(0),
            generations: RefCell::default(),
            inbox: RefCell::default(),
            agenda,
            listed: Cell::default(),
            rests: Cell::new(false),
        }
    }

    /// Which volume.
    #[must_use]
    pub fn volume(&self) -> VolumeId {
        self.volume
    }

    /// What its shard calls it.
    #[must_use]
    pub fn seat(&self) -> SeatNo {
        self.seat
    }

    /// Committed size.
    #[must_use]
    pub fn blocks(&self) -> u64 {
        self.blocks.get()
    }

    /// Open sessions.
    #[must_use]
    pub fn sessions(&self) -> usize {
        self.sessions.borrow().values().filter(|session| !session.is_closed()).count()
    }

    /// What waits for the engine's next turn.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.inbox.borrow().len()
    }

    /// Whether nobody uses it, as far as is known without looking closely.
    #[must_use]
    pub fn rests(&self) -> bool {
        self.rests.get()
    }

    pub(super) fn set_rests(&self) {
        self.rests.set(true);
    }

    /// So many blocks are committed.
    pub(super) fn resized(&self, blocks: u64) {
        self.blocks.set(blocks);
    }

    /// So many records of discards are committed.
    pub(super) fn discarded(&self, records: u64) {
        self.discards.set(records);
    }

    /// Tells the engine something at its next turn.
    pub(super) fn tell(&self, event: Event) {
        // Where nothing is being written, a flush changes as little as a read.
        self.list_for(match &event {
            Event::Request { request: Request { op: Op::Read { .. } | Op::Flush, .. }, .. }
            | Event::ReadDone { result: Ok(_), .. } => Moved::Reads,
            _ => Moved::More,
        });
        self.inbox.borrow_mut().push_back(event);
    }

    /// Has the shard look at this volume.
    pub(super) fn list(&self) {
        self.list_for(Moved::More);
    }

    fn list_for(&self, what: Moved) {
        if self.listed.replace(self.listed.get().max(what)) == Moved::Nothing {
            self.agenda.add(self.seat);
        }
    }

    /// It is off the agenda: its engine has its turn, for this.
    pub(super) fn unlisted(&self) -> Moved {
        // Not when it was listed: the time may be told between that and the turn.
        self.rests.set(false);
        self.listed.take()
    }

    /// Whether a session has ended of which the engine does not know.
    pub(super) fn misses_a_session(&self) -> bool {
        self.sessions.borrow().values().any(is_gone)
    }

    /// Hands over what waits. Sessions that ended come first, so that nothing of theirs is
    /// sequenced behind a newer session's requests.
    pub(super) fn hand_over(&self, mut tell: impl FnMut(Event)) {
        self.sessions.borrow_mut().retain(|id, session| {
            let gone = is_gone(session);
            if gone {
                tell(Event::SessionClosed { session: *id });
            }
            !gone
        });
        loop {
            let Some(event) = self.inbox.borrow_mut().pop_front() else { return };
            if let Event::Request { session, .. } = &event
                && !self.sessions.borrow().contains_key(session)
            {
                continue;
            }
            tell(event);
        }
    }

    /// Answers a request. One that is refused because the engine stops gets no answer: its
    /// session is closed when what is under way has been answered, and a client that connects
    /// again finds the volume wherever it is served then.
    pub(super) fn reply(&self, session: SessionId, tag: u64, result: Result<Reply, BlockError>) {
        if matches!(result, Err(BlockError::Stopped)) {
            return;
        }
        if let Some(session) = self.sessions.borrow().get(&session) {
            session.complete(Completion { tag, result });
        }
    }

    /// Ends all sessions; what they have under way is not answered any more.
    pub(super) fn close_sessions(&self) {
        for (_, session) in self.sessions.borrow_mut().drain() {
            session.close();
        }
    }

    /// The engine has stopped.
    pub(super) fn stop(&self) {
        if self.access.get() == Access::Everybody {
            self.access.set(Access::NobodyNew);
        }
    }

    /// The engine is being let go of: nothing reaches it any more.
    pub(super) fn retire(&self) {
        self.access.set(Access::Nobody);
        self.close_sessions();
        self.inbox.borrow_mut().clear();
    }
}

/// Whether nobody will ask anything in this session any more.
fn is_gone(session: &Rc<Session>) -> bool {
    session.is_closed() || Rc::strong_count(session) == 1
}

impl BlockDevice for Desk {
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
        let id = SessionId(self.last_session.get() + 1);
        self.last_session.set(id.0);
        let session = Rc::new(Session::new(id));
        match self.access.get() {
            Access::Everybody => {
                self.sessions.borrow_mut().insert(id, session.clone());
            }
            Access::NobodyNew | Access::Nobody => session.close(),
        }
        session
    }

    fn submit(&self, session: &Rc<Session>, request: Request) {
        if self.access.get() == Access::Nobody {
            session.close();
            return;
        }
        if let Op::Identify(identity) = request.op
            && let Err(error) = self.generations.borrow_mut().admit(identity, session)
        {
            return session.complete(Completion { tag: request.tag, result: Err(error) });
        }
        self.tell(Event::Request { session: session.id(), request });
    }
}
