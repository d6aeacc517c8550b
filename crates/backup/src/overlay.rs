//! The net effect of a sequence of log objects: for each changed block, where its last data is.

use crate::{
    BLOCK, Change, Repository, Result, SLOT,
    error::Invalid,
    log::{FRAME_BLOCKS, LogObject},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::Range, sync::Arc};

pub(crate) const SLOT_BLOCKS: u64 = SLOT / BLOCK;
/// The number of log objects that are read concurrently.
const GETS_MAX: usize = 32;
/// A read continues across up to this many unneeded frames, to save a request.
const GAP_FRAMES_MAX: u64 = 4;

/// The part of a run that is replayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogRange {
    pub(crate) run: u64,
    pub(crate) objects: Range<u64>,
    /// The changes after this LSN, up to and including `last_lsn`, are replayed.
    pub(crate) after_lsn: u64,
    pub(crate) last_lsn: u64,
}

/// A range of blocks whose latest data comes from one change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Extent {
    end: u64,
    /// The index of the log object, and the position of the first block in its data.
    data: Option<(u32, u32)>,
}

impl Extent {
    /// The extent without its first `blocks` blocks.
    fn skip(self, blocks: u64) -> Self {
        Self { data: self.data.map(|(object, first)| (object, first + blocks as u32)), ..self }
    }
}

/// A range of blocks and its data, or `None` for zeroes.
pub(crate) type Patch = (Range<u64>, Option<Bytes>);

#[derive(Default)]
pub(crate) struct Overlay {
    objects: Vec<Arc<LogObject>>,
    /// Disjoint extents, keyed by their first block.
    extents: BTreeMap<u64, Extent>,
    /// The offset and the bytes that were last read ahead in each object.
    ahead: Mutex<BTreeMap<u32, (u64, Bytes)>>,
}

impl Overlay {
    /// Reads the indexes of `range`, and checks that no change is missing between them.
    pub(crate) async fn load(repository: &Repository, range: &LogRange) -> Result<Self> {
        let objects = stream::iter(range.objects.clone()).map(|it| repository.log_object(it));
        let mut objects = objects.buffered(GETS_MAX).boxed();
        let (mut overlay, mut reached) = (Self::default(), range.after_lsn);
        while let Some((object, mut changes)) = objects.try_next().await? {
            if object.summary.run != range.run || object.summary.after_lsn > reached {
                let why = Invalid::Damaged("it does not continue the log before it");
                return Err(repository.target.invalid(&object.name, why));
            }
            reached = reached.max(object.summary.last_lsn);
            changes.retain(|it| range.after_lsn < it.lsn && it.lsn <= range.last_lsn);
            overlay.push(object, &changes);
        }
        if reached < range.last_lsn {
            let why = Invalid::Damaged("the log ends before the time to restore");
            return Err(repository.target.invalid(&repository.log_name(range.objects.end), why));
        }
        Ok(overlay)
    }

    /// Applies changes of the next log object.
    pub(crate) fn push(&mut self, object: LogObject, changes: &[Change]) {
        let index = self.objects.len() as u32;
        for change in changes {
            let data = change.data.map(|first| (index, first));
            self.insert(change.blocks.start, Extent { end: change.blocks.end, data });
        }
        self.objects.extend((!changes.is_empty()).then(|| Arc::new(object)));
    }

    fn insert(&mut self, start: u64, new: Extent) {
        while let Some((&old_start, &old)) = self.extents.range(..new.end).next_back()
            && old.end > start
        {
            self.extents.remove(&old_start);
            if old_start < start {
                self.extents.insert(old_start, Extent { end: start, ..old });
            }
            if old.end > new.end {
                self.extents.insert(new.end, old.skip(new.end - old_start));
            }
        }
        self.extents.insert(start, new);
    }

    /// The parts of the extents that lie within `blocks`.
    fn within(&self, blocks: Range<u64>) -> impl Iterator<Item = (u64, Extent)> + Send {
        let before = self.extents.range(..blocks.start).next_back();
        let all = before.into_iter().chain(self.extents.range(blocks.clone()));
        all.filter(move |(_, it)| it.end > blocks.start).map(move |(&start, extent)| {
            let first = start.max(blocks.start);
            (first, Extent { end: extent.end.min(blocks.end), ..extent.skip(first - start) })
        })
    }

    /// The first of `slots` in which a block was written. Discards do not count, because `mkfs`
    /// discards a whole volume, and readers would then visit each of its leaves.
    pub(crate) fn first_written(&self, slots: Range<u64>) -> Option<u64> {
        let mut extents = self.within(slots.start * SLOT_BLOCKS..slots.end * SLOT_BLOCKS);
        extents.find(|(_, extent)| extent.data.is_some()).map(|(start, _)| start / SLOT_BLOCKS)
    }

    /// For each changed slot among `slots`, how many blocks were written and how many discarded.
    pub(crate) fn changed(&self, slots: Range<u64>) -> BTreeMap<u64, (u64, u64)> {
        let mut changed = BTreeMap::<u64, (u64, u64)>::new();
        for (start, extent) in self.within(slots.start * SLOT_BLOCKS..slots.end * SLOT_BLOCKS) {
            for slot in start / SLOT_BLOCKS..extent.end.div_ceil(SLOT_BLOCKS) {
                let blocks =
                    extent.end.min((slot + 1) * SLOT_BLOCKS) - start.max(slot * SLOT_BLOCKS);
                let (written, discarded) = changed.entry(slot).or_default();
                *(if extent.data.is_some() { written } else { discarded }) += blocks;
            }
        }
        changed
    }

