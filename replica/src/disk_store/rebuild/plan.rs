//! Decides which map a sink fetches next from a source with snapshots, and which local map is its
//! base.
//!
//! The sink fetches the frozen maps that it lacks, parents first, and then the head. Each pass
//! brings only the slots that are newer than an ancestor which the sink has, and that preserves the
//! sharing. The plan depends only on the two stores, so an interrupted catch-up just plans again.

use crate::disk_store::state::replica::Replica;
use crate::store::{MapId, SlotStore};
use holdfast_types::{
    HistoryId, Lsn, SnapshotId, StripeId,
    mutant::{self, Mutant},
};
use holdfast_wire::{
    catchup::SourceState,
    snapshot::{FrozenMap, Revert},
};

/// The next pass.
#[derive(Debug)]
pub(super) struct Plan<'a> {
    /// The frozen map to fetch, or `None` for the head.
    pub(super) frozen: Option<&'a FrozenMap>,
    pub(super) base: Base,
    /// The sink has the map's slots up to this LSN.
    pub(super) above: Lsn,
}

/// The base to which the fetched slots are added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Base {
    /// The replica's own head, which is an earlier state of the map.
    Head,
    /// A new head below this frozen map, or an empty one. The old head is on a branch that a revert
    /// has abandoned.
    Rewound(Option<SnapshotId>),
    /// A staging head below this frozen map, or an empty one.
    Staging(Option<SnapshotId>),
}

/// Returns the source's frozen maps that the sink needs.
pub(super) fn needed<'a>(
    replica: &Replica,
    opened: &'a SourceState,
    store: &SlotStore,
) -> Vec<&'a FrozenMap> {
    let (maps, applied) = (&opened.maps, replica.log.applied());
    // The number of children that belong to this volume.
    let mut children = vec![0; maps.frozen.len()];
    let own = maps.frozen.iter().filter(|map| map.stripe == replica.stripe);
    for parent in own.map(|map| map.parent).chain([maps.parent]).flatten() {
        children[parent as usize] += 1;
    }
    let has_map = |map: &&FrozenMap| store.has_map(MapId::Frozen(map.id));
    let newest_held = maps.frozen.iter().rfind(has_map).map_or(Lsn::ZERO, |map| map.lsn);
    // A new replica fetches the fork points, which clones share. Fetching a fork point that is
    // older than a map on this disk would store their common data twice.
    let is_new_fork = |map: &FrozenMap| applied == Lsn::ZERO && map.lsn >= newest_held;
    let is_needed = |(at, map): &(usize, &FrozenMap)| match map.stripe == replica.stripe {
        // A deleted snapshot is needed only so that its children share it.
        true => map.label.is_some() || map.lsn > applied && children[*at] > 1 || is_new_fork(map),
        false => is_new_fork(map),
    };
    let skipped = usize::from(mutant::active(Mutant::RebuildSkipsSnapshot));
    maps.frozen.iter().enumerate().filter(is_needed).skip(skipped).map(|(_, map)| map).collect()
}

/// A range of LSNs without a revert. Every state in it is an ancestor of the state at its end.
#[derive(Clone, Copy)]
pub(super) struct Branch {
    pub(super) stripe: StripeId,
    pub(super) history: HistoryId,
    since: Lsn,
    lsn: Lsn,
}

impl Branch {
    fn of(map: &FrozenMap) -> Self {
        Self { stripe: map.stripe, history: map.history, since: map.since, lsn: map.lsn }
    }

    pub(super) fn contains(self, lsn: Lsn) -> bool {
        (self.since..=self.lsn).contains(&lsn)
    }
}

/// A map to fetch: one of the source's frozen maps, or `None` for its head.
type Target<'a> = Option<&'a FrozenMap>;

/// Compares a sink's maps with those of its source.
pub(super) struct Planner<'a, 'b> {
    replica: &'b Replica,
    opened: &'a SourceState,
    store: &'b SlotStore,
}

impl<'a, 'b> Planner<'a, 'b> {
    pub(super) fn new(replica: &'b Replica, opened: &'a SourceState, store: &'b SlotStore) -> Self {
        Self { replica, opened, store }
    }

