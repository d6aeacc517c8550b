//! Checks the references of trees against a listing of the packs.

use super::Selection;
use crate::{
    Repository, Result,
    damage::{BadPack, Fault},
    pack::{ChunkRef, PackId},
    tree::{LEAF, Node, TOP},
};
use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};
use tokio::sync::Semaphore;

/// The number of leaves that are examined concurrently.
const LEAVES_MAX: usize = 16;
/// The number of packs that are read concurrently, with up to 32 MiB each.
const READS_MAX: usize = 3;

/// The packs that a store has.
pub(crate) struct Inventory {
    sizes: BTreeMap<PackId, u64>,
    corrupt: BTreeMap<PackId, Range<u64>>,
}

impl Inventory {
    /// Lists the packs. The corrupt ranges recorded in `known` count as absent.
    pub(crate) async fn list(repository: &Repository, known: &[BadPack]) -> Result<Self> {
        let sizes = repository.list_packs("").await?.into_iter().collect();
        let corrupt = known.iter().filter(|it| it.fault == Fault::Corrupt);
        Ok(Self { sizes, corrupt: corrupt.map(|it| (it.pack, it.bytes.clone())).collect() })
    }

    pub(super) fn count(&self) -> usize {
        self.sizes.len()
    }

    /// Why `chunk` cannot be read, as far as that is known without reading it.
    pub(crate) fn fault(&self, chunk: &ChunkRef) -> Option<Fault> {
        let Range { start, end } = chunk.range();
        let overlaps = |it: &&Range<u64>| it.start < end && start < it.end;
        match self.sizes.get(&chunk.pack) {
            None => Some(Fault::Missing),
            Some(bytes) if *bytes < end => Some(Fault::Truncated),
            Some(_) => self.corrupt.get(&chunk.pack).filter(overlaps).map(|_| Fault::Corrupt),
        }
    }

    /// Returns the contribution of `bytes` pack bytes to the digest. The random `attempt` id serves
    /// as the multiplier.
    pub(crate) fn weight(attempt: u64, bytes: u64) -> u64 {
        (attempt | 1).wrapping_mul(bytes)
    }

    /// A sum that changes when a pack appears, disappears, shrinks or is found corrupt.
    pub(crate) fn digest(&self) -> u64 {
        let usable = |(pack, bytes): (&PackId, &u64)| {
            let corrupt = self.corrupt.get(pack).map_or(0, |it| it.end.saturating_sub(it.start));
            Self::weight(pack.attempt, bytes.wrapping_sub(corrupt))
        };
        self.sizes.iter().map(usable).fold(0, u64::wrapping_add)
    }

    /// Whether every node of `tree` can be read, and every chunk is present.
    pub(crate) async fn has_tree(
        &self,
        repository: &Repository,
        tree: Option<ChunkRef>,
    ) -> Result<bool> {
        let selection = Selection::default();
        let walk = Walk::new(repository, self, &selection);
        let is_intact = walk.is_intact(tree, None).await?;
        for bad in walk.finish().0 {
            repository.target.suspect(&repository.pack_name(bad.pack));
        }
        Ok(is_intact)
    }
}

/// A walk over trees that share subtrees.
pub(super) struct Walk<'a> {
    repository: &'a Repository,
    inventory: &'a Inventory,
    selection: &'a Selection,
    reads: Semaphore,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    packs: BTreeMap<PackId, BadPack>,
    /// The packs and offsets of corrupt chunks, and of the nodes with damage in or below them.
    bad: BTreeSet<(PackId, u32)>,
    data_bytes: u64,
}

impl<'a> Walk<'a> {
    pub(super) fn new(
        repository: &'a Repository,
        inventory: &'a Inventory,
        selection: &'a Selection,
    ) -> Self {
        let reads = Semaphore::new(READS_MAX);
        Self { repository, inventory, selection, reads, state: Mutex::default() }
    }

    /// Returns whether `tree` is intact. Skips the subtrees shared with `previous`, which was
    /// already examined.
    pub(super) async fn is_intact(
        &self,
        tree: Option<ChunkRef>,
        previous: Option<ChunkRef>,
    ) -> Result<bool> {
        let Some(top) = tree else { return Ok(true) };
        self.visit(TOP, top, previous).await
    }

    /// Returns the damaged packs, and the number of data bytes that were read and found intact.
    pub(super) fn finish(self) -> (Vec<BadPack>, u64) {
        let state = self.state.lock();
        (state.packs.values().cloned().collect(), state.data_bytes)
    }

