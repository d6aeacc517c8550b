//! Restores and standbys, together called *inflows*. Only the volume's current engine reports their
//! progress, so the state that a new engine reads after its epoch grant is final.

use super::BackupRejection;
use crate::{
    Catalogue, FeatureLevel, Inflow, InflowGuard, InflowStage, Protection, Rejected, TargetName,
    Volume, VolumeRole, catalogue::RoleChange,
};
use holdfast_types::{Epoch, VolumeId};

impl Volume {
    /// Refuses an operation that needs all of the volume's data on its replicas.
    pub(crate) fn check_no_inflow(&self) -> Result<(), BackupRejection> {
        match self.role {
            VolumeRole::Standby(_) => Err(BackupRejection::Standby(self.name.clone())),
            VolumeRole::Restoring(_) => Err(BackupRejection::Restoring(self.name.clone())),
            VolumeRole::Primary | VolumeRole::SnapshotView | VolumeRole::Retained => Ok(()),
        }
    }

    /// Forgets the progress of the inflow, because the replicas may have lost their last writes.
    pub(in crate::catalogue) fn rewind_inflow(&mut self) {
        match self.inflow_stage_mut() {
            Some(InflowStage::Restore { cursor, done_bytes, .. }) => {
                (*cursor, *done_bytes) = (0, 0)
            }
            Some(InflowStage::Standby { position, .. }) => position.clear(),
            None => {}
        }
    }
}

impl Catalogue {
    /// Whether engines keep a marker on the replicas of each inflow.
    #[must_use]
    pub fn marks_inflows(&self) -> bool {
        self.feature_level() >= FeatureLevel::V6
    }

    /// Cancels the intents of an inflow in a catalogue that was restored from a backup.
    pub(in crate::catalogue) fn mark_inflow_unchecked(&mut self, volume: &mut Volume) {
        match volume.inflow_stage_mut() {
            None => return,
            Some(InflowStage::Standby { position, promote }) => {
                (*position, *promote) = (String::new(), false);
            }
            Some(InflowStage::Restore { .. }) => {}
        }
        volume.inflow_guard = match volume.inflow_guard {
            InflowGuard::Unmarked | InflowGuard::Doubtful => InflowGuard::Doubtful,
            InflowGuard::Marked | InflowGuard::Released => InflowGuard::Marked,
        };
        // Raise the level to exclude nodes of release 0.5, which would ignore the guard and
        // overwrite newer data.
        let level = &mut self.cluster_mut().stored_level;
        *level = FeatureLevel::V6.max(*level);
    }

    pub(super) fn begin_inflow(&mut self, id: VolumeId, inflow: &Inflow) -> Result<(), Rejected> {
        self.backup_target(&inflow.target)?;
        let mut volume = self.active(id)?;
        volume.change_role(RoleChange::BeginInflow(inflow.clone()))?;
        if let InflowStage::Restore { point, .. } = &inflow.stage {
            volume.copied_state = self.marks_inflows().then(|| point.clone());
        }
        volume.ensure_engine();
        self.volumes.put(volume);
        Ok(())
    }

    /// Recreates an inflow from its marker on the replicas. If the catalogue lacks the inflow's
    /// target, the inflow waits until that target is added.
    pub(super) fn find_inflow(
        &mut self,
        id: VolumeId,
        epoch: Epoch,
        inflow: &Inflow,
    ) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        volume.check_epoch(epoch)?;
        volume.change_role(RoleChange::FindInflow(inflow.clone()))?;
        volume.inflow_guard = InflowGuard::Marked;
        if volume.is_standby() {
            volume.protection = None;
            volume.replace_attachment(None);
        }
        volume.ensure_engine();
        self.volumes.put(volume);
        Ok(())
    }

    pub(super) fn set_guard(
        &mut self,
        id: VolumeId,
        from: InflowGuard,
        to: InflowGuard,
    ) -> Result<(), Rejected> {
        let set = |volume: &mut Volume| {
            if volume.inflow().is_some() && volume.inflow_guard == from {
                volume.inflow_guard = to;
            }
        };
        self.update(id, set).map(drop)
    }

    pub(super) fn demote(
        &mut self,
        id: VolumeId,
        target: &TargetName,
        repository: VolumeId,
    ) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        volume.check_writable()?;
        volume.check_no_inflow()?;
        self.require_confirmed(id)?;
        if let Some(attached) = volume.attached {
            return Err(Rejected::Attached(attached.node));
        }
        if self.has_pending_snapshot(&volume) {
            return Err(crate::SnapshotRejection::Busy(volume.name).into());
        }
        volume.protection = None;
        self.volumes.put(volume);
        let stage = InflowStage::Standby { position: String::new(), promote: false };
        self.begin_inflow(id, &Inflow { target: target.clone(), repository, stage })
    }

    pub(super) fn advance_inflow(
        &mut self,
        id: VolumeId,
        epoch: Epoch,
        new: &InflowStage,
    ) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        volume.check_epoch(epoch)?;
        match (volume.inflow_stage_mut(), new) {
            (
                Some(InflowStage::Standby { position, .. }),
                InflowStage::Standby { position: new, .. },
            ) => {
                position.clone_from(new);
            }
            // The cursor never moves back, because a timed-out proposal can commit after a newer
            // one.
            (
                Some(InflowStage::Restore { cursor, done_bytes, .. }),
                &InflowStage::Restore { cursor: slot, done_bytes: bytes, .. },
            ) => {
                (*cursor, *done_bytes) = (slot, bytes).max((*cursor, *done_bytes));
            }
            _ => return Err(BackupRejection::NoStandby(volume.name).into()),
        }
        self.volumes.put(volume);
        Ok(())
    }

    pub(super) fn request_promotion(&mut self, id: VolumeId) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        let VolumeRole::Standby(inflow) = &volume.role else {
            return Err(BackupRejection::NoStandby(volume.name).into());
        };
        self.writable_target(&inflow.target)?;
        if let Some(InflowStage::Standby { promote, .. }) = volume.inflow_stage_mut() {
            *promote = true;
        }
        self.volumes.put(volume);
        Ok(())
    }

    /// Completes a restore or a promotion. A promoted standby writes to `repository` from now on,
    /// by default the one that it followed.
    pub(super) fn end_inflow(
        &mut self,
        id: VolumeId,
        epoch: Epoch,
        keep_s: Option<u64>,
        repository: Option<VolumeId>,
    ) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        volume.check_epoch(epoch)?;
        if let Some(Inflow { target, repository: followed, stage }) = volume.inflow().cloned()
            && let InflowStage::Standby { position, .. } = stage
        {
            volume.copied_state = self.marks_inflows().then_some(position);
            volume.repositories.insert(target.clone(), repository.unwrap_or(followed));
            volume.backup_results.entry(target.clone()).or_default().error = None;
            let inherited = keep_s.map(|keep_s| Protection { target, keep_s, needs_base: true });
            volume.protection = volume.protection.or(inherited);
        }
        volume.change_role(RoleChange::EndInflow)?;
        self.volumes.put(volume);
        Ok(())
    }
}
