//! The unapplied discards of whole slots, as bitmaps (ADR 0085).
//!
//! A trim discards all free space of a file system at once. With an index entry for each slot, that
//! would take gigabytes of memory, and growing the table would block the shard for seconds.

use holdfast_types::{BlockMask, BlockNo, BlockRange, IdMap, Lsn, SLOT_BLOCKS, SlotNo};
use smallvec::SmallVec;
use std::ops::Range;

/// The number of adjacent slots that share a bitmap.
const GROUP_SLOTS: u64 = u64::BITS as u64;
/// An empty table keeps the memory for this many groups, so that small discards need not regrow it.
const GROUPS_KEPT: usize = 1024;

/// The slots of one group that a record discards, and to which it has not been applied yet.
#[derive(Clone, Copy, Debug)]
struct GroupDiscard {
    lsn: Lsn,
    slots: u64,
}

/// The discards of one volume by group, oldest first. No list and no bitmap is empty.
#[derive(Debug, Default)]
pub(super) struct SlotDiscards {
    groups: IdMap<u64, SmallVec<GroupDiscard, 1>>,
}

impl SlotDiscards {
    /// Adds the newest record for the slots that `range` covers entirely.
    pub(super) fn push(&mut self, lsn: Lsn, range: BlockRange) {
        for (group, slots) in bitmaps(whole_slots(range)) {
            let list = self.groups.entry(group).or_default();
            assert!(list.last().is_none_or(|it| it.lsn < lsn), "records are indexed in LSN order");
            list.push(GroupDiscard { lsn, slots });
        }
    }

    /// Reverses the last [`Self::push`].
    pub(super) fn pop_newest(&mut self, lsn: Lsn, range: BlockRange) {
        for (group, _) in bitmaps(whole_slots(range)) {
            let Some(list) = self.groups.get_mut(&group) else {
                unreachable!("an unapplied record is in the index")
            };
            let newest = list.pop().map(|it| it.lsn);
            assert_eq!(newest, Some(lsn), "the newest record is truncated first");
            if list.is_empty() {
                self.forget(group);
            }
        }
    }

    /// Removes one slot from every discard at or below `upto`.
    pub(super) fn remove_upto(&mut self, slot: SlotNo, upto: Lsn) {
        let (group, bit) = locate(slot);
        let Some(list) = self.groups.get_mut(&group) else { return };
        list.retain_mut(|discard| {
            if discard.lsn <= upto {
                discard.slots &= !bit;
            }
            discard.slots != 0
        });
        if list.is_empty() {
            self.forget(group);
        }
    }

    fn forget(&mut self, group: u64) {
        self.groups.remove(&group);
        if self.groups.is_empty() {
            self.groups.shrink_to(GROUPS_KEPT);
        }
    }

    /// Returns the discards of a slot at or below `seen`.
    pub(super) fn of(&self, slot: SlotNo, seen: Lsn) -> DiscardCursor<'_> {
        let (group, bit) = locate(slot);
        let list = self.groups.get(&group).map_or(&[][..], SmallVec::as_slice);
        DiscardCursor { left: &list[..list.partition_point(|it| it.lsn <= seen)], bit }
    }

    /// Returns the number of bitmaps.
    #[cfg(test)]
    pub(super) fn used(&self) -> usize {
        self.groups.values().map(SmallVec::len).sum()
    }
}

/// Walks through the discards of one slot, newest first.
pub(super) struct DiscardCursor<'a> {
    left: &'a [GroupDiscard],
    bit: u64,
}

impl DiscardCursor<'_> {
    /// Takes the next discard if it is newer than `lsn`.
    pub(super) fn next_above(&mut self, lsn: Lsn) -> Option<Lsn> {
        while let Some((newest, older)) = self.left.split_last()
            && newest.lsn > lsn
        {
            self.left = older;
            if newest.slots & self.bit != 0 {
                return Some(newest.lsn);
            }
        }
        None
    }
}

/// Iterates over the slots that `range` covers only in part, of which there are at most two.
pub(super) fn partial_slots(range: BlockRange) -> impl Iterator<Item = (SlotNo, BlockMask)> {
    let (whole, start, end) = (whole_slots(range), range.start.get(), range.end().get());
    let head_end = end.min(whole.start * SLOT_BLOCKS as u64);
    let tail_start = head_end.max(whole.end * SLOT_BLOCKS as u64);
    let head = BlockRange::new(range.start, head_end - start);
    head.slots().chain(BlockRange::new(BlockNo::new(tail_start), end - tail_start).slots())
}

fn whole_slots(range: BlockRange) -> Range<u64> {
    range.start.get().div_ceil(SLOT_BLOCKS as u64)..range.end().slot().get()
}

/// Splits a run of slots into groups, each with its bitmap.
fn bitmaps(mut slots: Range<u64>) -> impl Iterator<Item = (u64, u64)> {
    std::iter::from_fn(move || {
        if slots.is_empty() {
            return None;
        }
        let (group, first) = (slots.start / GROUP_SLOTS, slots.start % GROUP_SLOTS);
        let count = (slots.end - slots.start).min(GROUP_SLOTS - first);
        slots.start += count;
        Some((group, u64::MAX >> (GROUP_SLOTS - count) << first))
    })
}

/// Returns a slot's group and its bit in that group's bitmaps.
fn locate(slot: SlotNo) -> (u64, u64) {
    (slot.get() / GROUP_SLOTS, 1 << (slot.get() % GROUP_SLOTS))
}
