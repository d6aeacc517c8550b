//! A cache of the current version of recently used blocks.
//!
//! A version is stored as a 32-bit hash. The hash is multilinear, and so strongly universal, and
//! only this engine knows its factors. An attacker therefore cannot choose an old version with the
//! same hash as the current one. The hashes of adjacent blocks form a cache *line*. The cache is
//! direct-mapped: each line has one table entry, and evicts the line that is there.
//! Consecutive lines belong to different *groups* of entries. A group doubles at a collision, as far
//! as the node's memory allows.

use crate::cipher::VERSION_BYTES;
use holdfast_replica::MemoryClaim;
use holdfast_types::{BlockNo, BlockRange, RECORD_BLOCKS_MAX};
use holdfast_wire::{BlockAuth, Record, RecordOp};
use std::ops::Range;

const LINE_BLOCKS: u64 = RECORD_BLOCKS_MAX as u64;
/// There are more groups than lines in the largest request, so those never evict each other.
const GROUPS: u64 = 256;
/// The entries that a group gets when it is first used.
const GROUP_SLOTS_MIN: usize = 4;
/// Groups of this size use 17 MiB of memory together, and cover 16 GiB of a volume.
const GROUP_SLOTS_MAX: usize = 256;
/// The line number of an unused entry.
const VACANT: u64 = u64::MAX;

/// The hash of a block's version.
pub(super) type VersionHash = u32;
/// The version is not known.
pub(super) const UNKNOWN: VersionHash = 0;
/// The block holds no data.
pub(super) const HOLE: VersionHash = 1;

/// The hash key: a factor for each 32-bit word of a version, and an additive constant.
type HashKey = [u64; VERSION_BYTES / 4 + 1];

#[derive(Clone)]
struct CacheLine {
    number: u64,
    /// A poll is in progress. The line cannot be evicted, so it records every commit during the
    /// poll.
    pinned: bool,
    hashes: [VersionHash; LINE_BLOCKS as usize],
}

impl CacheLine {
    fn new(number: u64) -> Self {
        Self { number, pinned: false, hashes: [UNKNOWN; LINE_BLOCKS as usize] }
    }
}

/// A cache of the current version of recently used blocks, for detecting stale copies.
pub(super) struct VersionCache {
    factors: HashKey,
    groups: Vec<Vec<CacheLine>>,
    /// The number of entries in all groups.
    slots: usize,
    pub(super) memory: MemoryClaim,
    /// A wrapping count of discards. Only a discard can restore a hash that a block had before.
    pub(super) discards: u32,
}

impl VersionCache {
    pub(super) fn new(factors: HashKey) -> Self {
        Self {
            factors,
            groups: vec![Vec::new(); GROUPS as usize],
            slots: 0,
            memory: MemoryClaim::default(),
            discards: 0,
        }
    }

    pub(super) fn hash_of(&self, block_auth: &BlockAuth) -> VersionHash {
        if *block_auth == BlockAuth::HOLE {
            return HOLE;
        }
        let words = block_auth.0[..VERSION_BYTES].as_chunks().0.iter().zip(&self.factors[1..]);
        let terms = words.map(|(word, by)| by.wrapping_mul(u32::from_le_bytes(*word).into()));
        ((terms.fold(self.factors[0], u64::wrapping_add) >> 32) as VersionHash).max(HOLE + 1)
    }

    /// Combines version hashes into one value. Returns `None` if any version is unknown.
    pub(super) fn sum(&self, mut hashes: impl Iterator<Item = VersionHash>) -> Option<u64> {
        hashes.try_fold(self.factors[1], |sum, hash| {
            let mixed = (sum ^ u64::from(hash)).wrapping_mul(self.factors[0] | 1);
            (hash != UNKNOWN).then_some(mixed.rotate_left(32))
        })
    }

    pub(super) fn get(&self, block: u64) -> VersionHash {
        let number = block / LINE_BLOCKS;
        let line = self.in_slot_of(number).filter(|line| line.number == number);
        line.map_or(UNKNOWN, |line| line.hashes[(block % LINE_BLOCKS) as usize])
    }

    pub(super) fn hashes(&self, range: BlockRange) -> impl Iterator<Item = VersionHash> {
        (range.start.get()..range.end().get()).map(|block| self.get(block))
    }

    /// Stores a block's version hash, unless another line is pinned in its table entry.
    pub(super) fn set(&mut self, block: u64, hash: VersionHash) {
        if let Some(line) = self.claim(block / LINE_BLOCKS) {
            line.hashes[(block % LINE_BLOCKS) as usize] = hash;
        }
    }

