//! Continues from an earlier root when the newest one is lost, and merges a lost root that is back.

use super::{EMPTIED, Repository};
use crate::{
    Error, Result, Root,
    damage::{Fault, unless_lost},
    root::Run,
};
use std::sync::Arc;

/// The earlier roots that are tried. The collector leaves only eight.
const CANDIDATES_MAX: usize = 64;

impl Repository {
    /// The newest readable root below `lost`, or an empty one, with a record of the loss.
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
        // With a wrong key, every root looks damaged.
        if found.is_none()
            && (matches!(error, Error::WrongKey { .. }) || self.target.check().await.is_err())
        {
            return Err(error);
        }
        let mut root = found.unwrap_or_default();
        root.damage.roots.insert(lost, Fault::of(&error));
        Ok(root)
    }

    /// Adds what the lost roots of `root` held, as far as they can be read again.
    pub(super) async fn merge_returned(&self, mut root: Arc<Root>) -> Result<Arc<Root>> {
        for number in root.damage.roots.clone().into_keys() {
            let (read, root) =
                (unless_lost(self.read_root(number).await)?, Arc::make_mut(&mut root));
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

/// The collector has removed nothing since the loss, so whatever `root` lacks was never in it.
fn merge(root: &mut Root, returned: Root) {
    (root.owner, root.keep_ms) =
        (root.owner.or(returned.owner), root.keep_ms.max(returned.keep_ms));
    if root.settings.is_null() {
        root.settings = returned.settings;
    }
    for mut backup in returned.backups {
        if let Some(known) = root.backups.iter_mut().find(|it| it.id == backup.id) {
            known.deleted_ms = known.deleted_ms.or(backup.deleted_ms);
            continue;
        }
        if root.live().any(|it| it.name == backup.name) {
            backup.name = format!("recovered-{:016x}", backup.id);
        }
        root.close_writers(|writer| writer.backup == backup.id);
        let at = root.backups.partition_point(|it| it.completed_ms <= backup.completed_ms);
        root.backups.insert(at, backup);
    }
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