    /// Downloads the changes within the ranges of `blocks`, in address order. `sequential` says that
    /// the following addresses are read next.
    pub(crate) async fn fetch(
        &self,
        repository: &Repository,
        blocks: &[Range<u64>],
        sequential: bool,
    ) -> Result<Vec<Patch>> {
        let mut patches: Vec<Patch> = Vec::new();
        let mut wanted = BTreeMap::<u32, Vec<(Range<u64>, Range<u64>)>>::new();
        for (start, extent) in blocks.iter().flat_map(|range| self.within(range.clone())) {
            match extent.data {
                None => patches.push((start..extent.end, None)),
                Some((object, first)) => {
                    let positions = first.into()..u64::from(first) + extent.end - start;
                    wanted.entry(object).or_default().push((positions, start..extent.end));
                }
            }
        }
        let read = |(object, parts)| self.read(repository, object, parts, sequential);
        let read = stream::iter(wanted).map(read).buffered(GETS_MAX).boxed();
        patches.extend(read.try_concat().await?);
        patches.sort_by_key(|(blocks, _)| blocks.start);
        Ok(patches)
    }

    /// Reads parts of one object. Each is given by its positions in the object and its address.
    async fn read(
        &self,
        repository: &Repository,
        index: u32,
        mut parts: Vec<(Range<u64>, Range<u64>)>,
        sequential: bool,
    ) -> Result<Vec<Patch>> {
        parts.sort_by_key(|(positions, _)| positions.start);
        let is_near = |(a, _): &(Range<u64>, _), (b, _): &(Range<u64>, _)| {
            b.start <= a.end + GAP_FRAMES_MAX * FRAME_BLOCKS
        };
        let groups: Vec<Vec<_>> = parts.chunk_by(is_near).map(<[_]>::to_vec).collect();
        let mut patches = Vec::new();
        for group in groups {
            let object = self.objects[index as usize].clone();
            let (name, key) = (object.name.clone(), repository.target.key.clone());
            let end = group.iter().map(|(positions, _)| positions.end).fold(0, u64::max);
            let frames = group[0].0.start / FRAME_BLOCKS..end.div_ceil(FRAME_BLOCKS);
            let sealed = self.download(repository, index, frames.clone(), sequential).await?;
            let open = move || {
                let plain = object.open_frames(&key, frames.clone(), &sealed)?;
                let offset = |at: u64| ((at - frames.start * FRAME_BLOCKS) * BLOCK) as usize;
                // Copying frees the memory of the blocks that were overwritten later.
                let patch = |(at, blocks): (Range<u64>, Range<u64>)| {
                    (blocks, Some(Bytes::copy_from_slice(&plain[offset(at.start)..offset(at.end)])))
                };
                Ok(group.into_iter().map(patch).collect::<Vec<Patch>>())
            };
            let opened = repository.target.host.compute(open).await;
            patches.extend(opened.map_err(|why| repository.target.invalid(&name, why))?);
        }
        Ok(patches)
    }

    async fn download(
        &self,
        repository: &Repository,
        index: u32,
        frames: Range<u64>,
        sequential: bool,
    ) -> Result<Bytes> {
        let object = &self.objects[index as usize];
        let Range { start, end } = object.byte_range(frames);
        let cached = self.ahead.lock().get(&index).cloned();
        if let Some((first, bytes)) = cached
            && first <= start
            && end <= first + bytes.len() as u64
        {
            return Ok(bytes.slice((start - first) as usize..(end - first) as usize));
        }
        let budget =
            repository.target.host.transfer_memory().read_ahead_bytes() / self.objects.len() as u64;
        let object_end = object.byte_range(0..object.frames()).end;
        let ahead = if sequential { (start + budget).min(object_end) } else { 0 };
        let bytes = repository.target.get(&object.name, start..end.max(ahead)).await?;
        if (bytes.len() as u64) < end - start {
            return Err(repository.target.invalid(&object.name, Invalid::TRUNCATED));
        }
        if ahead > end {
            self.ahead.lock().insert(index, (start, bytes.clone()));
        }
        Ok(bytes.slice(..(end - start) as usize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt as _, SeedableRng as _};

    #[test]
    fn the_extents_equal_a_block_by_block_replay() {
        let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(1);
        let (mut overlay, mut model) = (Overlay::default(), BTreeMap::new());
        for object in 0..500 {
            let start = rng.random_range(0..100);
            let extent = Extent {
                end: start + rng.random_range(1..30),
                data: rng.random_bool(0.7).then_some((object, 5)),
            };
            overlay.insert(start, extent);
            model.extend((start..extent.end).map(|block| (block, extent.skip(block - start).data)));
            let window = rng.random_range(0..60)..rng.random_range(61..140);
            let blocks = |(start, it): (u64, Extent)| {
                (start..it.end).map(move |block| (block, it.skip(block - start).data))
            };
            let found: Vec<_> = overlay.within(window.clone()).flat_map(blocks).collect();
            let expected: Vec<_> = model.range(window).map(|(at, data)| (*at, *data)).collect();
            assert_eq!(found, expected);
        }
    }
}
