//! Requests that wait, by what they wait for.

use super::ops::{OpId, Part};
use holdfast_types::Lsn;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct Queues {
    /// Writes under way that depend on what is there.
    pub(super) partial: Vec<OpId>,
    /// Writes that wait behind earlier ones.
    pub(super) parked: VecDeque<OpId>,
    /// A write ended since the parked ones were last looked at.
    pub(super) unpark: bool,
    /// Writes that wait for their LSNs.
    pub(super) ready: VecDeque<OpId>,
    /// Writes and flushes to answer, by the LSN that must be committed for it.
    pub(super) committing: VecDeque<(Lsn, OpId)>,
    /// Reads that wait for a complete member.
    pub(super) stalled: VecDeque<(OpId, Part)>,
}

impl Queues {
    pub(super) fn are_empty(&self) -> bool {
        let Self { committing, parked, ready, stalled, partial, unpark: _ } = self;
        committing.is_empty()
            && parked.is_empty()
            && ready.is_empty()
            && stalled.is_empty()
            && partial.is_empty()
    }
}
