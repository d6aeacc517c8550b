//! The volume's size: a record of the log says it, and it only grows. Requests are
//! checked against the size that is committed.

use holdfast_types::Lsn;
use std::collections::VecDeque;

/// The volume's size, in blocks.
#[derive(Debug)]
pub(super) struct Size {
    committed: u64,
    /// As of the last record.
    logged: u64,
    /// To grow to.
    wanted: u64,
    /// Records that change it and are not committed.
    pending: VecDeque<(Lsn, u64)>,
}

impl Size {
    pub(super) fn of(blocks: u64) -> Self {
        Self { committed: blocks, logged: blocks, wanted: blocks, pending: VecDeque::new() }
    }

    pub(super) fn committed(&self) -> u64 {
        self.committed
    }

    pub(super) fn wanted(&self) -> u64 {
        self.wanted
    }

    /// More is wanted than any record says.
    pub(super) fn is_to_grow(&self) -> bool {
        self.wanted > self.logged
    }

    /// The best log has so many.
    pub(super) fn adopt(&mut self, blocks: u64) {
        (self.committed, self.logged) = (blocks, blocks);
    }

    pub(super) fn want(&mut self, blocks: u64) {
        self.wanted = self.wanted.max(blocks);
    }

    /// The record `lsn` says so many.
    pub(super) fn logged(&mut self, lsn: Lsn, blocks: u64) {
        self.logged = blocks;
        self.pending.push_back((lsn, blocks));
    }

    /// Takes on the next size whose record is at or below `commit`.
    pub(super) fn next_committed(&mut self, commit: Lsn) -> Option<u64> {
        let (_, blocks) = self.pending.front().copied().filter(|(lsn, _)| *lsn <= commit)?;
        self.pending.pop_front();
        self.committed = blocks;
        Some(blocks)
    }
}
