//! What a shard has to look at next, and who is woken for it.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    task::{Context, Poll, Waker},
};

/// Names an attached volume within its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SeatNo(pub u16);

/// Volumes with something to do, each once, and the waker of whoever has the shard take its turns.
/// Shared by all that hand something to the shard; that only schedules, and never begins, a turn.
#[derive(Debug, Default)]
pub struct Agenda {
    seats: RefCell<VecDeque<SeatNo>>,
    awake: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Agenda {
    /// Has the shard take a turn.
    pub fn wake(&self) {
        if !self.awake.replace(true)
            && let Some(waker) = self.waker.borrow_mut().take()
        {
            waker.wake();
        }
    }

    /// Whether a turn is due.
    pub fn is_awake(&self) -> bool {
        self.awake.get()
    }

    /// Ready when a turn is due, once for all that asked for one since it was last.
    pub fn poll_awake(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.awake.take() {
            return Poll::Ready(());
        }
        *self.waker.borrow_mut() = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Adds a volume. The caller sees to it that it is there once.
    pub(super) fn add(&self, seat: SeatNo) {
        self.seats.borrow_mut().push_back(seat);
        self.wake();
    }

    /// The next volume to look at.
    pub(super) fn next(&self) -> Option<SeatNo> {
        self.seats.borrow_mut().pop_front()
    }
}
