//! The catalogue's feature level (ADR 0046).

use super::{Catalogue, Cluster, IndexKey, Node};
use crate::{Drive, FeatureLevel, PartRef};
use holdfast_types::AttachmentNo;

impl Catalogue {
    /// The level that every node must support to follow this catalogue.
    ///
    /// Levels from 3 on are stored. Releases 0.1 and 0.2 cannot store one, so level 2 is inferred
    /// from state that only its commands create. [`Catalogue::apply`] must therefore never depend
    /// on the difference between levels 1 and 2.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        if self.cluster.stored_level >= FeatureLevel::V3 {
            self.cluster.stored_level
        } else if self.has_level_2_state() {
            FeatureLevel::V2
        } else {
            FeatureLevel::V1
        }
    }

    /// Whether the catalogue holds state that the snapshot format of release 0.1 cannot store.
    fn has_level_2_state(&self) -> bool {
        let registered = |drive: &Drive| {
            drive.parts().map(PartRef::spec).fold(Drive::default(), Drive::with_spec)
        };
        let Cluster { id, removed, .. } = self.cluster.as_ref();
        self.last_attachment_no != AttachmentNo::ZERO
            || self.dropped.len() > 0
            || self.volumes.find(IndexKey::Level2).next().is_some()
            || *self.cluster != Cluster { id: *id, removed: removed.clone(), ..Cluster::default() }
            || self.nodes().any(|node| *node != Node::from(node.spec()))
            || self.drives().any(|drive| *drive != registered(drive))
    }
}
