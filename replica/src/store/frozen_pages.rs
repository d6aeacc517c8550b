//! The stored set of pages that frozen maps name.
//!
//! Opening a disk finds the used pages of heads by reading their interior pages. This set accounts
//! for all others, so that no frozen map has to be read. It also tells a head which of its pages it
//! must not free.

use super::{
    codec::u16_at,
    page::{BODY_BYTES, HEADER_BYTES, SLOT_PAGES, TreeKind},
    tree::PageTree,
};
use holdfast_types::IdMap;

/// The number of physical slots that one leaf describes, with 16 bits each.
const SLOTS_PER_LEAF: u64 = (BODY_BYTES / 2) as u64;

/// A set of page numbers.
pub(super) struct FrozenPages {
    /// The nonzero page mask of each metadata slot.
    masks: IdMap<u64, u16>,
    /// The on-disk tree that stores the masks.
    pub(super) tree: PageTree,
}

impl FrozenPages {
    pub(super) fn new() -> Self {
        Self { masks: IdMap::default(), tree: PageTree::new(TreeKind::FrozenPages, [0; 16]) }
    }

    pub(super) fn contains(&self, page: u64) -> bool {
        self.masks.get(&(page / SLOT_PAGES)).is_some_and(|mask| mask & bit_of(page) != 0)
    }

    pub(super) fn insert(&mut self, page: u64) {
        let mask = self.masks.entry(page / SLOT_PAGES).or_default();
        if *mask & bit_of(page) == 0 {
            *mask |= bit_of(page);
            self.tree.touch(page / SLOT_PAGES / SLOTS_PER_LEAF);
        }
    }

    /// # Panics
    /// If the page is not in the set.
    pub(super) fn remove(&mut self, page: u64) {
        let slot = page / SLOT_PAGES;
        let mask = self.masks.entry(slot).or_default();
        assert_ne!(*mask & bit_of(page), 0, "page {page} is not frozen");
        *mask &= !bit_of(page);
        if *mask == 0 {
            self.masks.remove(&slot);
        }
        self.tree.touch(slot / SLOTS_PER_LEAF);
    }

    /// Iterates over the pages in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        self.masks.iter().flat_map(|(slot, mask)| {
            (slot * SLOT_PAGES..(slot + 1) * SLOT_PAGES)
                .filter(move |page| mask & bit_of(*page) != 0)
        })
    }

    /// Writes the body of a leaf. Returns `false` if it is empty and needs no page.
    pub(super) fn encode(&self, leaf: u64, page: &mut [u8]) -> bool {
        let mut any = false;
        for (slot, into) in (leaf * SLOTS_PER_LEAF..).zip(page[HEADER_BYTES..].chunks_exact_mut(2))
        {
            let mask = self.masks.get(&slot).copied().unwrap_or(0);
            into.copy_from_slice(&mask.to_le_bytes());
            any |= mask != 0;
        }
        any
    }

    /// Loads a leaf. Returns `false` if it lies beyond the disk's `slots`.
    pub(super) fn decode(&mut self, leaf: u64, page: &[u8], slots: u64) -> bool {
        if leaf > slots / SLOTS_PER_LEAF {
            return false;
        }
        let masks = page[HEADER_BYTES..].chunks_exact(2).map(|bytes| u16_at(bytes, 0));
        self.masks.extend((leaf * SLOTS_PER_LEAF..).zip(masks).filter(|(_, mask)| *mask != 0));
        true
    }
}

fn bit_of(page: u64) -> u16 {
    1 << (page % SLOT_PAGES)
}
