//! Bounds the number of roots, without letting a stale writer take a reused number for a commit.

use super::{EMPTIED, Repository};
use crate::{Error, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

/// The number of recent roots that stay readable, so that readers can fall back to them.
const READABLE: usize = 8;
/// A root is deleted only after a root with a number this much higher exists. That is about three
/// days of a busy volume, which also protects the writers of release 0.6, who confirm nothing.
const RESERVED: u64 = 256;
/// The maximum number of concurrent requests to empty roots.
const REQUESTS_MAX: usize = 16;

impl Repository {
    /// Fails if the root `number`, which this writer has just created, may have existed before.
    pub(super) async fn confirm_commit(&self, number: u64) -> Result<()> {
        if !self.has_root_after(number + RESERVED - 1).await? {
            return Ok(());
        }
        let name = self.target.url_of(&self.numbered("roots", number));
        Err(Error::unreachable(name, "other writers overtook this one during its commit".into()))
    }

    /// Empties superseded roots, and deletes the oldest. `thorough` also finds the roots that stale
    /// writers have created again.
    pub(crate) async fn prune_roots(&self, thorough: bool) -> Result<()> {
        let newest = self.cached.lock().0;
        // A listing from the start would pass the delete marker of every root that ever existed.
        // Deletions ascend, so nothing is left below a number that is absent.
        let mut reach = if thorough { newest } else { 2 * RESERVED };
        let mut roots = loop {
            let first = newest.saturating_sub(reach);
            let roots = self.list_numbered("roots", first).await?;
            if first == 0 || roots.first().is_none_or(|(lowest, _)| *lowest > first) {
                break roots;
            }
            reach = reach.saturating_mul(16);
        };
        roots.truncate(roots.len().saturating_sub(READABLE));
        let expired = roots.extract_if(.., |(number, _)| *number + RESERVED <= newest);
        let expired = expired.map(|(number, _)| self.numbered("roots", number)).collect();
        self.target.delete(expired).await?;
        roots.retain(|(_, bytes)| *bytes != EMPTIED.len() as u64);
        let empty = |(number, _): (u64, u64)| async move {
            self.target.overwrite(&self.numbered("roots", number), vec![EMPTIED.into()]).await
        };
        stream::iter(roots).map(empty).buffered(REQUESTS_MAX).boxed().try_collect().await
    }
}
