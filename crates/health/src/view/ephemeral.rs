//! Finds the volumes that stopping their machines would destroy (ADR 0135).

use super::{ClusterView, has_health};
use crate::diagnostics::diagnosis::{EphemeralEvidence, backup_target_of};
use holdfast_local::disks::ephemeral::{
    EPHEMERAL_TAG, depends_on, has_tag, is_ephemeral, is_wiped,
};
use holdfast_meta::{Volume, VolumeRole};
use std::collections::BTreeSet;

impl ClusterView {
    /// Those of `only`, or of all volumes, that are only on ephemeral disks and have no backup.
    pub(super) fn only_ephemeral(&self, only: Option<&[&Volume]>) -> Vec<EphemeralEvidence> {
        let catalogue = &*self.catalogue;
        let drives = catalogue.drives().map(|it| it.id);
        let ephemeral = BTreeSet::from_iter(drives.filter(|it| is_ephemeral(catalogue, *it)));
        if ephemeral.is_empty() {
            return Vec::new();
        }
        let mut volumes = only.map_or_else(|| catalogue.volumes().collect(), <[_]>::to_vec);
        // The other roles have their data elsewhere too, or are deleted. A lost volume has its own condition.
        volumes.retain(|it| {
            has_health(it)
                && it.role == VolumeRole::Primary
                && depends_on(it, |drive| ephemeral.contains(&drive))
                && !depends_on(it, |drive| is_wiped(catalogue, drive))
                && backup_target_of(it).is_none()
        });
        let target = catalogue.backup_targets().find(|(_, it)| !it.read_only);
        let evidence = |volume: &Volume| EphemeralEvidence {
            id: volume.id,
            name: volume.shown_name(),
            is_intended: has_tag(&volume.settings.rules.tags, EPHEMERAL_TAG),
            target: target.map(|(name, _)| name.to_string()),
        };
        volumes.into_iter().map(evidence).collect()
    }
}
