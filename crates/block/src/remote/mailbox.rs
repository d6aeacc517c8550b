//! One direction of a channel between two threads.
//!
//! The sender collects messages and their data without a lock, and hands them over as one batch.
//! Batches are swapped, so their memory is reused. The frontends' limits on requests in flight bound
//! their size.

use parking_lot::Mutex;
use std::{
    mem::swap,
    sync::Arc,
    task::{Context, Waker},
};

/// A batch keeps this much of its memory for the next one. A volume has a channel from every shard
/// to every stripe, so a burst must not leave much behind.
const KEPT_BYTES_MAX: usize = 128 << 10;

/// Messages, and the data of each in the same order.
pub(super) struct Batch<T> {
    pub(super) messages: Vec<T>,
    pub(super) data: Vec<u8>,
}

impl<T> Default for Batch<T> {
    fn default() -> Self {
        Self { messages: Vec::new(), data: Vec::new() }
    }
}

struct Shared<T> {
    batch: Batch<T>,
    receiver: Option<Waker>,
    is_closed: bool,
}

pub(super) struct Sender<T> {
    shared: Arc<Mutex<Shared<T>>>,
    batch: Batch<T>,
    /// The task that calls [`Self::flush`].
    flusher: Option<Waker>,
}

pub(super) struct Receiver<T> {
    shared: Arc<Mutex<Shared<T>>>,
    batch: Batch<T>,
}

pub(super) fn mailbox<T>() -> (Sender<T>, Receiver<T>) {
    let shared =
        Arc::new(Mutex::new(Shared { batch: Batch::default(), receiver: None, is_closed: false }));
    let sender = Sender { shared: shared.clone(), batch: Batch::default(), flusher: None };
    (sender, Receiver { shared, batch: Batch::default() })
}

impl<T> Sender<T> {
    /// Queues the message that `pack` returns, with the data that it appends.
    pub(super) fn push(&mut self, pack: impl FnOnce(&mut Vec<u8>) -> T) {
        self.batch.messages.push(pack(&mut self.batch.data));
        self.flusher.take().into_iter().for_each(Waker::wake);
    }

    /// Hands the queued messages over. The next message wakes `cx`.
    pub(super) fn flush(&mut self, cx: &Context<'_>) {
        self.flusher.get_or_insert_with(|| cx.waker().clone());
        if self.batch.messages.is_empty() {
            return;
        }
        let mut shared = self.shared.lock();
        if shared.batch.messages.is_empty() {
            swap(&mut shared.batch, &mut self.batch);
        } else {
            shared.batch.messages.append(&mut self.batch.messages);
            shared.batch.data.append(&mut self.batch.data);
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
    /// Passes each message that has arrived to `unpack`, which consumes its data. The next batch
    /// wakes `cx`. Returns whether the sender still exists.
    pub(super) fn receive(
        &mut self,
        cx: &Context<'_>,
        mut unpack: impl FnMut(T, &mut &[u8]),
    ) -> bool {
        let mut shared = self.shared.lock();
        swap(&mut shared.batch, &mut self.batch);
        shared.receiver.get_or_insert_with(|| cx.waker().clone());
        let is_open = !shared.is_closed;
        drop(shared);
        let mut data = &self.batch.data[..];
        self.batch.messages.drain(..).for_each(|message| unpack(message, &mut data));
        assert!(data.is_empty(), "a message has left data behind");
        self.batch.data.clear();
        self.batch.data.shrink_to(KEPT_BYTES_MAX);
        is_open
    }
}
