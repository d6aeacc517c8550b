//! Answers "would this fit, and what gives way?" for every request that needs room (ADR 0128).
//!
//! The planner tries the request on the cluster as it is, and then without the trash of some drives.
//! A request that does not fit either way is refused before anything has given way.

use super::{Obstacle, PlacementRequest, Wishes, plan_volume};
use crate::{
    Catalogue, FillLimits, Fullness, PartRef, ReplicaMember, Volume,
    planner::{self, Blocked, Cluster, DiskUtilization, Planner, Refusal, Stage, StripeAt},
    repair_controller::{
        Adapter, ObservedState, shortfall_bytes,
        trash::{Estimate, freed_bytes, held_by_trash},
    },
};
use holdfast_types::{DiskId, DriveId, NodeId, StripeId, StripePlace};
use std::collections::{BTreeMap, BTreeSet};

/// The catalogue's limit on the size of a volume, in the unit in which [`Room::capacity`] searches.
const VOLUME_MIB_MAX: u64 = 64 << 20;

/// What a request needs room for.
#[derive(Clone, Copy, Debug)]
pub enum Need<'a> {
    /// Nothing beyond [`Room::snapshots`].
    Snapshots,
    /// A volume that is created, restored, or cloned with other stripes.
    Volume {
        /// Its replicas, with the size of one stripe.
        request: PlacementRequest<'a>,
        /// Its number of stripes.
        stripes: u8,
        /// Its further settings.
        wishes: Wishes<'a>,
    },
    /// A clone, whose first replicas are on the disks of its source.
    Clone {
        /// The volume that has the origin.
        source: &'a Volume,
        /// The clone's number of replicas.
        replicas: u8,
        /// The clone's size.
        size_bytes: u64,
        /// Whether that size is reserved.
        reserve: bool,
    },
    /// A larger size or a reservation for an existing volume.
    Growth {
        /// The volume as it is.
        volume: &'a Volume,
        /// Its size afterwards.
        size_bytes: u64,
        /// Whether that size is reserved.
        reserve: bool,
    },
}

impl Need<'_> {
    /// Whether the volume reserves its size.
    #[must_use]
    pub fn reserves(self) -> bool {
        match self {
            Self::Snapshots => false,
            Self::Volume { wishes: Wishes { reserve, .. }, .. }
            | Self::Clone { reserve, .. }
            | Self::Growth { reserve, .. } => reserve,
        }
    }
}

/// How a request fits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fit {
    /// The members of each stripe of a new volume.
    pub layout: Vec<Vec<ReplicaMember>>,
    /// The nodes of a clone's source that have no room for the clone.
    pub short_nodes: BTreeSet<NodeId>,
    /// The replicas that must move before their volume grows, from one disk to another.
    pub moves: Vec<(StripeId, DiskId, DiskId)>,
    /// The drives on which the trash must give way. The request cannot do without any of them.
    pub gives_way: BTreeSet<DriveId>,
}

/// The room for new volumes of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// The data that they can hold together.
    pub available_bytes: u64,
    /// The size of the largest one, in whole mebibytes for each stripe.
    pub largest_bytes: u64,
}

/// The facts on which it depends whether a request fits.
#[derive(Clone, Copy, Debug)]
pub struct Room<'a> {
    /// The catalogue.
    pub catalogue: &'a Catalogue,
    /// The working disks with their space, and the data of all their replicas.
    pub observed: &'a ObservedState,
    /// The fill limits of disks without their own.
    pub limits: FillLimits,
    /// The volumes of which the request takes a snapshot first.
    pub snapshots: &'a [Volume],
    /// What each drive has said that it could still reserve after those snapshots. It may be negative.
    /// The other drives are assumed to reserve all their free space.
    pub reservable: &'a BTreeMap<DriveId, i128>,
    /// How much the trash is taken to free.
    pub estimate: Estimate,
}

/// What a part's store keeps beyond `reserved_bytes`, so that discarded ranges can be rewritten.
#[must_use]
pub fn margin_bytes(reserved_bytes: u64) -> u64 {
    if reserved_bytes == 0 { 0 } else { ((512 << 10) + reserved_bytes / 8).min(8 << 20) }
}

/// What a disk can promise of the space that `held_bytes` of data free. The rest is kept for maps.
#[must_use]
pub fn reservable_share(held_bytes: u64) -> u64 {
    held_bytes / 9 * 8
}

