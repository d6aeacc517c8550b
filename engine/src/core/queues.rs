//! Requests that wait, by what they wait for.

use super::ops::{OpId, Part};
use holdfast_types::Lsn;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct Queues {
    /// Writes that wait for their LSNs.
    pub(super) ready: VecDeque<OpId>,
    /// Writes and flushes to answer, by the LSN that must be committed for it.
    pub(super) committing: VecDeque<(Lsn, OpId)>,
    /// Reads that wait for a complete member.
    pub(super) stalled: VecDeque<(OpId, Part)>,
}

impl Queues {
    pub(super) fn are_empty(&self) -> bool {
        let Self { committing, ready, stalled } = self;
        committing.is_empty() && ready.is_empty() && stalled.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.committing.clear();
        self.ready.clear();
        self.stalled.clear();
    }
}
