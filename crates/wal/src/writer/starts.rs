//! Durable marks, recovery start points, and restarting the log after damage or in a new ring.

use super::{ResumeState, Wal, WalHealth};
use crate::{Position, RecoveryStart, Ring, index::Indexer};

impl Wal {
    /// Returns the position below which all frames are durable.
    #[must_use]
    pub fn durable_mark(&self) -> Position {
        self.durable_mark
    }

    /// Returns the highest durable mark stored in a durable frame or superblock. After a crash,
    /// recovery knows that everything below it was durable.
    #[must_use]
    pub fn recorded_mark(&self) -> Position {
        self.recorded_mark
    }

    /// Requests that [`Self::recorded_mark`] reach `position`. Once everything below it is durable,
    /// [`Self::flush`] writes a frame with that mark, using an empty frame if no entries are
    /// waiting.
    ///
    /// # Panics
    /// If `position` lies above every frame formed so far.
    pub fn request_mark(&mut self, position: Position) {
        assert!(position <= self.head, "the mark is beyond the end of the log");
        self.requested_mark = self.requested_mark.max(position);
    }

    /// Reports that all copies of a superblock containing `start` are durable, so its mark counts
    /// as recorded.
    ///
    /// # Panics
    /// If its mark lies above [`Self::durable_mark`].
    pub fn note_recorded(&mut self, start: &RecoveryStart) {
        assert!(start.mark <= self.durable_mark, "the mark is beyond the durable position");
        self.recorded_mark = self.recorded_mark.max(start.mark);
    }

    /// Returns the current head as a recovery start point for a superblock. Entries that are still
    /// waiting will be placed at or after it.
    #[must_use]
    pub fn cut(&self) -> RecoveryStart {
        RecoveryStart {
            position: self.head,
            mark: self.durable_mark,
            incarnation: self.incarnation,
            chain: self.chain,
        }
    }

    /// Frees the whole segments below `position` for reuse. Call this only after a superblock whose
    /// start is at or above `position` is durable.
    ///
    /// # Panics
    /// If `position` lies above [`Self::durable_mark`].
    pub fn recycle(&mut self, position: Position) {
        assert!(position <= self.durable_mark, "recycling what is not durable");
        self.space.recycle(position);
    }

    /// Whether no entries are waiting, no write is in flight, and all external data is durable.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.flights.is_empty() && !self.indexer.is_writing()
    }

    /// Whether the log is damaged, in which case it can be read but not appended to.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        matches!(self.condition, WalHealth::Damaged)
    }

    /// Returns the start point at which a damaged log can restart. It is above every position that
    /// the ring may hold, so recovery ignores all leftover frames and their marks.
    ///
    /// # Panics
    /// If the log is not damaged.
    #[must_use]
    pub fn beyond(&self) -> RecoveryStart {
        assert!(self.is_damaged(), "only a damaged log restarts beyond its end");
        let position = self.space.limit();
        RecoveryStart {
            position,
            mark: position,
            incarnation: self.incarnation + 1,
            chain: self.chain,
        }
    }

    /// Abandons a damaged log and restarts it empty at [`Self::beyond`]. Call this only after all
    /// copies of a superblock with that start are durable, because the old log is needed until
    /// then.
    ///
    /// # Panics
    /// If the log is not damaged or `start` is any other start point.
    pub fn restart(&mut self, start: &RecoveryStart) {
        assert_eq!(
            *start,
            self.beyond(),
            "the log must restart at the point that `beyond` returned"
        );
        self.reset_to(self.ring, start);
    }

    /// Switches to an empty ring, for which [`Wal::create`] returned `start`. Entry ids continue.
    /// Call this only after all copies of a superblock with that start are durable and nothing in
    /// the old ring is needed.
    ///
    /// # Panics
    /// If the log is not idle.
    pub fn move_to(&mut self, ring: Ring, start: &RecoveryStart) {
        assert!(self.is_idle(), "the log cannot move while writes are pending");
        self.reset_to(ring, start);
    }

    /// Resets the writer to an empty log at `start`.
    fn reset_to(&mut self, ring: Ring, start: &RecoveryStart) {
        let resume = ResumeState {
            needed: start.position,
            head: start.position,
            chain: start.chain,
            incarnation: start.incarnation,
            last: self.last_appended,
            recorded_mark: start.mark,
            damaged: false,
        };
        let (window, flushes, indexer) = (self.window, self.flushes, Indexer::new(ring));
        *self = Self { window, flushes, ..Self::resume(ring, self.pool.clone(), &resume, indexer) };
    }
}
