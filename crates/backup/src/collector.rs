//! Expires the log, and deletes the objects that nothing needs. It takes no lock.
//!
//! The collector lists first, and then commits a root. A listed pack is dead if no tree of that root
//! reaches it and its writer is not open there. It stays dead (I17): a later tree can only name packs
//! of that root's trees and of writers that were open then or registered later, and a writer
//! registers before it uploads anything.

mod expiry;

use crate::{
    Repository, Result, Root, Timeline,
    clock::Now,
    pack::{ChunkRef, PackId},
    root::{Mark, Run},
    tree::{LEAF, TOP},
};
use expiry::{differs_from_wall_clock, expire};
use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use holdfast_types::mutant::{Mutant, active_in_process};
use std::collections::BTreeSet;

/// The maximum number of concurrent requests to read tree nodes.
const REQUESTS_MAX: usize = 16;

/// The parameters of a collection.
#[derive(Clone, Copy, Debug)]
pub struct Collection {
    /// The grace period for which a deleted backup's data is kept, so that running restores can
    /// finish.
    pub grace_ms: u64,
    /// Whether the volume is still protected. Its newest state then never expires.
    pub protected: bool,
    /// Whether to sweep even if the root records no change that could have left garbage, and to
    /// list the parts of the log that were swept before.
    pub force: bool,
}

/// What a collection deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Collected {
    /// The number of deleted objects.
    pub objects: u64,
    /// The total size of the deleted objects, in bytes.
    pub bytes: u64,
    /// If the other clocks have kept something from expiring, how far the wall clock is ahead of
    /// them. Otherwise 0.
    pub unconfirmed_ms: u64,
}

/// Collects one repository's garbage. Any cluster may do so at any time.
///
/// # Errors
/// The store fails, or a root or a node of a tree cannot be read. Nothing is deleted in that case,
/// because what that object refers to is needed again when it is put back.
pub async fn collect(repository: &Repository, collection: Collection) -> Result<Collected> {
    // The clock is read first, so that a slow response cannot make the log look older than it is.
    let (target, own) = (&repository.target, Now::of(&*repository.target.host));
    let mut timeline = repository.timeline().await?;
    // Skip a repository without an owner, unless an operator has accepted the loss of all its
    // roots, which turns its objects into garbage.
    if timeline.root.owner.is_none() && timeline.root.garbage == 0 {
        return Ok(Collected::default());
    }
    repository.check_no_lost_root(&timeline.root)?;
    // Reading the store's clock takes four requests, so skip it if no age is at stake. Anything
    // that a concurrent commit adds then waits for the next collection.
    let differs = |now| differs_from_wall_clock(&timeline, collection, own, now);
    let now = if differs(own.ageless()) { target.confirm(own).await? } else { own.ageless() };
    let unconfirmed_ms = if differs(now) { now.unconfirmed_ms() } else { 0 };
    let expired = |root: &mut Root| {
        repository.check_no_lost_root(root)?;
        expire(root, &timeline.runs, collection, now);
        Ok(root.garbage)
    };
    if repository.update(expired).await? == 0 && !collection.force {
        repository.prune_roots(false).await?;
        return Ok(Collected { unconfirmed_ms, ..Collected::default() });
    }
    timeline = repository.timeline().await?;
    let trimmed = trim(&timeline).await?;

    let packs = repository.list_packs("").await?;
    let first = if collection.force { 0 } else { timeline.root.log_swept };
    let log = repository.list_numbered("log", first).await?;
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
    let dead_packs = packs.iter().filter(|(pack, _)| !needs_pack(&root, &live, *pack));
    let dead_packs = dead_packs.map(|(pack, bytes)| (repository.pack_name(*pack), *bytes));
    let dead_log = log.iter().filter(|(number, _)| !needs_log_object(&root, *number));
    let dead_log = dead_log.map(|(number, bytes)| (repository.log_name(*number), *bytes));
    let (names, sizes): (Vec<_>, Vec<u64>) = dead_packs.chain(dead_log).unzip();
    let collected =
        Collected { objects: names.len() as u64, bytes: sizes.iter().sum(), unconfirmed_ms };
    target.delete(names).await?;

    let swept = |now: &mut Root| {
        now.garbage = now.garbage.saturating_sub(root.garbage);
        now.log_swept = root.log_start().min(log.last().map_or(first, |(last, _)| last + 1));
        Ok(())
    };
    repository.update(swept).await?;
    repository.prune_roots(collection.force).await.map(|()| collected)
}

/// Whether a pack is among the `live` ones that the trees of `root` reach, or its writer is still open.
fn needs_pack(root: &Root, live: &BTreeSet<PackId>, pack: PackId) -> bool {
    let is_open = || root.writers.iter().any(|writer| writer.attempt == pack.attempt);
    live.contains(&pack) || is_open() && !active_in_process(Mutant::NeededPackCollected)
}

/// Whether a log object belongs to a run or follows the last one. An object after the last run may be
/// a fence, which must stay in place to make a stale shipper's next write fail.
fn needs_log_object(root: &Root, number: u64) -> bool {
    root.runs.last().is_some_and(|run| number >= run.start.next)
        || root.runs.iter().any(|run| (run.start.next..run.head.next).contains(&number))
}

/// Returns the runs with their starts moved up to their oldest base, deleted or not.
async fn trim(timeline: &Timeline) -> Result<Vec<Run>> {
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
        match start_before(timeline, run, lsn).await {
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

/// The position before the log object of `run` that holds the record `lsn`.
async fn start_before(timeline: &Timeline, run: &Run, lsn: u64) -> Result<Mark> {
    let first = timeline.first_object_after(run, lsn.saturating_sub(1)).await?;
    match first > run.start.next {
        true => Ok(timeline.repository.summary(first - 1).await?.end(first - 1)),
        false => Ok(run.start),
    }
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
            packs.extend(node.chunks().iter().map(|data| data.pack));
            return Ok(packs);
        }
        let marked = repository.node(marked).await?;
        let children = stream::iter(node.beside(&marked));
        let below = children.map(|(it, marked)| mark(repository, level - 1, Some(it), marked));
        let mut below = below.buffered(if level == TOP { 1 } else { REQUESTS_MAX }).boxed();
        while let Some(found) = below.try_next().await? {
            packs.extend(found);
        }
        Ok(packs)
    })
}
