//! Decides which map a sink fetches next from a source with snapshots, and which local map is its
//! base.
//!
//! The sink fetches the frozen maps that it lacks, parents first, and then the head. Each pass
//! brings only the slots that are newer than an ancestor which the sink has, and that preserves the
//! sharing. The plan depends only on the two stores, so an interrupted catch-up just plans again.

use crate::disk_store::{
    rebuild::ancestry::{Ancestry, Branch, Target},
    state::replica::Replica,
};
use crate::store::{MapId, SlotStore, VolumeState};
use holdfast_types::{
    Lsn, SnapshotId,
    mutant::{self, Mutant},
};
use holdfast_wire::{catchup::SourceState, snapshot::FrozenMap};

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

/// A frozen map on the sink's disk from which a target descends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct HeldAncestor {
    lsn: Lsn,
    id: SnapshotId,
}

/// Compares a sink's maps with those of its source.
pub(super) struct Planner<'source, 'sink> {
    source: &'source SourceState,
    pub(super) ancestry: Ancestry<'source>,
    sink: &'sink Replica,
    store: &'sink SlotStore,
}

impl<'source, 'sink> Planner<'source, 'sink> {
    pub(super) fn new(
        sink: &'sink Replica,
        source: &'source SourceState,
        store: &'sink SlotStore,
    ) -> Self {
        Self { source, ancestry: Ancestry::new(source, sink.stripe, sink.history), sink, store }
    }

