//! Returns the scattered free slots of a raw device's part when the drive is nearly full (ADR 0099).
//!
//! A compaction cannot empty an extent in which a snapshot holds a slot. The part therefore punches the
//! free slots around it, as `reclaim` does in a file, and the extent layer gives them to other parts.
//! No data moves and no map changes.

use super::{
    PhysRun, PhysSlot, SlotStore, StoreIoPurpose, compaction::AWAITED_MS, growth::EXTENT_SLOTS,
    slots::SlotState,
};
use holdfast_io::{DiskError, IoQueue, OpResult};
use slab::Slab;
use std::cmp::Reverse;

/// A fragmented extent needs one slot for its list, so fewer free slots gain nothing.
const FREE_SLOTS_MIN: u64 = 2;
/// The extents that one scan of the slot states chooses. There is at most one scan for each tick.
const CHOSEN_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Fragments {
    /// Whether the drive may get slot lists, which release 0.7 refuses.
    is_allowed: bool,
    /// The extents whose free slots are to be returned, with the emptiest last.
    chosen: Vec<u64>,
    running: Slab<PhysRun>,
    /// The first tick since the last returned run at which the drive needed this part's slots.
    needed_since_ms: Option<u64>,
}

impl Fragments {
    pub(super) fn is_running(&self) -> bool {
        !self.running.is_empty()
    }
}

impl SlotStore {
    pub(crate) fn allow_fragments(&mut self) {
        self.fragments.is_allowed = self.superblock.is_thin();
    }

    /// Whether the surplus covers the free slots of any extent, and is worth a scan.
    fn has_fragments(&self, reserved_slots: u64) -> bool {
        self.fragments.is_allowed
            && self.surplus(reserved_slots)
                >= (self.slots() / EXTENT_SLOTS * FREE_SLOTS_MIN).max(EXTENT_SLOTS)
    }

    /// Whether a part that lacks space should wait for slots from this one. This holds before the drive
    /// is short, because a writer can empty the pool between two ticks.
    pub(super) fn offers_fragments(&self) -> bool {
        (self.fragments.is_running() || self.has_fragments(self.growth.reserved_slots))
            && self.fragments.needed_since_ms.is_none_or(|it| self.now_ms < it + AWAITED_MS)
    }

    /// Chooses the emptiest extents if the drive needs their slots.
    pub(super) fn review_fragments(&mut self) {
        if !self.is_drive_short() || !self.has_fragments(self.growth.reserved_slots) {
            self.fragments.chosen.clear();
            self.fragments.needed_since_ms = None;
            return;
        }
        self.fragments.needed_since_ms.get_or_insert(self.now_ms);
        if !self.fragments.chosen.is_empty() || self.compaction.has_head_start(self.now_ms) {
            return;
        }
        let extents =
            (0..self.slots.count() / EXTENT_SLOTS).map(|it| (self.slots.free_in_extent(it), it));
        let mut found = Vec::from_iter(extents.filter(|(free, _)| *free >= FREE_SLOTS_MIN));
        if found.len() > CHOSEN_MAX {
            found.select_nth_unstable_by_key(CHOSEN_MAX, |it| Reverse(*it));
            found.truncate(CHOSEN_MAX);
        }
        found.sort_unstable();
        self.fragments.chosen.extend(found.iter().map(|(_, extent)| extent));
    }

    /// Starts to return all free slots of the next chosen extent, which takes one update of its list.
    pub(super) fn return_fragments(&mut self, queue: &mut IoQueue, reserved_slots: u64) {
        while !self.fragments.is_running()
            && self.is_drive_short()
            && self.has_fragments(reserved_slots)
            && let Some(extent) = self.fragments.chosen.pop()
        {
            let slots = (extent * EXTENT_SLOTS..(extent + 1) * EXTENT_SLOTS).map(PhysSlot);
            let free =
                Vec::from_iter(slots.filter(|it| self.slots.get(*it) == Some(SlotState::Free)));
            for adjacent in free.chunk_by(|a, b| a.0 + 1 == b.0) {
                let run = PhysRun { start: adjacent[0], count: adjacent.len() as u32 };
                let nth = self.fragments.running.insert(run);
                self.punch(run, super::token(StoreIoPurpose::ReturnFragment, nth as u64), queue);
            }
        }
    }

    pub(super) fn fragment_returned(&mut self, nth: usize, result: Result<OpResult, DiskError>) {
        if matches!(result, Ok(OpResult::Done)) {
            self.fragments.needed_since_ms = None;
        }
        let run = self.fragments.running.remove(nth);
        self.on_punched(run, result);
    }
}
