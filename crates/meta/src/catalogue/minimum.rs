//! The default for a volume's minimum number of copies (ADR 0086).
//!
//! A minimum that the user has set never changes by itself. A default one follows the replica count,
//! and rises only when the replica set can meet it, so that no write waits for a first rebuild.

use super::{Catalogue, Volume};
use crate::{FeatureLevel, Stripe, StripeRef};
use holdfast_types::NodeId;

/// The tag of a node that has seen its cluster run a release up to 0.6, for which a write needed only
/// a majority of the volume's minimum. It is a tag because those releases must apply the command.
pub const MAJORITY_MINIMUM_TAG: &str = "minimum-by-majority";

/// The minimum of a volume with this many `replicas` and `voters`, in a cluster that
/// [defaults to two copies](Catalogue::defaults_to_two_copies). With fewer than three replicas, a
/// minimum of two would stop writes at the first failure.
#[must_use]
pub fn default_minimum(replicas: u8, voters: usize) -> u8 {
    if replicas >= 3 && voters >= 2 { 2 } else { 1 }
}

impl Catalogue {
    /// Whether new volumes get the [`default_minimum`]. Otherwise their minimum defaults to one, as
    /// in a cluster that was formed before feature level 7.
    #[must_use]
    pub fn defaults_to_two_copies(&self) -> bool {
        self.cluster.defaults_to_two_copies
    }

    /// The number of copies that a write to `stripe` needs now. That is its minimum, unless the
    /// cluster is known to come from a release that needed fewer, and can return to it (ADR 0104).
    #[must_use]
    pub fn minimum_in_force(&self, stripe: StripeRef<'_>) -> u8 {
        let is_by_majority = self.feature_level() < FeatureLevel::V7
            && self.majority_minimum_witnesses().next().is_some();
        if is_by_majority { stripe.min_replicas / 2 + 1 } else { stripe.min_replicas }
    }

    /// Whether the releases that can run this cluster disagree about the minimum of `volume`.
    #[must_use]
    pub fn has_ambiguous_minimum(&self, volume: &Volume) -> bool {
        self.feature_level() < FeatureLevel::V7 && volume.min_replicas() >= 3
    }

    /// The nodes that have [`MAJORITY_MINIMUM_TAG`].
    pub fn majority_minimum_witnesses(&self) -> impl Iterator<Item = NodeId> {
        self.nodes()
            .filter(|node| node.added_tags.iter().any(|tag| tag.as_str() == MAJORITY_MINIMUM_TAG))
            .map(|node| node.id)
    }
}

impl Stripe {
    /// Adjusts a default minimum to the replica count and the set. A set that shrinks never lowers it.
    pub(super) fn raise_default_minimum(&mut self, replicas: u8) {
        let voters = self.set.members.len().max(self.min_replicas.into());
        self.min_replicas = default_minimum(replicas, voters);
    }
}

impl Volume {
    /// Resolves the minimums that the labels of different stripes have supplied. The lowest stripe decides.
    pub(super) fn settle_recovered_minimum(&mut self) {
        let chosen = self.lowest_stripe().min_replicas;
        for stripe in &mut self.stripes[1..] {
            match self.settings.min_replicas {
                None => stripe.raise_default_minimum(self.settings.replicas),
                Some(_) => stripe.min_replicas = chosen,
            }
        }
    }
}
