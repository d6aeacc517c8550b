//! Polls a future again at once if it has woken itself.
//!
//! A helper's server and its uplink are parts of one task, and wake each other for each request and
//! each reply. The runtime would call `epoll_wait` before each of those polls.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};

/// The most polls in a row, after which the runtime gets to check its sockets and timers.
const POLLS_MAX: usize = 3;

struct Wakes {
    task: Waker,
    is_polling: AtomicBool,
    is_woken: AtomicBool,
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // The poll clears `is_polling` before it reads `is_woken`, so no wake is lost.
        self.is_woken.store(true, SeqCst);
        if !self.is_polling.load(SeqCst) {
            self.task.wake_by_ref();
        }
    }
}

/// Runs `future`. The task that polls it first must also finish it.
pub(super) async fn repolling<T>(future: impl Future<Output = T>) -> T {
    let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let wakes = Arc::new(Wakes { task, is_polling: false.into(), is_woken: false.into() });
    let waker = Waker::from(wakes.clone());
    let mut future = pin!(future);
    poll_fn(|cx| {
        for _ in 0..POLLS_MAX {
            wakes.is_woken.store(false, SeqCst);
            wakes.is_polling.store(true, SeqCst);
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            wakes.is_polling.store(false, SeqCst);
            if polled.is_ready() || !wakes.is_woken.load(SeqCst) {
                return polled;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    struct Task(AtomicBool);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.store(true, SeqCst);
        }
    }

    #[test]
    fn only_later_or_endless_wakes_reach_the_task() {
        for (waking_polls, expected) in [(0, (1, false)), (1, (2, false)), (9, (POLLS_MAX, true))] {
            let (polls, kept) = (Cell::new(0_usize), Cell::new(None));
            let future = pin!(repolling(poll_fn(|cx| {
                if polls.replace(polls.get() + 1) < waking_polls {
                    cx.waker().wake_by_ref();
                    cx.waker().wake_by_ref();
                }
                kept.set(Some(cx.waker().clone()));
                Poll::<()>::Pending
            })));
            let task = Arc::new(Task(AtomicBool::new(false)));
            let waker = Waker::from(task.clone());
            assert!(future.poll(&mut Context::from_waker(&waker)).is_pending());
            assert_eq!((polls.get(), task.0.swap(false, SeqCst)), expected);
            kept.take().unwrap().wake();
            assert!(task.0.load(SeqCst));
        }
    }
}
