//! The steps that restores and standbys, together called *inflows*, have in common.
//!
//! An inflow begins on a user's request, or when an engine finds its marker on the replicas. The
//! volume's engine then copies the data and reports its progress, and finally ends the inflow. Only
//! the current engine may report, so the state that a new engine reads after its epoch grant is
//! final. `standbys.rs` has the steps that only a standby takes.

use super::{BackupRejection, standbys::Promoted};
use crate::{
    Catalogue, FeatureLevel, Inflow, InflowGuard, InflowStage, Rejected, RestorePoint, Volume,
    VolumeRole, catalogue::RoleChange,
};
use holdfast_types::{Epoch, VolumeId};

impl Volume {
    /// Refuses an operation that needs all of the volume's data on its replicas.
    pub(crate) fn check_no_inflow(&self) -> Result<(), BackupRejection> {
        match self.role {
            VolumeRole::Standby(..) => Err(BackupRejection::Standby(self.name.clone())),
            VolumeRole::Restoring(..) => Err(BackupRejection::Restoring(self.name.clone())),
            VolumeRole::Primary
            | VolumeRole::SnapshotView
            | VolumeRole::Retained
            | VolumeRole::Trashed(..) => Ok(()),
        }
    }

    /// Forgets the progress of the inflow, because the replicas may have lost their last writes.
    pub(in crate::catalogue) fn rewind_inflow(&mut self) {
        // The stripes may have no marker in common any more, which must not end the inflow.
        if self.id.is_striped()
            && !matches!(self.inflow_guard(), InflowGuard::Doubtful | InflowGuard::Resumed)
        {
            self.set_inflow_guard(InflowGuard::Unmarked);
        }
        match self.inflow_stage_mut() {
            Some(InflowStage::Restore { cursor, done_bytes, .. }) => {
                *cursor = 0;
                *done_bytes = 0;
            }
            Some(InflowStage::Standby { position, .. }) => position.clear(),
            None => {}
        }
    }
}

impl InflowStage {
    /// Takes the progress from an engine's report. Returns `false` if the report is about the other
    /// kind of inflow.
    fn advance(&mut self, report: &Self) -> bool {
        match (self, report) {
            (Self::Standby { position, .. }, Self::Standby { position: reported, .. }) => {
                position.clone_from(reported);
            }
            // The cursor never moves back, because a timed-out proposal can commit after a newer
            // one.
            (
                Self::Restore { cursor, done_bytes, .. },
                &Self::Restore { cursor: reported, done_bytes: reported_bytes, .. },
            ) => (*cursor, *done_bytes) = (reported, reported_bytes).max((*cursor, *done_bytes)),
            _ => return false,
        }
        true
    }
}

impl Catalogue {
    /// Whether engines keep a marker on the replicas of each inflow.
    #[must_use]
    pub fn marks_inflows(&self) -> bool {
        self.feature_level() >= FeatureLevel::V6
    }

    /// Starts the restore or the standby that a user has requested.
    pub(in crate::catalogue) fn begin_inflow(
        &mut self,
        id: VolumeId,
        inflow: &Inflow,
    ) -> Result<(), Rejected> {
        let origin = match inflow.snapshot() {
            Some(snapshot) => Some(self.copy_origin(snapshot, &self.active(id)?)?),
            None => self.backup_target(&inflow.target).map(|_| None)?,
        };
        let mut volume = self.active(id)?;
        volume.change_role(RoleChange::BeginInflow(inflow.clone()))?;
        if origin.is_some() {
            volume.backups.copy_origin = origin;
        } else if let InflowStage::Restore { point: RestorePoint::Stored(point), .. } =
            &inflow.stage
        {
            volume.backups.copied = self.marks_inflows().then(|| point.clone().into());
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
        let mut volume = self.reported_by(id, epoch)?;
        volume.change_role(RoleChange::FindInflow(inflow.clone()))?;
        if volume.is_standby() {
            volume.backups.protection = None;
            volume.replace_attachment(None);
        }
        volume.ensure_engine();
        self.volumes.put(volume);
        Ok(())
    }

    /// Stores the progress that the engine of `epoch` reports.
    pub(super) fn advance_inflow(
        &mut self,
        id: VolumeId,
        epoch: Epoch,
        report: &InflowStage,
    ) -> Result<(), Rejected> {
        let mut volume = self.reported_by(id, epoch)?;
        let has_advanced = volume.inflow_stage_mut().is_some_and(|stage| stage.advance(report));
        if !has_advanced {
            return Err(BackupRejection::NoStandby(volume.name).into());
        }
        self.volumes.put(volume);
        Ok(())
    }

    /// Completes a restore or a promotion. `promoted` applies only if the volume is a standby.
    pub(super) fn end_inflow(
        &mut self,
        id: VolumeId,
        epoch: Epoch,
        promoted: Promoted,
    ) -> Result<(), Rejected> {
        let mut volume = self.reported_by(id, epoch)?;
        self.complete_promotion(&mut volume, promoted);
        volume.change_role(RoleChange::EndInflow)?;
        self.volumes.put(volume);
        Ok(())
    }

    /// Changes the guard of an inflow, unless it has changed since the proposer saw `from`.
    pub(super) fn set_guard(
        &mut self,
        id: VolumeId,
        from: InflowGuard,
        to: InflowGuard,
    ) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        if volume.inflow_guard() == from {
            volume.set_inflow_guard(to);
            self.volumes.put(volume);
        }
        Ok(())
    }

    /// Cancels the intents of an inflow in a catalogue that was restored from a backup. The inflow
    /// may have ended since, which only a marker or the operator can tell.
    pub(in crate::catalogue) fn mark_inflow_unchecked(&mut self, volume: &mut Volume) {
        let Some(stage) = volume.inflow_stage_mut() else { return };
        if let InflowStage::Standby { position, promote } = stage {
            position.clear();
            *promote = false;
        }
        let guard = match volume.inflow_guard() {
            InflowGuard::Unmarked | InflowGuard::Doubtful => InflowGuard::Doubtful,
            InflowGuard::Marked | InflowGuard::Released => InflowGuard::Marked,
            InflowGuard::Resumed => InflowGuard::Resumed,
        };
        volume.set_inflow_guard(guard);
        // Raise the level to exclude nodes of release 0.5, which would ignore the guard and
        // overwrite newer data.
        let level = &mut self.cluster_mut().stored_level;
        *level = FeatureLevel::V6.max(*level);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, VolumeSource, VolumeSummary, catalogue::tests::create};
    use holdfast_types::SnapshotId;

    #[test]
    fn a_recovery_does_not_mark_the_finished_stripes_of_a_resumed_restore() {
        let Command::CreateVolume(mut new) = create("db", 1, Vec::new()) else { unreachable!() };
        new.volume.id = new.volume.id.with_stripes(2);
        let mut volume = Volume::from(VolumeSummary::from(new.volume));
        let source = VolumeSource::Copy(volume.id, SnapshotId::from_u128(2), String::new());
        volume.change_role(RoleChange::BeginInflow(source.inflow().unwrap().0)).unwrap();
        let rewound = [InflowGuard::Marked, InflowGuard::Resumed].map(|guard| {
            volume.set_inflow_guard(guard);
            volume.rewind_inflow();
            volume.inflow_guard()
        });
        assert_eq!(rewound, [InflowGuard::Unmarked, InflowGuard::Resumed]);
    }
}
