//! Finds the disks on which only the trash is in the way of a new replica (ADR 0105).
//!
//! The planner runs a second time, on the cluster as it would be without the data in the trash. No
//! volume is therefore purged for a replica that would not fit anyway, or that fits elsewhere.

use super::{
    ObservedState, Pass, RepairPolicy, StripePlanner,
    space::{fullness_updates, limits, shortfall_bytes},
};
use crate::{BACKUP_LABEL, Catalogue, Command, StripeRef, Volume};
use holdfast_types::{DiskId, DriveId, ReplicaId, StripeId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};

/// How much of a drive's used space is attributed to the trash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Estimate {
    /// The trash's share of the replicas' data. All replicas must have been observed.
    Measured,
    /// All of it, which shows whether a measurement is worthwhile.
    UpperBound,
}

/// A new replica of `stripe` that needs `bytes` on `disk`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    /// The stripe that lacks a replica.
    pub stripe: StripeId,
    /// The disk that would take it.
    pub disk: DiskId,
    /// The replica's data.
    pub bytes: u64,
}

/// The part of `used_bytes` that belongs to `held_bytes` out of `all_held_bytes` of data. Data uses
/// more space than its size, because of maps and partly filled slots.
#[must_use]
pub fn share(used_bytes: u64, held_bytes: u64, all_held_bytes: u64) -> u64 {
    let share =
        (u128::from(used_bytes) * u128::from(held_bytes)).checked_div(all_held_bytes.into());
    share.map_or(0, |bytes| bytes as u64)
}

/// Whether a snapshot or a clone may keep all of the volume's data after a purge.
#[must_use]
pub fn may_free_nothing(catalogue: &Catalogue, volume: VolumeId) -> bool {
    catalogue.snapshots_of(volume).any(|it| {
        let is_purged = (it.is_of_class() || it.label.labels.contains_key(BACKUP_LABEL))
            && catalogue.check_deletable(it).is_ok();
        let is_live = |clone: &Volume| !clone.name.is_snapshot_view() && clone.is_listed();
        it.is_listed() && !is_purged || catalogue.clones_of(it.id).any(is_live)
    })
}

/// The data that the trash would give up on each drive that `is_chosen`, if it gave way on all of them.
/// That excludes the volumes that may free nothing, and the `spared` ones that would lose their last copy.
#[must_use]
pub fn held_by_trash(
    catalogue: &Catalogue,
    held_bytes: &BTreeMap<ReplicaId, u64>,
    is_chosen: impl Fn(DriveId) -> bool,
    spared: &BTreeSet<VolumeId>,
) -> BTreeMap<DriveId, u64> {
    let mut drives = BTreeMap::<DriveId, u64>::new();
    for stripe in catalogue.expendable_stripes() {
        let (id, set) = (stripe.volume.id, &stripe.set);
        let is_spared =
            spared.contains(&id) && set.members.iter().all(|it| is_chosen(it.disk.drive()));
        for copy in set.all().filter(|it| is_chosen(it.disk.drive())) {
            if !is_spared && !may_free_nothing(catalogue, id) {
                *drives.entry(copy.disk.drive()).or_default() +=
                    held_bytes.get(&copy.replica).unwrap_or(&0);
            }
        }
    }
    drives
}

/// The space that a drive gains if its trash gives up `held_bytes` of data.
pub(crate) fn freed_bytes(
    observed: &ObservedState,
    drive: DriveId,
    held_bytes: u64,
    estimate: Estimate,
) -> u64 {
    let used =
        drive.parts().find_map(|part| observed.spaces.get(&part)).map_or(0, |it| it.used_bytes);
    match estimate {
        Estimate::Measured => {
            share(used, held_bytes, used.saturating_sub(observed.unattributed_on_drive(drive)))
        }
        Estimate::UpperBound => used,
    }
}

/// The cluster as it would be without the trash, except for the volumes that may free nothing.
#[must_use]
pub fn emptied(
    catalogue: &Catalogue,
    observed: &ObservedState,
    rules: RepairPolicy,
    estimate: Estimate,
) -> (Catalogue, ObservedState) {
    let (mut after, mut emptied) = (catalogue.clone(), observed.clone());
    for (drive, held) in held_by_trash(catalogue, &observed.held_bytes, |_| true, &BTreeSet::new())
    {
        let freed = freed_bytes(observed, drive, held, estimate);
        emptied.change_space(drive, |space| space.without(freed));
        for part in drive.parts() {
            // A disk that is closed although it has free space is slow, and stays closed.
            if observed.spaces.get(&part).is_some_and(|it| it.free_bytes < super::SPARE_BYTES) {
                emptied.disks.entry(part).and_modify(|free| *free += freed);
            }
        }
    }
    for command in fullness_updates(catalogue, &emptied, rules) {
        // The command names a disk of this catalogue, so it cannot be rejected.
        let _ = after.apply(&command);
    }
    (after, emptied)
}

/// The replicas that `volumes` would get if the trash made room. The trash makes none for itself.
#[must_use]
pub fn demands(
    catalogue: &Catalogue,
    observed: &ObservedState,
    rules: RepairPolicy,
    stripes: &[StripeRef<'_>],
    estimate: Estimate,
) -> Vec<Demand> {
    if stripes.is_empty() || catalogue.trash().next().is_none() {
        return Vec::new();
    }
    // A hang may end at any moment, so it justifies no purge.
    let (hung_drives, avoided_drives, broken_paths) = Default::default();
    let observed = &ObservedState { hung_drives, avoided_drives, broken_paths, ..observed.clone() };
    // A replica that only waits for its turn needs no room.
    let rules = RepairPolicy { rebuilds_max: usize::MAX, ..rules };
    let next = |planner: &StripePlanner<'_>, pass: &mut Pass<'_>| {
        planner.next(pass, &BTreeMap::new(), &mut || ReplicaId::from_u128(0))
    };
    let (mut now, mut stuck) = Pass::new(catalogue, observed, rules, stripes, |_| false);
    stuck.retain(|case| {
        !case.stripe.volume.is_in_trash()
            && now.is_stuck(case.stripe.id)
            && next(case, &mut now).is_none()
    });
    if stuck.is_empty() {
        return Vec::new();
    }
    let (after, emptied) = emptied(catalogue, observed, rules, estimate);
    let (mut pass, _) = Pass::new(&after, &emptied, rules, stripes, |_| false);
    let demand = |stripe: StripeRef<'_>| {
        let planner = StripePlanner { catalogue: &after, observed: &emptied, rules, stripe };
        let disk = match next(&planner, &mut pass)? {
            Command::AddReplica { member, .. } | Command::MoveWithinNode { member, .. } => {
                member.disk
            }
            Command::MoveReplica { to, .. } => to,
            // A lost learner is dropped once its node has an open disk.
            Command::DropReplica { replica, .. } => {
                let lost = stripe.set.all().find(|it| it.replica == replica)?;
                let fits = |disk: DiskId| {
                    let (limits, bytes) = (limits(&after, rules, disk), planner.needed_bytes(disk));
                    let space = emptied.spaces.get(&disk);
                    space.is_none_or(|it| shortfall_bytes(*it, limits, bytes) == 0)
                };
                let is_open =
                    |disk| after.part(disk).is_some_and(|it| emptied.closure(it).is_none());
                let successors = planner.successors(&mut pass, lost);
                successors.into_iter().find(|it| is_open(*it) && fits(*it))?
            }
            _ => return None,
        };
        Some(Demand { stripe: stripe.id, disk, bytes: planner.needed_bytes(disk) })
    };
    stuck.iter().map(|case| case.stripe).filter_map(demand).collect()
}
