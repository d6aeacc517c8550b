//! References to an arena's buffers that other threads hold.
//!
//! Only the arena's thread touches its reference counts. A dropped [`Loan`] therefore enters a list,
//! which that thread processes before it next allocates.

use memmap2::MmapRaw;
use parking_lot::Mutex;
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// The part of an arena that its loans share. It keeps the memory mapped if the arena's thread ends.
pub(super) struct Lender {
    mapping: Arc<MmapRaw>,
    /// The first page of each dropped loan. The lock orders the borrower's accesses before any reuse.
    returned: Mutex<Vec<u32>>,
    /// Spares the lock while `returned` is empty. It changes only under that lock.
    has_returned: AtomicBool,
}

impl Lender {
    pub(super) fn new(mapping: Arc<MmapRaw>) -> Arc<Self> {
        Arc::new(Self { mapping, returned: Mutex::default(), has_returned: AtomicBool::new(false) })
    }

    /// Passes the first page of each dropped loan to `release`.
    pub(super) fn take_returned(&self, release: impl FnMut(u32)) {
        if self.has_returned.load(Relaxed) {
            let mut returned = self.returned.lock();
            self.has_returned.store(false, Relaxed);
            returned.drain(..).for_each(release);
        }
    }
}

/// One counted reference to the run of pages that starts at `first`.
pub(super) struct Loan {
    pub(super) lender: Arc<Lender>,
    pub(super) first: u32,
    /// The visible bytes, as offsets in the mapping. They lie inside the run.
    pub(super) view: Range<usize>,
}

impl Loan {
    pub(super) fn base(&self) -> *mut u8 {
        self.lender.mapping.as_mut_ptr().wrapping_add(self.view.start)
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        let mut returned = self.lender.returned.lock();
        returned.push(self.first);
        self.lender.has_returned.store(true, Relaxed);
    }
}
