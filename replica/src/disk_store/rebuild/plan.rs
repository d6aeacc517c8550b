//! Decides which map a sink fetches next from a source with snapshots, and which local map is its
//! base.
//!
//! The sink fetches the frozen maps that it lacks, parents first, and then the head. Each pass
//! brings only the slots that are newer than an ancestor which the sink has, and that preserves the
//! sharing. The plan depends only on the two stores, so an interrupted catch-up just plans again.

use crate::disk_store::replica::Replica;
use crate::store::{MapId, SlotStore};
use holdfast_types::{
    HistoryId, Lsn, SnapshotId, VolumeId,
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
    /// A staging head below this frozen map, or an empty one.
    Staging(Option<SnapshotId>),
}

/// Returns the source's frozen maps that the sink needs, with their positions in the list.
pub(super) fn needed<'a>(
    volume: &Replica,
    opened: &'a SourceState,
    store: &SlotStore,
) -> Vec<(usize, &'a FrozenMap)> {
    let (maps, applied) = (&opened.maps, volume.log.applied());
    // The number of children that belong to this volume.
    let mut children = vec![0; maps.frozen.len()];
    let own = maps.frozen.iter().filter(|map| map.volume == volume.id);
    for parent in own.map(|map| map.parent).chain([maps.parent]).flatten() {
        children[parent as usize] += 1;
    }
    let has_map = |map: &&FrozenMap| store.has_map(MapId::Frozen(map.id));
    let newest_held = maps.frozen.iter().rfind(has_map).map_or(Lsn::ZERO, |map| map.lsn);
    // A new replica fetches the fork points, which clones share. Fetching a fork point that is
    // older than a map on this disk would store their common data twice.
    let is_new_fork = |map: &FrozenMap| applied == Lsn::ZERO && map.lsn >= newest_held;
    let is_needed = |(at, map): &(usize, &FrozenMap)| match map.volume == volume.id {
        // A deleted snapshot is needed only so that its children share it.
        true => map.label.is_some() || map.lsn > applied && children[*at] > 1 || is_new_fork(map),
        false => is_new_fork(map),
    };
    let skipped = usize::from(mutant::active(Mutant::RebuildSkipsSnapshot));
    maps.frozen.iter().enumerate().filter(is_needed).skip(skipped).collect()
}

pub(super) fn plan<'a>(volume: &Replica, opened: &'a SourceState, store: &SlotStore) -> Plan<'a> {
    let maps = &opened.maps;
    let is_missing = |map: &FrozenMap| !store.has_map(MapId::Frozen(map.id));
    let needed = needed(volume, opened, store);
    // The sink's head holds every change up to here.
    let complete = volume.log.applied().max(store.parent_lsn(volume.id));
    let mut is_ahead = vec![false; maps.frozen.len()];
    for (at, map) in ancestors(opened, maps.parent) {
        is_ahead[at] = map.lsn > complete;
    }
    // The existing head can be filled and frozen as each missing ancestor in turn. That is
    // impossible if the head is on another branch, has slots newer than an ancestor, or would
    // duplicate a map on this disk.
    let in_place = (maps.since <= volume.log.applied() || mutant::active(Mutant::RevertMissed))
        && needed.iter().filter(|(at, _)| is_ahead[*at]).all(|(_, map)| {
            is_missing(map) && map.volume == volume.id && map.lsn >= volume.fetched
        });
    let next = needed.into_iter().find(|(_, map)| is_missing(map));
    let frozen = next.map(|(_, map)| map);
    if in_place && next.is_none_or(|(at, _)| is_ahead[at]) {
        return Plan { frozen, base: Base::Head, above: complete };
    }
    let (branch, parent) = match frozen {
        Some(map) => (Branch::of(map), map.parent),
        None => (
            Branch {
                volume: volume.id,
                history: volume.history,
                since: maps.since,
                lsn: opened.applied,
            },
            maps.parent,
        ),
    };
    let base = newest_ancestor(branch, ancestors(opened, parent), volume.encrypted, store);
    Plan {
        frozen,
        base: Base::Staging(base.map(|(_, id)| id)),
        above: base.map_or(Lsn::ZERO, |(lsn, _)| lsn),
    }
}

/// A range of LSNs without a revert. Every snapshot in it is an ancestor of the state at its end.
#[derive(Clone, Copy)]
struct Branch {
    volume: VolumeId,
    history: HistoryId,
    since: Lsn,
    lsn: Lsn,
}

impl Branch {
    fn of(map: &FrozenMap) -> Self {
        Self { volume: map.volume, history: map.history, since: map.since, lsn: map.lsn }
    }
}

/// Iterates over the source's maps from `parent` upwards.
fn ancestors(
    opened: &SourceState,
    parent: Option<u32>,
) -> impl Iterator<Item = (usize, &FrozenMap)> {
    let at =
        |position: Option<u32>| position.map(|at| (at as usize, &opened.maps.frozen[at as usize]));
    std::iter::successors(at(parent), move |(_, map)| at(map.parent))
}

/// Returns the newest frozen map on this disk that the end of `branch` descends from. The source
/// may have deleted it already.
fn newest_ancestor<'a>(
    branch: Branch,
    ancestors: impl Iterator<Item = (usize, &'a FrozenMap)>,
    encrypted: bool,
    store: &SlotStore,
) -> Option<(Lsn, SnapshotId)> {
    let usable = |id: SnapshotId| {
        store
            .frozen_state(id)
            .filter(|it| it.encrypted == encrypted && it.applied <= branch.lsn)
            .map(|it| (it.applied, id))
    };
    let within =
        |it: Branch| store.newest_frozen(it.volume, it.history, it.since..=it.lsn).and_then(usable);
    let mut best = within(branch);
    for (_, map) in ancestors {
        if best.is_some_and(|(lsn, _)| lsn >= map.lsn) {
            break;
        }
        best = best.max(usable(map.id)).max(within(Branch::of(map)));
    }
    best
}
