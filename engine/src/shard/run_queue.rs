//! The shard's run queue: the volumes that have work, and the waker of the driver task.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    task::{Context, Poll, Waker},
};

/// Identifies an attached volume within its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AttachedVolumeNo(pub u16);

/// The volumes that have pending work, each listed once, and the waker of the task that runs the
/// shard's turns. Everything that gives the shard input shares it. Its methods only schedule a turn
/// and never run one.
#[derive(Debug, Default)]
pub struct RunQueue {
    attached_volumes: RefCell<VecDeque<AttachedVolumeNo>>,
    awake: Cell<bool>,
    /// A turn is running, and will take every volume that is queued before it ends.
    pub(super) in_turn: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl RunQueue {
    /// Schedules a turn.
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

    /// Returns `Ready` when a turn is due. Wake-ups since the last `Ready` are coalesced.
    pub fn poll_awake(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.awake.take() {
            return Poll::Ready(());
        }
        *self.waker.borrow_mut() = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Queues a volume. The caller must ensure that it is not queued already.
    pub(super) fn add(&self, attached_volume: AttachedVolumeNo) {
        self.attached_volumes.borrow_mut().push_back(attached_volume);
        if !self.in_turn.get() {
            self.wake();
        }
    }

    /// Dequeues the next volume.
    #[inline]
    pub(super) fn next(&self) -> Option<AttachedVolumeNo> {
        self.attached_volumes.borrow_mut().pop_front()
    }
}
