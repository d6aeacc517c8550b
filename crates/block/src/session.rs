//! Sessions, which represent client connections to a device.

use crate::{BlockError, Reply};
use parking_lot::Mutex;
use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::VecDeque,
    fmt,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Waker},
};

/// Identifies a session within its device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// The outcome of a request.
#[derive(Debug)]
pub struct Completion {
    /// The request's tag.
    pub tag: u64,
    /// The reply, or the reason for the failure.
    pub result: Result<Reply, BlockError>,
}

/// Closes a session from any thread, together with the sessions that act for it on stripes.
/// All of them see the close at the same instant, so no thread sequences one of their requests after
/// a request that was submitted later.
#[derive(Clone, Debug, Default)]
pub struct SessionLink(Arc<LinkState>);

#[derive(Debug, Default)]
struct LinkState {
    closed: AtomicBool,
    waker: Mutex<Option<Waker>>,
    /// See [`Session::end_with`].
    parent: Option<SessionLink>,
}

impl SessionLink {
    /// Whether the session is closed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.closed.load(SeqCst) || self.0.parent.as_ref().is_some_and(Self::is_closed)
    }

    /// Closes the session, and wakes its task.
    pub fn close(&self) {
        let LinkState { closed, waker, .. } = &*self.0;
        closed.store(true, SeqCst);
        waker.lock().take().into_iter().for_each(Waker::wake);
    }
}

/// The completion queue of one client connection.
pub struct Session {
    id: SessionId,
    closed: Cell<bool>,
    completions: RefCell<VecDeque<Completion>>,
    waker: RefCell<Option<Waker>>,
    link: OnceCell<SessionLink>,
    /// A copy of the waker in `link`, which spares the lock while the same task polls.
    link_waker: RefCell<Option<Waker>>,
    /// Receives the completions in place of the queue.
    sink: OnceCell<Box<dyn Fn(Completion)>>,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Session({})", self.id.0)
    }
}

impl Session {
    /// An open session.
    #[must_use]
    pub fn new(id: SessionId) -> Self {
        Self {
            id,
            closed: Cell::new(false),
            completions: RefCell::new(VecDeque::new()),
            waker: RefCell::new(None),
            link: OnceCell::new(),
            link_waker: RefCell::new(None),
            sink: OnceCell::new(),
        }
    }

    /// Returns the handle through which other threads close this session.
    pub fn link(&self) -> &SessionLink {
        self.link.get_or_init(SessionLink::default)
    }

    /// Makes this new session count as closed on every thread as soon as `client` is, but not the
    /// reverse. That wakes no task which waits for this session.
    ///
    /// # Panics
    /// If this session has been used from another thread.
    pub fn end_with(&self, client: &SessionLink) {
        let state = LinkState { parent: Some(client.clone()), ..LinkState::default() };
        assert!(
            self.link.set(SessionLink(Arc::new(state))).is_ok(),
            "the session is already in use"
        );
    }

    /// Makes this new session a part of the one that has `link`: closing either closes both, and
    /// completions go to `sink`.
    pub(crate) fn act_for(&self, link: &SessionLink, sink: impl Fn(Completion) + 'static) {
        let is_new = self.link.set(link.clone()).is_ok() && self.sink.set(Box::new(sink)).is_ok();
        assert!(is_new, "the session is already in use");
        if self.closed.get() {
            link.close();
        }
    }

    /// Returns the session's identifier.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// Delivers a completion from the device. It is discarded if the session is closed.
    pub fn complete(&self, completion: Completion) {
        if self.is_closed() {
            return;
        }
        if let Some(sink) = self.sink.get() {
            return sink(completion);
        }
        self.completions.borrow_mut().push_back(completion);
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Returns the next completion to the frontend, or `None` if the queue is empty.
    #[inline]
    pub fn try_next(&self) -> Option<Completion> {
        let mut completions = self.completions.borrow_mut();
        if completions.is_empty() || self.is_closed() { None } else { completions.pop_front() }
    }

    /// Returns `Ready` when a completion is queued or the session is closed.
    pub fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(link) = self.link.get()
            && !self.link_waker.borrow().as_ref().is_some_and(|it| it.will_wake(cx.waker()))
        {
            *link.0.waker.lock() = Some(cx.waker().clone());
            self.link_waker.replace(Some(cx.waker().clone()));
        }
        if self.is_closed() || !self.completions.borrow().is_empty() {
            return Poll::Ready(());
        }
        let mut waker = self.waker.borrow_mut();
        match &mut *waker {
            Some(held) => held.clone_from(cx.waker()),
            None => *waker = Some(cx.waker().clone()),
        }
        Poll::Pending
    }

    /// Returns whether the session is closed. The device drops the unsequenced requests of a closed
    /// session.
    #[must_use]
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.closed.get() || self.link.get().is_some_and(SessionLink::is_closed)
    }

    /// Whether the session is closed, or its frontend has dropped it. The caller is the device, which
    /// holds one reference.
    #[must_use]
    #[inline]
    pub fn is_gone(self: &Rc<Self>) -> bool {
        self.is_closed() || Rc::strong_count(self) == 1
    }

    /// Closes the session, discards queued completions and wakes the waiting task. Either side may
    /// call it.
    pub fn close(&self) {
        self.closed.set(true);
        self.link.get().into_iter().for_each(SessionLink::close);
        self.completions.borrow_mut().clear();
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }
}
