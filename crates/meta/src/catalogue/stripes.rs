//! Finds and stores single stripes. All of a volume's stripes are in its record, so one log entry
//! changes them together (I19).

use super::{Catalogue, IndexKey, LifecyclePhase, Stripe, StripeRef, Volume};
use crate::{CommandOutcome, Rejected};
use holdfast_types::{DiskId, NodeId, StripeId, VolumeId};

impl Catalogue {
    /// The stripes of all volumes, by id.
    pub fn stripes(&self) -> impl Iterator<Item = StripeRef<'_>> {
        self.volumes().flat_map(Volume::stripes)
    }

    /// The stripe with this id, even if it is being deleted.
    #[must_use]
    pub fn stripe(&self, id: StripeId) -> Option<StripeRef<'_>> {
        self.volume(id.volume())?.stripe(id)
    }

    /// The stripes that [involve](Self::volumes_on) `node`, by id.
    pub fn stripes_on(&self, node: NodeId) -> impl Iterator<Item = StripeRef<'_>> {
        let stripes = self.volumes_on(node).flat_map(Volume::stripes);
        stripes.filter(move |it| it.nodes().any(|on| on == node))
    }

    /// The stripes that have a member or learner on `disk`, by id.
    pub fn stripes_on_disk(&self, disk: DiskId) -> impl Iterator<Item = StripeRef<'_>> {
        self.volumes.find_stripes(IndexKey::Disk(disk))
    }

    /// The number of stripes of all volumes, including those that are being deleted.
    #[must_use]
    pub fn stripe_count(&self) -> usize {
        self.volumes.by_id().record_count()
    }

    /// The number of stripes of the volumes in [`Self::engine_count`].
    #[must_use]
    pub fn stripe_engine_count(&self, node: NodeId) -> usize {
        self.volumes.totals(&IndexKey::StripeEngine(node)).volumes
    }

    /// The stripes of the [changed volumes](Self::changed_volumes).
    pub fn changed_stripes(&self, earlier: &Self) -> impl Iterator<Item = StripeId> + use<> {
        self.changed_volumes(earlier).flat_map(VolumeId::stripes)
    }

    /// Copies of an active volume and of its stripe, to be changed and passed to [`Self::store_stripe`].
    pub(super) fn active_stripe(&self, id: StripeId) -> Result<(Volume, Stripe), Rejected> {
        let stripe = self.stripe(id).ok_or(Rejected::NoVolume(id.volume()))?;
        match stripe.volume.phase {
            LifecyclePhase::Active => Ok((stripe.volume.clone(), stripe.get().clone())),
            LifecyclePhase::Deleting => Err(Rejected::Deleting(id.volume())),
        }
    }

    /// Stores a volume with a changed stripe, and returns the outcome that reports that stripe.
    pub(super) fn store_stripe(&mut self, mut volume: Volume, stripe: Stripe) -> CommandOutcome {
        let id = stripe.id;
        volume.put_stripe(stripe);
        self.volumes.put(volume);
        self.stripe_outcome(id)
    }

    pub(super) fn stripe_outcome(&self, id: StripeId) -> CommandOutcome {
        self.stripe(id).map_or(CommandOutcome::Gone, |it| CommandOutcome::Volume(it.summary()))
    }
}
