//! Reads a volume at a [`Point`]: the chunks of a backup with the log's changes on top.

use crate::{
    BLOCK, Host, LEAF_SLOTS, Point, Progress, Repository, Result, SLOT,
    blocks::{PIECE_SLOTS, byte_range, runs},
    damage::PROBLEMS_MAX,
    delta::bytes_of,
    error::Invalid,
    hydrator::Original,
    overlay::{Overlay, Patch, SLOT_BLOCKS},
    pack::ChunkRef,
    tree::{Stored, Tree},
};
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::{BoxFuture, try_join},
    stream::{self, BoxStream},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// The number of units that are downloaded concurrently.
pub(crate) const UNITS_MAX: usize = 3;
/// The number of a unit's pieces that are decoded or written concurrently.
pub(crate) const PIECES_MAX: usize = 4;

/// A volume's contents at one point. Its memory depends on the replayed log, not on its size.
pub struct Image {
    pub(crate) repository: Repository,
    pub(crate) point: Point,
    pub(crate) tree: Tree,
    pub(crate) overlay: Overlay,
}

/// Downloaded slots within one aligned 4 MiB, not yet decoded.
pub(crate) struct Fetched {
    /// Each slot with its chunks, unless nothing of the backup's data remains in it.
    slots: Vec<(u64, Option<Stored>)>,
    frames: BTreeMap<ChunkRef, Bytes>,
    patches: Vec<Patch>,
}

/// Consecutive slots, and their data up to the volume's end.
pub(crate) type Decoded = Vec<(Range<u64>, Bytes)>;

impl Fetched {
    /// A piece whose data is not in a backup target.
    pub(crate) fn unread(slots: &[u64]) -> Self {
        let slots = slots.iter().map(|slot| (*slot, None)).collect();
        Self { slots, frames: BTreeMap::new(), patches: Vec::new() }
    }

    pub(crate) fn slots(&self) -> Vec<u64> {
        self.slots.iter().map(|(slot, _)| *slot).collect()
    }

    /// The range from the piece's first slot to its last.
    pub(crate) fn span(&self) -> Range<u64> {
        self.slots[0].0..self.slots[self.slots.len() - 1].0 + 1
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.slots.len() as u64 * SLOT
    }
}

/// Turns the frames of one piece into slots.
struct SlotDecoder {
    repository: Repository,
    frames: BTreeMap<ChunkRef, Bytes>,
    /// The plaintext of the chunks of deltas, each of which serves several slots.
    of_deltas: BTreeMap<ChunkRef, Vec<u8>>,
}

impl SlotDecoder {
    fn append(&mut self, stored: &Stored, data: &mut Vec<u8>) -> Result<()> {
        let Self { repository, frames, of_deltas } = self;
        let malformed = |chunk| repository.invalid_chunk(chunk, Invalid::MALFORMED);
        let start = data.len();
        repository.open_chunk(&stored.chunk, &frames[&stored.chunk], data)?;
        let slot = &mut data[start..];
        if slot.len() != SLOT as usize {
            return Err(malformed(&stored.chunk));
        }
        for block in stored.delta_blocks() {
            let plain = of_deltas.entry(block.chunk).or_default();
            if plain.is_empty() {
                repository.open_chunk(&block.chunk, &frames[&block.chunk], plain)?;
            }
            let new = plain.get(bytes_of(block.in_chunk)).ok_or_else(|| malformed(&block.chunk))?;
            slot[bytes_of(block.in_slot)].copy_from_slice(new);
        }
        Ok(())
    }
}

/// The result of [`Image::verify`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// The number of data bytes that were found intact.
    pub data_bytes: u64,
    /// One sentence for each missing or damaged object.
    pub problems: BTreeSet<String>,
}

impl Image {
    /// Reads the indexes of the point's log objects.
    ///
    /// # Errors
    /// A log object is missing or damaged, or the store fails.
    pub async fn open(repository: &Repository, point: Point) -> Result<Self> {
        let overlay = match &point.log {
            Some(range) => Overlay::load(repository, range).await?,
            None => Overlay::default(),
        };
        let tree = Tree::new(repository.clone(), point.contents.tree);
        Ok(Self { repository: repository.clone(), point, tree, overlay })
    }

    /// The index of the first leaf from `first` on that the tree has or the log has written to.
    pub(crate) async fn next_leaf(&self, first: u64) -> Result<Option<u64>> {
        let stored = self.tree.next_leaf(first).await?;
        let before = first * LEAF_SLOTS..stored.unwrap_or(u32::MAX.into()) * LEAF_SLOTS;
        Ok(self.overlay.first_written(before).map(|slot| slot / LEAF_SLOTS).or(stored))
    }

