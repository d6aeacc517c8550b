//! The role of a volume record, and its legal transitions (ADR 0064).

use crate::{
    BackupRejection, Inflow, InflowGuard, InflowStage, Rejected, SnapshotRejection, TrashEntry,
    Volume, VolumeName,
};

/// The role of a volume. The deletion of its replicas can end any role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum VolumeRole {
    /// A user's volume whose replicas have all its data.
    #[default]
    Primary,
    /// The read-only clone through which clients or backups read a snapshot.
    SnapshotView,
    /// A deleted volume that is kept because it still has snapshots. Its name is free, and it
    /// cannot be attached, but it is still repaired.
    Retained,
    /// A user's volume whose data is still arriving from a backup target.
    Restoring(Box<Inflow>, InflowGuard),
    /// A volume that replicates a stored volume from a backup target, and cannot be attached.
    Standby(Box<Inflow>, InflowGuard),
    /// A retained volume that also keeps its current data, and the role that an undelete gives
    /// back. A restore or a standby pauses meanwhile.
    Trashed(Box<TrashEntry>, Box<VolumeRole>),
}

/// An event that changes a volume's role.
#[derive(Clone, Debug)]
pub(crate) enum RoleChange {
    /// A user asks for a restore or a standby.
    BeginInflow(Inflow),
    /// The replicas hold the marker of an inflow that the catalogue does not know.
    FindInflow(Inflow),
    /// The restore is complete, or the standby is promoted.
    EndInflow,
    /// A user deletes a volume that has snapshots.
    Retain,
    /// A user deletes the volume in a way that can be undone.
    Trash(Box<TrashEntry>),
    /// A user takes the volume out of the trash.
    Undelete,
    /// A replica shows that a retained volume had left the trash before an outdated catalogue purged it.
    RevokePurge,
}

impl VolumeRole {
    /// The role with which a volume of this name is created.
    pub(crate) fn initial(name: &VolumeName) -> Self {
        if name.is_snapshot_view() { Self::SnapshotView } else { Self::Primary }
    }

    /// This role, or the one that a volume in the trash would get back.
    fn undeleted(&self) -> &Self {
        if let Self::Trashed(_, former) = self { former } else { self }
    }

    /// The inflow and its guard, also if the inflow pauses in the trash.
    fn inflow(&self) -> Option<(&Inflow, InflowGuard)> {
        match self {
            Self::Restoring(inflow, guard) | Self::Standby(inflow, guard) => Some((inflow, *guard)),
            Self::Trashed(_, former) => former.inflow(),
            Self::Primary | Self::SnapshotView | Self::Retained => None,
        }
    }

    fn inflow_mut(&mut self) -> Option<(&mut Inflow, &mut InflowGuard)> {
        match self {
            Self::Restoring(inflow, guard) | Self::Standby(inflow, guard) => Some((inflow, guard)),
            Self::Trashed(_, former) => former.inflow_mut(),
            Self::Primary | Self::SnapshotView | Self::Retained => None,
        }
    }

    /// The role of a volume that has this inflow.
    pub(super) fn with(inflow: Inflow, guard: InflowGuard) -> Self {
        match inflow.stage {
            InflowStage::Restore { .. } => Self::Restoring(Box::new(inflow), guard),
            InflowStage::Standby { .. } => Self::Standby(Box::new(inflow), guard),
        }
    }
}

