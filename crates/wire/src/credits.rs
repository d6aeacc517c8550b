//! Space that a replica promises an engine, and what a record takes of it. Both sides count
//! by the same rules, so that what was promised is there.

use crate::RecordOp;
use holdfast_types::{BLOCK_BYTES, BlockRange, DISCARD_SLOTS_MAX, SLOT_BLOCKS};

/// Memory that an index node with its hash entry takes, rounded up.
const NODE_BYTES: u64 = 64;

/// Space that the disk can promise without looking further. A write costs a
/// slot for each slot that it touches, and its WAL bytes; what turns out to be
/// mapped already is given back when the record is logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Credits {
    /// The number of data slots.
    pub slots: u64,
    /// Payload bytes that the WAL takes now.
    pub wal_bytes: u64,
}

impl Credits {
    /// No space at all.
    pub const NONE: Self = Self { slots: 0, wal_bytes: 0 };

    /// What a record takes. Its range may be a peer's, and beyond all limits.
    #[must_use]
    pub fn of(op: &RecordOp) -> Self {
        match op {
            RecordOp::Write { range, .. } => Self::of_write(*range),
            RecordOp::Discard { range } => Self::of_discard(*range),
            RecordOp::EpochStart | RecordOp::Resize { .. } => Self::NONE,
        }
    }

    /// What a write takes.
    #[must_use]
    pub fn of_write(range: BlockRange) -> Self {
        let per = SLOT_BLOCKS as u64;
        Self {
            slots: (range.start.get() % per).saturating_add(range.count).div_ceil(per),
            wal_bytes: range.count.saturating_mul(BLOCK_BYTES as u64),
        }
    }

    /// What a discard takes.
    #[must_use]
    pub fn of_discard(range: BlockRange) -> Self {
        let blocks = range.count.min(DISCARD_SLOTS_MAX * SLOT_BLOCKS as u64);
        Self { slots: 0, wal_bytes: Self::discard_wal_bytes(blocks) }
    }

    /// What a discard of `blocks` takes of [`Self::wal_bytes`]: a frame of its own
    /// in the log, and the memory that indexes each slot until it is applied.
    #[must_use]
    pub const fn discard_wal_bytes(blocks: u64) -> u64 {
        BLOCK_BYTES as u64 + NODE_BYTES * blocks.div_ceil(SLOT_BLOCKS as u64)
    }

    /// Both together.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            slots: self.slots.saturating_add(other.slots),
            wal_bytes: self.wal_bytes.saturating_add(other.wal_bytes),
        }
    }

    /// What is left when `spent` is gone.
    #[must_use]
    pub fn less(self, spent: Self) -> Self {
        Self {
            slots: self.slots.saturating_sub(spent.slots),
            wal_bytes: self.wal_bytes.saturating_sub(spent.wal_bytes),
        }
    }
}
