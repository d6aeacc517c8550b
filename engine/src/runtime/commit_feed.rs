//! Reads an engine's [`CommitTap`] on the shard's thread.

use super::{RequestQueue, Shard, attached::VolumeRuntime};
use crate::core::{CommitTap, Commits};
use holdfast_types::{Epoch, VolumeId};
use std::{cell::RefCell, future::poll_fn, rc::Rc, time::Duration};

/// What an engine has committed, with times on the boot clock.
#[derive(Debug)]
pub struct CommitBatch {
    /// The changes since the previous batch.
    pub commits: Commits,
    /// The volume's size in blocks.
    pub blocks: u64,
    /// No engine acknowledged a write beyond this batch before this time. `None` if that is unknown
    /// because the engine has no lease.
    pub until_ms: Option<u64>,
    /// Whether the engine has stopped, so that this is the last batch.
    pub is_last: bool,
}

/// The committed changes of one engine. Dropping the feed ends the copying.
pub struct CommitFeed {
    shard: Shard,
    attached: Rc<VolumeRuntime>,
    tap: Rc<RefCell<CommitTap>>,
}

impl Shard {
    /// Like [`Self::volume`], if the engine has `epoch`.
    #[must_use]
    pub fn volume_at(&self, volume: VolumeId, epoch: Epoch) -> Option<Rc<RequestQueue>> {
        self.inner.attached(volume).filter(|it| it.epoch == epoch).and_then(|_| self.volume(volume))
    }

    /// Follows the commits of the engine that has `epoch`, if that is serving. For `unchanged`, see
    /// [`EngineCore::start_tap`](crate::core::EngineCore::start_tap).
    #[must_use]
    pub fn commit_feed(
        &self,
        volume: VolumeId,
        epoch: Epoch,
        unchanged: bool,
    ) -> Option<CommitFeed> {
        let number = self.volume_at(volume, epoch)?.attached_volume();
        let tap = self.inner.core.borrow_mut().start_tap(number, unchanged)?;
        Some(CommitFeed { shard: self.clone(), attached: self.inner.attached(volume)?, tap })
    }
}

impl CommitFeed {
    /// Waits for `interval`, or less if the buffer is filling or the engine stops.
    pub async fn wait(&self, interval: Duration) {
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            () = self.attached.stopped() => {}
            () = poll_fn(|cx| self.tap.borrow_mut().poll_filling(cx)) => {}
        }
    }

    /// Removes and returns what has been committed.
    #[must_use]
    pub fn take(&self) -> CommitBatch {
        let (inner, mut tap) = (&self.shard.inner, self.tap.borrow_mut());
        let (now_ms, is_last) = (inner.clock.now_ms(), self.attached.is_stopped());
        let until_ms = if is_last {
            tap.drained_ms()
        } else {
            let (mut core, number) = (inner.core.borrow_mut(), self.attached.attached_volume());
            core.update_leases(number);
            core.engine(number).filter(|engine| engine.has_lease(now_ms)).map(|_| now_ms)
        };
        let blocks = self.attached.request_queue.blocks();
        CommitBatch { commits: tap.take(), blocks, until_ms, is_last }
    }
}