    /// Updates the cache for a committed record.
    pub(super) fn note(&mut self, record: &Record) {
        match &record.op {
            RecordOp::Write { range, crcs, .. } => {
                for (block, block_auth) in (range.start.get()..).zip(crcs.auth().iter()) {
                    self.set(block, self.hash_of(block_auth));
                }
            }
            RecordOp::Discard { range } => self.discard(*range),
            RecordOp::EpochStart | RecordOp::Resize { .. } | RecordOp::Snapshot(_) => {}
        }
    }

    /// Forgets every version and every pin.
    pub(super) fn clear(&mut self) {
        self.groups.fill(Vec::new());
        self.slots = 0;
        self.memory.set(0);
    }

    /// Marks cached blocks as holes. It evicts nothing, because a discard may cover the whole
    /// volume.
    fn discard(&mut self, range: BlockRange) {
        self.discards = self.discards.wrapping_add(1);
        for number in lines(range) {
            if self.in_slot_of(number).is_some_and(|line| line.number == number) {
                let start = range.start.get().max(number * LINE_BLOCKS);
                let end = range.end().get().min((number + 1) * LINE_BLOCKS);
                (start..end).for_each(|block| self.set(block, HOLE));
            }
        }
    }

    /// Pins the lines that cover `range` and returns their blocks, or `None` if one of their table
    /// entries is already pinned.
    pub(super) fn pin(&mut self, range: BlockRange) -> Option<BlockRange> {
        lines(range).for_each(|number| self.make_room(number));
        if lines(range).any(|number| self.in_slot_of(number).is_some_and(|line| line.pinned)) {
            return None;
        }
        self.set_pinned(range, true);
        let Range { start, end } = lines(range);
        Some(BlockRange::new(BlockNo::new(start * LINE_BLOCKS), (end - start) * LINE_BLOCKS))
    }

    pub(super) fn unpin(&mut self, range: BlockRange) {
        self.set_pinned(range, false);
    }

    fn set_pinned(&mut self, range: BlockRange, pinned: bool) {
        for number in lines(range) {
            let Some(line) = self.claim(number) else { unreachable!("no other line is pinned") };
            line.pinned = pinned;
        }
    }

    fn in_slot_of(&self, number: u64) -> Option<&CacheLine> {
        let group = &self.groups[(number % GROUPS) as usize];
        group.get(slot_of(number, group.len()))
    }

    /// Grows the group of a line until the line evicts no other, or the group may not grow.
    #[cold]
    fn make_room(&mut self, number: u64) {
        let group = &mut self.groups[(number % GROUPS) as usize];
        loop {
            let len = group.len();
            let fits = group
                .get(slot_of(number, len))
                .is_some_and(|line| line.number == number || line.number == VACANT);
            let may_grow = len == 0 || len < GROUP_SLOTS_MAX && !self.memory.is_excessive();
            if fits || !may_grow {
                return;
            }
            let grown = (2 * len).max(GROUP_SLOTS_MIN);
            let old = std::mem::replace(group, vec![CacheLine::new(VACANT); grown]);
            for line in old.into_iter().filter(|line| line.number != VACANT) {
                let slot = slot_of(line.number, grown);
                group[slot] = line;
            }
            self.slots += grown - len;
            self.memory.set(self.slots * size_of::<CacheLine>());
        }
    }

    fn claim(&mut self, number: u64) -> Option<&mut CacheLine> {
        if self.in_slot_of(number).is_none_or(|line| line.number != number) {
            self.make_room(number);
        }
        let group = &mut self.groups[(number % GROUPS) as usize];
        let slot = slot_of(number, group.len());
        let line = &mut group[slot];
        if line.number != number && !line.pinned {
            *line = CacheLine::new(number);
        }
        (line.number == number).then_some(line)
    }
}

/// The entry of a line in a group with `len` entries, which is zero or a power of two.
fn slot_of(number: u64, len: usize) -> usize {
    (number / GROUPS) as usize & len.wrapping_sub(1)
}

fn lines(range: BlockRange) -> Range<u64> {
    range.start.get() / LINE_BLOCKS..range.end().get().div_ceil(LINE_BLOCKS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_replica::MemoryShare;

    #[test]
    fn a_cache_grows_within_its_share_and_keeps_its_pinned_lines() {
        for (share_bytes, expected) in [(32 << 20, 65536..65537), (1 << 20, 2048..8192)] {
            let mut cache = VersionCache::new(HashKey::default());
            cache.memory = MemoryShare::new(share_bytes).claim();
            assert!(cache.pin(BlockRange::new(BlockNo::new(0), 1)).is_some());
            let blocks = || (0..65536_u32).map(|line| (u64::from(line) * LINE_BLOCKS, line + 2));
            blocks().for_each(|(block, hash)| cache.set(block, hash));
            let known = blocks().filter(|(block, hash)| cache.get(*block) == *hash).count();
            assert!(expected.contains(&known) && known == cache.slots, "{known} lines");
            assert_eq!(cache.get(0), 2);
        }
    }
}