    /// Selects the `slots` of one leaf that hold data. All other slots read as zeroes.
    pub(crate) async fn data_slots(&self, slots: Range<u64>) -> Result<Vec<u64>> {
        let slots = slots.start..slots.end.min(self.point.size_bytes.div_ceil(SLOT));
        if slots.is_empty() {
            return Ok(Vec::new());
        }
        let leaf = self.tree.leaf(slots.start / LEAF_SLOTS).await?.node;
        let changed = self.overlay.changed(slots.clone());
        if leaf.len() == 0 && changed.is_empty() {
            return Ok(Vec::new());
        }
        let has_data = |slot: &u64| {
            let (written, discarded) = changed.get(slot).copied().unwrap_or_default();
            written > 0 || discarded < SLOT_BLOCKS && leaf.get(*slot).is_some()
        };
        Ok(slots.filter(has_data).collect())
    }

    /// Downloads ascending slots of one leaf.
    pub(crate) async fn fetch(&self, slots: &[u64], sequential: bool) -> Result<Vec<Fetched>> {
        let (Some(&first), Some(&last)) = (slots.first(), slots.last()) else {
            return Ok(Vec::new());
        };
        let leaf = self.tree.leaf(first / LEAF_SLOTS).await?;
        let changed = self.overlay.changed(first..last + 1);
        let base = |slot: u64| {
            let is_replaced = changed.get(&slot).is_some_and(|(a, b)| a + b == SLOT_BLOCKS);
            leaf.get(slot).filter(|_| !is_replaced)
        };
        let chunks_of = |slots: &[u64]| {
            let stored: Vec<_> = slots.iter().filter_map(|slot| base(*slot)).collect();
            stored.iter().flat_map(Stored::chunks).collect::<BTreeSet<_>>().into_iter()
        };
        let chunks: Vec<_> = chunks_of(slots).collect();
        let by_piece = || slots.chunk_by(|a, b| a / PIECE_SLOTS == b / PIECE_SLOTS);
        // The ranges are split at piece boundaries, so no patch spans two pieces.
        let blocks =
            by_piece().flat_map(runs).map(|it| it.start * SLOT_BLOCKS..it.end * SLOT_BLOCKS);
        let blocks: Vec<_> = blocks.collect();
        let patches = self.overlay.fetch(&self.repository, &blocks, sequential);
        let (frames, patches) = try_join(self.repository.fetch_frames(&chunks), patches).await?;
        let frames: BTreeMap<_, _> = chunks.into_iter().zip(frames).collect();
        let mut patches = patches.into_iter().peekable();
        let piece = |slots: &[u64]| {
            let end = (slots[slots.len() - 1] + 1) * SLOT_BLOCKS;
            Fetched {
                slots: slots.iter().map(|&slot| (slot, base(slot))).collect(),
                frames: chunks_of(slots).map(|chunk| (chunk, frames[&chunk].clone())).collect(),
                patches: std::iter::from_fn(|| patches.next_if(|(at, _)| at.start < end)).collect(),
            }
        };
        Ok(by_piece().map(piece).collect())
    }

    /// Decrypts a piece and applies its patches.
    pub(crate) async fn decode(&self, piece: Fetched) -> Result<Decoded> {
        let (repository, size_bytes) = (self.repository.clone(), self.point.size_bytes);
        let decode = move || {
            let mut patches = piece.patches.into_iter().peekable();
            let mut decoder =
                SlotDecoder { repository, frames: piece.frames, of_deltas: BTreeMap::new() };
            let mut decoded = Vec::new();
            for run in piece.slots.chunk_by(|(a, _), (b, _)| a + 1 == *b) {
                let slots = run[0].0..run[0].0 + run.len() as u64;
                let mut data = Vec::with_capacity(run.len() * SLOT as usize);
                for (_, base) in run {
                    match base {
                        Some(stored) => decoder.append(stored, &mut data)?,
                        None => data.resize(data.len() + SLOT as usize, 0),
                    }
                }
                let offset = |block: u64| (block * BLOCK - slots.start * SLOT) as usize;
                while let Some((at, new)) =
                    patches.next_if(|(at, _)| at.start < slots.end * SLOT_BLOCKS)
                {
                    let old = &mut data[offset(at.start)..offset(at.end)];
                    match new {
                        Some(new) => old.copy_from_slice(&new),
                        None => old.fill(0),
                    }
                }
                let bytes = byte_range(&slots, size_bytes);
                data.truncate((bytes.end - bytes.start) as usize);
                decoded.push((slots, data.into()));
            }
            Ok(decoded)
        };
        self.repository.target.host.compute(decode).await
    }

