//! One direction of a channel between two threads.
//!
//! The sender collects messages without a lock, and hands them over as one batch.
//! Batches are swapped, so their memory is reused. The frontends' limits on requests in flight bound
//! their size.

use parking_lot::Mutex;
use std::{
    mem::swap,
    sync::Arc,
    task::{Context, Waker},
};

struct Shared<T> {
    batch: Vec<T>,
    receiver: Option<Waker>,
    is_closed: bool,
}

pub(super) struct Sender<T> {
    shared: Arc<Mutex<Shared<T>>>,
    batch: Vec<T>,
    /// The task that calls [`Self::flush`].
    flusher: Option<Waker>,
}

pub(super) struct Receiver<T> {
    shared: Arc<Mutex<Shared<T>>>,
    batch: Vec<T>,
}

pub(super) fn mailbox<T>() -> (Sender<T>, Receiver<T>) {
    let shared =
        Arc::new(Mutex::new(Shared { batch: Vec::new(), receiver: None, is_closed: false }));
    let sender = Sender { shared: shared.clone(), batch: Vec::new(), flusher: None };
    (sender, Receiver { shared, batch: Vec::new() })
}

impl<T> Sender<T> {
    pub(super) fn push(&mut self, message: T) {
        self.batch.push(message);
        self.flusher.take().into_iter().for_each(Waker::wake);
    }

    /// Hands the queued messages over. The next message wakes `cx`.
    pub(super) fn flush(&mut self, cx: &Context<'_>) {
        self.flusher.get_or_insert_with(|| cx.waker().clone());
        if self.batch.is_empty() {
            return;
        }
        let mut shared = self.shared.lock();
        if shared.batch.is_empty() {
            swap(&mut shared.batch, &mut self.batch);
        } else {
            shared.batch.append(&mut self.batch);
        }
        let receiver = shared.receiver.take();
        drop(shared);
        receiver.into_iter().for_each(Waker::wake);
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut shared = self.shared.lock();
        shared.is_closed = true;
        shared.receiver.take().into_iter().for_each(Waker::wake);
    }
}

impl<T> Receiver<T> {
    /// Passes each message that has arrived to `handle`. The next batch wakes `cx`. Returns whether
    /// the sender still exists.
    pub(super) fn receive(&mut self, cx: &Context<'_>, handle: impl FnMut(T)) -> bool {
        let mut shared = self.shared.lock();
        swap(&mut shared.batch, &mut self.batch);
        shared.receiver.get_or_insert_with(|| cx.waker().clone());
        let is_open = !shared.is_closed;
        drop(shared);
        self.batch.drain(..).for_each(handle);
        is_open
    }
}
