//! Gathers the free slots of a raw device's part into whole extents, which `reclaim` can return to the
//! other parts (ADR 0099).
//!
//! A compaction chooses a *boundary*, and scans all heads as `fold` does. Apply passes then copy each
//! unshared slot above the boundary to a free slot below it. That is the copy-on-write of a shared
//! slot: the old slot stays intact until a checkpoint with the new map is durable. A compaction has no
//! persistent state, so a crash only loses its progress.

use super::{PhysSlot, SlotStore, growth::EXTENT_SLOTS, page::SLOT_PAGES, slots::SlotState};
use holdfast_types::{SlotNo, StripeId};

/// A compaction reads all maps, so the surplus must have grown by the part's size divided by this.
const GAIN_DIVISOR: u64 = 64;
/// The shortest time between the starts of two compactions.
const PAUSE_MS: u64 = 5000;
/// Writes on other parts wait for a compaction for this long, and then fail for lack of space.
pub(super) const AWAITED_MS: u64 = 30_000;
/// A compaction keeps extents contiguous, so it gets this long before `fragments` returns single slots.
const HEAD_START_MS: u64 = 1000;
/// A drive is nearly full if a part's share of the free space is below the part's size divided by
/// this, or below the two extents that growth keeps ready.
const SHORT_DIVISOR: u64 = 128;

#[derive(Default)]
pub(super) struct Compaction {
    /// The lowest slot that the running compaction vacates.
    boundary: Option<u64>,
    /// When the last compaction began, or ceased to wait for an idle disk.
    began_ms: Option<u64>,
    was_urgent: bool,
    /// The surplus that the last compaction could not return.
    leftover_slots: u64,
}

impl Compaction {
    pub(super) fn is_running(&self) -> bool {
        self.boundary.is_some()
    }

    /// Restarts the wait of the other parts once, because a busy part has moved nothing so far.
    pub(super) fn note_urgent(&mut self, now_ms: u64) {
        if !std::mem::replace(&mut self.was_urgent, true) {
            self.began_ms = Some(now_ms);
        }
    }

    pub(super) fn has_head_start(&self, now_ms: u64) -> bool {
        self.is_running() && self.began_within(HEAD_START_MS, now_ms)
    }

    fn began_within(&self, span_ms: u64, now_ms: u64) -> bool {
        self.began_ms.is_some_and(|began_ms| now_ms < began_ms + span_ms)
    }
}

impl SlotStore {
    /// Whether this is a part of a drive on which another part may soon fail to grow.
    pub(crate) fn is_drive_short(&self) -> bool {
        self.shares.is_some()
            && self.growth.pooled_slots < (self.slots() / SHORT_DIVISOR).max(2 * EXTENT_SLOTS)
    }

    /// Whether a compaction must not wait for the disk to be idle.
    pub(crate) fn is_compaction_urgent(&self) -> bool {
        self.compaction.is_running() && self.is_drive_short()
    }

    /// Whether the other parts should wait for extents from this one.
    pub(super) fn is_vacating(&self) -> bool {
        self.compaction.began_within(AWAITED_MS, self.now_ms)
            && (self.compaction.is_running() || self.reclaim_state.is_running())
    }

    /// Ends a finished compaction. Starts one if this part's scattered surplus exceeds its share of the
    /// drive's free space.
    pub(super) fn review_compaction(&mut self) {
        if self.compaction.is_running() && self.is_folding() {
            return;
        }
        self.compaction.boundary = None;
        if !self.superblock.is_thin() || self.shares.is_none() {
            return;
        }
        let surplus = self.surplus(self.growth.reserved_slots);
        self.compaction.leftover_slots = self.compaction.leftover_slots.min(surplus);
        let gain = surplus - self.compaction.leftover_slots;
        let is_worth_it = gain >= (self.slots() / GAIN_DIVISOR).max(EXTENT_SLOTS)
            && surplus > self.growth.pooled_slots
            && self.reclaim_state.is_exhausted();
        if !is_worth_it || self.compaction.began_within(PAUSE_MS, self.now_ms) {
            return;
        }
        let starts = (0..self.slots.count() / EXTENT_SLOTS).rev().map(|it| it * EXTENT_SLOTS);
        let mut backed = starts.filter(|start| !self.punched.contains(PhysSlot(*start)));
        if let Some(boundary) = backed.nth((surplus / EXTENT_SLOTS - 1) as usize) {
            self.compaction.leftover_slots = surplus;
            self.begin_compaction(boundary);
        }
    }

    /// Starts to vacate the slots from `boundary` on.
    pub(crate) fn begin_compaction(&mut self, boundary: u64) {
        self.compaction.boundary = Some(boundary);
        self.compaction.began_ms = Some(self.now_ms);
        self.compaction.was_urgent = false;
        let heads = self.volumes.iter().filter(|(_, it)| it.is_replica());
        self.fold_scans.extend(heads.map(|(index, _)| (index, 0)));
    }

    /// Allocates the slot to which `old` moves, if it is to be vacated.
    pub(crate) fn alloc_replacement(&mut self, old: PhysSlot) -> Option<PhysSlot> {
        let new = self.free_slot_below(self.compaction.boundary.filter(|it| old.0 >= *it)?)?;
        self.slots.set(new, SlotState::Held);
        Some(new)
    }

    fn free_slot_below(&mut self, boundary: u64) -> Option<PhysSlot> {
        self.slots.find_run(1).map(|lowest| lowest.start).filter(|it| it.0 < boundary)
    }

    /// Makes the next checkpoint move the pinned leaf of `slot`, if its page is to be vacated.
    pub(crate) fn vacate_leaf(&mut self, stripe: StripeId, slot: SlotNo) {
        let Some(boundary) = self.compaction.boundary else { return };
        let (index, leaf) = self.key(stripe, slot);
        let stored = self.volumes.get(index).map(|head| head.map.leaf(leaf));
        if stored.is_some_and(|it| !it.is_none() && it.page / SLOT_PAGES >= boundary) {
            self.prepare_update(stripe, slot);
        }
    }

    /// Provides a checkpoint with pages below the boundary, as far as there are spare slots.
    pub(super) fn reserve_low_pages(&mut self) {
        let Some(boundary) = self.compaction.boundary else { return };
        let mut free = self.pages.free_below(boundary);
        while free < self.pages_to_write()
            && self.can_exchange(self.growth.reserved_slots)
            && let Some(slot) = self.free_slot_below(boundary)
        {
            self.slots.set(slot, SlotState::Meta);
            self.pages.add_slot(slot.0);
            free += SLOT_PAGES;
        }
    }

    /// Frees the metadata slots above the boundary that a completed checkpoint has left empty.
    pub(super) fn release_high_pages(&mut self) {
        let Some(boundary) = self.compaction.boundary else { return };
        while let Some(slot) = self.pages.surplus(0).filter(|it| *it >= boundary) {
            self.pages.remove_slot(slot);
            self.slots.set(PhysSlot(slot), SlotState::Free);
            self.reclaim_state.rescan(&self.slots);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{AWAITED_MS, Compaction};

    #[test]
    fn a_postponed_compaction_is_awaited_from_when_it_becomes_urgent() {
        let mut compaction = Compaction { began_ms: Some(0), ..Compaction::default() };
        for (now_ms, is_awaited) in [(5 * AWAITED_MS, true), (6 * AWAITED_MS, false)] {
            compaction.note_urgent(now_ms);
            assert_eq!(compaction.began_within(AWAITED_MS, now_ms), is_awaited);
        }
    }
}
