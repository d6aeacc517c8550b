//! The queue through which other threads run code on one shard.

use super::{Shard, ShardGone};
use crate::shard::ShardCore;
use futures_util::future::LocalBoxFuture;
use tokio::sync::{mpsc, oneshot, watch};

/// The maximum number of queued calls from other threads. Further callers wait.
const CALLS_MAX: usize = 256;

/// A closure to run on the shard's thread.
pub(super) type ShardCall = Box<dyn FnOnce(Shard) + Send>;

/// One shard, as other threads see it. [`super::ShardHandle`] selects the right one.
#[derive(Debug)]
pub struct ShardThread {
    calls: mpsc::Sender<ShardCall>,
    /// Closed when the thread has released its disks.
    end: watch::Receiver<()>,
}

impl ShardThread {
    /// Creates the handle. It also returns the thread's call queue, and a guard that the thread
    /// must drop last.
    pub(super) fn new() -> (Self, mpsc::Receiver<ShardCall>, watch::Sender<()>) {
        let ((calls, queue), (ended, end)) = (mpsc::channel(CALLS_MAX), watch::channel(()));
        (Self { calls, end }, queue, ended)
    }

    /// Spawns a task on the shard. Returns once the task is queued.
    pub async fn spawn<F, Fut>(&self, task: F) -> Result<(), ShardGone>
    where
        F: FnOnce(Shard) -> Fut + Send + 'static,
        Fut: Future<Output = ()> + 'static,
    {
        self.send(Box::new(move |shard| spawn_boxed(Box::pin(task(shard))))).await
    }

    async fn send(&self, call: ShardCall) -> Result<(), ShardGone> {
        self.calls.send(call).await.map_err(|_| ShardGone)
    }

    /// Runs `task` on the shard and returns what it returns.
    pub async fn run<F, Fut, T>(&self, task: F) -> Result<T, ShardGone>
    where
        F: FnOnce(Shard) -> Fut + Send + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        let (reply, answer) = oneshot::channel();
        self.spawn(move |shard| {
            let task = task(shard);
            async move {
                // The caller may have stopped waiting.
                let _ = reply.send(task.await);
            }
        })
        .await?;
        self.receive(answer).await
    }

    /// Calls `call` with the shard's core and the time on its clock, in milliseconds.
    pub(super) async fn with_core<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut ShardCore, u64) -> T + Send + 'static,
    ) -> Result<T, ShardGone> {
        self.run(|Shard { inner }| async move {
            call(&mut inner.core.borrow_mut(), inner.clock.now_ms())
        })
        .await
    }

    async fn receive<T>(&self, mut answer: oneshot::Receiver<T>) -> Result<T, ShardGone> {
        // Also stop waiting when the thread ends. A call sent while the thread drops its queue can
        // stay there, and keep `reply` alive, for as long as a handle exists: tokio reserves a
        // queue slot and fills it in two steps.
        tokio::select! {
            biased;
            answer = &mut answer => return answer.map_err(|_| ShardGone),
            () = self.ended() => {}
        }
        answer.try_recv().map_err(|_| ShardGone)
    }

    /// Resolves when the thread has released its disks.
    pub(super) async fn ended(&self) {
        // Nothing is ever sent. The channel closes when the thread ends.
        let _ = self.end.clone().changed().await;
    }
}

/// Spawns a boxed task. Erasing the future's type compiles tokio's task code once, and not for each
/// caller.
fn spawn_boxed(task: LocalBoxFuture<'static, ()>) {
    tokio::task::spawn_local(task);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn a_call_queued_on_a_stopped_shard_does_not_hang() {
        let (calls, _queue) = mpsc::channel(1);
        let (thread, end) = watch::channel(());
        let shard = ShardThread { calls, end };
        drop(thread);
        let answer = tokio::time::timeout(Duration::from_secs(5), shard.run(|_| async {})).await;
        assert!(matches!(answer, Ok(Err(ShardGone))));
    }
}
