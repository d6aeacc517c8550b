//! The queues of started requests that wait for sequencing, a commit or a readable member.

use super::ops::{OpId, OpPart};
use holdfast_types::Lsn;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct Queues {
    /// Writes that wait for their LSNs.
    pub(super) ready: VecDeque<OpId>,
    /// Writes and flushes that wait for a commit on the minimum number of members, ordered by the
    /// LSN that they wait for.
    pub(super) committing: VecDeque<(Lsn, OpId)>,
    /// Identifications, in the same order. They wait only for a commit, so that a client can
    /// reconnect and read while writes wait for more copies.
    pub(super) identifying: VecDeque<(Lsn, OpId)>,
    /// Reads that wait for a lease, an up-to-date member or a version poll.
    pub(super) stalled: VecDeque<(OpId, OpPart)>,
}

impl Queues {
    pub(super) fn are_empty(&self) -> bool {
        let Self { committing, identifying, ready, stalled } = self;
        committing.is_empty() && identifying.is_empty() && ready.is_empty() && stalled.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.committing.clear();
        self.identifying.clear();
        self.ready.clear();
        self.stalled.clear();
    }
}
