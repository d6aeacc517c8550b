//! How far a catch-up is, for those who wait for its end.

use holdfast_types::{BLOCK_BYTES, SLOT_BLOCKS};
use holdfast_wire::catchup::{SlotCopy, SourceState};

/// What a catch-up has done so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CatchUpProgress {
    /// When it began, on the clock that the server is told of; it may have waited for others before.
    pub began_ms: Option<u64>,
    /// Slots that came.
    pub slots: u64,
    /// Bytes of the blocks in them.
    pub bytes: u64,
    /// Records that came.
    pub records: u64,
    /// So many of the volume's slots were gone through: all, once that was done, for what follows is short.
    pub passed: u64,
    /// So many has the volume; none while records are all that is needed.
    pub of: u64,
}

impl CatchUpProgress {
    /// The volume is gone through from its beginning, as far as it was not yet.
    pub(super) fn pass_begins(&mut self, opened: &SourceState) {
        if !self.went_through() {
            (self.passed, self.of) = (0, opened.blocks.div_ceil(SLOT_BLOCKS as u64));
        }
    }

    /// These came; so many slots have been gone through.
    pub(super) fn slots_came(&mut self, slots: &[SlotCopy], passed: u64) {
        self.slots += slots.len() as u64;
        let blocks: u64 = slots.iter().map(|slot| u64::from(slot.mask.count_ones())).sum();
        self.bytes += blocks * BLOCK_BYTES as u64;
        // Not the last one yet: it is the disk store's to write what came.
        self.passed = self.passed.max(passed.min(self.of.saturating_sub(1)));
    }

    /// The replica has all that the source had when the pass began.
    pub(super) fn pass_ends(&mut self) {
        self.passed = self.of;
    }

    fn went_through(&self) -> bool {
        self.of > 0 && self.passed == self.of
    }
}
