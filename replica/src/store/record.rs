//! The map record, which describes one slot of a volume.

use holdfast_types::{BlockMask, Lsn, SLOT_BLOCKS};

/// The physical number of a 64 KiB slot in a disk's data area. In contrast,
/// [`holdfast_types::SlotNo`] is a logical address within a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PhysSlot(pub u64);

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
    /// The LSN that decides which map owns the physical slot. It is below `lsn` only after a
    /// partial discard of a slot that belongs to a snapshot.
    pub(crate) birth: Lsn,
    /// Bit i: block i holds data. Without the bit the block reads as zeroes.
    pub(crate) mask: BlockMask,
    /// Checksum of each present block, bound to its address
    /// ([`holdfast_types::bound_crc`]); zero for the others.
    pub(crate) crcs: [u32; SLOT_BLOCKS],
}

/// Bytes of an encoded record.
pub(super) const RECORD_BYTES: usize = 88;

impl MapRecord {
    /// The largest difference between `lsn` and `birth` that a record can store.
    pub(crate) const AGE_MAX: u64 = (1 << 48) - 1;

    /// A discarded slot.
    #[must_use]
    pub(crate) fn tombstone(lsn: Lsn) -> Self {
        Self { phys: None, lsn, birth: lsn, mask: 0, crcs: [0; SLOT_BLOCKS] }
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
        assert!(age <= Self::AGE_MAX, "an older slot is copied instead");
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
        })
    }
}
