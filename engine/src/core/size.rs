//! The volume's size. It changes through resize records in the log, and only grows. Requests are
//! validated against the committed size.

use holdfast_types::Lsn;
use std::collections::VecDeque;

/// The volume's size, in blocks.
#[derive(Debug)]
pub(super) struct SizeTracker {
    committed: u64,
    /// The size as of the last record, committed or not.
    logged: u64,
    /// The size to grow to.
    wanted: u64,
    /// The uncommitted resize records.
    pending: VecDeque<(Lsn, u64)>,
}

impl SizeTracker {
    pub(super) fn of(blocks: u64) -> Self {
        Self { committed: blocks, logged: blocks, wanted: blocks, pending: VecDeque::new() }
    }

    pub(super) fn committed(&self) -> u64 {
        self.committed
    }

    pub(super) fn as_logged(&self) -> u64 {
        self.logged
    }

    pub(super) fn wanted(&self) -> u64 {
        self.wanted
    }

    /// Returns whether the wanted size still needs a resize record.
    pub(super) fn needs_resize(&self) -> bool {
        self.wanted > self.logged
    }

    /// Adopts the size that the best log reports.
    pub(super) fn adopt(&mut self, blocks: u64) {
        (self.committed, self.logged) = (blocks, blocks);
    }

    pub(super) fn want(&mut self, blocks: u64) {
        self.wanted = self.wanted.max(blocks);
    }

    /// Records that the record `lsn` resizes the volume to `blocks`.
    pub(super) fn logged(&mut self, lsn: Lsn, blocks: u64) {
        self.logged = blocks;
        self.pending.push_back((lsn, blocks));
    }

    /// Applies and returns the next pending size whose record is at or below `commit`.
    pub(super) fn next_committed(&mut self, commit: Lsn) -> Option<u64> {
        let (_, blocks) = self.pending.front().copied().filter(|(lsn, _)| *lsn <= commit)?;
        self.pending.pop_front();
        self.committed = blocks;
        Some(blocks)
    }
}
