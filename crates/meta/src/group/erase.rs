//! Erases the keys of deleted volumes from this node's store: from the snapshot, the log, and the
//! file's free pages.
//!
//! The store first records the log index up to which it may hold such keys, so the erasure
//! continues after downtime or a crash.

use super::inner::GroupInner;
use crate::raft::LogId;
use crate::store::MetaStore;
use std::{error::Error, sync::Arc, time::Duration};
use tokio::time::sleep;

/// The delay between two steps, which batches volumes that are deleted together.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The delay after a failed step.
const RETRY_DELAY: Duration = Duration::from_secs(30);

impl GroupInner {
    pub(super) async fn erase(self: Arc<Self>) {
        let mut applied = self.applied.clone();
        loop {
            sleep(POLL_INTERVAL).await;
            applied.mark_unchanged();
            match self.erase_step().await {
                Ok(false) if applied.changed().await.is_err() => return,
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot erase keys of deleted volumes from the metadata store; retrying");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Performs the next step of an erasure, and returns whether there was one.
    async fn erase_step(&self) -> Result<bool, Box<dyn Error + Send + Sync>> {
        let Some(index) = self.store.run(MetaStore::unerased).await? else { return Ok(false) };
        let reaches = |at: Option<LogId>| at.is_some_and(|at| at.index >= index);
        let snapshot = self.metrics().snapshot;
        if reaches(self.store.run(MetaStore::purged).await?) {
            self.store.run(move |store| store.erase(index)).await?;
        } else if reaches(snapshot) {
            self.raft.trigger().purge_log(index).await?;
        } else {
            self.raft.trigger().snapshot().await?;
        }
        Ok(true)
    }
}
