//! Expires the log, and deletes the objects that nothing needs. It takes no lock.
//!
//! The collector lists first, and then commits a root. A listed pack is dead if no tree of that root
//! reaches it and its writer is not open there. It stays dead (I17): a later tree can only name packs
//! of that root's trees and of writers that were open then or registered later, and a writer
//! registers before it uploads anything.

use crate::{
    Backup, Purpose, Repository, Result, Root, Timeline,
    pack::{ChunkRef, PackId},
    repository::EMPTIED,
    root::Run,
    tree::{LEAF, TOP},
};
use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use holdfast_types::mutant::{Mutant, active};
use std::collections::BTreeSet;

/// A writer is closed after this long without a checkpoint. If it still runs, it starts again.
const ABANDONED_MS: u64 = 86_400_000;
/// The number of recent roots that are kept readable, so that readers can fall back to them.
const ROOTS_KEPT: usize = 8;
/// The maximum number of concurrent requests to read tree nodes or to empty old roots.
const REQUESTS_MAX: usize = 16;

/// The parameters of a collection.
#[derive(Clone, Copy, Debug)]
pub struct Collection {
    /// The grace period for which a deleted backup's data is kept, so that running restores can
    /// finish.
    pub grace_ms: u64,
    /// Whether the volume is still protected. Its newest state then never expires.
    pub protected: bool,
    /// Whether to sweep even if the root records no change that could have left garbage.
    pub force: bool,
}

/// What a collection deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Collected {
    /// The number of deleted objects.
    pub objects: u64,
    /// The total size of the deleted objects, in bytes.
    pub bytes: u64,
}

/// Collects one repository's garbage. Any cluster may do so at any time.
///
/// # Errors
/// The store fails, or a root or a node of a tree cannot be read. Nothing is deleted in that case,
/// because what that object refers to is needed again when it is put back.
pub async fn collect(repository: &Repository, collection: Collection) -> Result<Collected> {
    // The clock is read first, so that a slow response cannot make the log look older than it is.
    let (target, now_ms) = (&repository.target, repository.target.host.now_ms());
    let mut timeline = repository.timeline().await?;
    // Skip a repository without an owner, unless an operator has accepted the loss of all its
    // roots, which turns its objects into garbage.
    if timeline.root.owner.is_none() && timeline.root.garbage == 0 {
        return Ok(Collected::default());
    }
    let expired = |root: &mut Root| {
        repository.check_no_lost_root(root)?;
        expire(root, &timeline.runs, collection, now_ms);
        Ok(root.garbage)
    };
    if repository.update(expired).await? == 0 && !collection.force {
        return Ok(Collected::default());
    }
    timeline = repository.timeline().await?;
    let trimmed = trim(repository, &timeline).await?;

    let packs = target.list(&repository.directory("packs"), "").await?;
    let log = repository.list_numbered("log", 0).await?;
    // Changing the counter forces a commit, which proves that the root is newer than the listings.
    let commit = |root: &mut Root| {
        repository.check_no_lost_root(root)?;
        for run in &mut root.runs {
            let new = trimmed.iter().find(|it| it.id == run.id && it.start.next > run.start.next);
            let Some(new) = new else { continue };
            run.start = new.start;
            if run.head.next < new.start.next {
                run.head = new.start;
            }
        }
        if root.runs.is_empty() {
            root.log_floor = log.last().map_or(0, |(last, _)| last + 1).max(root.log_floor);
        }
        root.garbage += 1;
        Ok(root.clone())
    };
    let root = repository.update(commit).await?;

    let mut live = BTreeSet::new();
    let mut previous = None;
    let backups = root.backups.iter().map(|it| (it.contents.tree, it.deleted_ms.is_some()));
    let writers = root.writers.iter().flat_map(|writer| [writer.parent, writer.contents.tree]);
    let trees: Vec<_> = backups.chain(writers.map(|tree| (tree, false))).collect();
    for (tree, is_deleted) in trees {
        match mark(repository, TOP, tree, previous).await {
            // A deleted backup with a damaged tree cannot be restored, so do not keep its packs for
            // the grace period.
            Err(error) if is_deleted && error.is_data_loss() => continue,
            packs => live.extend(packs?),
        }
        previous = tree;
    }
    let is_open = |pack: PackId| {
        root.writers.iter().any(|writer| writer.attempt == pack.attempt)
            && !active(Mutant::NeededPackCollected)
    };
    let dead_packs = packs.iter().filter_map(|(name, bytes)| {
        let pack = PackId::parse(name).filter(|pack| !live.contains(pack) && !is_open(*pack))?;
        Some((repository.pack_name(pack), *bytes))
    });
    // Also keep the objects after the last run. One may be a fence, which must stay in place to
    // make a stale shipper's next write fail.
    let is_needed = |number: u64| {
        root.runs.last().is_some_and(|run| number >= run.start.next)
            || root.runs.iter().any(|run| (run.start.next..run.head.next).contains(&number))
    };
    let dead_log = log.iter().filter(|(number, _)| !is_needed(*number));
    let dead_log = dead_log.map(|(number, bytes)| (repository.log_name(*number), *bytes));
    let (names, sizes): (Vec<_>, Vec<u64>) = dead_packs.chain(dead_log).unzip();
    let collected = Collected { objects: names.len() as u64, bytes: sizes.iter().sum() };
    target.delete(names).await?;

    let swept = |now: &mut Root| {
        now.garbage = now.garbage.saturating_sub(root.garbage);
        Ok(())
    };
    repository.update(swept).await?;
    empty_old_roots(repository).await.map(|()| collected)
}

