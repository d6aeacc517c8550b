//! The stripes of a volume (ADR 0109).

use crate::{
    CloneOrigin, Doubt, GivenUp, Incarnation, ReplicaMember, ReplicaSet, UnconfirmedVolume, Volume,
};
use holdfast_types::{DiskId, Generation, HistoryId, NodeId, ReplicaId, StripeId};
use std::collections::BTreeMap;

/// One log of a volume, with its replicas. An unstriped volume has one stripe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stripe {
    /// The id, which also names the volume and the stripe's place in it.
    pub id: StripeId,
    /// The history id, which changes only when data is declared lost.
    pub history: HistoryId,
    /// The voting replicas and the learners.
    pub set: ReplicaSet,
    /// The number of voters that must hold a write before it is acknowledged. A
    /// default minimum rises with each stripe's own set.
    pub min_replicas: u8,
    /// Present after a cluster recovery, until the replicas have confirmed the replica set.
    pub unconfirmed: Option<UnconfirmedVolume>,
    /// The [rank](crate::ReplicaLabel::rank) of the set that the replicas last confirmed, if the history
    /// has not changed since.
    pub confirmed_rank: Option<(Incarnation, Generation)>,
    /// The replicas that were rolled back, or have another history.
    pub doubts: BTreeMap<ReplicaId, Doubt>,
    /// The target disk of each replica that is marked to move.
    pub replica_moves: BTreeMap<ReplicaId, DiskId>,
    /// Present from when a replica has given way in the trash until it is rebuilt.
    pub given_up: Option<GivenUp>,
}

impl Stripe {
    pub(crate) fn new(id: StripeId, history: HistoryId, set: ReplicaSet, min_replicas: u8) -> Self {
        Self { id, history, set, min_replicas, ..Self::default() }
    }

    /// Whether this is the [placeholder](crate::LabelReport::placeholder) for a stripe of which a
    /// recovery has found no replica.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        self.unconfirmed.is_some() && self.set.generation == Generation::ZERO
    }
}

/// A stripe together with its volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StripeRef<'a> {
    /// The owner of the stripe.
    pub volume: &'a Volume,
    stripe: &'a Stripe,
}

impl std::ops::Deref for StripeRef<'_> {
    type Target = Stripe;

    fn deref(&self) -> &Stripe {
        self.stripe
    }
}

/// The name for messages: that of the volume, with the stripe's index if there are several.
impl std::fmt::Display for StripeRef<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.volume.id.is_striped() {
            true => write!(f, "{} (stripe {})", self.volume.name, self.id.place().index),
            false => write!(f, "{}", self.volume.name),
        }
    }
}

impl<'a> StripeRef<'a> {
    /// The stripe, borrowed for as long as its volume.
    #[must_use]
    pub fn get(self) -> &'a Stripe {
        self.stripe
    }

    /// The same stripe of the snapshot that the volume was cloned from.
    #[must_use]
    pub fn origin(self) -> Option<CloneOrigin<StripeId>> {
        let CloneOrigin { snapshot, name, volume, volume_name, size_bytes } =
            self.volume.origin.clone()?;
        let place = self.id.place();
        let (snapshot, volume) = (snapshot.on(place), volume.first_stripe().on(place));
        Some(CloneOrigin { snapshot, name, volume, volume_name, size_bytes })
    }

    /// Like [`Volume::nodes`], with only this stripe's replicas.
    pub fn nodes(self) -> impl Iterator<Item = NodeId> {
        self.stripe.set.all().map(|copy| copy.node).chain(self.volume.engine_and_client_nodes())
    }
}

impl CloneOrigin<StripeId> {
    /// The inverse of [`StripeRef::origin`].
    pub(crate) fn whole(self) -> CloneOrigin {
        let Self { snapshot, name, volume, volume_name, size_bytes } = self;
        let (snapshot, volume) = (snapshot.whole(), volume.volume());
        CloneOrigin { snapshot, name, volume, volume_name, size_bytes }
    }
}

impl Volume {
    /// The stripes that the catalogue has, in order.
    pub fn stripes(
        &self,
    ) -> impl DoubleEndedIterator<Item = StripeRef<'_>> + ExactSizeIterator + Clone {
        self.stripes.iter().map(|stripe| StripeRef { volume: self, stripe })
    }

    /// The stripe with this id.
    #[must_use]
    pub fn stripe(&self, id: StripeId) -> Option<StripeRef<'_>> {
        self.stripes().find(|it| it.id == id)
    }

    /// The lowest stripe. Released commands, outcomes and API fields describe a volume by it.
    #[must_use]
    pub fn lowest_stripe(&self) -> StripeRef<'_> {
        StripeRef { volume: self, stripe: &self.stripes[0] }
    }

    /// The stripes of which a recovery has found no replica.
    pub fn missing_stripes(&self) -> impl Iterator<Item = StripeId> {
        self.id.stripes().filter(|id| self.stripe(*id).is_none_or(|it| it.is_missing()))
    }

    /// The voters of all stripes.
    pub fn voters(&self) -> impl Iterator<Item = &ReplicaMember> + Clone {
        self.stripes.iter().flat_map(|it| &it.set.members)
    }

    /// The voters and learners of all stripes.
    pub fn copies(&self) -> impl Iterator<Item = &ReplicaMember> {
        self.stripes.iter().flat_map(|it| it.set.all())
    }

    /// The nodes that hold a replica, or that serve the volume or are about to. A node may repeat.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.copies().map(|copy| copy.node).chain(self.engine_and_client_nodes())
    }

    fn engine_and_client_nodes(&self) -> impl Iterator<Item = NodeId> {
        let engines = [self.attached.map(|at| at.node), self.engine_move, self.maintenance_node];
        let clients = self.relays.iter().chain(self.shared_attachments.keys()).copied();
        let peers = clients.filter(move |it| !self.restricted_users.contains(it));
        engines.into_iter().flatten().chain(peers)
    }

    /// Whether the replicas of any stripe have yet to confirm their set.
    #[must_use]
    pub fn is_unconfirmed(&self) -> bool {
        self.stripes.iter().any(|it| it.unconfirmed.is_some())
    }

    /// The number of copies that every acknowledged write has.
    #[must_use]
    pub fn min_replicas(&self) -> u8 {
        self.stripes.iter().map(|it| it.min_replicas).min().unwrap_or(1)
    }

    /// The data that each replica holds when the volume is full, to within one stripe unit.
    #[must_use]
    pub fn replica_bytes(&self) -> u64 {
        self.size_bytes.div_ceil(self.id.stripe_count().into())
    }

    /// The history under which the volume is backed up. It changes with that of any stripe, and with
    /// the branch.
    #[must_use]
    pub fn backup_history(&self) -> HistoryId {
        let numbers = self.stripes.iter().map(|it| u128::from_be_bytes(it.history.to_bytes()));
        HistoryId::from_u128(numbers.fold(u128::from(self.backups.branch), u128::wrapping_add))
    }

    /// Without its first stripe, a volume does not reserve its name.
    pub(crate) fn has_first_stripe(&self) -> bool {
        self.lowest_stripe().id.is_first()
    }

    /// Adds or replaces a stripe.
    pub(crate) fn put_stripe(&mut self, stripe: Stripe) {
        match self.stripes.binary_search_by_key(&stripe.id, |it| it.id) {
            Ok(at) => self.stripes[at] = stripe,
            Err(at) => self.stripes.insert(at, stripe),
        }
    }
}
