//! The states from which the maps of a catch-up's source descend.
//!
//! An LSN alone does not show ancestry, because a revert abandons the LSNs between its snapshot and
//! its own record:
//!
//! ```text
//!  LSN  0 ──── A (10) ──── B (20) ──── 29     abandoned
//!                └── revert (30) ──── C (40) ──── head (50)
//! ```
//!
//! Here the head descends from the *branches* 30..=50 and 0..=10. It does not descend from B.

use holdfast_types::{HistoryId, Lsn, StripeId};
use holdfast_wire::{
    catchup::SourceState,
    snapshot::{FrozenMap, Revert},
};

/// A map to fetch: one of the source's frozen maps, or `None` for its head.
pub(super) type Target<'a> = Option<&'a FrozenMap>;

/// A range of LSNs without a revert. Every state in it is an ancestor of the state at its end.
#[derive(Clone, Copy)]
pub(super) struct Branch {
    pub(super) stripe: StripeId,
    pub(super) history: HistoryId,
    pub(super) since: Lsn,
    pub(super) end: Lsn,
}

impl Branch {
    fn ending_at(map: &FrozenMap) -> Self {
        Self { stripe: map.stripe, history: map.history, since: map.since, end: map.lsn }
    }

    pub(super) fn contains(self, lsn: Lsn) -> bool {
        (self.since..=self.end).contains(&lsn)
    }
}

/// The tree of a source's maps.
#[derive(Clone, Copy)]
pub(super) struct Ancestry<'a> {
    source: &'a SourceState,
    head: Branch,
}

impl<'a> Ancestry<'a> {
    /// The source's head belongs to `stripe` and `history`.
    pub(super) fn new(source: &'a SourceState, stripe: StripeId, history: HistoryId) -> Self {
        let head = Branch { stripe, history, since: source.maps.since, end: source.applied };
        Self { source, head }
    }

    /// Iterates over the frozen maps above `target`, nearest first.
    pub(super) fn ancestors(self, target: Target<'a>) -> impl Iterator<Item = &'a FrozenMap> {
        let maps = &*self.source.maps;
        let map_at = move |index: Option<u32>| index.map(|index| &maps.frozen[index as usize]);
        let parent = map_at(target.map_or(maps.parent, |map| map.parent));
        std::iter::successors(parent, move |map| map_at(map.parent))
    }

    /// Iterates over the branches that `target` is known to descend from. They may overlap.
    pub(super) fn branches(self, target: Target<'a>) -> impl Iterator<Item = Branch> {
        let own = target.map_or(self.head, Branch::ending_at);
        std::iter::once(own)
            .chain(self.ancestors(target).map(Branch::ending_at))
            .flat_map(move |branch| std::iter::once(branch).chain(self.reverted_to(branch)))
    }

    /// Iterates over the branches to which reverts link `branch`. The source remembers those of its own
    /// stripe, even after their snapshots are deleted.
    fn reverted_to(self, branch: Branch) -> impl Iterator<Item = Branch> {
        let is_own = branch.stripe == self.head.stripe;
        let reverts: &[Revert] = if is_own { &self.source.maps.reverts } else { &[] };
        Revert::chain(reverts, branch.since).map(move |revert| Branch {
            since: revert.since,
            end: revert.to,
            ..branch
        })
    }

    /// Whether a map's LSNs are those of the head's log. A snapshot from before a `volume recover` may
    /// lie beyond the point at which the new history began.
    pub(super) fn is_in_log(self, map: &FrozenMap) -> bool {
        let is_above_head = || self.ancestors(None).any(|ancestor| ancestor.id == map.id);
        map.stripe == self.head.stripe && (map.history == self.head.history || is_above_head())
    }

    /// Counts the children of each frozen map that belong to the head's stripe, including the head.
    pub(super) fn child_counts(self) -> Vec<usize> {
        let maps = &*self.source.maps;
        let mut counts = vec![0; maps.frozen.len()];
        let own = maps.frozen.iter().filter(|map| map.stripe == self.head.stripe);
        for parent in own.map(|map| map.parent).chain([maps.parent]).flatten() {
            counts[parent as usize] += 1;
        }
        counts
    }
}
