//! The map record, which describes one slot of a volume.

use super::{PhysBlock, REDIRECTS_MAX, Redirects};
use holdfast_types::{BlockMask, Lsn, SLOT_BLOCKS};

/// The physical number of a 64 KiB slot in a disk's data area. In contrast,
/// [`holdfast_types::SlotNo`] is a logical address within a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PhysSlot(pub u64);

impl PhysSlot {
    pub(crate) fn block(self, i: usize) -> PhysBlock {
        PhysBlock(self.0.wrapping_mul(SLOT_BLOCKS as u64) | i as u64)
    }
}

/// A unit of space that a map record names. Each has one owner, and is freed as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Allocation {
    Slot(PhysSlot),
    Block(PhysBlock),
}

impl Allocation {
    pub(super) fn blocks(&self) -> i64 {
        match self {
            Self::Slot(_) => SLOT_BLOCKS as i64,
            Self::Block(_) => 1,
        }
    }
}

/// The map's entry for one slot of a volume.
///
/// A slot without a record was never written. A record without a physical slot is a *tombstone* for
/// a slot that was written and then discarded. It keeps the LSN so that an incremental rebuild
/// transfers the discard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MapRecord {
    /// The physical slot, or `None` in a tombstone.
    pub(crate) phys: Option<PhysSlot>,
    /// The newest record that changed the slot; never zero.
    pub(crate) lsn: Lsn,
    /// The LSN that decides which map owns the physical slot. No block in that slot is newer. It
    /// is below `lsn` only after a change to a slot that a snapshot shares.
    pub(crate) birth: Lsn,
    /// Bit i: block i holds data. Without the bit the block reads as zeroes.
    pub(crate) mask: BlockMask,
    /// Checksum of each present block, bound to its address
    /// ([`holdfast_types::bound_crc`]); zero for the others.
    pub(crate) crcs: [u32; SLOT_BLOCKS],
    /// The present blocks that are not in `phys`.
    pub(crate) redirects: Redirects,
}

/// Bytes of an encoded record.
pub(super) const RECORD_BYTES: usize = 88;

impl MapRecord {
    /// The largest difference between `lsn` and `birth` that a record can store.
    pub(crate) const AGE_MAX: u64 = (1 << 48) - 1;

    /// A discarded slot.
    #[must_use]
    pub(crate) fn tombstone(lsn: Lsn) -> Self {
        Self {
            phys: None,
            lsn,
            birth: lsn,
            mask: 0,
            crcs: [0; SLOT_BLOCKS],
            redirects: Redirects::NONE,
        }
    }

    /// Returns the location of block `i`, or `None` if it reads as zeroes.
    pub(crate) fn block(&self, i: usize) -> Option<PhysBlock> {
        let phys = self.phys.filter(|_| self.mask & 1 << i != 0)?;
        Some(self.redirects.get(i).map_or_else(|| phys.block(i), |redirect| redirect.block))
    }

    /// Whether an update at `lsn` can leave the physical slot unwritten, by keeping the blocks in
    /// `kept` and redirecting the blocks in `written`.
    pub(crate) fn fits_redirects(&self, lsn: Lsn, kept: BlockMask, written: BlockMask) -> bool {
        self.phys.is_some()
            && (self.redirects.mask() & kept | written).count_ones() <= REDIRECTS_MAX
            && lsn.get().saturating_sub(self.birth.get()) <= Self::AGE_MAX
            && lsn.get() <= Redirects::BIRTH_MAX
    }

    /// Whether the redirects are consistent with the other fields.
    pub(super) fn is_sound(&self) -> bool {
        let (present, redirected) = (self.phys.map_or(0, |_| self.mask), self.redirects.mask());
        redirected & !present == 0 && redirected.count_ones() <= REDIRECTS_MAX
    }

    /// Iterates over the space that the record names, with the birth LSN of each unit.
    pub(super) fn allocations(self) -> impl Iterator<Item = (Allocation, Lsn)> {
        let blocks =
            self.redirects.entries().map(|(_, it)| (Allocation::Block(it.block), it.birth));
        self.phys.map(|phys| (Allocation::Slot(phys), self.birth)).into_iter().chain(blocks)
    }

    pub(super) fn encode(&self, into: &mut [u8]) {
        // The slot number is stored plus one, so that zero means no physical slot.
        let phys = self.phys.map_or(0, |slot| slot.0 + 1);
        into[..8].copy_from_slice(&phys.to_le_bytes());
        into[8..16].copy_from_slice(&self.lsn.get().to_le_bytes());
        for (at, crc) in into[16..80].chunks_exact_mut(4).zip(self.crcs) {
            at.copy_from_slice(&crc.to_le_bytes());
        }
        into[80..82].copy_from_slice(&self.mask.to_le_bytes());
        let age = self.lsn.get() - self.birth.get();
        assert!(age <= Self::AGE_MAX, "the slot's age exceeds what a map record can encode");
        into[82..RECORD_BYTES].copy_from_slice(&age.to_le_bytes()[..6]);
    }

    pub(super) fn decode(from: &[u8]) -> Option<Self> {
        let lsn = super::codec::u64_at(from, 8);
        if lsn == 0 {
            return None;
        }
        let mut crcs = [0; SLOT_BLOCKS];
        for (i, crc) in crcs.iter_mut().enumerate() {
            *crc = super::codec::u32_at(from, 16 + 4 * i);
        }
        Some(Self {
            phys: super::codec::u64_at(from, 0).checked_sub(1).map(PhysSlot),
            lsn: Lsn::new(lsn),
            mask: super::codec::u16_at(from, 80),
            birth: Lsn::new(lsn.saturating_sub(super::codec::u64_at(from, 80) >> 16)),
            crcs,
            redirects: Redirects::NONE,
        })
    }
}
