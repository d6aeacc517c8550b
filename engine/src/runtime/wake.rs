//! Waking and yielding on the shard's thread.

use crate::shard::RunQueue;
use std::{cell::RefCell, future::poll_fn, rc::Rc, task::Poll};

thread_local! {
    /// The run queue of the shard that owns this thread.
    static OF_THREAD: RefCell<Option<Rc<RunQueue>>> = const { RefCell::new(None) };
}

/// Registers the run queue that [`wake_current_shard`] wakes.
pub(super) fn register_thread(run_queue: Rc<RunQueue>) {
    OF_THREAD.set(Some(run_queue));
}

/// Schedules a turn of this thread's shard, if it exists yet. The runtime calls this after every
/// sleep, because io_uring interrupts the sleep to complete an operation, and waiting for its
/// descriptor to become ready would cost another system call.
pub(super) fn wake_current_shard() {
    OF_THREAD.with_borrow(|run_queue| {
        if let Some(run_queue) = run_queue {
            run_queue.wake();
        }
    });
}

/// Lets every ready task run once, without polling the kernel for I/O events.
pub(super) async fn yield_to_tasks() {
    let mut yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Polls the kernel for I/O events without blocking, and lets every ready task run once.
pub(super) async fn poll_sockets() {
    tokio::task::yield_now().await;
}