impl Volume {
    /// Applies a role transition, or rejects an illegal one. Nothing else changes the role of an
    /// active volume.
    pub(crate) fn change_role(&mut self, change: RoleChange) -> Result<(), Rejected> {
        use RoleChange::{
            BeginInflow, EndInflow, FindInflow, Retain, RevokePurge, Trash, Undelete,
        };
        use VolumeRole::{Primary, Restoring, Retained, SnapshotView, Standby, Trashed};
        let name = self.name.clone();
        self.role = match (&self.role, change) {
            (Primary, BeginInflow(inflow)) => VolumeRole::with(inflow, InflowGuard::Unmarked),
            (Primary | Restoring(..) | Standby(..), FindInflow(inflow)) => {
                VolumeRole::with(inflow, InflowGuard::Marked)
            }
            (Restoring(..) | Standby(..), EndInflow) => Primary,
            (_, Retain) => Retained,
            (Retained, RevokePurge) => Primary,
            (_, RevokePurge) => return Err(Rejected::InUse(self.id)),
            (role @ (Primary | Restoring(..) | Standby(..) | Trashed(..)), Trash(entry)) => {
                Trashed(entry, Box::new(role.undeleted().clone()))
            }
            (role @ (Primary | Restoring(..) | Standby(..) | Trashed(..)), Undelete) => {
                role.undeleted().clone()
            }
            (Trashed(entry, _), FindInflow(inflow)) => {
                Trashed(entry.clone(), Box::new(VolumeRole::with(inflow, InflowGuard::Marked)))
            }
            (Trashed(..), _) => {
                return Err(SnapshotRejection::InTrash(name, self.id).into());
            }
            // Accept this as a retry by an engine that missed the first response.
            (Primary | SnapshotView | Retained, EndInflow) => return Ok(()),
            (Restoring(..), BeginInflow(_)) => return Err(BackupRejection::Restoring(name).into()),
            (Standby(..), BeginInflow(_)) => return Err(BackupRejection::Standby(name).into()),
            (SnapshotView, _) => return Err(SnapshotRejection::ReadOnly(name).into()),
            (Retained, _) => return Err(SnapshotRejection::Retained(name).into()),
        };
        Ok(())
    }

    /// Whether the user has deleted the volume, and its snapshots or the trash keep it in the
    /// catalogue.
    #[must_use]
    pub fn is_retained(&self) -> bool {
        matches!(self.role, VolumeRole::Retained | VolumeRole::Trashed(..))
    }

    /// Whether the volume is retained, and its current data has been given up.
    #[must_use]
    pub fn keeps_only_snapshots(&self) -> bool {
        self.role == VolumeRole::Retained
    }

    /// The volume's stay in the trash, if it is there.
    #[must_use]
    pub fn trash_entry(&self) -> Option<&TrashEntry> {
        if let VolumeRole::Trashed(entry, _) = &self.role { Some(entry) } else { None }
    }

    pub(crate) fn trash_entry_mut(&mut self) -> Option<&mut TrashEntry> {
        if let VolumeRole::Trashed(entry, _) = &mut self.role { Some(entry) } else { None }
    }

    /// Whether the volume is deleted and can be undeleted.
    #[must_use]
    pub fn is_in_trash(&self) -> bool {
        self.trash_entry().is_some()
    }

    /// Whether the volume is a standby, which replicates a stored volume from a backup target.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        matches!(self.role, VolumeRole::Standby(..))
    }

    /// Whether the cluster keeps the volume for itself: it is a snapshot view that no user has
    /// attached.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.role == VolumeRole::SnapshotView && self.attached.is_none()
    }

    /// Whether lists of the user's volumes include this one.
    #[must_use]
    pub fn is_listed(&self) -> bool {
        !self.is_retained() && !self.is_internal()
    }

    /// The source and the progress of a restore or a standby.
    #[must_use]
    pub fn inflow(&self) -> Option<&Inflow> {
        self.unfinished_inflow().filter(|_| !self.is_in_trash())
    }

    /// Like [`Self::inflow`], also if it pauses in the trash.
    #[must_use]
    pub fn unfinished_inflow(&self) -> Option<&Inflow> {
        self.role.inflow().map(|(inflow, _)| inflow)
    }

    /// What is known about the marker of the inflow. A volume without an inflow is unmarked.
    #[must_use]
    pub fn inflow_guard(&self) -> InflowGuard {
        self.role.inflow().map_or(InflowGuard::Unmarked, |(_, guard)| guard)
    }

    /// Replaces the guard of the inflow, if there is one.
    pub(crate) fn set_inflow_guard(&mut self, new: InflowGuard) {
        if let Some((_, guard)) = self.role.inflow_mut() {
            *guard = new;
        }
    }

    /// The progress of the inflow. The caller must keep its variant.
    pub(crate) fn inflow_stage_mut(&mut self) -> Option<&mut InflowStage> {
        self.role.inflow_mut().map(|(inflow, _)| &mut inflow.stage)
    }
}
