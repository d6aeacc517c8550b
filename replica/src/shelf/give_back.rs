//! When free space goes back to what lies below: in the background, and only when it has been
//! left alone for a while. What may go, and how, is the store's ([`Store::give_back`]).
//!
//! One run of slots after the other while nobody uses the disk. A disk that is never at rest has
//! to give space back too, so after a minute one run goes at each tick.
//!
//! [`Store::give_back`]: crate::store::Store::give_back

use super::SpareSpace;

/// See the module's documentation.
#[derive(Debug)]
pub(super) struct GivingBack {
    spare: SpareSpace,
    /// Since when there has been more free space than is kept.
    since_ms: Option<u64>,
    /// A tick has passed since the last run.
    may_go: bool,
}

impl GivingBack {
    pub(super) fn new(spare: SpareSpace) -> Self {
        Self { spare, since_ms: None, may_go: false }
    }

    /// Whether a run goes now.
    #[must_use]
    pub(super) fn takes_turn(&mut self, has_surplus: bool, now_ms: u64, is_unused: bool) -> bool {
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

    /// Time passed.
    pub(super) fn tick(&mut self) {
        self.may_go = true;
    }
}
