//! Interior pages in memory. A clone has the interior pages of its origin, about 12 MB for each TiB,
//! so all clones keep one copy of those that they have not changed.

use super::{page::PageRef, tree::FANOUT};
use holdfast_types::IdMap;
use std::sync::{Arc, Weak};

#[derive(Clone, PartialEq, Eq)]
pub(super) struct InteriorPage {
    /// The array is boxed, so that a weak reference to a dropped page does not keep it allocated.
    pub(super) children: Box<[PageRef; FANOUT as usize]>,
}

impl Default for InteriorPage {
    fn default() -> Self {
        Self { children: Box::new([PageRef::NONE; FANOUT as usize]) }
    }
}

/// Finds the interior pages that are in memory by their location on the disk.
#[derive(Default)]
pub(super) struct SharedPages {
    by_location: IdMap<u64, Weak<InteriorPage>>,
    /// The length at which the entries of dropped pages are removed.
    sweep_at: usize,
}

impl SharedPages {
    /// Replaces `page` with an equal one in memory, or else offers it to later callers. The contents
    /// are compared, because a location can have been reused.
    pub(super) fn share(&mut self, location: u64, page: &mut Arc<InteriorPage>) {
        let known = self.by_location.entry(location).or_default();
        match known.upgrade().filter(|it| it == page) {
            Some(equal) => *page = equal,
            None => *known = Arc::downgrade(page),
        }
        if self.by_location.len() > self.sweep_at {
            self.by_location.retain(|_, it| it.strong_count() > 0);
            self.sweep_at = 2 * self.by_location.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_pages_are_shared_and_a_change_stays_private() {
        let mut shared = SharedPages::default();
        let [mut first, mut second, mut other] = [1, 1, 2].map(|crc| {
            let mut page = InteriorPage::default();
            page.children[0].crc = crc;
            let mut page = Arc::new(page);
            shared.share(7, &mut page);
            page
        });
        assert!(Arc::ptr_eq(&first, &second) && other.children[0].crc == 2);
        Arc::make_mut(&mut second).children[0].crc = 3;
        Arc::make_mut(&mut other).children[0].crc = 4;
        shared.share(7, &mut first);
        assert_eq!([first, second, other].map(|it| it.children[0].crc), [1, 3, 4]);
    }
}