impl<'a> Room<'a> {
    /// Says how `need` would fit. It leaves the trash alone if it can, but a growth takes the trash of its
    /// own drives before it moves a replica.
    ///
    /// # Errors
    /// It would not fit even without the trash.
    pub fn fit(&self, need: Need<'_>) -> Result<Fit, Obstacle> {
        let mut drives = self.drives_with_trash();
        let Need::Growth { volume, .. } = need else { return self.search(need, drives, false) };
        // The trash makes no room for the target of a move.
        drives.retain(|drive| volume.copies().any(|it| it.disk.drive() == *drive));
        self.search(need, drives.clone(), false).or_else(|_| self.search(need, drives, true))
    }

    /// The most replicas, from `fewest` on, for which enough nodes would have a disk. Sizes do not count.
    #[must_use]
    pub fn most_replicas(&self, request: PlacementRequest<'_>, fewest: u8) -> Option<u8> {
        self.most_replicas_without(request, fewest, &self.drives_with_trash().into_iter().collect())
    }

    /// The room for volumes that start with the most replicas that they can get, and at least `fewest`.
    #[must_use]
    pub fn capacity(
        &self,
        (request, fewest): (PlacementRequest<'_>, u8),
        stripes: u8,
        reserve: bool,
    ) -> Capacity {
        let emptied = BTreeSet::from_iter(self.drives_with_trash());
        let counts = [&BTreeSet::new(), &emptied];
        let counts = counts.map(|it| self.most_replicas_without(request, fewest, it));
        let (wishes, mut most) = (Wishes { reserve, ..Wishes::default() }, Capacity::default());
        for replicas in BTreeSet::from_iter(counts.into_iter().flatten()) {
            let fits = |mib: u64| {
                let request = PlacementRequest { replicas, size_bytes: mib << 20, ..request };
                self.attempt(Need::Volume { request, stripes, wishes }, &emptied, false).is_ok()
            };
            let (mut low, mut high) = (0, VOLUME_MIB_MAX / u64::from(stripes));
            low = if fits(high) { high } else { low };
            while low + 1 < high {
                let middle = low.midpoint(high);
                *if fits(middle) { &mut low } else { &mut high } = middle;
            }
            let (mut adapter, mut cluster) = self.describe(&emptied, (0, 0));
            let empty = adapter.settings(replicas, 0, request.rules, Wishes::default());
            cluster.volumes.push(new_volume(empty, 1));
            most.available_bytes =
                most.available_bytes.max(Planner::new(cluster).available_bytes(0));
            most.largest_bytes = most.largest_bytes.max((low << 20) * u64::from(stripes));
        }
        most
    }

    fn most_replicas_without(
        &self,
        request: PlacementRequest<'_>,
        fewest: u8,
        emptied: &BTreeSet<DriveId>,
    ) -> Option<u8> {
        (fewest.max(1)..=request.replicas).rfind(|&replicas| {
            let request = PlacementRequest { replicas, size_bytes: 0, ..request };
            let need = Need::Volume { request, stripes: 1, wishes: Wishes::default() };
            self.attempt(need, emptied, false).is_ok()
        })
    }

    /// The drives on which the trash could give way, beginning with the oldest trash.
    fn drives_with_trash(&self) -> Vec<DriveId> {
        let copies = self.catalogue.expendable_stripes().flat_map(|it| it.get().set.all());
        let mut seen = BTreeSet::new();
        copies.map(|it| it.disk.drive()).filter(|it| seen.insert(*it)).collect()
    }

    /// Finds the fewest `drives` without whose trash `need` fits, and spares the newest trash first.
    fn search(
        &self,
        need: Need<'_>,
        drives: Vec<DriveId>,
        may_move: bool,
    ) -> Result<Fit, Obstacle> {
        let refusal = match self.attempt(need, &BTreeSet::new(), may_move) {
            Err(refusal) if !drives.is_empty() => refusal,
            decided => return decided,
        };
        let mut emptied = BTreeSet::from_iter(drives.iter().copied());
        let mut fit = self.attempt(need, &emptied, may_move).map_err(|_| refusal)?;
        for drive in drives.into_iter().rev() {
            emptied.remove(&drive);
            match self.attempt(need, &emptied, may_move) {
                Ok(better) => fit = better,
                Err(_) => drop(emptied.insert(drive)),
            }
        }
        Ok(Fit { gives_way: emptied, ..fit })
    }

    /// Tries `need` on the cluster as it would be without the trash of the `emptied` drives.
    fn attempt(
        &self,
        need: Need<'_>,
        emptied: &BTreeSet<DriveId>,
        may_move: bool,
    ) -> Result<Fit, Obstacle> {
        let catalogue = self.catalogue;
        let no_rules = crate::PlacementRules::default();
        let (stripe_bytes, stripes, reserve, settings) = match need {
            Need::Snapshots => (0, 1, false, (1, &no_rules)),
            Need::Volume { request, stripes, wishes } => {
                (request.size_bytes, stripes, wishes.reserve, (request.replicas, request.rules))
            }
            Need::Clone { source: it, size_bytes, reserve, .. }
            | Need::Growth { volume: it, size_bytes, reserve } => {
                let stripes = it.id.stripe_count();
                (
                    size_bytes.div_ceil(stripes.into()),
                    stripes,
                    reserve,
                    (it.settings.replicas, &it.settings.rules),
                )
            }
        };
        let reserved_bytes = if reserve { stripe_bytes } else { 0 };
        let most_bytes = largest_share(reserved_bytes, stripes);
        let (mut adapter, mut cluster) = self.describe(emptied, (most_bytes, stripes));
        let found = self.check_snapshots(&adapter, emptied).and_then(|()| match need {
            Need::Snapshots => Ok(Fit::default()),
            Need::Volume { request, wishes, .. } => {
                let layout =
                    plan_volume(catalogue, &mut adapter, cluster, (request, stripes), wishes)?;
                Ok(Fit { layout, ..Fit::default() })
            }
            Need::Clone { source, replicas, .. } => {
                let wishes = Wishes { reserve, ..Wishes::default() };
                let clone =
                    adapter.settings(replicas, stripe_bytes, &source.settings.rules, wishes);
                cluster.volumes.push(new_volume(clone, stripes));
                self.put_clone(&adapter, Planner::new(cluster), source, replicas)
            }
            Need::Growth { volume, .. } => {
                adapter.add_measured(&mut cluster, catalogue, self.observed, volume);
                adapter.add_groups(&mut cluster, catalogue);
                let moves =
                    Planner::new(cluster).grow(0, (stripe_bytes, reserved_bytes), may_move)?;
                let ids = |it: planner::Move| {
                    let [from, to] = [it.from, it.to].map(|part| adapter.disk(part).id);
                    (adapter.record(it.stripe).id, from, to)
                };
                Ok(Fit { moves: moves.into_iter().map(ids).collect(), ..Fit::default() })
            }
        });
        found.map_err(|blocked| Obstacle::new(catalogue, &adapter, settings, blocked))
    }

    /// A snapshot of a reserved volume needs answers from a majority of its voters, and room on each drive
    /// that has answered.
    fn check_snapshots(
        &self,
        adapter: &Adapter<'_>,
        emptied: &BTreeSet<DriveId>,
    ) -> Result<(), Blocked> {
        let reserved = self.snapshots.iter().filter(|it| it.has_reserved_space());
        let mut held = None;
        for set in reserved.flat_map(|it| &it.stripes).map(|it| &it.set) {
            let left = |copy: &ReplicaMember| self.reservable.get(&copy.disk.drive()).copied();
            let has_majority = 2 * set.members.iter().filter_map(left).count() > set.members.len();
            for copy in set.all() {
                let held =
                    held.get_or_insert_with(|| self.trash_on(emptied)).get(&copy.disk.drive());
                let refusal = match left(copy) {
                    None if !has_majority => Refusal::Unavailable,
                    Some(left) if left + i128::from(reservable_share(*held.unwrap_or(&0))) < 0 => {
                        Refusal::Reserved { needed_bytes: -left, available_bytes: 0 }
                    }
                    _ => continue,
                };
                let refusals =
                    Vec::from_iter(adapter.part(copy.disk).map(|it| (it.drive, refusal)));
                return Err(Blocked { places: Vec::new(), refusals });
            }
        }
        Ok(())
    }

    /// A clone starts on all working voters of its source, or on as many as it has replicas.
    fn put_clone(
        &self,
        adapter: &Adapter<'_>,
        mut planner: Planner,
        source: &Volume,
        replicas: u8,
    ) -> Result<Fit, Blocked> {
        let works = |it: &&ReplicaMember| self.observed.disks.contains_key(&it.disk);
        let (mut short_nodes, mut refusals) = (BTreeSet::new(), Vec::new());
        for (stripe, origin) in source.stripes.iter().enumerate() {
            for copy in origin.set.members.iter().filter(works) {
                let Some(part) = adapter.part(copy.disk) else { continue };
                if let Err(refusal) = planner.put_beside(StripeAt { volume: 0, stripe }, part) {
                    short_nodes.insert(copy.node);
                    refusals.push((part.drive, refusal));
                }
            }
        }
        let first = Vec::from_iter(source.stripes[0].set.members.iter().filter(works));
        let fitting = first.iter().filter(|it| !short_nodes.contains(&it.node)).count();
        let is_elsewhere = |node: &NodeId| first.iter().all(|it| it.node != *node);
        if fitting < first.len().min(replicas.into()) || short_nodes.iter().any(is_elsewhere) {
            return Err(Blocked { places: Vec::new(), refusals });
        }
        Ok(Fit { short_nodes, ..Fit::default() })
    }

    fn trash_on(&self, drives: &BTreeSet<DriveId>) -> BTreeMap<DriveId, u64> {
        let is_chosen = |drive| drives.contains(&drive);
        held_by_trash(self.catalogue, &self.observed.held_bytes, is_chosen, &BTreeSet::new())
    }

    /// The planner's input, for a request that reserves up to `reserved_bytes` for each of its `stripes`.
    fn describe(
        &self,
        emptied: &BTreeSet<DriveId>,
        (reserved_bytes, stripes): (u64, u8),
    ) -> (Adapter<'a>, Cluster) {
        let (Self { catalogue, observed, .. }, held) = (*self, self.trash_on(emptied));
        let freed =
            |drive| held.get(&drive).map(|it| freed_bytes(observed, drive, *it, self.estimate));
        let closure = |disk: PartRef<'_>| {
            let limits = disk.drive.fill_limits.unwrap_or(self.limits);
            let Some(space) = observed.spaces.get(&disk.id) else { return observed.closure(disk) };
            // The catalogue learns only seconds later that a disk has become nearly full.
            let is_full = limits.nearly_full < 100 && space.percent() >= limits.nearly_full;
            let closure = observed.closure(disk).or(is_full.then_some(Refusal::Full));
            // A disk that is closed although it has free space is slow, and stays closed. The drive's node
            // gives nothing up unless that ends the shortfall.
            let opens = |freed| {
                (is_full
                    || disk.fullness != Fullness::Normal
                    || shortfall_bytes(*space, limits, 0) > 0)
                    && shortfall_bytes(space.without(freed), limits, 0) == 0
            };
            closure.filter(|it| *it != Refusal::Full || !freed(disk.id.drive()).is_some_and(opens))
        };
        let (adapter, mut cluster) = Adapter::new(catalogue, observed, self.limits, &closure);
        cluster.moves_within_nodes = true;
        for (index, drive) in cluster.drives.iter_mut().enumerate() {
            let record = adapter.disk(planner::PartAt { drive: index, part: 0 }).drive;
            let free_bytes = |it: &planner::Drive| it.space().map(|it| i128::from(it.free_bytes));
            let Some(before) = free_bytes(drive) else { continue };
            let without = |it: DiskUtilization| it.without(freed(record.id).unwrap_or(0));
            drive.parts.iter_mut().for_each(|part| part.space = part.space.map(without));
            if reserved_bytes > 0 {
                let parts = drive.parts.len().min(stripes.into()) as u64;
                // Stripes share a part, and its margin, if the drive has fewer parts than stripes.
                let added_bytes = reserved_bytes.saturating_mul(u64::from(stripes).div_ceil(parts));
                let increase = |part: PartRef<'_>| {
                    let now: u64 = catalogue.reserved_on(part.id).map(|it| it.full_bytes()).sum();
                    margin_bytes(now.saturating_add(added_bytes)) - margin_bytes(now)
                };
                let margin = record.parts().map(increase).max().unwrap_or(0) * parts;
                let gained = reservable_share(*held.get(&record.id).unwrap_or(&0));
                let left = self.reservable.get(&record.id).unwrap_or(&before) + i128::from(gained);
                drive.reserved_bytes = free_bytes(drive).unwrap_or(0) - left + i128::from(margin);
            }
        }
        (adapter, cluster)
    }
}

/// What the first of `count` stripes owns if they own `mean_bytes` on average. No other stripe owns more.
fn largest_share(mean_bytes: u64, count: u8) -> u64 {
    StripePlace { index: 0, count }.share_of(mean_bytes.saturating_mul(count.into()))
}

pub(super) fn new_volume(settings: planner::Volume, stripes: u8) -> planner::Volume {
    planner::Volume {
        stage: Stage::New,
        // Until the volume is attached, its group would move such a replica away again.
        is_local_exempt: false,
        // The catalogue provisions equal shares, but a drive reserves what each stripe owns.
        reserved_bytes: largest_share(settings.reserved_bytes, stripes),
        stripes: vec![planner::Stripe::default(); stripes.into()],
        ..settings
    }
}
