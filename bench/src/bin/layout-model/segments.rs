//! The log-structured layout, with greedy cleaning. Its cost is a lower bound: frame headers take
//! no space, and the cleaner moves the blocks of snapshots without updating their maps.

use crate::device::{Device, GAP_BLOCKS_MAX, Traffic};
use crate::{BLOCKS, History, Layout, SLOT_BLOCKS, Version, leaf};
use std::collections::BTreeSet;
use std::ops::Range;

const SEGMENT_BLOCKS: usize = 256;
/// An address beside each block's checksum doubles the size of the map.
const LEAF_PAGES: usize = 2;

pub(crate) struct Segments {
    /// The newest version of each block, as an index into `versions`.
    head: Vec<usize>,
    /// Every version that was ever written, with the number of its block.
    versions: Vec<(usize, Version)>,
    /// The version in each block of the disk.
    disk: Vec<Option<usize>>,
    /// The number of live blocks in each segment.
    live: Vec<usize>,
    /// The unused part of each open segment. Blocks that survive cleaning go to a separate segment,
    /// which keeps cold data apart.
    open: [Range<usize>; 2],
    free: Vec<usize>,
    dirty: BTreeSet<usize>,
    history: History<usize>,
}

impl Segments {
    pub(crate) fn new(disk_blocks: usize) -> Self {
        let (count, full) = (disk_blocks / SEGMENT_BLOCKS, BLOCKS / SEGMENT_BLOCKS);
        Self {
            head: (0..BLOCKS).collect(),
            versions: (0..BLOCKS).map(|at| (at, Version { at, birth: 0 })).collect(),
            disk: (0..disk_blocks).map(|at| (at < BLOCKS).then_some(at)).collect(),
            live: (0..count).map(|i| if i < full { SEGMENT_BLOCKS } else { 0 }).collect(),
            open: [0..0, 0..0],
            free: (full..count).collect(),
            dirty: BTreeSet::new(),
            history: History::new(),
        }
    }

    fn append(&mut self, id: usize, is_survivor: bool) -> usize {
        let open = &mut self.open[usize::from(is_survivor)];
        if open.start == open.end {
            let Some(segment) = self.free.pop() else { unreachable!("the cleaner keeps a spare") };
            *open = segment * SEGMENT_BLOCKS..(segment + 1) * SEGMENT_BLOCKS;
        }
        let (block, Version { at, .. }) = &mut self.versions[id];
        *at = open.start;
        open.start += 1;
        self.disk[*at] = Some(id);
        self.live[*at / SEGMENT_BLOCKS] += 1;
        self.dirty.insert(leaf(*block));
        *at
    }

    fn clean(&mut self, device: &mut Device) {
        let is_open = |i: usize| self.open.iter().any(|open| open.end == (i + 1) * SEGMENT_BLOCKS);
        let closed = (0..self.live.len()).filter(|&i| !is_open(i) && !self.free.contains(&i));
        let victim = closed.min_by_key(|&i| self.live[i]).unwrap_or_default();
        assert!(self.live[victim] < SEGMENT_BLOCKS, "the disk is too small for the live blocks");
        let blocks = &mut self.disk[victim * SEGMENT_BLOCKS..][..SEGMENT_BLOCKS];
        let ids: Vec<_> = blocks.iter_mut().filter_map(Option::take).collect();
        device.reads.transfer(ids.iter().map(|&id| self.versions[id].1.at), GAP_BLOCKS_MAX);
        device.writes.transfer(ids.iter().map(|&id| self.append(id, true)), 0);
        self.live[victim] = 0;
        self.free.push(victim);
    }
}

impl Layout for Segments {
    fn pass(&mut self, writes: &[Range<usize>], device: &mut Device) {
        for block in writes.iter().cloned().flatten() {
            while self.free.len() < self.open.len() {
                self.clean(device);
            }
            let old = std::mem::replace(&mut self.head[block], self.versions.len());
            self.history.retire(self.versions[old].1.birth, old);
            self.versions.push((block, Version { at: 0, birth: self.history.now }));
            self.append(self.head[block], false);
        }
        let pages = LEAF_PAGES * std::mem::take(&mut self.dirty).len();
        device.writes.add(pages, pages);
        for id in self.history.unreferenced.drain(..) {
            let at = self.versions[id].1.at;
            self.disk[at] = None;
            self.live[at / SEGMENT_BLOCKS] -= 1;
        }
    }

    fn snapshot(&mut self) {
        self.history.snapshot();
    }

    fn used_blocks(&self) -> usize {
        self.live.iter().sum()
    }

    fn map_pages(&self) -> usize {
        LEAF_PAGES * (leaf(BLOCKS - 1) + 1)
    }

    fn scan(&self, reads: &mut Traffic) {
        for slot in self.head.chunks(SLOT_BLOCKS) {
            let addresses: BTreeSet<_> = slot.iter().map(|&id| self.versions[id].1.at).collect();
            reads.transfer(addresses, GAP_BLOCKS_MAX);
        }
    }
}
