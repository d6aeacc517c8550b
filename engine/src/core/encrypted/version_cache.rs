//! A cache of the current version of recently used blocks.
//!
//! A version is stored as a 32-bit hash. The hash is multilinear, and so strongly universal, and
//! only this engine knows its factors. An attacker therefore cannot choose an old version with the
//! same hash as the current one. The hashes of adjacent blocks form a cache *line*. The cache is
//! direct-mapped: each line has one table entry, and evicts the line that is there.

use crate::cipher::VERSION_BYTES;
use holdfast_types::{BlockNo, BlockRange, RECORD_BLOCKS_MAX};
use holdfast_wire::{BlockAuth, Record, RecordOp};
use std::ops::Range;

const LINE_BLOCKS: u64 = RECORD_BLOCKS_MAX as u64;
/// The number of table entries. They use 17 MiB of memory and cover 16 GiB of a volume.
const CACHE_SLOTS: u64 = 1 << 16;
/// The number of entries that are allocated together, when the first of them is used.
const GROUP_SLOTS: usize = 256;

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
    /// A wrapping count of discards. Only a discard can restore a hash that a block had before.
    pub(super) discards: u32,
}

impl VersionCache {
    pub(super) fn new(factors: HashKey) -> Self {
        Self { factors, groups: vec![Vec::new(); CACHE_SLOTS as usize / GROUP_SLOTS], discards: 0 }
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
        let slot = (number % CACHE_SLOTS) as usize;
        self.groups[slot / GROUP_SLOTS].get(slot % GROUP_SLOTS)
    }

    fn claim(&mut self, number: u64) -> Option<&mut CacheLine> {
        let slot = (number % CACHE_SLOTS) as usize;
        let group = &mut self.groups[slot / GROUP_SLOTS];
        if group.is_empty() {
            *group = vec![CacheLine::new(u64::MAX); GROUP_SLOTS];
        }
        let line = &mut group[slot % GROUP_SLOTS];
        if line.number != number && !line.pinned {
            *line = CacheLine::new(number);
        }
        (line.number == number).then_some(line)
    }
}

fn lines(range: BlockRange) -> Range<u64> {
    range.start.get() / LINE_BLOCKS..range.end().get().div_ceil(LINE_BLOCKS)
}
