//! Decides which slots a backup reads: those that changed, and those that keep a leaf spread over
//! too many packs.

use super::Job;
use crate::{
    LEAF_SLOTS, Progress, Result, SLOT,
    blocks::PIECE_SLOTS,
    damage::unless_unusable,
    pack::{ChunkRef, PackId},
    tree::{Leaf, Tree},
};
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use holdfast_types::SLOT_BLOCKS;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
};

/// The limit on older packs that a rewritten leaf refers to. Chunks in its least used packs are
/// uploaded again, which bounds a restore's requests and lets the collector delete sparse packs.
const PACKS_PER_LEAF_MAX: usize = 16;
/// The number of leaves that are prefetched.
const LEAVES_AHEAD: usize = 16;

/// A leaf in which something has changed.
pub(super) struct LeafPlan {
    pub(super) index: u64,
    /// The leaf in the tree that the writer started from.
    pub(super) old: Leaf,
    /// The slots of the parent backup that the store still has.
    pub(super) parent: Leaf,
    /// The packs that the new leaf must not refer to.
    evicted: BTreeSet<PackId>,
}

impl LeafPlan {
    pub(super) fn end_slot(&self) -> u64 {
        (self.index + 1) * LEAF_SLOTS
    }

    pub(super) fn is_evicted(&self, chunk: &ChunkRef) -> bool {
        self.evicted.contains(&chunk.pack)
    }
}

/// Slots of one leaf that are read and sealed together.
pub(super) struct Piece {
    pub(super) leaf: Arc<LeafPlan>,
    pub(super) slots: Vec<u64>,
    /// The number of slots that count as progress.
    pub(super) changed: u64,
    pub(super) ends_leaf: bool,
}

/// Reads the pages of a source's changes.
struct Changes<'a> {
    job: &'a Job<'a>,
    runs: VecDeque<Range<u64>>,
    next_page: Option<u64>,
}

impl<'a> Changes<'a> {
    fn new(job: &'a Job<'a>, from: u64) -> Self {
        Self { job, runs: VecDeque::new(), next_page: Some(from) }
    }

    async fn next_run(&mut self) -> Result<Option<Range<u64>>> {
        let end = self.job.new.backup.size_bytes.div_ceil(SLOT);
        while self.runs.is_empty()
            && let Some(from) = self.next_page.filter(|from| *from < end)
        {
            let (runs, next) = self.job.source.changes(self.job.writer.since, from).await?;
            let clamped = runs.into_iter().map(|run| run.start.max(from)..run.end.min(end));
            (self.runs, self.next_page) = (clamped.filter(|run| !run.is_empty()).collect(), next);
        }
        Ok(self.runs.pop_front())
    }

    /// The changed slots of the next leaf that has any.
    async fn next_leaf(&mut self) -> Result<Option<Vec<u64>>> {
        let mut slots: Vec<u64> = Vec::new();
        while let Some(run) = self.next_run().await? {
            let end = (slots.first().unwrap_or(&run.start) / LEAF_SLOTS + 1) * LEAF_SLOTS;
            slots.extend(run.start..run.end.min(end));
            if run.end > end {
                self.runs.push_front(run.start.max(end)..run.end);
                break;
            }
        }
        Ok((!slots.is_empty()).then_some(slots))
    }
}

/// Reports the size of all changed slots, of which those before the writer's checkpoint are done.
pub(super) async fn start_progress(job: &Job<'_>, progress: &Progress) -> Result<()> {
    let (mut changes, mut done, mut total) = (Changes::new(job, 0), 0, 0);
    while let Some(run) = changes.next_run().await? {
        done += run.end.min(job.writer.next_slot).saturating_sub(run.start);
        total += run.end - run.start;
    }
    progress.start(done * SLOT, total * SLOT);
    Ok(())
}

/// The pieces after the writer's checkpoint, in address order. `trees` are the starting tree and the
/// parent's.
pub(super) fn pieces<'a>(job: &'a Job<'a>, trees: [&'a Tree; 2]) -> BoxStream<'a, Result<Piece>> {
    let leaves = stream::try_unfold(Changes::new(job, job.writer.next_slot), |mut changes| async {
        let slots: Result<_> = changes.next_leaf().await;
        Ok(slots?.map(|slots| (slots, changes)))
    });
    let plans = leaves.map_ok(move |slots| plan(job, trees, slots)).try_buffered(LEAVES_AHEAD);
    plans.map_ok(|pieces| stream::iter(pieces).map(Ok)).try_flatten().boxed()
}

async fn plan(job: &Job<'_>, trees: [&Tree; 2], changed: Vec<u64>) -> Result<Vec<Piece>> {
    let index = changed[0] / LEAF_SLOTS;
    let old = trees[0].leaf(index).await?;
    // Chunks that are missing or damaged in the parent backup are uploaded again.
    let mut parent = unless_unusable(trees[1].leaf(index).await)?.unwrap_or_default();
    // The number of blocks that the leaf has in each pack.
    let mut usage = BTreeMap::<PackId, usize>::new();
    for (slot, stored) in parent.clone().slots(index) {
        if stored.chunks().any(|chunk| job.inventory.fault(&chunk).is_some()) {
            parent.set(slot, None);
            continue;
        }
        *usage.entry(stored.chunk.pack).or_default() += SLOT_BLOCKS;
        stored.delta_blocks().iter().for_each(|it| *usage.entry(it.chunk.pack).or_default() += 1);
    }
    let mut packs: Vec<_> = usage.into_iter().collect();
    packs.sort_by_key(|(_, blocks)| std::cmp::Reverse(*blocks));
    // Evicting half at once leaves room, so that the next backups need not evict again.
    let kept = if packs.len() > PACKS_PER_LEAF_MAX { PACKS_PER_LEAF_MAX / 2 } else { packs.len() };
    let evicted: BTreeSet<_> = packs[kept..].iter().map(|(pack, _)| *pack).collect();

    let moved = old.slots(index).filter(|(_, it)| it.chunks().any(|it| evicted.contains(&it.pack)));
    let mut slots: Vec<_> = moved.map(|(slot, _)| slot).chain(changed.iter().copied()).collect();
    slots.retain(|slot| slot * SLOT < job.new.backup.size_bytes);
    slots.sort_unstable();
    slots.dedup();
    let leaf = Arc::new(LeafPlan { index, old, parent, evicted });
    let piece = |part: &[u64]| Piece {
        leaf: leaf.clone(),
        slots: part.to_vec(),
        changed: part.iter().filter(|slot| changed.binary_search(slot).is_ok()).count() as u64,
        ends_leaf: part.last() == slots.last(),
    };
    Ok(slots.chunks(PIECE_SLOTS as usize).map(piece).collect())
}