    pub(super) fn plan(&self) -> Plan<'a> {
        let mut targets = self.targets();
        let frozen = targets.next().flatten();
        if let Some(above) = self.head_as_base(frozen) {
            return Plan { frozen, base: Base::Head, above };
        }
        // The head is kept while a later map descends from it, or while records may still reach it.
        let Replica { log, fetched, .. } = self.replica;
        let is_abandoned = self.opened.maps.since > log.applied()
            && frozen.is_none_or(|map| {
                self.is_own(map) && map.lsn > log.applied() && map.lsn >= *fetched
            })
            && targets.all(|later| self.head_as_base(later).is_none());
        let ancestor = self.newest_ancestor(frozen);
        let id = ancestor.map(|(_, id)| id);
        Plan {
            frozen,
            base: if is_abandoned { Base::Rewound(id) } else { Base::Staging(id) },
            above: ancestor.map_or(Lsn::ZERO, |(lsn, _)| lsn),
        }
    }

    /// Lists the local frozen maps that the remaining passes need as their bases.
    pub(super) fn bases(&self) -> Vec<SnapshotId> {
        let forked = self.targets().filter(|target| self.head_as_base(*target).is_none());
        forked.filter_map(|target| Some(self.newest_ancestor(target)?.1)).collect()
    }

    /// Iterates over the maps that remain to be fetched, in order.
    fn targets(&self) -> impl Iterator<Item = Target<'a>> {
        let needed = needed(self.replica, self.opened, self.store).into_iter();
        let missing = needed.filter(|map| !self.store.has_map(MapId::Frozen(map.id)));
        missing.map(Some).chain([None])
    }

    /// Whether a map's LSNs are those of the replica's log. A snapshot from before a `volume recover`
    /// may lie beyond the point at which the new history began.
    fn is_own(&self, map: &FrozenMap) -> bool {
        map.stripe == self.replica.stripe
            && (map.history == self.replica.history
                || self.ancestors(None).any(|it| it.id == map.id))
    }

    /// Returns the LSN up to which the head has every change, if `target` descends from all that the
    /// head holds and no frozen map is closer.
    fn head_as_base(&self, target: Target<'a>) -> Option<Lsn> {
        let (replica, store) = (self.replica, self.store);
        let base = match replica.is_crossing() {
            true => store.volume(replica.stripe)?.base?,
            false => replica.log.applied(),
        };
        let complete = base.max(store.parent_lsn(replica.stripe));
        let newest = complete.max(replica.fetched);
        // Another source may have applied more of the head's branch than this one.
        let is_ahead = |lsn: Lsn| target.is_none() && lsn > self.opened.applied;
        let is_ancestor = |lsn: Lsn| {
            lsn == Lsn::ZERO
                || is_ahead(lsn)
                || self.branches(target).any(|it| it.contains(lsn))
                || target.is_none() && mutant::active(Mutant::RevertMissed)
        };
        let fits = target.is_none_or(|map| self.is_own(map) && complete < map.lsn)
            && is_ancestor(complete)
            && is_ancestor(newest)
            && self.newest_ancestor(target).is_none_or(|(lsn, _)| lsn <= complete);
        fits.then_some(complete)
    }

    /// Iterates over the source's frozen maps above `target`, nearest first.
    fn ancestors(&self, target: Target<'a>) -> impl Iterator<Item = &'a FrozenMap> {
        let maps = &*self.opened.maps;
        let at = move |position: Option<u32>| position.map(|at| &maps.frozen[at as usize]);
        std::iter::successors(at(target.map_or(maps.parent, |it| it.parent)), move |it| {
            at(it.parent)
        })
    }

    /// Iterates over the branches that `target` is known to descend from. They may overlap.
    pub(super) fn branches(&self, target: Target<'a>) -> impl Iterator<Item = Branch> {
        let (stripe, maps) = (self.replica.stripe, &*self.opened.maps);
        let head = Branch {
            stripe,
            history: self.replica.history,
            since: maps.since,
            lsn: self.opened.applied,
        };
        let listed = [target.map_or(head, Branch::of)].into_iter();
        listed.chain(self.ancestors(target).map(Branch::of)).flat_map(move |branch| {
            let reverts = if branch.stripe == stripe { &maps.reverts[..] } else { &[] };
            let earlier = Revert::chain(reverts, branch.since).map(move |it| Branch {
                since: it.since,
                lsn: it.to,
                ..branch
            });
            [branch].into_iter().chain(earlier)
        })
    }

    /// Returns the newest frozen map on this disk that `target` descends from, with its LSN. The
    /// source may have deleted it already.
    fn newest_ancestor(&self, target: Target<'a>) -> Option<(Lsn, SnapshotId)> {
        let (store, end) = (self.store, target.map_or(self.opened.applied, |map| map.lsn));
        let usable = |id: SnapshotId| {
            let state = store.frozen_state(id).filter(|_| !store.may_be_damaged(id))?;
            (state.encrypted == self.replica.encrypted && state.applied <= end)
                .then_some((state.applied, id))
        };
        let mut best = self.ancestors(target).find_map(|map| usable(map.id));
        for Branch { stripe, history, since, lsn } in self.branches(target) {
            if best.is_none_or(|(best, _)| best < lsn) {
                best = best.max(store.newest_frozen(stripe, history, since..=lsn).and_then(usable));
            }
        }
        best
    }
}
