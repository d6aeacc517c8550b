//! The unapplied snapshot records of a replica.
//!
//! A create or a revert is a *barrier*: after it, the head shares all its slots and pages.

use crate::store::{MapId, SlotStore};
use holdfast_types::{Lsn, StripeId};
use holdfast_wire::snapshot::SnapshotOp;
use std::collections::VecDeque;

#[derive(Clone, Copy, Debug)]
struct Barrier {
    lsn: Lsn,
    is_revert: bool,
    /// The number of map pages reserved for the barrier.
    pages: u64,
}

/// The positions of a log's snapshot records.
#[derive(Debug, Default)]
pub(crate) struct PendingOps {
    all: VecDeque<Lsn>,
    barriers: VecDeque<Barrier>,
}

impl PendingOps {
    pub(crate) fn push(&mut self, lsn: Lsn, op: &SnapshotOp, pages: u64) {
        self.all.push_back(lsn);
        if !matches!(op, SnapshotOp::Delete { .. }) {
            self.barriers.push_back(Barrier {
                lsn,
                is_revert: matches!(op, SnapshotOp::Revert { .. }),
                pages,
            });
        }
    }

    /// Keeps the records above `applied` and up to `last`. Returns the number of pages that were
    /// reserved for the dropped records.
    #[must_use]
    pub(crate) fn keep(&mut self, applied: Lsn, last: Lsn) -> u64 {
        let stays = |lsn: Lsn| applied < lsn && lsn <= last;
        let pages = self.barriers.iter().filter(|it| !stays(it.lsn)).map(|it| it.pages).sum();
        self.all.retain(|lsn| stays(*lsn));
        self.barriers.retain(|barrier| stays(barrier.lsn));
        pages
    }

    pub(crate) fn first(&self) -> Option<Lsn> {
        self.all.front().copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Lsn> {
        self.all.iter().copied()
    }

    pub(crate) fn last_barrier(&self) -> Option<Lsn> {
        self.barriers.back().map(|barrier| barrier.lsn)
    }

    pub(crate) fn barriers_below(&self, lsn: Lsn) -> usize {
        self.barriers.partition_point(|barrier| barrier.lsn < lsn)
    }

    /// Whether a revert at or below `lsn` is not applied yet.
    pub(crate) fn reverts_upto(&self, lsn: Lsn) -> bool {
        self.barriers.iter().any(|barrier| barrier.is_revert && barrier.lsn <= lsn)
    }
}

/// Returns the number of pages that a record makes shared, with one for its catalogue page.
pub(crate) fn pages_shared_by(op: &SnapshotOp, stripe: StripeId, store: &SlotStore) -> u64 {
    match op {
        SnapshotOp::Delete { .. } => 0,
        SnapshotOp::Revert { id } if store.has_map(MapId::Frozen(*id)) => {
            1 + store.page_count(MapId::Frozen(*id))
        }
        SnapshotOp::Create { .. } | SnapshotOp::Revert { .. } => 1 + store.page_count(stripe),
    }
}
