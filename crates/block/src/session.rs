//! Sessions, which represent client connections to a device.

use crate::{BlockError, Reply};
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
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

/// The completion queue of one client connection.
#[derive(Debug)]
pub struct Session {
    id: SessionId,
    closed: Cell<bool>,
    completions: RefCell<VecDeque<Completion>>,
    waker: RefCell<Option<Waker>>,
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
        }
    }

    /// Returns the session's identifier.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// Delivers a completion from the device. It is discarded if the session is closed.
    pub fn complete(&self, completion: Completion) {
        if self.closed.get() {
            return;
        }
        self.completions.borrow_mut().push_back(completion);
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Returns the next completion to the frontend, or `None` if the queue is empty.
    #[inline]
    pub fn try_next(&self) -> Option<Completion> {
        self.completions.borrow_mut().pop_front()
    }

    /// Returns `Ready` when a completion is queued or the session is closed.
    pub fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.closed.get() || !self.completions.borrow().is_empty() {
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
    pub fn is_closed(&self) -> bool {
        self.closed.get()
    }

    /// Closes the session, discards queued completions and wakes the waiting task. Either side may
    /// call it.
    pub fn close(&self) {
        self.closed.set(true);
        self.completions.borrow_mut().clear();
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }
}
