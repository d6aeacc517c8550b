//! The physical slot allocator. It keeps two bits of state per slot in memory, and checkpoints
//! write them to the tree of slot-state pages.

use super::{
    PhysRun, PhysSlot,
    growth::EXTENT_SLOTS,
    page::{BODY_BYTES, BadPage, HEADER_BYTES, Page, TreeKind},
    tree::PageTree,
};
use holdfast_types::{RECORD_BLOCKS_MAX, SLOT_BLOCKS};

/// Slots that one slot-state page describes.
pub(super) const SLOTS_PER_PAGE: u64 = (BODY_BYTES * 4) as u64;
const SLOTS_PER_WORD: u64 = 32;
const WORDS_PER_PAGE: usize = BODY_BYTES / 8;
/// Low bit of each pair.
const LOW: u64 = 0x5555_5555_5555_5555;
/// Number of free runs that an allocation examines before it takes the longest. This bounds the
/// search on a fragmented disk.
const SEARCH_RUNS_MAX: usize = 8;
/// Length of a *row*: enough consecutive free slots for the largest record.
const ROW_SLOTS: u32 = (RECORD_BLOCKS_MAX / SLOT_BLOCKS) as u32;
/// Number of words that one search for a row scans, which takes a few microseconds. The next search
/// continues from there.
const SEARCH_WORDS_MAX: usize = 2048;

/// The allocation state of a physical slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotState {
    /// The slot can be allocated.
    Free = 0,
    /// Named by exactly one map record.
    Data = 1,
    /// Split into metadata pages.
    Meta = 2,
    /// Not allocatable, but stored as [`SlotState::Free`]. The slot is allocated and not yet mapped,
    /// freed and awaiting a checkpoint, or punched.
    Held = 3,
}

impl SlotState {
    fn from_bits(bits: u64) -> Self {
        match bits & 3 {
            0 => Self::Free,
            1 => Self::Data,
            2 => Self::Meta,
            _ => Self::Held,
        }
    }

    fn stored(self) -> Self {
        if self == Self::Held { Self::Free } else { self }
    }
}

/// The low bit of each free slot's pair.
fn free_in(word: u64) -> u64 {
    !(word | word >> 1) & LOW
}

/// State of all slots of a disk.
pub(super) struct SlotAllocator {
    words: Vec<u64>,
    count: u64,
    /// Slots by [`SlotState`].
    totals: [u64; 4],
    /// Free slots by slot-state page, to skip full regions.
    free_in_page: Vec<u32>,
    /// No slot below this one is free.
    lowest_free: u64,
    /// No row of free slots begins in a word below this one.
    lowest_row: usize,
    /// Where the last search for a run ended.
    search_from: u64,
    /// The on-disk tree of slot-state pages.
    pub(super) tree: PageTree,
}

impl SlotAllocator {
    pub(super) fn new(tree: PageTree) -> Self {
        Self {
            words: Vec::new(),
            count: 0,
            totals: [0; 4],
            free_in_page: Vec::new(),
            lowest_free: 0,
            lowest_row: 0,
            search_from: 0,
            tree,
        }
    }

    pub(super) fn empty_tree() -> PageTree {
        PageTree::new(TreeKind::SlotStates, [0; 16])
    }

