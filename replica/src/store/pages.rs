//! The allocator for metadata pages. It tracks the slots that are divided into pages, and which of
//! those pages are free.

use super::page::SLOT_PAGES;
use std::collections::{BTreeMap, BTreeSet};

const ALL_FREE: u16 = u16::MAX;

/// The metadata pages of a disk.
#[derive(Default)]
pub(super) struct PagePool {
    /// The bitmap of free pages in each metadata slot.
    slots: BTreeMap<u64, u16>,
    /// Meta slots with a free page.
    open: BTreeSet<u64>,
    /// Meta slots with nothing but free pages.
    empty: BTreeSet<u64>,
    free: u64,
    /// The slots that the running checkpoint fills before any other, last first.
    preferred: Vec<u64>,
}

impl PagePool {
    /// Returns the number of free pages.
    pub(super) fn free(&self) -> u64 {
        self.free
    }

    /// Returns the number of free pages in the slots below `slot`.
    pub(super) fn free_below(&self, slot: u64) -> u64 {
        self.open.range(..slot).map(|it| u64::from(self.slots[it].count_ones())).sum()
    }

    /// Pages in use.
    pub(super) fn used(&self) -> u64 {
        self.slots.len() as u64 * SLOT_PAGES - self.free
    }

    /// Adds the pages of a slot that was just allocated for metadata.
    pub(super) fn add_slot(&mut self, slot: u64) {
        let old = self.slots.insert(slot, ALL_FREE);
        assert!(old.is_none(), "slot {slot} already holds metadata");
        self.open.insert(slot);
        self.empty.insert(slot);
        self.free += SLOT_PAGES;
    }

    /// Returns the number of free pages in empty slots.
    pub(super) fn free_in_empty_slots(&self) -> u64 {
        self.empty.len() as u64 * SLOT_PAGES
    }

    /// Sets whether [`Self::take`] starts with the emptiest slots, whose pages need the fewest writes.
    pub(super) fn prefer_runs(&mut self, prefers: bool) {
        self.preferred.clear();
        if prefers {
            self.preferred.extend(&self.open);
            self.preferred.sort_unstable_by_key(|slot| (self.slots[slot].count_ones(), !slot));
        }
    }

    /// Allocates a page of the preferred slots, or else the lowest free one. That packs metadata into
    /// low slots, so that others become empty.
    pub(super) fn take(&mut self) -> Option<u64> {
        while self.preferred.pop_if(|slot| !self.open.contains(slot)).is_some() {}
        let slot = *self.preferred.last().or(self.open.first())?;
        let Some(mask) = self.slots.get(&slot) else { unreachable!("open slots exist") };
        let page = slot * SLOT_PAGES + u64::from(mask.trailing_zeros());
        let taken = self.claim(page);
        assert!(taken, "an open slot has a free page");
        Some(page)
    }

    /// Allocates a specific page. Returns `false` if it does not exist or is in use.
    pub(super) fn claim(&mut self, page: u64) -> bool {
        let (slot, bit) = (page / SLOT_PAGES, 1u16 << (page % SLOT_PAGES));
        let Some(mask) = self.slots.get_mut(&slot) else { return false };
        if *mask & bit == 0 {
            return false;
        }
        *mask &= !bit;
        self.free -= 1;
        self.empty.remove(&slot);
        if *mask == 0 {
            self.open.remove(&slot);
        }
        true
    }

    /// Frees a page.
    pub(super) fn release(&mut self, page: u64) {
        let (slot, bit) = (page / SLOT_PAGES, 1u16 << (page % SLOT_PAGES));
        let Some(mask) = self.slots.get_mut(&slot) else {
            unreachable!("page {page} is not metadata")
        };
        assert_eq!(*mask & bit, 0, "page {page} is already free");
        *mask |= bit;
        self.free += 1;
        self.open.insert(slot);
        if *mask == ALL_FREE {
            self.empty.insert(slot);
        }
    }

    pub(super) fn is_empty_slot(&self, slot: u64) -> bool {
        self.empty.contains(&slot)
    }

    /// Stops using an empty slot for metadata.
    pub(super) fn remove_slot(&mut self, slot: u64) {
        assert!(self.empty.remove(&slot), "slot {slot} still has pages");
        self.open.remove(&slot);
        self.slots.remove(&slot);
        self.free -= SLOT_PAGES;
    }

    /// The highest empty slot, if more than `keep` pages stay free without it.
    pub(super) fn surplus(&self, keep: u64) -> Option<u64> {
        (self.free >= keep + SLOT_PAGES).then(|| self.empty.last().copied()).flatten()
    }
}