    /// Downloads the slots that `leaves` yields, in large requests and ahead of the consumer.
    pub(crate) fn download<'a>(
        &'a self,
        leaves: BoxStream<'a, Result<Vec<u64>>>,
    ) -> BoxStream<'a, Result<Fetched>> {
        let unit_slots = self.repository.target.host.transfer_memory().unit_slots();
        let units = move |slots: Vec<u64>| {
            let units: Vec<_> = slots.chunks(unit_slots).map(|unit| Ok(unit.to_vec())).collect();
            stream::iter(units)
        };
        let fetch = move |unit: Vec<u64>| async move { self.fetch(&unit, true).await };
        let fetched = leaves.map_ok(units).try_flatten().map_ok(fetch).try_buffered(UNITS_MAX);
        fetched.map_ok(|it| stream::iter(it).map(Ok)).try_flatten().boxed()
    }

    /// Yields the offset and the data of everything but the holes, in address order.
    pub fn read_all<'a>(&'a self, progress: &'a Progress) -> BoxStream<'a, Result<(u64, Bytes)>> {
        progress.start(0, self.data_bytes());
        let decoded = self.pieces_from(0).map_ok(|it| self.decode(it)).try_buffered(PIECES_MAX);
        let located = move |(slots, data): (Range<u64>, Bytes)| {
            progress.add((slots.end - slots.start) * SLOT);
            Ok((slots.start * SLOT, data))
        };
        decoded.map_ok(move |runs| stream::iter(runs).map(located)).try_flatten().boxed()
    }

    /// Downloads and authenticates all data, and continues after a missing or damaged object.
    ///
    /// # Errors
    /// The store fails.
    pub async fn verify(&self) -> Result<Verified> {
        let (mut verified, mut first) = (Verified::default(), 0);
        while verified.problems.len() < PROBLEMS_MAX {
            let check = |piece: Fetched| async move {
                let (end, bytes) = (piece.span().end, piece.bytes());
                self.decode(piece).await.map(|_| (end, bytes))
            };
            let mut checked =
                self.pieces_from(first).map_ok(check).try_buffered(PIECES_MAX).boxed();
            let error = loop {
                match checked.try_next().await {
                    Ok(Some((end, bytes))) => {
                        (first, verified.data_bytes) = (end, verified.data_bytes + bytes)
                    }
                    Ok(None) => return Ok(verified),
                    Err(error) if error.is_data_loss() => break error,
                    Err(error) => return Err(error),
                }
            };
            verified.problems.insert(error.to_string());
            // Resume after the damaged leaf. Stop if a branch is damaged, because its leaves cannot
            // be enumerated.
            match self.next_leaf(first / LEAF_SLOTS).await {
                Ok(Some(leaf)) => first = (leaf + 1) * LEAF_SLOTS,
                _ => break,
            }
        }
        Ok(verified)
    }
}

impl Original for Image {
    fn host(&self) -> &dyn Host {
        &*self.repository.target.host
    }

    fn size_bytes(&self) -> u64 {
        self.point.size_bytes
    }

    /// The estimate ignores the log.
    fn data_bytes(&self) -> u64 {
        self.point.data_bytes()
    }

    fn data_slots(&self, slots: Range<u64>) -> BoxFuture<'_, Result<Vec<u64>>> {
        Box::pin(self.data_slots(slots))
    }

    fn pieces<'a>(&'a self, slots: &'a [u64]) -> BoxFuture<'a, Result<Vec<Fetched>>> {
        Box::pin(self.fetch(slots, false))
    }

    fn pieces_from(&self, first: u64) -> BoxStream<'_, Result<Fetched>> {
        let next = move |first: u64| async move {
            let Some(leaf) = self.next_leaf(first / LEAF_SLOTS).await? else { return Ok(None) };
            let end = (leaf + 1) * LEAF_SLOTS;
            Ok(Some((self.data_slots(first.max(leaf * LEAF_SLOTS)..end).await?, end)))
        };
        self.download(stream::try_unfold(first, next).boxed())
    }

    fn read(&self, piece: Fetched) -> BoxFuture<'_, Result<Decoded>> {
        Box::pin(self.decode(piece))
    }
}
