//! Free space accounting for the ring. Segments are recycled whole and in order, once nothing in
//! them is needed.

use crate::{
    entry::ENTRY_HEADER_MAX,
    frame,
    layout::{BLOCK, Position, RingConfig},
};
use holdfast_types::{
    RECORD_BYTES_MAX,
    mutant::{self, Mutant},
};

/// Size of the largest single-entry frame, which bounds the unused space at the end of a segment.
const ENTRY_FRAME_MAX: u64 = BLOCK + RECORD_BYTES_MAX as u64;
const _: () = assert!(ENTRY_FRAME_MAX < crate::SEGMENT_BYTES_MIN as u64);
const _: () = assert!(frame::FIXED_BYTES + ENTRY_HEADER_MAX <= BLOCK as usize);

/// Tracks which part of the ring is writable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RingSpace {
    config: RingConfig,
    /// Start of the oldest segment that is still needed.
    floor: Position,
}

impl RingSpace {
    /// Creates the accounting for a log that is in use from `needed` onward.
    pub(crate) fn new(config: RingConfig, needed: Position) -> Self {
        Self { config, floor: config.segment_start(needed) }
    }

    /// Returns the exclusive upper bound on writable positions.
    #[inline]
    pub(crate) fn limit(&self) -> Position {
        self.floor.plus(self.config.ring_bytes())
    }

    /// Frees the whole segments below `needed`.
    pub(crate) fn recycle(&mut self, needed: Position) {
        let mut floor = self.config.segment_start(needed);
        if mutant::active(Mutant::RecyclesOneTooMany) {
            floor = floor.plus(self.config.segment())
        }
        self.floor = self.floor.max(floor);
    }

    /// Returns how many bytes of single-entry frames are guaranteed to fit between `head` and the
    /// limit, allowing for unused space at the end of each segment.
    #[inline]
    pub(crate) fn usable(&self, head: Position) -> u64 {
        let segment = self.config.segment();
        let free = self.limit().since(head);
        let current = free % segment;
        current.saturating_sub(ENTRY_FRAME_MAX) + free / segment * (segment - ENTRY_FRAME_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: RingConfig = RingConfig { segment_bytes: 1 << 20, segments: 4 };
    const SEGMENT: u64 = 1 << 20;

    #[test]
    fn only_whole_segments_are_freed_and_the_limit_never_decreases() {
        let mut space = RingSpace::new(CONFIG, Position::new(SEGMENT + 4096));
        assert_eq!(space.limit(), Position::new(5 * SEGMENT));
        space.recycle(Position::new(3 * SEGMENT - 4096));
        assert_eq!(space.limit(), Position::new(6 * SEGMENT));
        space.recycle(Position::new(3 * SEGMENT));
        assert_eq!(space.limit(), Position::new(7 * SEGMENT));
        space.recycle(Position::new(SEGMENT));
        assert_eq!(space.limit(), Position::new(7 * SEGMENT));
    }

    #[test]
    fn the_mutant_that_frees_a_needed_segment_is_caught() {
        let test = only_whole_segments_are_freed_and_the_limit_never_decreases;
        mutant::assert_caught(Mutant::RecyclesOneTooMany, test);
    }

    #[test]
    fn usable_space_counts_the_rest_that_each_segment_may_lose() {
        let space = RingSpace::new(CONFIG, Position::ZERO);
        assert_eq!(space.usable(Position::ZERO), 4 * (SEGMENT - ENTRY_FRAME_MAX));
        let head = Position::new(SEGMENT - 4096);
        assert_eq!(space.usable(head), 3 * (SEGMENT - ENTRY_FRAME_MAX));
        assert_eq!(space.usable(space.limit()), 0);
    }
}
