//! Wakes the driver at the deadline that the shard core asks for.

use crate::shard::RunQueue;
use std::{cell::Cell, time::Instant};
use tokio::{sync::Notify, time::timeout_at};

/// One timer that can only be brought forward. A wake-up that is no longer needed costs an empty
/// turn.
#[derive(Default)]
pub(super) struct Alarm {
    at: Cell<Option<Instant>>,
    changed: Notify,
}

impl Alarm {
    pub(super) fn set(&self, at: Option<Instant>) {
        if at.is_some_and(|at| self.at.get().is_none_or(|set| at < set)) {
            self.at.set(at);
            self.changed.notify_one();
        }
    }

    /// Runs the timer until it is dropped.
    pub(super) async fn run(&self, run_queue: &RunQueue) {
        loop {
            let Some(at) = self.at.get() else {
                self.changed.notified().await;
                continue;
            };
            if timeout_at(at.into(), self.changed.notified()).await.is_err() {
                self.at.set(None);
                run_queue.wake();
            }
        }
    }
}