/// Deletes expired bases, and removes what has been deleted for the grace period. `runs` have their
/// current heads.
fn expire(root: &mut Root, runs: &[Run], collection: Collection, now_ms: u64) {
    let cutoff_ms = now_ms.saturating_sub(root.keep_ms);
    let is_base = |backup: &&Backup| backup.purpose == Purpose::Base;
    let newest = root.intact().rev().find(is_base).map(|base| base.id);
    let has_expired = |base: &&Backup| {
        // Include the root's runs. A shipper may have started one since `runs` was read, and its
        // bases would otherwise seem to belong to no run.
        let run = runs.iter().chain(&root.runs).find(|run| run.has_base(base));
        let is_replaced = |run: &Run| {
            root.intact().any(|it| {
                run.has_base(it)
                    && base.lsn < it.lsn
                    && it.lsn <= run.head.lsn
                    && it.taken_ms <= cutoff_ms
            })
        };
        let end_ms = run.map_or(0, |run| run.head.time_ms).max(base.taken_ms);
        // Treat the bases of an open run as current, because the run can resume however long it has
        // been idle.
        let is_current = Some(base.id) == newest || run.is_some_and(|run| !run.closed);
        run.is_some_and(is_replaced) || end_ms < cutoff_ms && !(collection.protected && is_current)
    };
    let expired: BTreeSet<_> =
        root.live().filter(is_base).filter(has_expired).map(|it| it.id).collect();
    for base in root.backups.iter_mut().filter(|backup| expired.contains(&backup.id)) {
        base.deleted_ms = Some(now_ms);
    }
    let is_over = |at_ms: u64| at_ms.saturating_add(collection.grace_ms) <= now_ms;
    root.garbage +=
        root.backups.extract_if(.., |it| it.deleted_ms.is_some_and(is_over)).count() as u64;
    root.close_writers(|writer| writer.updated_ms.saturating_add(ABANDONED_MS) <= now_ms);
    root.close_orphaned_writers();
    let is_useless = |stored: &mut Run| {
        let Some(run) = runs.iter().find(|run| run.id == stored.id) else { return false };
        (stored.closed || !collection.protected)
            && run.head.time_ms < cutoff_ms
            && !root.backups.iter().any(|backup| stored.has_base(backup))
    };
    let removed: Vec<_> = root.runs.extract_if(.., is_useless).collect();
    for run in runs.iter().filter(|run| removed.iter().any(|it| it.id == run.id)) {
        root.log_floor = root.log_floor.max(run.head.next);
        root.garbage += 1;
    }
}

