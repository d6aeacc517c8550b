//! Splits a request's block range into log records.
//!
//! A write is split at multiples of 256 KiB of the volume offset. Each part is split again into
//! leading blocks, whole slots and trailing blocks, because a replica writes a record of whole
//! slots directly to its final location instead of through the WAL.
//!
//! Every split is at a slot boundary, which keeps each atomic unit in one record (I21).

use holdfast_types::{
    BlockNo, BlockRange, RECORD_BLOCKS_MAX, SLOT_BLOCKS,
    mutant::{Mutant, active},
};

const SLOT: u64 = SLOT_BLOCKS as u64;
const PIECE: u64 = RECORD_BLOCKS_MAX as u64;

/// Returns the range of the first record of a write to `next .. end`.
pub(super) fn write(next: BlockNo, end: BlockNo) -> BlockRange {
    let (next, end) = (next.get(), end.get());
    assert!(next < end, "the range to split is empty");
    let piece_end = ((next / PIECE + 1) * PIECE).min(end);
    let slots_start = next.next_multiple_of(SLOT);
    let slots_end = piece_end / SLOT * SLOT;
    let split_at = if active(Mutant::PageLoggedInParts) && end - next < SLOT {
        next + 1
    } else if active(Mutant::RecordEndsInsideSlot) && next < slots_start {
        piece_end.min(slots_start + 1)
    } else if slots_start >= slots_end {
        piece_end
    } else if next < slots_start {
        slots_start
    } else {
        slots_end
    };
    BlockRange::new(BlockNo::new(next), split_at - next)
}

/// Returns the furthest record boundary in `next .. end` that is at most `blocks` from `next`.
pub(super) fn within(next: BlockNo, end: BlockNo, blocks: u64) -> BlockNo {
    assert!(blocks >= PIECE, "the limit is smaller than one record");
    let furthest = next.get() + blocks;
    BlockNo::new(if furthest < end.get() { furthest / PIECE * PIECE } else { end.get() })
}

/// Returns the range of the first record of a discard of `next .. end`, which spans at most `slots`
/// slots.
pub(super) fn discard(next: BlockNo, end: BlockNo, slots: u64) -> BlockRange {
    let (next, end) = (next.get(), end.get());
    assert!(next < end, "the range to split is empty");
    let split_at = ((next / SLOT + slots) * SLOT).min(end);
    BlockRange::new(BlockNo::new(next), split_at - next)
}

/// Returns the slot's part of a write of zeroes to `next .. end`. If it has a partial block, all of
/// that part is logged as data, because a discard beside that block would be a second record.
pub(super) fn zeroed_slot(next: BlockNo, end: BlockNo) -> BlockRange {
    let blocks = zeroed_unit();
    BlockRange::new(next, (blocks - next.get() % blocks).min(end.get() - next.get()))
}

/// Returns the first block of the last slot of a write of zeroes that ends at `end`.
pub(super) fn last_zeroed_slot(end: BlockNo) -> BlockNo {
    BlockNo::new((end.get() - 1) / zeroed_unit() * zeroed_unit())
}

fn zeroed_unit() -> u64 {
    if active(Mutant::ZeroedEdgeLoggedApart) { 1 } else { SLOT }
}

/// Locates `block` in the buffers of a write that begins at `start`. The buffers are split at
/// multiples of 256 KiB of the volume offset. Returns the buffer index and the byte offset in it.
pub(super) fn locate_block(start: BlockNo, block: BlockNo) -> (usize, usize) {
    let (start, block) = (start.get(), block.get());
    let piece = block / PIECE - start / PIECE;
    let piece_start = (block / PIECE * PIECE).max(start);
    (piece as usize, BlockRange::new(BlockNo::new(0), block - piece_start).bytes() as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(start: u64, end: u64, split_at: fn(BlockNo, BlockNo) -> BlockRange) -> Vec<(u64, u64)> {
        let mut out = Vec::new();
        let mut next = start;
        while next < end {
            let range = split_at(BlockNo::new(next), BlockNo::new(end));
            assert_eq!(range.start.get(), next);
            out.push((next, range.count));
            next = range.end().get();
        }
        out
    }

    #[test]
    fn writes_are_split_into_head_slots_and_tail() {
        assert_eq!(all(3, 4, write), [(3, 1)]);
        assert_eq!(all(0, 16, write), [(0, 16)]);
        assert_eq!(all(1, 31, write), [(1, 30)], "no whole slot");
        assert_eq!(all(1, 33, write), [(1, 15), (16, 16), (32, 1)]);
        assert_eq!(all(0, 130, write), [(0, 64), (64, 64), (128, 2)]);
        assert_eq!(all(60, 80, write), [(60, 4), (64, 16)]);
        assert_eq!(all(20, 70, write), [(20, 12), (32, 32), (64, 6)]);
    }

    #[test]
    fn every_piece_of_a_write_respects_the_limits() {
        for start in 0..70 {
            for end in start + 1..start + 140 {
                let mut whole_slots = 0;
                for (at, count) in all(start, end, write) {
                    assert!(count <= PIECE && at / PIECE == (at + count - 1) / PIECE);
                    assert!(at == start || at % SLOT == 0, "{start}..{end} is split inside a slot");
                    if BlockRange::new(BlockNo::new(at), count).is_slot_aligned() {
                        whole_slots += count / SLOT;
                    }
                }
                let possible = (end / SLOT).saturating_sub(start.div_ceil(SLOT));
                assert_eq!(whole_slots, possible, "{start}..{end}");
            }
        }
    }

    #[test]
    fn within_returns_a_record_boundary() {
        for start in 0..70 {
            for end in start + 1..start + 300 {
                let until = within(BlockNo::new(start), BlockNo::new(end), 128).get();
                assert!(until > start && until <= end && until - start <= 128);
                assert!(until == end || all(start, end, write).iter().any(|(at, _)| *at == until));
            }
        }
    }

    #[test]
    fn discards_are_split_at_slot_boundaries() {
        use holdfast_types::DISCARD_SLOTS_MAX;
        let discard = |next, end| discard(next, end, DISCARD_SLOTS_MAX);
        let limit = DISCARD_SLOTS_MAX * SLOT;
        assert_eq!(all(5, 9, discard), [(5, 4)]);
        assert_eq!(all(5, 2 * limit, discard), [(5, limit - 5), (limit, limit)]);
        for (at, count) in all(7, 3 * limit + 1, discard) {
            let slots = BlockRange::new(BlockNo::new(at), count).slots().count() as u64;
            assert!(slots <= DISCARD_SLOTS_MAX);
        }
    }

    #[test]
    fn blocks_are_found_in_their_buffers() {
        assert_eq!(locate_block(BlockNo::new(60), BlockNo::new(61)), (0, 4096));
        assert_eq!(locate_block(BlockNo::new(60), BlockNo::new(64)), (1, 0));
        assert_eq!(locate_block(BlockNo::new(60), BlockNo::new(130)), (2, 8192));
    }
}
