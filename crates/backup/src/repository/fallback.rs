//! Handles the loss of the newest root: falls back to an earlier root, reinstates any lost
//! promotion, and merges the lost root if it reappears.

use super::{EMPTIED, Repository};
use crate::{
    Error, Promotion, Result, Root, Seen,
    damage::{Fault, unless_lost},
    is_future,
    root::Run,
};
use std::sync::Arc;

/// The maximum number of earlier roots to try. The collector keeps only eight.
const CANDIDATES_MAX: usize = 64;

impl Repository {
    /// Returns the newest readable root below `lost`, or else an empty root. The result records the
    /// loss.
    pub(super) async fn fall_back(&self, lost: u64, error: Error) -> Result<Root> {
        let mut earlier = self.list_numbered("roots", 0).await?;
        earlier.retain(|(number, bytes)| *number < lost && *bytes != EMPTIED.len() as u64);
        let mut found = None;
        for (number, _) in earlier.into_iter().rev().take(CANDIDATES_MAX) {
            found = unless_lost(self.read_root(number).await)?.ok();
            if found.is_some() {
                break;
            }
        }
        // With a wrong key, every root looks damaged. Return the error in that case, instead of
        // falling back to an empty root.
        if found.is_none()
            && (matches!(error, Error::WrongKey { .. }) || self.target.check().await.is_err())
        {
            return Err(error);
        }
        let mut root = found.unwrap_or_default();
        root.damage.roots.insert(lost, Fault::of(&error));
        Ok(root)
    }

    /// Restores ownership to the volume that `known` names, if `root` lacks that promotion. The
    /// earlier owner may have written since. Its data stays, but no longer counts as the newest.
    /// Its log lacks the promoted volume's writes, so it covers no time after the promotion.
    pub(super) async fn reinstate(
        &self,
        root: Arc<Root>,
        known: Option<Promotion>,
    ) -> Result<Arc<Root>> {
        // Release 0.5 drops `promotion` when it commits, so this root may stem from a later
        // promotion than `known`. Leave such a root unchanged.
        let is_unordered = root.promotion.is_none() && root.taken_over.is_some();
        let is_forgotten = |it: &Promotion| it.generation > Promotion::rank(root.promotion);
        let Some(promotion) = known.filter(|it| is_forgotten(it) && !is_unordered) else {
            return Ok(root);
        };
        let mut next = Root { promotion: Some(promotion), ..Root::clone(&root) };
        if root.owner.is_some_and(|owner| owner != promotion.owner) {
            let timeline = self.timeline_of(root, Seen::default()).await?;
            timeline.runs.iter().for_each(|run| next.close_run(run));
            // A date in the future stays, because it is the evidence that the run's clock was wrong.
            let present_ms = self.target.present_ms();
            for run in next.runs.iter_mut().filter(|it| !is_future(it.head.time_ms, present_ms)) {
                run.limit_dates(promotion.generation);
            }
            next.close_writers(|_| true);
            next.lines.successors.clear();
            next.superseded = next.live().map(|backup| backup.id).collect();
            (next.owner, next.epoch, next.is_reinstated) = (Some(promotion.owner), 0, true);
        }
        Ok(Arc::new(next))
    }

    /// Merges the contents of lost roots that are readable again into `root`.
    pub(super) async fn merge_returned(&self, mut root: Arc<Root>) -> Result<Arc<Root>> {
        for number in root.damage.roots.clone().into_keys() {
            let read = unless_lost(self.read_root(number).await)?;
            root = self.reinstate(root, read.as_ref().ok().and_then(|it| it.promotion)).await?;
            let root = Arc::make_mut(&mut root);
            match read {
                Ok(returned) => {
                    root.damage.roots.remove(&number);
                    merge(root, returned);
                }
                Err(fault) => _ = root.damage.roots.insert(number, fault),
            }
        }
        Ok(root)
    }
}

/// Merges a lost root that has reappeared into `root`. The collector has removed nothing since the
/// loss, so the merge cannot resurrect collected entries.
fn merge(root: &mut Root, returned: Root) {
    root.owner = root.owner.or(root.promotion.map(|it| it.owner)).or(returned.owner);
    root.keep_ms = root.keep_ms.max(returned.keep_ms);
    if root.settings.is_null() {
        root.settings = returned.settings;
    }
    // Whatever was committed since the loss is newer than the backups of the returned root.
    let mut next = 0;
    for mut backup in returned.backups {
        if let Some(at) = root.backups.iter().position(|it| it.id == backup.id) {
            let known = &mut root.backups[at];
            next = at + 1;
            known.deleted_ms = known.deleted_ms.or(backup.deleted_ms);
            continue;
        }
        if root.live().any(|it| it.name == backup.name) {
            backup.name = format!("recovered-{:016x}", backup.id);
        }
        root.close_writers(|writer| writer.backup == backup.id);
        root.backups.insert(next, backup);
        next += 1;
    }
    root.sort_backups();
    if root.runs.is_empty() {
        root.runs = returned.runs;
        return;
    }
    for run in returned.runs {
        let at = root.runs.partition_point(|it| it.head.next <= run.start.next && it.closed);
        let fits = root.runs.get(at).is_some_and(|next| run.head.next <= next.start.next);
        if fits && root.runs.iter().all(|it| it.id != run.id) {
            root.runs.insert(at, Run { closed: true, ..run });
        }
    }
}
