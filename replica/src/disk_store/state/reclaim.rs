//! Decides when free space is returned to the underlying storage: in the background, and only after
//! it has been unused for a while. `SlotStore::reclaim` selects and returns the slots.
//!
//! On an idle disk, runs of slots are returned back to back. A disk that is never idle returns one
//! run per tick after a minute.

use crate::disk_store::SpareSpace;

/// The timer that paces the return of free space.
#[derive(Debug)]
pub(crate) struct ReclaimTimer {
    spare: SpareSpace,
    /// The time since which there has been surplus free space.
    since_ms: Option<u64>,
    /// Whether a tick has passed since the last run was returned.
    may_go: bool,
}

impl ReclaimTimer {
    pub(crate) fn new(spare: SpareSpace) -> Self {
        Self { spare, since_ms: None, may_go: false }
    }

    /// Whether a run should be returned now.
    #[must_use]
    pub(crate) fn claim_run(&mut self, has_surplus: bool, now_ms: u64, is_unused: bool) -> bool {
        if !has_surplus {
            self.since_ms = None;
            return false;
        }
        let SpareSpace { for_ms, at_most_ms, .. } = self.spare;
        let waited_ms = now_ms.saturating_sub(*self.since_ms.get_or_insert(now_ms));
        let may_go = is_unused || self.may_go && waited_ms >= at_most_ms;
        let goes = waited_ms >= for_ms && may_go;
        self.may_go &= !goes;
        goes
    }

    /// Allows a busy disk to return one more run.
    pub(crate) fn tick(&mut self) {
        self.may_go = true;
    }
}
