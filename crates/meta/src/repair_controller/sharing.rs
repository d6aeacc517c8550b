//! Computes the space that a move needs and frees when clones share data, and orders moves so that
//! the sharing is preserved (ADR 0073).

use super::{ObservedState, Pass, StripePlanner};
use crate::{Catalogue, ReplicaMember, StripeRef};
use holdfast_types::{DiskId, ReplicaId, SnapshotId, StripeId};
use std::collections::{BTreeMap, BTreeSet};

/// A replica's space usage, split into exclusive and shareable data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// The bytes that only this replica needs.
    pub own_bytes: u64,
    /// The *layers*: the bytes that a disk stores once for all descendants of a snapshot.
    pub layers: Vec<(SnapshotId, u64)>,
}

/// The footprints of replicas, and the replicas that use each layer of each disk.
#[derive(Clone, Debug, Default)]
pub struct Sharing {
    footprints: BTreeMap<ReplicaId, Footprint>,
    users: BTreeMap<(DiskId, SnapshotId), BTreeSet<ReplicaId>>,
}

impl Sharing {
    /// Records what a disk reports about a replica.
    pub fn insert(&mut self, disk: DiskId, replica: ReplicaId, footprint: Footprint) {
        for (layer, _) in &footprint.layers {
            self.users.entry((disk, *layer)).or_default().insert(replica);
        }
        self.footprints.insert(replica, footprint);
    }

    /// Counts a planned move as done.
    pub(super) fn relocate(&mut self, replica: ReplicaId, from: DiskId, to: DiskId) {
        let Some(footprint) = self.footprints.remove(&replica) else { return };
        for (layer, _) in &footprint.layers {
            self.users.entry((from, *layer)).or_default().remove(&replica);
        }
        self.insert(to, replica, footprint);
    }

    fn users(&self, disk: DiskId, layer: SnapshotId) -> usize {
        self.users.get(&(disk, layer)).map_or(0, BTreeSet::len)
    }

    /// The number of replicas that keep each layer on each disk, including those of its owner.
    pub(super) fn user_counts(&self, catalogue: &Catalogue) -> Vec<((DiskId, SnapshotId), usize)> {
        let mut users = self.users.clone();
        for layer in BTreeSet::from_iter(self.users.keys().map(|it| it.1)) {
            for copy in owner(catalogue, layer).into_iter().flat_map(|it| &it.get().set.members) {
                users.entry((copy.disk, layer)).or_default().insert(copy.replica);
            }
        }
        users.into_iter().map(|(key, replicas)| (key, replicas.len())).collect()
    }

    fn of_stripe(&self, stripe: StripeRef<'_>) -> Option<&Footprint> {
        stripe.set.members.iter().find_map(|copy| self.footprints.get(&copy.replica))
    }
}

impl ObservedState {
    /// The space that a new replica of `stripe` needs on a disk.
    #[must_use]
    pub fn needed_bytes(&self, catalogue: &Catalogue, stripe: StripeRef<'_>, to: DiskId) -> u64 {
        let Some(footprint) = self.sharing.of_stripe(stripe) else { return self.largest(stripe) };
        footprint.own_bytes + self.missing_layers(catalogue, stripe, to).map(|it| it.1).sum::<u64>()
    }

    /// The space that removing one of the replicas of `stripe` frees.
    #[must_use]
    pub fn freed_bytes(&self, stripe: StripeRef<'_>, copy: &ReplicaMember) -> u64 {
        let Some(footprint) = self.sharing.of_stripe(stripe) else { return self.largest(stripe) };
        let alone = footprint.layers.iter().filter(|it| self.sharing.users(copy.disk, it.0) <= 1);
        footprint.own_bytes + alone.map(|it| it.1).sum::<u64>()
    }

    pub(super) fn footprint(&self, stripe: StripeRef<'_>) -> Footprint {
        let unshared = || Footprint { own_bytes: self.largest(stripe), layers: Vec::new() };
        self.sharing.of_stripe(stripe).cloned().unwrap_or_else(unshared)
    }

    fn largest(&self, stripe: StripeRef<'_>) -> u64 {
        let sizes = stripe.set.all().filter_map(|copy| self.held_bytes.get(&copy.replica));
        sizes.max().copied().unwrap_or(0)
    }

    /// The layers of `stripe` that the disk does not store yet, either for a clone or as another
    /// volume's snapshot.
    fn missing_layers(
        &self,
        catalogue: &Catalogue,
        stripe: StripeRef<'_>,
        disk: DiskId,
    ) -> impl Iterator<Item = (SnapshotId, u64)> {
        let layers = self.sharing.of_stripe(stripe).into_iter().flat_map(|it| &it.layers);
        layers.copied().filter(move |(layer, _)| {
            let mut holders =
                owner(catalogue, *layer).into_iter().flat_map(|it| &it.get().set.members);
            self.sharing.users(disk, *layer) == 0 && !holders.any(|copy| copy.disk == disk)
        })
    }
}

/// The volume that has a layer as a snapshot, unless that snapshot is deleted.
fn owner(catalogue: &Catalogue, layer: SnapshotId) -> Option<StripeRef<'_>> {
    catalogue.stripe(catalogue.snapshot(layer.whole())?.volume.first_stripe().on(layer.place()))
}

/// The layers that rebuilds are copying, each with the volume that is being rebuilt.
pub(super) type LayersInTransit = BTreeMap<SnapshotId, StripeId>;

impl StripePlanner<'_> {
    /// Records the layers that a new replica is copying, unless its rebuild cannot proceed.
    pub(super) fn note_transit(&self, learner: &ReplicaMember, transit: &mut LayersInTransit) {
        let Self { catalogue, observed, stripe, .. } = *self;
        if observed.served.contains_key(&stripe.id)
            && !observed.is_missing(learner)
            && !self.is_leaving(learner)
            && catalogue.part(learner.disk).is_some_and(|it| observed.is_open(catalogue, it, true))
        {
            let layers = observed.missing_layers(catalogue, stripe, learner.disk);
            transit.extend(layers.map(|(layer, _)| (layer, stripe.id)));
        }
    }

    /// Whether a move to `to` waits for a related clone or origin, so that their shared data is
    /// copied only once. A volume that lacks redundancy never waits.
    pub(super) fn awaits_relative(
        &self,
        pass: &Pass<'_>,
        to: DiskId,
        transit: &LayersInTransit,
    ) -> bool {
        // Move the origin first, because its older snapshots can share data only with clones that
        // arrive after them.
        let goes_first = |origin: StripeRef<'_>| {
            let planner = StripePlanner { stripe: origin, ..*self };
            let mut leaving = origin.set.members.iter().filter(|copy| self.is_leaving(copy));
            origin.id != self.stripe.id
                && origin.set.learners.is_empty()
                && leaving.any(|copy| matches!(planner.destination(pass, copy), Ok(Some(_))))
        };
        self.present().count() >= self.wanted()
            && self.observed.missing_layers(self.catalogue, self.stripe, to).any(|(layer, _)| {
                transit.get(&layer).is_some_and(|by| *by != self.stripe.id)
                    || owner(self.catalogue, layer).is_some_and(goes_first)
            })
    }
}

/// The number of existing volumes that a clone descends from. Sorting by it puts origins first.
pub(super) fn clone_depth(catalogue: &Catalogue, stripe: StripeRef<'_>) -> usize {
    /// Bounds the cost for a long chain of clones.
    const DEPTH_MAX: usize = 16;
    let origin = |it: &StripeRef<'_>| catalogue.stripe(it.origin()?.volume);
    std::iter::successors(origin(&stripe), origin).take(DEPTH_MAX).count()
}
