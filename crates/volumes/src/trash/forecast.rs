//! Estimates which volumes in the trash a new volume's data would displace. It performs no I/O.

use super::unrestored_on;
use holdfast_local::space::SpaceReport;
use holdfast_meta::{
    Catalogue, FeatureLevel, FillLimits, Fullness, ReplicaMember, StripeRef, Volume,
    repair_controller::{
        shortfall_bytes,
        trash::{may_free_nothing, share},
    },
};
use holdfast_types::{DriveId, ReplicaId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};

/// A volume in the trash that may have to give way.
#[derive(Clone, Copy, Debug)]
pub struct Displaced<'a> {
    pub volume: &'a Volume,
    /// Whether it may be purged. Otherwise it keeps replicas on drives that have enough space.
    pub is_last_copy: bool,
}

/// The volumes that give way if each of the new `replicas` gets `bytes` of data, oldest first.
/// `spaces` describes their drives with all replicas, and `limits` apply to those without their own.
/// The `silent` replicas have not answered, so they do not count as remaining copies.
pub fn displaced<'a>(
    catalogue: &'a Catalogue,
    (replicas, bytes): (&[ReplicaMember], u64),
    spaces: &[SpaceReport<DriveId>],
    limits: FillLimits,
    silent: &BTreeSet<ReplicaId>,
) -> Vec<Displaced<'a>> {
    let (mut short, mut reached) = (BTreeSet::<DriveId>::new(), BTreeSet::<VolumeId>::new());
    for space in spaces {
        let drive = space.disk;
        let here = replicas.iter().filter(|it| it.disk.drive() == drive).count() as u64;
        let held: BTreeMap<_, _> = space.replicas.iter().copied().collect();
        let running = unrestored_on(catalogue, drive, &held);
        let mut missing = (here * bytes + running).saturating_sub(space.free_bytes);
        if catalogue.drive_fullness(drive) != Fullness::Normal {
            let limits = catalogue.fill_limits(drive).unwrap_or(limits);
            missing = missing.max(shortfall_bytes(space.space(), limits, 0));
        }
        if here == 0 || missing == 0 {
            continue;
        }
        short.insert(drive);
        let is_here = |it: &&Volume| {
            it.trash_term().is_some() && it.copies().any(|it| it.disk.drive() == drive)
        };
        let mut trash: Vec<_> = catalogue.trash().filter(is_here).collect();
        trash.sort_by_cached_key(|it| may_free_nothing(catalogue, it.id));
        let all_bytes = held.values().sum();
        for volume in trash {
            reached.insert(volume.id);
            let own_bytes = volume.copies().filter_map(|it| held.get(&it.replica)).sum();
            // A disk promises eight ninths of its free space.
            missing = missing.saturating_sub(share(space.used_bytes, own_bytes, all_bytes) / 9 * 8);
            if missing == 0 {
                break;
            }
        }
    }
    let is_lost = |stripe: StripeRef<'_>| {
        let remains = |it: &&ReplicaMember| {
            !short.contains(&it.disk.drive()) && !silent.contains(&it.replica)
        };
        let left = stripe.set.members.iter().filter(remains).count();
        let has_live_data = may_free_nothing(catalogue, stripe.volume.id);
        left < if has_live_data { stripe.min_replicas.into() } else { 1 }
    };
    let keeps_replicas = catalogue.feature_level() >= FeatureLevel::V9;
    let describe = |volume: &'a Volume| Displaced {
        volume,
        is_last_copy: !keeps_replicas || volume.stripes().any(is_lost),
    };
    catalogue.trash().filter(|it| reached.contains(&it.id)).map(describe).collect()
}
