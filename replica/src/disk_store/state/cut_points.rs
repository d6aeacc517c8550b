//! The places inside the WAL at which an apply pass can cut it: one for each segment.

use holdfast_wal::{EntryId, Position, RecoveryStart, RingConfig};
use std::collections::VecDeque;

/// A boundary between two frames.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CutPoint {
    pub(crate) start: RecoveryStart,
    /// The last entry below the boundary.
    pub(crate) upto: EntryId,
    /// The number of records and control entries between the start of the WAL and the boundary.
    pub(crate) entries: u64,
}

/// A boundary near the beginning of each segment that the WAL has entered, oldest first.
#[derive(Debug, Default)]
pub(crate) struct CutPoints {
    points: VecDeque<CutPoint>,
    /// The position from which the next boundary frees a further segment.
    next: Position,
}

impl CutPoints {
    pub(crate) fn new(config: RingConfig, start: Position) -> Self {
        Self { points: VecDeque::new(), next: config.next_segment(start) }
    }

    #[inline]
    pub(crate) fn is_due(&self, position: Position) -> bool {
        position >= self.next
    }

    #[cold]
    pub(crate) fn add(&mut self, config: RingConfig, point: CutPoint) {
        self.next = config.next_segment(point.start.position);
        self.points.push_back(point);
    }

    /// Returns the last boundary up to `position`, or else the first one.
    pub(crate) fn near(&self, position: Position) -> Option<CutPoint> {
        let below = self.points.partition_point(|point| point.start.position <= position);
        self.points.get(below.saturating_sub(1)).copied()
    }

    /// Follows the start of the WAL, which has moved to `start` and past this many `entries`.
    pub(crate) fn forget(&mut self, start: Position, entries: u64) {
        self.points.retain(|point| point.start.position > start);
        self.points.iter_mut().for_each(|point| point.entries -= entries);
    }
}