    /// Plans the pass for the first missing map. Its base is the sink's head if possible, and otherwise
    /// the newest ancestor on this disk.
    pub(super) fn plan(&self) -> Plan<'source> {
        let mut targets = self.targets();
        let frozen = targets.next().flatten();
        if let Some(above) = self.head_as_base(frozen) {
            return Plan { frozen, base: Base::Head, above };
        }
        let discards_head = self.is_head_abandoned(frozen)
            && targets.all(|later| self.head_as_base(later).is_none());
        let ancestor = self.newest_ancestor(frozen);
        let id = ancestor.map(|ancestor| ancestor.id);
        Plan {
            frozen,
            base: if discards_head { Base::Rewound(id) } else { Base::Staging(id) },
            above: ancestor.map_or(Lsn::ZERO, |ancestor| ancestor.lsn),
        }
    }

    /// Lists the local frozen maps that the remaining passes need as their bases.
    pub(super) fn bases(&self) -> Vec<SnapshotId> {
        let forked = self.targets().filter(|target| self.head_as_base(*target).is_none());
        forked.filter_map(|target| Some(self.newest_ancestor(target)?.id)).collect()
    }

    /// Lists the source's frozen maps that the sink must have in the end, parents first.
    pub(super) fn needed(&self) -> Vec<&'source FrozenMap> {
        let (maps, applied) = (&self.source.maps.frozen, self.sink.log.applied());
        let newest_held = maps.iter().rfind(|map| self.holds(map)).map_or(Lsn::ZERO, |map| map.lsn);
        let is_needed = |(map, children): &(&FrozenMap, usize)| {
            let is_own = map.stripe == self.sink.stripe;
            let is_snapshot = is_own && map.label.is_some();
            // A deleted snapshot is needed only so that its children share it.
            let is_shared = is_own && map.lsn > applied && *children > 1;
            // A new replica fetches the fork points, which clones share. Fetching one that is older
            // than a map on this disk would store their common data twice.
            let is_new_fork_point = applied == Lsn::ZERO && map.lsn >= newest_held;
            is_snapshot || is_shared || is_new_fork_point
        };
        let skipped = usize::from(mutant::active(Mutant::RebuildSkipsSnapshot));
        let needed = maps.iter().zip(self.ancestry.child_counts()).filter(is_needed);
        needed.skip(skipped).map(|(map, _)| map).collect()
    }

    fn holds(&self, map: &FrozenMap) -> bool {
        self.store.has_map(MapId::Frozen(map.id))
    }

    /// Iterates over the maps that remain to be fetched, in order.
    fn targets(&self) -> impl Iterator<Item = Target<'source>> {
        self.needed().into_iter().filter(|map| !self.holds(map)).map(Some).chain([None])
    }

    /// Whether the source has reverted since the sink's last applied record, so that no further record
    /// can reach the sink's head, and `next` is newer than everything in that head.
    fn is_head_abandoned(&self, next: Target<'source>) -> bool {
        let applied = self.sink.log.applied();
        let is_newer = |map: &FrozenMap| {
            self.ancestry.is_in_log(map) && map.lsn > applied && map.lsn >= self.sink.fetched
        };
        self.source.maps.since > applied && next.is_none_or(is_newer)
    }

    /// Returns the LSN up to which the sink's head has every change.
    fn head_complete_to(&self) -> Option<Lsn> {
        let base = match self.sink.is_crossing() {
            true => self.store.volume(self.sink.stripe)?.base?,
            false => self.sink.log.applied(),
        };
        Some(base.max(self.store.parent_lsn(self.sink.stripe)))
    }

    /// Returns [`Self::head_complete_to`] if the sink's head is the best base for `target`.
    fn head_as_base(&self, target: Target<'source>) -> Option<Lsn> {
        let complete = self.head_complete_to()?;
        // An interrupted pass may have left single slots that are newer.
        let newest = complete.max(self.sink.fetched);
        let is_best = target.is_none_or(|map| self.ancestry.is_in_log(map) && map.lsn > complete)
            && self.descends_from(target, complete)
            && self.descends_from(target, newest)
            && self.newest_ancestor(target).is_none_or(|ancestor| ancestor.lsn <= complete);
        is_best.then_some(complete)
    }

    /// Whether `target` descends from the sink's state at `lsn`.
    fn descends_from(&self, target: Target<'source>, lsn: Lsn) -> bool {
        // Another source may have applied more of the head's branch than this one.
        let is_ahead_of_source = target.is_none() && lsn > self.source.applied;
        lsn == Lsn::ZERO
            || is_ahead_of_source
            || self.ancestry.branches(target).any(|branch| branch.contains(lsn))
            || target.is_none() && mutant::active(Mutant::RevertMissed)
    }

    /// Returns the newest frozen map on this disk that `target` descends from. The source may have
    /// deleted it already, so the branches are searched as well as the source's maps.
    fn newest_ancestor(&self, target: Target<'source>) -> Option<HeldAncestor> {
        let target_lsn = target.map_or(self.source.applied, |map| map.lsn);
        let usable = |id: SnapshotId| {
            let state = self.store.frozen_state(id).filter(|_| !self.store.may_be_damaged(id))?;
            (state.encrypted == self.sink.encrypted && state.applied <= target_lsn)
                .then_some(HeldAncestor { lsn: state.applied, id })
        };
        let mut newest = self.ancestry.ancestors(target).find_map(|map| usable(map.id));
        for branch in self.ancestry.branches(target) {
            if newest.is_none_or(|ancestor| ancestor.lsn < branch.end) {
                let lsns = branch.since..=branch.end;
                let held =
                    self.store.newest_frozen(branch.stripe, lsns, |it| self.is_on(branch, it));
                newest = newest.max(held.and_then(usable));
            }
        }
        newest
    }

    /// Whether a frozen map on this disk, whose LSN lies in `branch`, counts as a state of that branch.
    ///
    /// After a rollback, two logs have the same history id and other records at the same LSNs. Only the
    /// sink's log was compared with the source's, so the maps that an earlier replica has left do not
    /// count. Neither do those of a clone's origin, if the node knows of a rollback or `volume recover`
    /// has chosen one of its logs.
    fn is_on(&self, branch: Branch, map: &VolumeState) -> bool {
        let is_same_log = match branch.stripe == self.sink.stripe {
            true => map.replica == self.sink.id,
            false => {
                self.store.trusts_origins()
                    && self
                        .store
                        .volume(branch.stripe)
                        .is_none_or(|it| it.history == branch.history)
            }
        };
        is_same_log && map.history == branch.history
    }
}
