//! The space of a device that no part owns. Slots are numbered from the start of the device.

use super::{EXTENT_SLOTS, list::LISTABLE_EXTENTS};
use std::collections::{BTreeMap, BTreeSet};

const WORD_SLOTS: u32 = u64::BITS;
const EXTENT_WORDS: usize = (EXTENT_SLOTS / WORD_SLOTS) as usize;
const ALL_FREE: [u64; EXTENT_WORDS] = [u64::MAX; EXTENT_WORDS];

#[derive(Default)]
pub(super) struct FreeSpace {
    /// The extents that are free in full.
    pub(super) extents: BTreeSet<u32>,
    /// A bitmap of the free slots of each extent that is free in part.
    loose: BTreeMap<u32, [u64; EXTENT_WORDS]>,
    loose_count: u64,
}

/// A slot's extent, and its word and bit in that extent's bitmap.
fn place(slot: u32) -> (u32, usize, u64) {
    (slot / EXTENT_SLOTS, (slot % EXTENT_SLOTS / WORD_SLOTS) as usize, 1 << (slot % WORD_SLOTS))
}

impl FreeSpace {
    /// The free slots, without those that the lists of the loose ones will take.
    pub(super) fn usable_slots(&self) -> u64 {
        let each = u64::from(EXTENT_SLOTS);
        self.extents.len() as u64 * each + self.loose_count - self.loose_count.div_ceil(each + 1)
    }

    /// Takes a specific slot. Returns `false` if it is not free.
    pub(super) fn claim_slot(&mut self, slot: u32) -> bool {
        let (extent, word, bit) = place(slot);
        if self.extents.remove(&extent) {
            self.loose.insert(extent, ALL_FREE);
            self.loose_count += u64::from(EXTENT_SLOTS);
        }
        let Some(words) = self.loose.get_mut(&extent).filter(|it| it[word] & bit != 0) else {
            return false;
        };
        words[word] &= !bit;
        self.loose_count -= 1;
        if *words == [0; EXTENT_WORDS] {
            self.loose.remove(&extent);
        }
        true
    }

    /// Takes the lowest loose slot. It breaks up an extent only if there is none.
    pub(super) fn take_slot(&mut self) -> Option<u32> {
        let slot = match self.loose.first_key_value() {
            Some((extent, words)) => {
                let word = words.iter().position(|it| *it != 0)?;
                extent * EXTENT_SLOTS + word as u32 * WORD_SLOTS + words[word].trailing_zeros()
            }
            None => self.extents.first().filter(|it| **it < LISTABLE_EXTENTS)? * EXTENT_SLOTS,
        };
        self.claim_slot(slot).then_some(slot)
    }

    /// Frees `space`. An extent is whole again as soon as all its slots are free.
    pub(super) fn add(&mut self, space: Space) {
        self.extents.extend(space.extents);
        for slot in space.slots {
            let (extent, word, bit) = place(slot);
            let words = self.loose.entry(extent).or_default();
            let is_free = words[word] & bit != 0 || self.extents.contains(&extent);
            assert!(!is_free, "slot {slot} of the device is already free");
            words[word] |= bit;
            self.loose_count += 1;
            if *words == ALL_FREE {
                self.loose.remove(&extent);
                self.loose_count -= u64::from(EXTENT_SLOTS);
                self.extents.insert(extent);
            }
        }
    }
}

/// Space on its way between a part and the pool.
#[derive(Default)]
pub(super) struct Space {
    pub(super) extents: Vec<u32>,
    pub(super) slots: Vec<u32>,
}
