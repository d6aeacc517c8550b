//! The location of a slot's blocks in the WAL, and the requests that read them back.

use crate::disk_store::read::find::bits;
use holdfast_io::Buf;
use holdfast_types::{BLOCK_BYTES, BlockMask, SLOT_BLOCKS};
use smallvec::SmallVec;
use std::ops::Range;

/// Maximum size of one read, which is the largest buffer that the pool serves from its arena.
pub(super) const READ_BLOCKS_MAX: usize = 64;
/// A read continues across this many unwanted blocks. A further request costs about as much.
const GAP_BLOCKS_MAX: usize = 8;

pub(super) type LogRuns = SmallVec<LogRun, SLOT_BLOCKS>;

/// Blocks that are adjacent both in their slot and in the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogRun {
    /// Byte offset in the log's file.
    pub(super) offset: u64,
    first: u8,
    count: u8,
}

impl LogRun {
    /// Returns the runs that hold the blocks in `logged`, in log order, given each block's offset.
    pub(super) fn find(logged: BlockMask, offsets: &[u64; SLOT_BLOCKS]) -> LogRuns {
        let mut runs = LogRuns::new();
        for i in bits(logged) {
            match runs.last_mut() {
                Some(last) if last.blocks().end == i && last.end() == offsets[i] => last.count += 1,
                _ => runs.push(Self { offset: offsets[i], first: i as u8, count: 1 }),
            }
        }
        runs.sort_unstable_by_key(|run| run.offset);
        runs
    }

    /// Returns the numbers of the blocks in their slot.
    pub(super) fn blocks(self) -> Range<usize> {
        usize::from(self.first)..usize::from(self.first + self.count)
    }

    /// Returns the offset in the log's file at which the run ends.
    pub(super) fn end(self) -> u64 {
        self.offset + u64::from(self.count) * BLOCK_BYTES as u64
    }

    /// Whether the request that reads from `first` to `last` should read this later run too.
    pub(super) fn joins(self, first: Self, last: Self) -> bool {
        let bytes = |blocks: usize| (blocks * BLOCK_BYTES) as u64;
        self.offset <= last.end() + bytes(GAP_BLOCKS_MAX)
            && self.end() <= first.offset + bytes(READ_BLOCKS_MAX)
    }

    /// Returns the run's part of `read`, which starts at the offset `start`.
    pub(super) fn within(self, read: &Buf, start: u64) -> Buf {
        read.slice((self.offset - start) as usize..(self.end() - start) as usize)
    }
}

/// Returns the runs that the request which begins with `runs[first]` reads.
pub(super) fn request(runs: &[LogRun], first: usize) -> &[LogRun] {
    let joined = runs[first..].windows(2).take_while(|pair| pair[1].joins(runs[first], pair[0]));
    &runs[first..=first + joined.count()]
}

/// Iterates over the requests that read `runs`, each with the index of its first run.
pub(super) fn requests(runs: &[LogRun]) -> impl Iterator<Item = (usize, Range<u64>)> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let (first, start) = (next, runs.get(next)?.offset);
        next += request(runs, first).len();
        Some((first, start..runs[next - 1].end()))
    })
}
