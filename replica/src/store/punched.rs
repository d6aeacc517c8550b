//! The set of punched slots, kept as a bitmap because slots can be punched individually.

use super::{PhysRun, PhysSlot};

/// Unused slots that have no backing space.
#[derive(Default)]
pub(super) struct PunchedSlots {
    /// Slot *s* is bit *s* mod 64 of word *s* / 64. Slots beyond the last word are not punched.
    words: Vec<u64>,
    count: u64,
    /// All words below this index are zero.
    lowest: usize,
}

const BITS: u64 = u64::BITS as u64;

impl PunchedSlots {
    /// Returns the number of slots in the set.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn contains(&self, PhysSlot(slot): PhysSlot) -> bool {
        self.words.get((slot / BITS) as usize).is_some_and(|word| word & (1 << (slot % BITS)) != 0)
    }

    /// Adds a run of slots, none of which may be in the set already.
    pub(super) fn add(&mut self, run: PhysRun) {
        for PhysSlot(slot) in run.slots() {
            let (at, bit) = ((slot / BITS) as usize, 1 << (slot % BITS));
            if self.words.len() <= at {
                self.words.resize(at + 1, 0);
            }
            assert_eq!(self.words[at] & bit, 0, "slot {slot} is already punched");
            self.words[at] |= bit;
        }
        self.count += u64::from(run.count);
        self.lowest = self.lowest.min((run.start.0 / BITS) as usize);
    }

    /// Removes and returns the lowest run of adjacent slots, up to `max` long.
    pub(super) fn take_lowest(&mut self, max: u32) -> Option<PhysRun> {
        let ahead = self.words.get(self.lowest..)?;
        let Some(skip) = ahead.iter().position(|word| *word != 0) else {
            self.lowest = self.words.len();
            return None;
        };
        self.lowest += skip;
        let start = self.lowest as u64 * BITS + u64::from(self.words[self.lowest].trailing_zeros());
        let mut count = 0;
        while count < max {
            let slot = start + u64::from(count);
            let bit = 1 << (slot % BITS);
            match self.words.get_mut((slot / BITS) as usize) {
                Some(word) if *word & bit != 0 => *word &= !bit,
                _ => break,
            }
            count += 1;
        }
        self.count -= u64::from(count);
        Some(PhysRun { start: PhysSlot(start), count })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(start: u64, count: u32) -> PhysRun {
        PhysRun { start: PhysSlot(start), count }
    }

    #[test]
    fn punched_slots_are_taken_in_runs_lowest_first() {
        let mut punched = PunchedSlots::default();
        assert_eq!(punched.take_lowest(1), None);
        punched.add(run(300, 5));
        punched.add(run(60, 70));
        assert_eq!(punched.count(), 75);
        assert_eq!(punched.take_lowest(10), Some(run(60, 10)));
        assert_eq!(punched.take_lowest(1000), Some(run(70, 60)));
        punched.add(run(3, 1));
        assert_eq!(punched.take_lowest(9), Some(run(3, 1)));
        assert_eq!(punched.take_lowest(9), Some(run(300, 5)));
        assert_eq!((punched.take_lowest(9), punched.count()), (None, 0));
    }
}
