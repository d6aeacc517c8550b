//! Reads the [`CommitTap`] of a volume's engines from any thread.

use super::{Shard, ShardHandle, attached::VolumeRuntime};
use crate::core::{CommitTap, Commits};
use futures_util::future::{BoxFuture, Fuse, FusedFuture, FutureExt};
use holdfast_types::{Epoch, StripeId, VolumeId};
use std::{future::poll_fn, rc::Rc, time::Duration};

/// What a volume's engines have committed, with times on the boot clock.
#[derive(Debug)]
pub struct CommitBatch {
    /// The changes since the previous batch.
    pub commits: Commits,
    /// No engine acknowledged a write beyond this batch before this time. `None` if that is unknown
    /// because an engine has no lease.
    pub until_ms: Option<u64>,
    /// Whether the engines have stopped, so that this is the last batch.
    pub is_last: bool,
}

/// The committed changes of one epoch. Dropping the feed ends the copying.
pub struct CommitFeed {
    shards: ShardHandle,
    volume: VolumeId,
    epoch: Epoch,
    tap: CommitTap,
    /// Resolves when the engines of all stripes have stopped.
    stopped: Fuse<BoxFuture<'static, ()>>,
}

impl ShardHandle {
    /// Follows the commits of the engines that have `epoch`, if they are serving. For `unchanged`, see
    /// [`EngineCore::start_tap`](crate::core::EngineCore::start_tap).
    pub async fn commit_feed(
        &self,
        volume: VolumeId,
        epoch: Epoch,
        unchanged: bool,
    ) -> Option<CommitFeed> {
        let (tap, shards) = (CommitTap::default(), self.clone());
        let shared = tap.clone();
        let start = move |shard: Shard, id| async move {
            let number = shard.running(id, epoch).and(shard.volume(id))?.attached_volume();
            shard.inner.core.borrow_mut().start_tap(number, &shared, unchanged);
            Some(())
        };
        self.each_stripe(volume, start).await.ok()?.into_iter().collect::<Option<()>>()?;
        let stop = move |shard: Shard, id| async move {
            if let Some(attached) = shard.running(id, epoch) {
                attached.stopped().await;
            }
        };
        let stopped = async move { drop(shards.each_stripe(volume, stop).await) }.boxed().fuse();
        Some(CommitFeed { shards: self.clone(), volume, epoch, tap, stopped })
    }
}

impl Shard {
    fn running(&self, stripe: StripeId, epoch: Epoch) -> Option<Rc<VolumeRuntime>> {
        self.inner.attached(stripe).filter(|it| it.epoch == epoch && !it.is_stopped())
    }

    /// Returns the time, if the engine of `epoch` has a lease.
    fn leased_now_ms(&self, stripe: StripeId, epoch: Epoch) -> Option<u64> {
        let number = self.running(stripe, epoch)?.attached_volume();
        let (mut core, now_ms) = (self.inner.core.borrow_mut(), self.inner.clock.now_ms());
        core.update_leases(number);
        core.engine(number)?.has_lease(now_ms).then_some(now_ms)
    }
}

impl CommitFeed {
    /// Waits for `interval`, or less if the buffer is filling or the engines stop.
    pub async fn wait(&mut self, interval: Duration) {
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            () = &mut self.stopped => {}
            () = poll_fn(|cx| self.tap.poll_filling(cx)) => {}
        }
    }

    /// Removes and returns what has been committed.
    pub async fn take(&mut self) -> CommitBatch {
        let (epoch, is_last) = (self.epoch, self.stopped.is_terminated());
        // The time is read before the changes, so that they include all that was acknowledged by then.
        let until_ms = if is_last {
            self.tap.drained_ms()
        } else {
            let now_ms = move |shard: Shard, id| async move { shard.leased_now_ms(id, epoch) };
            self.shards.each_stripe(self.volume, now_ms).await.into_iter().flatten().min().flatten()
        };
        CommitBatch { commits: self.tap.take(), until_ms, is_last }
    }
}
