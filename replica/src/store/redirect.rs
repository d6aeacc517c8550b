//! The *redirects* of a map record, which locate the blocks that are not in its physical slot.
//!
//! A small write to a slot that a snapshot shares goes to single blocks of the
//! [block pool](super::block_pool), and the rest of the slot stays shared (ADR 0077).
//!
//! ```text
//!   0  mask         2   bit i: block i is redirected
//!   2  entries 7 × 12   physical block 5, birth LSN 7; in the order of the bits
//!  86  reserved     2   zero
//! ```

use super::PhysSlot;
use holdfast_types::{BlockMask, Lsn, SLOT_BLOCKS};

/// The maximum number of redirected blocks per slot. Beyond this, the slot is merged into a new
/// physical slot.
pub(crate) const REDIRECTS_MAX: u32 = 7;
pub(super) const REDIRECTS_BYTES: usize = 88;
const MASK_BYTES: usize = 2;
const ENTRY_BYTES: usize = 12;
const BLOCK_BITS: u32 = 40;

/// The physical number of a 4 KiB block in a disk's data area.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PhysBlock(pub(crate) u64);

impl PhysBlock {
    pub(super) fn slot(self) -> PhysSlot {
        PhysSlot(self.0 / SLOT_BLOCKS as u64)
    }

    /// Returns the block's bit in a mask of its physical slot.
    pub(super) fn bit(self) -> BlockMask {
        1 << (self.0 % SLOT_BLOCKS as u64)
    }
}

/// The location of one redirected block, and the LSN that decides which map owns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Redirect {
    pub(crate) block: PhysBlock,
    pub(crate) birth: Lsn,
}

/// A record's redirects. They stay in their stored form, because most lookups need only the mask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Redirects(pub(super) [u8; REDIRECTS_BYTES]);

impl Redirects {
    pub(crate) const NONE: Self = Self([0; REDIRECTS_BYTES]);
    /// The highest birth LSN that an entry can store.
    pub(super) const BIRTH_MAX: u64 = (1 << (8 * ENTRY_BYTES as u32 - BLOCK_BITS)) - 1;

    /// Returns the blocks of the slot that are redirected.
    pub(crate) fn mask(&self) -> BlockMask {
        BlockMask::from_le_bytes([self.0[0], self.0[1]])
    }

    fn entry_at(&self, i: usize) -> usize {
        MASK_BYTES + (self.mask() & ((1 << i) - 1)).count_ones() as usize * ENTRY_BYTES
    }

    /// Returns the redirect of the slot's block `i`, if it has one.
    pub(crate) fn get(&self, i: usize) -> Option<Redirect> {
        let at = (self.mask() & 1 << i != 0).then(|| self.entry_at(i))?;
        let mut entry = [0; 16];
        entry[..ENTRY_BYTES].copy_from_slice(self.0.get(at..at + ENTRY_BYTES)?);
        let entry = u128::from_le_bytes(entry);
        Some(Redirect {
            block: PhysBlock(entry as u64 & ((1 << BLOCK_BITS) - 1)),
            birth: Lsn::new((entry >> BLOCK_BITS) as u64),
        })
    }

    /// Iterates over the redirects, each with the number of its block in the slot.
    pub(crate) fn entries(self) -> impl Iterator<Item = (usize, Redirect)> {
        let end = (BlockMask::BITS - self.mask().leading_zeros()) as usize;
        (0..end).filter_map(move |i| Some((i, self.get(i)?)))
    }

    /// # Panics
    /// If block `i` is redirected already, or [`REDIRECTS_MAX`] others are.
    pub(crate) fn insert(&mut self, i: usize, Redirect { block, birth }: Redirect) {
        let (mask, at) = (self.mask(), self.entry_at(i));
        assert!(mask & 1 << i == 0 && mask.count_ones() < REDIRECTS_MAX, "{i} in {mask:#x}");
        assert!(block.0 >> BLOCK_BITS == 0 && birth.get() <= Self::BIRTH_MAX, "{block:?}, {birth}");
        let entry = u128::from(birth.get()) << BLOCK_BITS | u128::from(block.0);
        self.0.copy_within(at..REDIRECTS_BYTES - ENTRY_BYTES, at + ENTRY_BYTES);
        self.0[at..at + ENTRY_BYTES].copy_from_slice(&entry.to_le_bytes()[..ENTRY_BYTES]);
        self.0[..MASK_BYTES].copy_from_slice(&(mask | 1 << i).to_le_bytes());
    }

    /// Returns the redirects of the blocks in `kept`.
    pub(crate) fn of(self, kept: BlockMask) -> Self {
        if self.mask() & !kept == 0 {
            return self;
        }
        let mut rest = Self::NONE;
        self.entries().filter(|(i, _)| kept & 1 << i != 0).for_each(|(i, it)| rest.insert(i, it));
        rest
    }
}
