//! The key of a deleted volume leaves this node's store: the snapshot, the log, and the file's free pages.
//!
//! The store notes up to which entry it may hold such keys before it forgets why, so a node that
//! was away, or stops half way, goes on with this.

use super::inner::GroupInner;
use crate::raft::LogId;
use crate::store::MetaStore;
use std::{error::Error, sync::Arc, time::Duration};
use tokio::time::sleep;

/// From one look to the next: volumes that are deleted together are erased together.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// After a failure.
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

    /// Whether there was one to take.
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
