//! Restores and standbys. Only the volume's current engine reports their progress, so the state that
//! a new engine reads after its epoch grant is final.

use super::BackupRejection;
use crate::{Catalogue, Inflow, InflowStage, Protection, Rejected, TargetName, Volume};
use holdfast_types::{Epoch, VolumeId};

impl Volume {
    /// Whether the volume follows a stored one.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.inflow.as_ref().is_some_and(|it| matches!(it.stage, InflowStage::Standby { .. }))
    }

    /// Refuses an operation that needs all of the volume's data on its replicas.
    pub(crate) fn check_no_inflow(&self) -> Result<(), BackupRejection> {
        match self.inflow {
            None => Ok(()),
            Some(_) if self.is_standby() => Err(BackupRejection::Standby(self.name.clone())),
            Some(_) => Err(BackupRejection::Restoring(self.name.clone())),
        }
    }

    /// Forgets the progress of the inflow, because the replicas may have lost their last writes.
    pub(in crate::catalogue) fn rewind_inflow(&mut self) {
        match self.inflow.as_mut().map(|inflow| &mut inflow.stage) {
            Some(InflowStage::Restore { cursor, done_bytes, .. }) => {
                (*cursor, *done_bytes) = (0, 0)
            }
            Some(InflowStage::Standby { position, .. }) => position.clear(),
            None => {}
        }
    }
}

impl Catalogue {
    pub(super) fn begin_inflow(&mut self, id: VolumeId, inflow: &Inflow) -> Result<(), Rejected> {
        self.backup_target(&inflow.target)?;
        let begin = |volume: &mut Volume| {
            volume.inflow = Some(Box::new(inflow.clone()));
            volume.ensure_engine();
        };
        self.update(id, begin).map(drop)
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
        match (volume.inflow.as_mut().map(|inflow| &mut inflow.stage), new) {
            (
                Some(InflowStage::Standby { position, .. }),
                InflowStage::Standby { position: new, .. },
            ) => {
                position.clone_from(new);
            }
            // A proposal that timed out can be committed after a later one.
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
        let Some(Inflow { target, stage: InflowStage::Standby { promote, .. }, .. }) =
            volume.inflow.as_deref_mut()
        else {
            return Err(BackupRejection::NoStandby(volume.name).into());
        };
        self.writable_target(target)?;
        *promote = true;
        self.volumes.put(volume);
        Ok(())
    }

    pub(super) fn end_inflow(
        &mut self,
        id: VolumeId,
        epoch: Epoch,
        keep_s: Option<u64>,
    ) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        volume.check_epoch(epoch)?;
        let was_standby = volume.is_standby();
        if let Some(inflow) = volume.inflow.take().filter(|_| was_standby) {
            volume.repositories.insert(inflow.target.clone(), inflow.repository);
            volume.backup_results.entry(inflow.target.clone()).or_default().error = None;
            let inherited =
                keep_s.map(|keep_s| Protection { target: inflow.target, keep_s, needs_base: true });
            volume.protection = volume.protection.or(inherited);
        }
        self.volumes.put(volume);
        Ok(())
    }
}
