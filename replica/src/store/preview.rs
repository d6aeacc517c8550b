//! Predicts what the collector frees after a set of snapshots is deleted (ADR 0073).
//!
//! The collector merges a map only into a single child, so each removed map has at most one *heir*,
//! its nearest surviving descendant. The map frees its own slots that the heir does not name. If
//! the heir is a head, it also folds the redirected blocks of the slots that it inherits.

use super::{
    NotReady, SlotStore,
    forest::{MapId, Retention, Volumes},
};
use holdfast_types::{IdMap, Lsn, SnapshotId, StripeId};
use std::collections::BTreeSet;

/// A deletion whose effect on one disk is to be predicted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deletion {
    /// The snapshots to delete, with their volumes.
    pub snapshots: Vec<(StripeId, SnapshotId)>,
    /// The subset of `snapshots` that the disk would keep as long as it has a clone of them.
    pub origins: Vec<SnapshotId>,
    /// The volumes whose current data is discarded with them.
    pub heads: Vec<StripeId>,
    /// Snapshots that were deleted earlier, although the disk may not know that yet.
    pub earlier: Vec<SnapshotId>,
}

/// A map that the deletion removes.
#[derive(Debug)]
struct Merge {
    /// The map, followed by its heir if it has one. Each `MapId` detects reuse of its index.
    maps: Vec<(u32, MapId)>,
    /// The birth LSN and the page generation up to which the map's contents belong to an ancestor.
    inherited: (Lsn, u64),
    next_leaf: u64,
}

/// The progress of [`SlotStore::measure`].
#[derive(Debug)]
pub(crate) struct Measurement {
    merges: Vec<Merge>,
    blocks: u64,
}

impl Measurement {
    /// The volumes whose unapplied writes can change the result.
    pub(crate) fn heads(&self) -> impl Iterator<Item = StripeId> {
        self.merges.iter().flat_map(|it| &it.maps).filter_map(|(_, name)| match name {
            MapId::Head(stripe) => Some(*stripe),
            _ => None,
        })
    }
}

impl Volumes {
    /// Lists all maps that are related to one of `maps`, parents first.
    fn relatives(&self, maps: impl Iterator<Item = u32>) -> Vec<u32> {
        let (mut seen, mut all) = (BTreeSet::new(), Vec::new());
        for index in maps {
            let upwards = [index].into_iter().chain(self.ancestors(index));
            all.extend(
                upwards.take_while(|it| seen.insert(*it)).filter(|it| self.parent(*it).is_none()),
            );
        }
        let mut next = 0;
        while let Some(&index) = all.get(next) {
            all.extend(self.children(index));
            next += 1;
        }
        all
    }

    /// Returns each map's heir once the `changed` maps are collected. A survivor is its own heir.
    fn heirs(&self, maps: &[u32], changed: &IdMap<MapId, Retention>) -> IdMap<u32, u32> {
        let mut heirs: IdMap<u32, u32> = IdMap::default();
        for (index, entry) in maps.iter().rev().filter_map(|it| Some((*it, self.get(*it)?))) {
            let mut below = self.children(index).iter().filter_map(|it| heirs.get(it).copied());
            let retention = changed.get(&entry.name());
            let survives = match &entry.frozen {
                Some(frozen) => retention.unwrap_or(&frozen.retention).keeps(below.clone().count()),
                None => retention.is_none(),
            };
            let heir = if survives && self.is_intact(index) { Some(index) } else { below.next() };
            heirs.extend(heir.map(|heir| (index, heir)));
        }
        heirs
    }
}

