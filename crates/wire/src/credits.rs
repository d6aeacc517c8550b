//! Credits: the space that a replica promises to an engine, and the cost of a record. Both sides
//! compute costs with this module, so promised space is always available.

use crate::RecordOp;
use holdfast_types::{BLOCK_BYTES, BlockRange, DISCARD_SLOTS_MAX, SLOT_BLOCKS};

/// The charge for each discarded slot. Engines and replicas of all releases must agree on it.
const DISCARDED_SLOT_CHARGE: u64 = 64;

/// Space that a disk can promise without consulting its maps. A write costs its WAL bytes and one
/// slot for each slot that it touches. Slots that are already mapped are refunded when the record
/// is logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Credits {
    /// The number of data slots.
    pub slots: u64,
    /// The payload bytes that the WAL can accept.
    pub wal_bytes: u64,
}

impl Credits {
    /// No space at all.
    pub const NONE: Self = Self { slots: 0, wal_bytes: 0 };

    /// Returns the cost of a record. Its range may come from a peer and be arbitrarily large.
    #[must_use]
    #[inline]
    pub fn of(op: &RecordOp) -> Self {
        match op {
            RecordOp::Write { range, .. } => Self::of_write(*range),
            RecordOp::Discard { range } => Self::of_discard(*range),
            RecordOp::EpochStart | RecordOp::Resize { .. } | RecordOp::Snapshot(_) => Self::NONE,
        }
    }

    /// Returns the cost of a write.
    #[must_use]
    #[inline]
    pub fn of_write(range: BlockRange) -> Self {
        let per = SLOT_BLOCKS as u64;
        Self {
            slots: (range.start.get() % per).saturating_add(range.count).div_ceil(per),
            wal_bytes: range.count.saturating_mul(BLOCK_BYTES as u64),
        }
    }

    /// Returns the cost of a discard.
    #[must_use]
    #[inline]
    pub fn of_discard(range: BlockRange) -> Self {
        let blocks = range.count.min(DISCARD_SLOTS_MAX * SLOT_BLOCKS as u64);
        Self { slots: 0, wal_bytes: Self::discard_wal_bytes(blocks) }
    }

    /// Returns the [`Self::wal_bytes`] that a discard of `blocks` costs: a WAL frame of its own,
    /// and a charge for each slot, which bounds the backlog of apply passes.
    #[must_use]
    pub const fn discard_wal_bytes(blocks: u64) -> u64 {
        BLOCK_BYTES as u64 + DISCARDED_SLOT_CHARGE * blocks.div_ceil(SLOT_BLOCKS as u64)
    }

    /// Returns the saturating sum of both.
    #[must_use]
    #[inline]
    pub fn plus(self, other: Self) -> Self {
        Self {
            slots: self.slots.saturating_add(other.slots),
            wal_bytes: self.wal_bytes.saturating_add(other.wal_bytes),
        }
    }

    /// Returns what remains after `spent`, saturating at zero.
    #[must_use]
    #[inline]
    pub fn less(self, spent: Self) -> Self {
        Self {
            slots: self.slots.saturating_sub(spent.slots),
            wal_bytes: self.wal_bytes.saturating_sub(spent.wal_bytes),
        }
    }
}