    fn note(&self, chunk: &ChunkRef, fault: Fault) {
        let (mut state, Range { start, end }) = (self.state.lock(), chunk.range());
        let new = BadPack { pack: chunk.pack, fault, bytes: start..end };
        let bad = state.packs.entry(chunk.pack).or_insert(new);
        (bad.fault, bad.bytes) =
            (bad.fault.max(fault), bad.bytes.start.min(start)..bad.bytes.end.max(end));
    }

    fn is_bad(&self, chunk: &ChunkRef) -> bool {
        self.state.lock().bad.contains(&(chunk.pack, chunk.offset))
    }

    fn set_bad(&self, chunk: &ChunkRef) {
        self.state.lock().bad.insert((chunk.pack, chunk.offset));
    }

    /// Reads a node. If it is missing or damaged, records the fault and returns `None`.
    async fn node(&self, chunk: Option<ChunkRef>) -> Result<Option<Node>> {
        let Some(chunk) = chunk else { return Ok(None) };
        let read = match self.inventory.fault(&chunk) {
            Some(fault) => Err(fault),
            None => self.selection.judge(self.repository.node(Some(chunk)).await)?,
        };
        Ok(read.inspect_err(|fault| self.note(&chunk, *fault)).ok())
    }

    fn visit(
        &self,
        level: u8,
        chunk: ChunkRef,
        previous: Option<ChunkRef>,
    ) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            if Some(chunk) == previous {
                return Ok(!self.is_bad(&chunk));
            }
            let is_intact = match self.node(Some(chunk)).await? {
                None => false,
                Some(leaf) if level == LEAF => self.leaf(&leaf, previous).await?,
                Some(node) => {
                    let previous = self.node(previous).await?.unwrap_or_default();
                    let below = stream::iter(node.beside(&previous))
                        .map(|(it, previous)| self.visit(level - 1, it, previous));
                    let below = below.buffered(if level == TOP { 1 } else { LEAVES_MAX }).boxed();
                    !below.try_collect::<Vec<_>>().await?.contains(&false)
                }
            };
            if !is_intact {
                self.set_bad(&chunk);
            }
            Ok(is_intact)
        })
    }

    /// Examines the data that a leaf or a table refers to.
    async fn leaf(&self, leaf: &Node, previous: Option<ChunkRef>) -> Result<bool> {
        let (mut is_complete, mut selected) = (true, BTreeMap::<PackId, Vec<_>>::new());
        let all = leaf.chunks();
        for &chunk in &all {
            match self.inventory.fault(&chunk) {
                Some(fault) => {
                    self.note(&chunk, fault);
                    is_complete = false;
                }
                None => selected.entry(chunk.pack).or_default().push(chunk),
            }
        }
        selected.retain(|pack, _| self.selection.has_pack(self.repository, *pack));
        let previous =
            self.node(previous.filter(|_| !selected.is_empty())).await?.unwrap_or_default();
        let previous = previous.chunks();
        for mut chunks in selected.into_values() {
            chunks.retain(|chunk| !previous.contains(chunk));
            self.read(chunks).await?;
        }
        Ok(is_complete && !all.iter().any(|chunk| self.is_bad(chunk)))
    }

    /// Authenticates data chunks of one pack.
    async fn read(&self, mut chunks: Vec<ChunkRef>) -> Result<()> {
        let _permit = self.reads.acquire().await;
        let ((bad, intact_bytes), fault) =
            match self.selection.judge(self.repository.fetch_frames(&chunks).await)? {
                Err(fault) => ((chunks, 0), fault),
                Ok(frames) => {
                    let (repository, mut frames) = (self.repository.clone(), frames.into_iter());
                    let keep_corrupt = move || {
                        let (mut plain, mut intact_bytes) = (Vec::new(), 0);
                        chunks.retain(|chunk| {
                            plain.clear();
                            let frame = frames.next().unwrap_or_default();
                            let opened = repository.open_chunk(chunk, &frame, &mut plain);
                            opened.map(|()| intact_bytes += plain.len() as u64).is_err()
                        });
                        (chunks, intact_bytes)
                    };
                    (self.repository.target.host.compute(keep_corrupt).await, Fault::Corrupt)
                }
            };
        self.state.lock().data_bytes += intact_bytes;
        for chunk in &bad {
            self.note(chunk, fault);
            self.set_bad(chunk);
        }
        Ok(())
    }
}
