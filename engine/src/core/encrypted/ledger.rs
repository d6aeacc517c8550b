//! Which version of a block is the present one, for the blocks that were used last.
//!
//! A version is kept as a *mark* of 32 bits, by a hash whose factors only this engine knows (multilinear,
//! and so strongly universal): nobody can choose an old version that has the mark of the present one.
//! Marks of neighbours form a *line*. Each line has one place in the table, and takes it from another.

use crate::cipher::VERSION_BYTES;
use holdfast_types::{BlockNo, BlockRange, RECORD_BLOCKS_MAX};
use holdfast_wire::{Record, RecordOp, Stamp};
use std::ops::Range;

const LINE_BLOCKS: u64 = RECORD_BLOCKS_MAX as u64;
/// Places for lines: 17 MiB of memory for 16 GiB of a volume.
const PLACES: u64 = 1 << 16;
/// Places that get their memory together, when the first of them is used.
const GROUP_PLACES: usize = 256;

/// Stands for a version.
pub(super) type Mark = u32;
/// The version is not known.
pub(super) const UNKNOWN: Mark = 0;
/// The block holds no data.
pub(super) const HOLE: Mark = 1;

/// One for each word of a version, and one to add.
type Factors = [u64; VERSION_BYTES / 4 + 1];

#[derive(Clone)]
struct Line {
    number: u64,
    /// A poll is under way: the line stays, so that it has all that is committed meanwhile.
    pinned: bool,
    marks: [Mark; LINE_BLOCKS as usize],
}

impl Line {
    fn new(number: u64) -> Self {
        Self { number, pinned: false, marks: [UNKNOWN; LINE_BLOCKS as usize] }
    }
}

/// A cache of the current version of recently used blocks, for detecting stale copies.
pub(super) struct Ledger {
    factors: Factors,
    groups: Vec<Vec<Line>>,
    /// Discards so far, wrapping. Only they bring a mark back that a block has had before.
    pub(super) discards: u32,
}

impl Ledger {
    pub(super) fn new(factors: Factors) -> Self {
        Self { factors, groups: vec![Vec::new(); PLACES as usize / GROUP_PLACES], discards: 0 }
    }

    pub(super) fn mark_of(&self, stamp: &Stamp) -> Mark {
        if *stamp == Stamp::HOLE {
            return HOLE;
        }
        let words = stamp.0[..VERSION_BYTES].as_chunks().0.iter().zip(&self.factors[1..]);
        let terms = words.map(|(word, by)| by.wrapping_mul(u32::from_le_bytes(*word).into()));
        ((terms.fold(self.factors[0], u64::wrapping_add) >> 32) as Mark).max(HOLE + 1)
    }

    /// One number for many marks; `None` if one of them is not known.
    pub(super) fn sum(&self, mut marks: impl Iterator<Item = Mark>) -> Option<u64> {
        marks.try_fold(self.factors[1], |sum, mark| {
            let mixed = (sum ^ u64::from(mark)).wrapping_mul(self.factors[0] | 1);
            (mark != UNKNOWN).then_some(mixed.rotate_left(32))
        })
    }

    pub(super) fn get(&self, block: u64) -> Mark {
        let number = block / LINE_BLOCKS;
        let line = self.in_place_of(number).filter(|line| line.number == number);
        line.map_or(UNKNOWN, |line| line.marks[(block % LINE_BLOCKS) as usize])
    }

    pub(super) fn marks(&self, range: BlockRange) -> impl Iterator<Item = Mark> {
        (range.start.get()..range.end().get()).map(|block| self.get(block))
    }

    /// Notes a block's version, unless another line is pinned in its place.
    pub(super) fn set(&mut self, block: u64, mark: Mark) {
        if let Some(line) = self.claim(block / LINE_BLOCKS) {
            line.marks[(block % LINE_BLOCKS) as usize] = mark;
        }
    }

    /// A record is committed.
    pub(super) fn note(&mut self, record: &Record) {
        match &record.op {
            RecordOp::Write { range, crcs, .. } => {
                for (block, stamp) in (range.start.get()..).zip(crcs.stamps().iter()) {
                    self.set(block, self.mark_of(stamp));
                }
            }
            RecordOp::Discard { range } => self.discard(*range),
            RecordOp::EpochStart | RecordOp::Resize { .. } => {}
        }
    }

    /// Takes no place from another line: whole volumes are discarded at once.
    fn discard(&mut self, range: BlockRange) {
        self.discards = self.discards.wrapping_add(1);
        for number in lines(range) {
            if self.in_place_of(number).is_some_and(|line| line.number == number) {
                let start = range.start.get().max(number * LINE_BLOCKS);
                let end = range.end().get().min((number + 1) * LINE_BLOCKS);
                (start..end).for_each(|block| self.set(block, HOLE));
            }
        }
    }

    /// Pins the lines of `range` and returns their blocks; `None` if one of the places is pinned already.
    pub(super) fn pin(&mut self, range: BlockRange) -> Option<BlockRange> {
        if lines(range).any(|number| self.in_place_of(number).is_some_and(|line| line.pinned)) {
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

    fn in_place_of(&self, number: u64) -> Option<&Line> {
        let place = (number % PLACES) as usize;
        self.groups[place / GROUP_PLACES].get(place % GROUP_PLACES)
    }

    fn claim(&mut self, number: u64) -> Option<&mut Line> {
        let place = (number % PLACES) as usize;
        let group = &mut self.groups[place / GROUP_PLACES];
        if group.is_empty() {
            *group = vec![Line::new(u64::MAX); GROUP_PLACES];
        }
        let line = &mut group[place % GROUP_PLACES];
        if line.number != number && !line.pinned {
            *line = Line::new(number);
        }
        (line.number == number).then_some(line)
    }
}

fn lines(range: BlockRange) -> Range<u64> {
    range.start.get() / LINE_BLOCKS..range.end().get().div_ceil(LINE_BLOCKS)
}
