//! How the shard's thread is woken to take a turn.

use crate::shard::Agenda;
use std::{cell::RefCell, future::poll_fn, rc::Rc, task::Poll};

thread_local! {
    /// The agenda of the shard that has this thread.
    static OF_THREAD: RefCell<Option<Rc<Agenda>>> = const { RefCell::new(None) };
}

/// Makes this the agenda that [`wake_of_thread`] wakes.
pub(super) fn own_thread(agenda: Rc<Agenda>) {
    OF_THREAD.set(Some(agenda));
}

/// Has the driver of this thread's shard take a turn, if there is one yet. The runtime calls
/// this whenever the thread has slept: io_uring interrupts the sleep to complete an
/// operation, and waiting for its descriptor to be ready would be another system call.
pub(super) fn wake_of_thread() {
    OF_THREAD.with_borrow(|agenda| {
        if let Some(agenda) = agenda {
            agenda.wake();
        }
    });
}

/// Lets every task that is ready run once, without asking the kernel for news.
pub(super) async fn let_others_run() {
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

/// The same after the kernel was asked, which does not wait.
pub(super) async fn look_at_sockets() {
    tokio::task::yield_now().await;
}
