//! The default for a volume's minimum number of copies (ADR 0086).
//!
//! A minimum that the user has set never changes by itself. A default one follows the replica count,
//! and rises only when the replica set can meet it, so that no write waits for a first rebuild.

use super::{Catalogue, Volume, repair_state::check_numbers};
use crate::{CommandOutcome, FeatureLevel, Rejected};
use holdfast_types::VolumeId;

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

    /// The number of copies that a write to `volume` needs now. Up to release 0.6, that was a majority
    /// of its minimum, and it stays so while the cluster can return to such a release (ADR 0104).
    #[must_use]
    pub fn minimum_in_force(&self, volume: &Volume) -> u8 {
        match self.feature_level() >= FeatureLevel::V7 {
            true => volume.min_replicas,
            false => volume.min_replicas / 2 + 1,
        }
    }

    pub(super) fn set_replicas_with_default_minimum(
        &mut self,
        volume: VolumeId,
        replicas: u8,
    ) -> Result<CommandOutcome, Rejected> {
        check_numbers(replicas, 1)?;
        self.update(volume, |held| {
            (held.replicas, held.has_default_minimum) = (replicas, true);
            held.follow_default_minimum();
        })
    }
}

impl Volume {
    /// Adjusts a default minimum to the replica count and the set. A set that shrinks never lowers it.
    pub(super) fn follow_default_minimum(&mut self) {
        if self.has_default_minimum {
            let voters = self.set.members.len().max(self.min_replicas.into());
            self.min_replicas = default_minimum(self.replicas, voters);
        }
    }
}
