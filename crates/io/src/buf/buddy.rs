//! A buddy allocator for the pages of an arena. It handles only page numbers, so it needs no unsafe
//! code.
//!
//! A run of pages is cut from the smallest free block that holds it, and what is left of that block
//! after the run stays free. Freeing decomposes the run into aligned power-of-two blocks and merges
//! each with its free buddies. Free blocks of an order form a doubly linked list through the page
//! table: every step is O(orders), nothing allocates after construction.
//!
//! Single pages are cut one after another from a block that is set aside, so that the most frequent
//! allocation splits nothing.

use std::ops::Range;

/// A free block has at most 2^6 pages, 256 KiB: the payload of one record.
pub(super) const ORDER_MAX: usize = 6;

/// Pages in the longest run that can be allocated.
pub(super) const RUN_PAGES_MAX: u32 = 1 << ORDER_MAX;

const NONE: u32 = u32::MAX;

/// State of a page that does not start a free block.
const NO_BLOCK: u8 = u8::MAX;

#[derive(Clone, Copy)]
struct BuddyPage {
    /// Order of the free block that starts here, or [`NO_BLOCK`].
    order: u8,
    /// Neighbours in the list of its order.
    next: u32,
    prev: u32,
}

pub(super) struct BuddyAllocator {
    pages: Box<[BuddyPage]>,
    /// First free block of each order.
    heads: [u32; ORDER_MAX + 1],
    /// The pages that are in no free block, including `singles`.
    used: u32,
    /// The next pages for allocations of one page.
    singles: Range<u32>,
}

impl BuddyAllocator {
    pub(super) fn new(pages: u32) -> Self {
        let page = BuddyPage { order: NO_BLOCK, next: NONE, prev: NONE };
        let mut buddy = Self {
            pages: vec![page; pages as usize].into_boxed_slice(),
            heads: [NONE; ORDER_MAX + 1],
            used: pages,
            singles: 0..0,
        };
        buddy.free(0, pages);
        buddy
    }

    /// The number of allocated pages.
    pub(super) fn used(&self) -> u32 {
        self.used - self.singles.len() as u32
    }

    /// Allocates a run of `count` ≤ [`RUN_PAGES_MAX`] pages, and returns its first page.
    #[inline]
    pub(super) fn alloc(&mut self, count: u32) -> Option<u32> {
        if count == 1 {
            if self.singles.is_empty() {
                self.singles = self.take_block(1)?;
            }
            return self.singles.next();
        }
        let block = self.take_block(count).or_else(|| {
            let singles = std::mem::take(&mut self.singles);
            self.free(singles.start, singles.len() as u32);
            self.take_block(count)
        })?;
        self.free(block.start + count, block.len() as u32 - count);
        Some(block.start)
    }

    /// Allocates the whole of the smallest free block that has `count` pages.
    fn take_block(&mut self, count: u32) -> Option<Range<u32>> {
        assert!((1..=RUN_PAGES_MAX).contains(&count), "run of {count} pages");
        let wanted = count.next_power_of_two().trailing_zeros() as usize;
        let order = (wanted..=ORDER_MAX).find(|&order| self.heads[order] != NONE)?;
        let first = self.heads[order];
        self.unlink(first);
        self.used += 1 << order;
        Some(first..first + (1 << order))
    }

    /// Frees the run of `count` pages that starts at `first`.
    pub(super) fn free(&mut self, first: u32, count: u32) {
        assert!(count <= self.used, "more pages were freed than are in use");
        self.used -= count;
        if count == 1 {
            return self.free_block(first, 0);
        }
        let (mut at, end) = (first, first + count);
        while at < end {
            let aligned = if at == 0 { ORDER_MAX as u32 } else { at.trailing_zeros() };
            let fits = (end - at).ilog2();
            let order = aligned.min(fits).min(ORDER_MAX as u32);
            self.free_block(at, order as usize);
            at += 1 << order;
        }
    }

    fn free_block(&mut self, mut at: u32, mut order: usize) {
        assert_eq!(self.pages[at as usize].order, NO_BLOCK, "page {at} freed twice");
        while order < ORDER_MAX {
            let buddy = at ^ (1 << order);
            match self.pages.get(buddy as usize) {
                Some(page) if page.order as usize == order => self.unlink(buddy),
                _ => break,
            }
            at = at.min(buddy);
            order += 1;
        }
        let next = self.heads[order];
        self.pages[at as usize] = BuddyPage { order: order as u8, next, prev: NONE };
        if next != NONE {
            self.pages[next as usize].prev = at;
        }
        self.heads[order] = at;
    }

    fn unlink(&mut self, at: u32) {
        let BuddyPage { order, next, prev } = self.pages[at as usize];
        self.pages[at as usize] = BuddyPage { order: NO_BLOCK, next: NONE, prev: NONE };
        match prev {
            NONE => self.heads[order as usize] = next,
            prev => self.pages[prev as usize].next = next,
        }
        if next != NONE {
            self.pages[next as usize].prev = prev;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remainder_of_a_split_block_stays_free() {
        let mut buddy = BuddyAllocator::new(64);
        let run = buddy.alloc(33).unwrap();
        assert_eq!(buddy.used(), 33);
        let rest = buddy.alloc(16).unwrap();
        assert_eq!(rest, run + 48, "the allocation takes the aligned half of the remainder");
        assert!(buddy.alloc(16).is_none());
        assert!(buddy.alloc(15).is_none(), "15 pages are free, but no block holds them");
        assert!(buddy.alloc(8).is_some());
    }

    #[test]
    fn free_blocks_coalesce_even_if_the_arena_size_is_odd() {
        for pages in [1, 63, 64, 65, 200] {
            let mut buddy = BuddyAllocator::new(pages);
            let mut runs = Vec::new();
            while let Some(first) = buddy.alloc(1) {
                runs.push(first);
            }
            runs.sort_unstable();
            assert_eq!(runs, (0..pages).collect::<Vec<_>>());
            // Evens, then odds: every merge happens in the second pass.
            for parity in [0, 1] {
                runs.iter().filter(|p| *p % 2 == parity).for_each(|&p| buddy.free(p, 1));
            }
            assert_eq!(buddy.used(), 0);
            assert_eq!((0..).map_while(|_| buddy.alloc(64)).count() as u32, pages / 64);
        }
    }

    #[test]
    fn pages_that_are_set_aside_also_serve_a_run() {
        let mut buddy = BuddyAllocator::new(64);
        assert_eq!([1, 1, 32].map(|count| buddy.alloc(count)), [0, 1, 32].map(Some));
        assert_eq!(buddy.used(), 34);
    }

    #[test]
    #[should_panic(expected = "freed twice")]
    fn a_double_free_panics() {
        let mut buddy = BuddyAllocator::new(64);
        let (a, _b) = (buddy.alloc(1).unwrap(), buddy.alloc(1).unwrap());
        buddy.free(a, 1);
        buddy.free(a, 1);
    }
}