impl SlotStore {
    /// Finds the maps that a deletion removes, excluding those that would be removed without it.
    pub(crate) fn plan_measurement(&self, deletion: &Deletion) -> Measurement {
        let volumes = &self.volumes;
        let snapshots = deletion.snapshots.iter().map(|(_, id)| MapId::Frozen(*id));
        let deleted = snapshots.chain(deletion.heads.iter().copied().map(MapId::Head));
        let maps = volumes.relatives(deleted.clone().filter_map(|it| volumes.index(it)));
        let mut changed: IdMap<_, _> =
            deletion.earlier.iter().map(|id| (MapId::Frozen(*id), Retention::Hidden)).collect();
        let before = volumes.heirs(&maps, &changed);
        changed.extend(deleted.map(|name| (name, Retention::Hidden)));
        changed.extend(deletion.origins.iter().map(|id| (MapId::Frozen(*id), Retention::Origin)));
        let after = volumes.heirs(&maps, &changed);
        let survived_before = |index: &u32| before.get(index) == Some(index);
        let named = |index: &u32| Some((*index, volumes.get(*index)?.name()));
        let merge = |index: &u32| Merge {
            maps: [index].into_iter().chain(after.get(index)).filter_map(named).collect(),
            inherited: volumes.frozen_at(volumes.ancestors(*index).find(survived_before)),
            next_leaf: 0,
        };
        let removed = maps.iter().filter(|it| survived_before(it) && after.get(it) != Some(it));
        Measurement { merges: removed.map(merge).collect(), blocks: 0 }
    }

    /// Examines up to `leaves` more leaves, and returns the number of freed blocks when it is known.
    pub(crate) fn measure(
        &mut self,
        deletion: &Deletion,
        progress: &mut Measurement,
        leaves: usize,
    ) -> Result<Option<u64>, NotReady> {
        for _ in 0..leaves {
            let Some(merge) = progress.merges.last_mut() else { return Ok(Some(progress.blocks)) };
            let is_current = |(index, name): &(u32, MapId)| {
                self.volumes.is_intact(*index)
                    && self.volumes.get(*index).is_some_and(|it| it.name() == *name)
            };
            if !merge.maps.iter().all(is_current) {
                *progress = self.plan_measurement(deletion);
                continue;
            }
            match self.measure_leaf(merge)? {
                Some(blocks) => progress.blocks += blocks,
                None => drop(progress.merges.pop()),
            }
        }
        Ok(None)
    }

    /// Counts the blocks that the map's next leaf frees, or returns `None` after the last leaf.
    fn measure_leaf(&mut self, merge: &mut Merge) -> Result<Option<u64>, NotReady> {
        let maps: Vec<u32> = merge.maps.iter().map(|(index, _)| *index).collect();
        maps.iter().try_for_each(|index| self.tree_of(*index))?;
        let (birth, generation) = merge.inherited;
        let own =
            |store: &Self, from| store.volumes.get(maps[0])?.map.next_leaf_after(from, generation);
        let head = maps.get(1).copied().filter(|heir| self.volumes.frozen(*heir).is_none());
        let may_free = |store: &Self, leaf| {
            !store.is_shared_with((maps[0], leaf), &maps[1..])
                || head.is_some_and(|head| store.leaf_ref((head, leaf)).annex != 0)
        };
        let Some(leaf) = own(self, merge.next_leaf) else { return Ok(None) };
        let mut freed = 0;
        if may_free(self, leaf) {
            if let Err(why) = self.leaves_of(&maps, leaf) {
                self.read_ahead(&maps, leaf, |it, from| {
                    own(it, from).filter(|at| may_free(it, *at))
                });
                return Err(why);
            }
            freed = self.unshared_blocks((maps[0], leaf), birth, &maps[1..]) as u64;
            let (upto, _) = self.volumes.frozen_at(Some(maps[0]));
            let records = head.map(|head| self.records_of((head, leaf))).unwrap_or_default();
            let inherited = records.iter().filter(|(_, it)| birth < it.birth && it.birth <= upto);
            freed += inherited.flat_map(|(_, it)| it.redirects.entries()).count() as u64;
        }
        merge.next_leaf = leaf + 1;
        Ok(Some(freed))
    }
}
