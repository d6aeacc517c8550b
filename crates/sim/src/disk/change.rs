//! The effect of an operation on a file. It is kept until it is durable, so that a power cut can
//! keep or lose each of its sectors.

use super::image::{Image, PAGE_BYTES, PAGE_SECTORS, PageData, page_of};

/// The byte that discarded pages sometimes read as.
const GARBAGE: u8 = 0xdb;

/// A change of one file.
#[derive(Clone)]
pub(super) struct Change {
    /// The sequence number of its completion. A sync that is submitted later covers the change.
    pub(super) completed_at: u64,
    /// First page.
    pub(super) first: u64,
    /// The change to each page, starting at `first`.
    pub(super) pages: Vec<PageChange>,
    /// A sync that should have covered this change failed, so no later sync makes the change
    /// durable.
    pub(super) sync_failed: bool,
    /// A read saw part of the change while it was in flight, so killing the process cannot undo it.
    pub(super) seen: bool,
}

/// The change to one page.
#[derive(Clone)]
pub(super) enum PageChange {
    /// The page is unchanged, or a later change to it is already durable.
    Nothing,
    /// New content.
    Write(PageData),
    /// The page is deallocated.
    Punch,
    /// The page is discarded and reads as garbage.
    Garble,
    /// The page is allocated.
    Allocate,
}

impl Change {
    pub(super) fn new(first: u64, pages: Vec<PageChange>) -> Self {
        Self { completed_at: u64::MAX, first, pages, sync_failed: false, seen: false }
    }

    /// The page after the last.
    pub(super) fn end(&self) -> u64 {
        self.first + self.pages.len() as u64
    }

    pub(super) fn overlaps(&self, first: u64, end: u64) -> bool {
        self.first < end && first < self.end()
    }

    /// Returns whether the change only allocates space.
    pub(super) fn is_allocation(&self) -> bool {
        self.pages.iter().all(|page| matches!(page, PageChange::Allocate))
    }

    /// Returns the number of sectors that the change spans.
    pub(super) fn sectors(&self) -> u64 {
        (self.pages.len() * PAGE_SECTORS) as u64
    }

    /// Applies to `image` the sectors that `keep` selects, numbered from the start of the change.
    /// Allocation and deallocation affect whole pages.
    pub(super) fn apply(&self, image: &mut Image, mut keep: impl FnMut(u64) -> bool) {
        for (index, page) in self.pages.iter().enumerate() {
            let base = (index * PAGE_SECTORS) as u64;
            let number = self.first + index as u64;
            match page {
                PageChange::Nothing => {}
                PageChange::Write(data) => {
                    let sectors = (0..PAGE_SECTORS)
                        .filter(|sector| keep(base + *sector as u64))
                        .fold(0u8, |mask, sector| mask | 1 << sector);
                    image.set_sectors(number, data, sectors);
                }
                PageChange::Punch if keep(base) => image.punch(number),
                PageChange::Allocate if keep(base) => image.allocate(number),
                PageChange::Garble if keep(base) && image.is_allocated(number) => {
                    image.set_page(number, page_of(&[GARBAGE; PAGE_BYTES]));
                }
                PageChange::Punch | PageChange::Garble | PageChange::Allocate => {}
            }
        }
    }

    /// Applies the whole change to `image`.
    pub(super) fn apply_all(&self, image: &mut Image) {
        self.apply(image, |_| true);
    }

    /// Forgets the pages that `newer`, now durable, has replaced.
    pub(super) fn superseded_by(&mut self, newer: &Change) {
        for number in self.first.max(newer.first)..self.end().min(newer.end()) {
            let replaces = matches!(
                newer.pages[(number - newer.first) as usize],
                PageChange::Write(_) | PageChange::Punch | PageChange::Garble
            );
            if replaces {
                self.pages[(number - self.first) as usize] = PageChange::Nothing;
            }
        }
    }
}
