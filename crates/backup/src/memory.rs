//! Sizes the buffers of one backup or restore by the memory that its host allows (ADR 0099).

use crate::blocks::PIECE_SLOTS;

/// With smaller packs, a leaf would refer to so many that each backup uploads its chunks again.
const PACK_BYTES_MIN: usize = 8 << 20;

/// The memory for the data of one transfer.
#[derive(Clone, Copy, Debug)]
pub struct TransferMemory {
    /// The size in multiples of [`Self::BYTES_MIN`], from 1 to 8.
    eighths: usize,
}

impl TransferMemory {
    /// A transfer cannot work with less.
    pub const BYTES_MIN: u64 = 32 << 20;
    /// All that a transfer can use.
    pub const AMPLE: Self = Self { eighths: 8 };

    /// The largest buffers that fit into `bytes`, or else the smallest.
    #[must_use]
    pub fn within(bytes: u64) -> Self {
        Self { eighths: (bytes / Self::BYTES_MIN).clamp(1, 8) as usize }
    }

    /// The size of all buffers.
    #[must_use]
    pub fn bytes(self) -> u64 {
        self.eighths as u64 * Self::BYTES_MIN
    }

    /// A pack is uploaded at this size. The largest makes 32 requests for each GiB.
    pub(crate) fn pack_bytes(self) -> usize {
        (self.eighths * (5 << 20)).clamp(PACK_BYTES_MIN, 32 << 20)
    }

    /// The number of packs that are uploaded concurrently. One more is queued, and one is filled.
    pub(crate) fn uploads(self) -> usize {
        self.eighths.min(3)
    }

    /// The number of pieces, of up to 4 MiB each, that are read and sealed concurrently.
    pub(crate) fn sealed_pieces(self) -> usize {
        (self.eighths * 3 / 4).max(1)
    }

    /// The number of slots that are downloaded as one *unit*. The largest equals the largest pack.
    pub(crate) fn unit_slots(self) -> usize {
        self.eighths * PIECE_SLOTS as usize
    }

    /// The memory for reading ahead, which all log objects share.
    pub(crate) fn read_ahead_bytes(self) -> u64 {
        self.bytes() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SLOT, image::UNITS_MAX};

    #[test]
    fn the_buffers_of_a_transfer_fit_its_memory() {
        for memory in (1..=8).map(|eighths| TransferMemory { eighths }) {
            let packs = ((memory.uploads() + 2) * memory.pack_bytes()) as u64;
            let pieces = 2 * memory.sealed_pieces() as u64 * PIECE_SLOTS * SLOT;
            assert!(packs + pieces <= memory.bytes(), "{memory:?}");
            let units = ((UNITS_MAX + 1) * memory.unit_slots()) as u64 * SLOT;
            assert!(units + memory.read_ahead_bytes() <= memory.bytes(), "{memory:?}");
        }
    }
}
