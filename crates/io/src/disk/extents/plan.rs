//! Decides what allocations and discards change in a part's table. No change moves a slot: it only
//! fills a hole or makes one.

use super::{
    EXTENT_BYTES, EXTENT_SLOTS, SLOT_BYTES,
    free::{FreeSpace, Space},
    list::{LISTABLE_EXTENTS, SlotList},
    table::{Backing, ExtentTable},
};
use std::{collections::BTreeMap, ops::Range};

/// The changes of one update.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) changes: BTreeMap<u64, Backing>,
    /// The space that is free once the changes are durable.
    pub(super) released: Space,
}

impl Plan {
    fn backing(&self, table: &ExtentTable, position: u64) -> Backing {
        self.changes.get(&position).cloned().unwrap_or_else(|| table.get(position))
    }

    /// Fills the holes in `bytes`. If they do not all fit, it takes nothing and returns `false`.
    pub(super) fn allocate(
        &mut self,
        table: &ExtentTable,
        bytes: &Range<u64>,
        free: &mut FreeSpace,
    ) -> bool {
        let (mut taken, mut changes) = (Space::default(), Vec::new());
        for position in positions(bytes) {
            let within = within(bytes, position);
            let wanted =
                (within.start / SLOT_BYTES) as usize..within.end.div_ceil(SLOT_BYTES) as usize;
            let filled = match self.backing(table, position) {
                Backing::Whole(_) => continue,
                Backing::Hole => fill_position(free, &mut taken),
                Backing::Fragmented(list) => {
                    let mut slots = Vec::from_iter(list.slots());
                    if !slots[wanted.clone()].contains(&None) {
                        continue;
                    }
                    fill_slots(&mut slots[wanted], free, &mut taken)
                        .map(|()| Backing::Fragmented(list.with(&slots)))
                }
            };
            let Some(filled) = filled else {
                free.add(taken);
                return false;
            };
            changes.push((position, filled));
        }
        self.changes.extend(changes);
        true
    }

    /// Releases the positions that `bytes` cover in full, or the slots if they lie within one position.
    /// Returns `false` if that position cannot be fragmented.
    pub(super) fn discard(&mut self, table: &ExtentTable, bytes: &Range<u64>) -> bool {
        // The first position has a fixed extent.
        for position in positions(bytes).filter(|it| *it > 0) {
            let within = within(bytes, position);
            let covered =
                within.start.div_ceil(SLOT_BYTES) as usize..(within.end / SLOT_BYTES) as usize;
            let is_whole = covered.len() == EXTENT_SLOTS as usize;
            if covered.is_empty() || !is_whole && positions(bytes).count() > 1 {
                continue;
            }
            let left = match self.backing(table, position) {
                Backing::Hole => continue,
                Backing::Whole(extent) if is_whole => {
                    self.released.extents.push(extent);
                    Backing::Hole
                }
                Backing::Whole(LISTABLE_EXTENTS..) => return false,
                Backing::Whole(extent) => {
                    // The first discarded slot stores the list, so a full device can do this too.
                    let first = extent * EXTENT_SLOTS;
                    let home = first + covered.start as u32;
                    let slots = (first..first + EXTENT_SLOTS).map(|it| (it != home).then_some(it));
                    self.release(&SlotList::new(home, &Vec::from_iter(slots)), covered)
                }
                Backing::Fragmented(list) => self.release(&list, covered),
            };
            self.changes.insert(position, left);
        }
        true
    }

    fn release(&mut self, list: &SlotList, covered: Range<usize>) -> Backing {
        let mut slots = Vec::from_iter(list.slots());
        self.released.slots.extend(slots[covered].iter_mut().filter_map(Option::take));
        if slots.iter().any(Option::is_some) {
            return Backing::Fragmented(list.with(&slots));
        }
        self.released.slots.push(list.home);
        Backing::Hole
    }
}

/// Backs a whole position, with loose slots only if no extent is free.
fn fill_position(free: &mut FreeSpace, taken: &mut Space) -> Option<Backing> {
    if let Some(extent) = free.extents.pop_first() {
        taken.extents.push(extent);
        return Some(Backing::Whole(extent));
    }
    let mut slots = [None; 1 + EXTENT_SLOTS as usize];
    fill_slots(&mut slots, free, taken)?;
    Some(Backing::Fragmented(SlotList::new(slots[0]?, &slots[1..])))
}

fn fill_slots(slots: &mut [Option<u32>], free: &mut FreeSpace, taken: &mut Space) -> Option<()> {
    for hole in slots.iter_mut().filter(|it| it.is_none()) {
        taken.slots.push(*hole.insert(free.take_slot()?));
    }
    Some(())
}

fn positions(bytes: &Range<u64>) -> Range<u64> {
    if bytes.is_empty() {
        0..0
    } else {
        bytes.start / EXTENT_BYTES..bytes.end.div_ceil(EXTENT_BYTES)
    }
}

/// Those of `bytes` that lie in `position`, relative to its start.
fn within(bytes: &Range<u64>, position: u64) -> Range<u64> {
    let start = position * EXTENT_BYTES;
    bytes.start.saturating_sub(start)..(bytes.end - start).min(EXTENT_BYTES)
}