/// Returns the runs with their starts moved up to their oldest base, deleted or not.
async fn trim(repository: &Repository, timeline: &Timeline) -> Result<Vec<Run>> {
    let (mut trimmed, parts) = (Vec::new(), timeline.parts());
    for run in &timeline.runs {
        let bases = timeline.root.backups.iter().filter(|backup| run.has_base(backup));
        let oldest = bases.map(|base| (base.lsn, base.taken_ms));
        let Some((lsn, taken_ms)) = oldest.reduce(|a, b| (a.0.min(b.0), a.1.min(b.1))) else {
            continue;
        };
        // Search only the part of the run that leads up to the base, because the binary search
        // cannot cross a hole.
        let mut own = parts.iter().filter(|part| part.id == run.id);
        let Some(run) = own.rfind(|part| part.start.lsn < lsn) else { continue };
        // Keep the log object that holds the base's own record, because a search by time begins at
        // that object's start.
        let start = async {
            let first = timeline.first_object_after(run, lsn.saturating_sub(1)).await?;
            match first > run.start.next {
                true => Ok(repository.summary(first - 1).await?.end(first - 1)),
                false => Ok(run.start),
            }
        };
        let start: Result<_> = start.await;
        match start {
            Ok(mut start) => {
                // The log's clock can be ahead of the clock that dated the base. Clamp the start
                // time, so that the base's time stays restorable.
                start.time_ms = start.time_ms.min(taken_ms.max(run.start.time_ms));
                trimmed.push(Run { start, ..run.clone() });
            }
            Err(error) if error.is_data_loss() => tracing::warn!(%error, "cannot trim the log"),
            Err(error) => return Err(error),
        }
    }
    Ok(trimmed)
}

/// Finds the packs that a subtree refers to. Skips everything shared with `marked`, the
/// corresponding subtree of a tree that is already marked.
pub(crate) fn mark(
    repository: &Repository,
    level: u8,
    chunk: Option<ChunkRef>,
    marked: Option<ChunkRef>,
) -> BoxFuture<'_, Result<BTreeSet<PackId>>> {
    Box::pin(async move {
        let Some(own) = chunk.filter(|_| chunk != marked) else { return Ok(BTreeSet::new()) };
        let (node, mut packs) = (repository.node(chunk).await?, BTreeSet::from([own.pack]));
        if level == LEAF {
            packs.extend(node.children(0).map(|(_, data)| data.pack));
            return Ok(packs);
        }
        let marked = repository.node(marked).await?;
        let children: Vec<_> = node.children(0).map(|(at, it)| (it, marked.get(at))).collect();
        let below = stream::iter(children)
            .map(|(it, marked)| mark(repository, level - 1, Some(it), marked));
        let mut below = below.buffered(if level == TOP { 1 } else { REQUESTS_MAX }).boxed();
        while let Some(found) = below.try_next().await? {
            packs.extend(found);
        }
        Ok(packs)
    })
}

/// Empties old roots to free their space. The objects remain, so that a stale writer cannot reuse
/// their numbers.
async fn empty_old_roots(repository: &Repository) -> Result<()> {
    let mut roots = repository.list_numbered("roots", 0).await?;
    roots.truncate(roots.len().saturating_sub(ROOTS_KEPT));
    roots.retain(|(_, bytes)| *bytes != EMPTIED.len() as u64);
    let empty = |(number, _): (u64, u64)| async move {
        repository
            .target
            .overwrite(&repository.numbered("roots", number), vec![EMPTIED.into()])
            .await
    };
    stream::iter(roots).map(empty).buffered(REQUESTS_MAX).boxed().try_collect().await
}