    /// Returns the total number of slots.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn total(&self, of: SlotState) -> u64 {
        self.totals[of as usize]
    }

    /// Adds free slots at the end, up to `count` in all.
    pub(super) fn grow(&mut self, count: u64) {
        assert!(count >= self.count, "a data area never shrinks");
        let pages = count.div_ceil(SLOTS_PER_PAGE) as usize;
        self.words.resize(pages * WORDS_PER_PAGE, 0);
        self.free_in_page.resize(pages, 0);
        for page in self.count / SLOTS_PER_PAGE..pages as u64 {
            let first = (page * SLOTS_PER_PAGE).max(self.count);
            let end = ((page + 1) * SLOTS_PER_PAGE).min(count);
            self.free_in_page[page as usize] += (end - first) as u32;
        }
        self.rewind_row_search(self.count);
        self.totals[SlotState::Free as usize] += count - self.count;
        self.count = count;
    }

    /// Returns a slot's state, or `None` if the slot is beyond the data area.
    pub(super) fn get(&self, slot: PhysSlot) -> Option<SlotState> {
        (slot.0 < self.count).then(|| {
            let word = self.words[(slot.0 / SLOTS_PER_WORD) as usize];
            SlotState::from_bits(word >> (2 * (slot.0 % SLOTS_PER_WORD)))
        })
    }

    /// Changes a slot's state, and dirties its slot-state page if the stored state changes.
    pub(super) fn set(&mut self, slot: PhysSlot, to: SlotState) {
        let Some(from) = self.get(slot) else { unreachable!("slot {} does not exist", slot.0) };
        if from == to {
            return;
        }
        let shift = 2 * (slot.0 % SLOTS_PER_WORD);
        let word = &mut self.words[(slot.0 / SLOTS_PER_WORD) as usize];
        *word = *word & !(3 << shift) | (to as u64) << shift;
        self.totals[from as usize] -= 1;
        self.totals[to as usize] += 1;
        let page = slot.0 / SLOTS_PER_PAGE;
        if from == SlotState::Free {
            self.free_in_page[page as usize] -= 1;
        }
        if to == SlotState::Free {
            self.free_in_page[page as usize] += 1;
            self.lowest_free = self.lowest_free.min(slot.0);
            self.rewind_row_search(slot.0);
        }
        if from.stored() != to.stored() {
            self.tree.touch(page);
        }
    }

    /// Calls [`Self::set`] for each slot of a run.
    pub(super) fn set_run(&mut self, run: PhysRun, to: SlotState) {
        run.slots().for_each(|slot| self.set(slot, to));
    }

    /// Returns the number of slot-state pages.
    pub(super) fn pages(&self) -> u64 {
        self.free_in_page.len() as u64
    }

    /// Returns the highest run of `min` to `max` free slots within one slot-state page.
    pub(super) fn highest_run(&self, page: u64, min: u32, max: u32) -> Option<PhysRun> {
        if self.free_in_page[page as usize] < min {
            return None;
        }
        let first = page * SLOTS_PER_PAGE;
        let end = (first + SLOTS_PER_PAGE).min(self.count);
        let mut count = 0;
        for slot in (first..end).rev() {
            let is_free = self.get(PhysSlot(slot)) == Some(SlotState::Free);
            count += u32::from(is_free);
            if count == max || count >= min && slot == first && is_free {
                return Some(PhysRun { start: PhysSlot(slot), count });
            }
            if !is_free {
                if count >= min {
                    return Some(PhysRun { start: PhysSlot(slot + 1), count });
                }
                count = 0;
            }
        }
        None
    }

    /// Returns the highest run of `count` free slots that starts at a multiple of `count` within one slot-state page.
    pub(super) fn highest_aligned_run(&self, page: u64, count: u64) -> Option<PhysRun> {
        let numbers =
            (page * SLOTS_PER_PAGE).div_ceil(count)..((page + 1) * SLOTS_PER_PAGE).div_ceil(count);
        let mut runs =
            numbers.map(|it| PhysRun { start: PhysSlot(it * count), count: count as u32 });
        runs.rfind(|run| run.slots().all(|slot| self.get(slot) == Some(SlotState::Free)))
    }

    /// Counts the free slots of an extent that lies within the data area.
    pub(super) fn free_in_extent(&self, extent: u64) -> u64 {
        let count = (EXTENT_SLOTS / SLOTS_PER_WORD) as usize;
        let words = &self.words[extent as usize * count..][..count];
        words.iter().map(|word| u64::from(free_in(*word).count_ones())).sum()
    }

    /// Finds a run of `max` free slots nearby, or else the longest of a few candidate runs.
    ///
    /// Low slots are preferred. That fills gaps, keeps the file small, and reuses space that was
    /// written before, since a first write can cost twice as much on a file system or thin device.
    /// If no row is found, the search resumes where the last one ended, skipping gaps that were too
    /// small.
    pub(super) fn find_run(&mut self, max: u32) -> Option<PhysRun> {
        let lowest = self.next_free(self.lowest_free);
        self.lowest_free = lowest.unwrap_or(self.count);
        let lowest = lowest?;
        if max == 1 {
            return Some(PhysRun { start: PhysSlot(lowest), count: 1 });
        }
        if let Some(row) = self.find_row() {
            self.search_from = row;
        }
        let mut best: Option<PhysRun> = None;
        for _ in 0..SEARCH_RUNS_MAX {
            let start = self.next_free(self.search_from).unwrap_or(lowest);
            let end = (start + u64::from(max)).min(self.count);
            let after =
                (start + 1..end).find(|slot| self.get(PhysSlot(*slot)) != Some(SlotState::Free));
            let count = (after.unwrap_or(end) - start) as u32;
            self.search_from = start + u64::from(count);
            if best.is_none_or(|best| count > best.count) {
                best = Some(PhysRun { start: PhysSlot(start), count });
            }
            if count == max {
                break;
            }
        }
        best
    }

    /// Moves the row search back to include a slot that has become free.
    fn rewind_row_search(&mut self, slot: u64) {
        let first = slot.saturating_sub(u64::from(ROW_SLOTS) - 1);
        self.lowest_row = self.lowest_row.min((first / SLOTS_PER_WORD) as usize);
    }

    /// Returns the first slot of the lowest run of [`ROW_SLOTS`] free slots, if a bounded search
    /// finds one.
    fn find_row(&mut self) -> Option<u64> {
        let free = |word: Option<&u64>| word.map_or(0, |word| u128::from(free_in(*word)));
        for _ in 0..SEARCH_WORDS_MAX {
            let (at, page) = (self.lowest_row, self.lowest_row / WORDS_PER_PAGE);
            if *self.free_in_page.get(page)? == 0 {
                self.lowest_row = (page + 1) * WORDS_PER_PAGE;
                continue;
            }
            let both = free(self.words.get(at)) | free(self.words.get(at + 1)) << 64;
            let rows = (0..ROW_SLOTS).fold(both, |rows, nth| rows & both >> (2 * nth)) as u64;
            if rows != 0 {
                let row = at as u64 * SLOTS_PER_WORD + u64::from(rows.trailing_zeros()) / 2;
                return (row + u64::from(ROW_SLOTS) <= self.count).then_some(row);
            }
            self.lowest_row += 1;
        }
        None
    }

    fn next_free(&self, from: u64) -> Option<u64> {
        let mut slot = from;
        while slot < self.count {
            let page = slot / SLOTS_PER_PAGE;
            if self.free_in_page[page as usize] == 0 {
                slot = (page + 1) * SLOTS_PER_PAGE;
                continue;
            }
            let word = self.words[(slot / SLOTS_PER_WORD) as usize];
            let ahead = u64::MAX << (2 * (slot % SLOTS_PER_WORD));
            let free = free_in(word) & ahead;
            if free != 0 {
                let found =
                    slot / SLOTS_PER_WORD * SLOTS_PER_WORD + u64::from(free.trailing_zeros()) / 2;
                return (found < self.count).then_some(found);
            }
            slot = (slot / SLOTS_PER_WORD + 1) * SLOTS_PER_WORD;
        }
        None
    }

    /// Writes the body of slot-state page `index`. Returns `false` if all its slots are stored as
    /// free, in which case the page need not be written.
    pub(super) fn encode(&self, index: u64, page: &mut [u8]) -> bool {
        let first = index as usize * WORDS_PER_PAGE;
        let mut any = 0;
        let body = &mut page[HEADER_BYTES..];
        for (at, word) in body.chunks_exact_mut(8).zip(&self.words[first..first + WORDS_PER_PAGE]) {
            let held = word & word >> 1 & LOW;
            let stored = word & !(held | held << 1);
            any |= stored;
            at.copy_from_slice(&stored.to_le_bytes());
        }
        any != 0
    }

    /// Loads slot-state page `index`. The error describes any invalid state in it.
    pub(super) fn decode(&mut self, index: u64, page: &Page) -> Result<(), BadPage> {
        for (at, bytes) in page[HEADER_BYTES..].chunks_exact(8).enumerate() {
            let mut word = super::codec::u64_at(bytes, 0);
            while word != 0 {
                let lane = u64::from(word.trailing_zeros()) / 2;
                let slot = index * SLOTS_PER_PAGE + at as u64 * SLOTS_PER_WORD + lane;
                let state = SlotState::from_bits(word >> (2 * lane));
                if slot >= self.count || state == SlotState::Held {
                    return Err(BadPage::SlotState { index, slot });
                }
                self.set_loaded(PhysSlot(slot), state);
                word &= !(3 << (2 * lane));
            }
        }
        Ok(())
    }

    /// Like [`Self::set`] for a free slot, but does not dirty its page.
    fn set_loaded(&mut self, slot: PhysSlot, to: SlotState) {
        self.words[(slot.0 / SLOTS_PER_WORD) as usize] |=
            (to as u64) << (2 * (slot.0 % SLOTS_PER_WORD));
        self.totals[SlotState::Free as usize] -= 1;
        self.totals[to as usize] += 1;
        self.free_in_page[(slot.0 / SLOTS_PER_PAGE) as usize] -= 1;
    }

    /// Iterates over the slots in state `of`, in ascending order.
    pub(super) fn all(&self, of: SlotState) -> impl Iterator<Item = PhysSlot> {
        (0..self.count).map(PhysSlot).filter(move |slot| self.get(*slot) == Some(of))
    }
}
