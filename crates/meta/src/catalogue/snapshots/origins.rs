//! Decides how long a disk keeps a deleted snapshot for clones that are elsewhere (ADR 0073).

use crate::{Catalogue, LifecyclePhase, PartRef, StripeRef, Volume, placement};
use holdfast_types::SnapshotId;

impl Catalogue {
    /// Whether a disk with one clone of this snapshot keeps the snapshot after its deletion,
    /// because another clone may move there.
    #[must_use]
    pub fn has_several_clones(&self, snapshot: SnapshotId) -> bool {
        self.clones_of(snapshot.whole()).nth(1).is_some()
    }

    /// Whether a replica of a clone, or of a clone's source volume, is moving off `disk` or may
    /// soon move to it. The disk then keeps all deleted origin snapshots, because the catalogue
    /// does not know which of them share data with the moving replica.
    #[must_use]
    pub fn has_clones_in_transit(&self, disk: PartRef<'_>) -> bool {
        let clones = self.volumes().filter(|it| it.view_origin().is_none());
        let pairs =
            clones.filter_map(|it| Some([Some(it), self.volume(it.origin.as_ref()?.volume)]));
        let related = pairs.flatten().flatten().filter(|it| it.phase == LifecyclePhase::Active);
        related.flat_map(Volume::stripes).any(|it| self.is_in_transit(it, disk))
    }

    fn is_in_transit(&self, stripe: StripeRef<'_>, disk: PartRef<'_>) -> bool {
        let members = &stripe.set.members;
        let is_misplaced = !placement::satisfies_rules(self, stripe);
        if let Some(copy) = members.iter().find(|copy| copy.disk == disk.id) {
            return is_misplaced || self.is_leaving(copy);
        }
        let staying = members.iter().filter(|copy| !self.is_leaving(copy)).count();
        (is_misplaced || staying < usize::from(stripe.volume.settings.replicas))
            && placement::is_open(self, stripe, disk)
    }
}
