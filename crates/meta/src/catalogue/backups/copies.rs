//! Clones that copy their data, because they have other stripes than their source (ADR 0098).
//!
//! Such a *copy* is a restore that reads the view of a snapshot instead of a backup target. The
//! snapshot cannot be deleted while a copy needs it.

use crate::{
    Catalogue, CloneOrigin, Inflow, InflowStage, NewClone, Rejected, RestorePoint, Snapshot,
    SnapshotRejection, TargetName, Volume, catalogue::IndexKey,
};
use holdfast_types::SnapshotId;
use std::collections::BTreeSet;

/// The label of a snapshot that a copy has taken for itself. Its value is the copy's name.
pub const COPY_LABEL: &str = "holdfast.io/copied-to";

fn is_taken_by_copy(snapshot: &Snapshot) -> bool {
    snapshot.label.labels.contains_key(COPY_LABEL)
}

impl Inflow {
    /// What lists of transfers show as the target of a copy. No target is opened under this name.
    pub(crate) fn copy_target() -> TargetName {
        let Ok(target) = "snapshot".parse() else { unreachable!("the name is valid") };
        target
    }

    /// The snapshot that the data comes from, unless it comes from a backup target.
    #[must_use]
    pub fn snapshot(&self) -> Option<SnapshotId> {
        match self.stage {
            InflowStage::Restore { point: RestorePoint::Snapshot(id), .. } => Some(id),
            _ => None,
        }
    }
}

impl Volume {
    /// The origin of a clone, whether it shares or copies the data.
    #[must_use]
    pub fn cloned_from(&self) -> Option<&CloneOrigin> {
        self.origin.as_ref().or(self.backups.copy_origin.as_ref())
    }

    /// The restore from a backup target that the volume's data depends on, also in the trash.
    #[must_use]
    pub fn unfinished_restore(&self) -> Option<&Inflow> {
        self.unfinished_inflow()
            .filter(|it| matches!(it.stage, InflowStage::Restore { .. }) && it.snapshot().is_none())
    }

    /// The inflow, if it comes from a backup target.
    #[must_use]
    pub fn stored_inflow(&self) -> Option<&Inflow> {
        self.inflow().filter(|it| it.snapshot().is_none())
    }
}

impl Catalogue {
    /// A volume that has not finished copying `snapshot`.
    pub(in crate::catalogue) fn running_copy(&self, snapshot: SnapshotId) -> Option<&Volume> {
        self.volumes.find(IndexKey::Copies(snapshot)).next()
    }

    /// The view that copies read. It keeps the data even if a recovery of the source loses the snapshot.
    #[must_use]
    pub fn copied_view(&self, snapshot: SnapshotId) -> Option<&Volume> {
        self.volumes.find(IndexKey::Origin(snapshot)).find(|it| it.jobs.is_copied)
    }

    pub(super) fn copy_origin(
        &self,
        id: SnapshotId,
        copy: &Volume,
    ) -> Result<CloneOrigin, Rejected> {
        let (snapshot, _) = self.usable_snapshot(id)?;
        if copy.size_bytes < snapshot.size_bytes {
            return Err(SnapshotRejection::TooSmall(snapshot.size_bytes).into());
        }
        let name = snapshot.label.name.clone().filter(|_| !is_taken_by_copy(&snapshot));
        let Snapshot { volume, volume_name, size_bytes, .. } = snapshot;
        Ok(CloneOrigin { snapshot: id, name, volume, volume_name, size_bytes })
    }

    pub(super) fn open_for_copies(&mut self, view: &NewClone) -> Result<(), Rejected> {
        self.running_copy(view.snapshot).ok_or(SnapshotRejection::NoSnapshot(view.snapshot))?;
        self.add_to_view(view, |jobs| jobs.is_copied = true)
    }

    /// Releases the views and snapshots of the copies that have ended or were deleted since `earlier`.
    pub(in crate::catalogue) fn release_copied(&mut self, earlier: &Self) {
        let changed = self.volumes.by_id().differences(earlier.volumes.by_id());
        let copied =
            changed.iter().filter_map(|it| earlier.volume(it.id)?.unfinished_inflow()?.snapshot());
        let unneeded: BTreeSet<_> = copied.filter(|id| self.running_copy(*id).is_none()).collect();
        for id in unneeded {
            if let Some(mut view) = self.copied_view(id).cloned() {
                view.jobs.is_copied = false;
                self.store_or_purge_view(view);
            }
            // The deletion fails if a user has attached the snapshot, who then keeps it.
            let _ = self.delete_snapshots(&[id], is_taken_by_copy);
        }
    }
}
