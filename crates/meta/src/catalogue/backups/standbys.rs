//! Turns a volume into a standby, and a standby into a primary.

use super::BackupRejection;
use crate::{
    Catalogue, Inflow, InflowStage, Protection, Rejected, SnapshotRejection, TargetName,
    TargetRecord, Volume, VolumeRole,
};
use holdfast_types::VolumeId;

/// How a standby was promoted.
#[derive(Clone, Copy)]
pub(super) enum Promoted {
    /// The standby owns the stored volume that it followed. `keep_s` is the retention of the
    /// previous owner's protection.
    WithTakeover { keep_s: Option<u64> },
    /// The target was unusable, so the volume's backups start again in a new stored volume.
    Locally { repository: VolumeId },
}

impl Catalogue {
    /// Makes a detached volume follow the stored volume `repository`.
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
        volume.check_detached()?;
        if self.has_pending_snapshot(&volume) {
            return Err(SnapshotRejection::Busy(volume.name).into());
        }
        volume.backups.protection = None;
        self.volumes.put(volume);
        let stage = InflowStage::Standby { position: String::new(), promote: false };
        self.begin_inflow(id, &Inflow { target: target.clone(), repository, stage })
    }

    /// Asks the standby's engine to take the stored volume over, and then to end the inflow.
    pub(super) fn request_promotion(&mut self, id: VolumeId) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        let VolumeRole::Standby(inflow, _) = &mut volume.role else {
            return Err(BackupRejection::NoStandby(volume.name).into());
        };
        self.writable_target(&inflow.target)?;
        if let InflowStage::Standby { promote, .. } = &mut inflow.stage {
            *promote = true;
        }
        self.volumes.put(volume);
        Ok(())
    }

    /// If `volume` is a standby, prepares it to make backups of its own.
    pub(super) fn complete_promotion(&self, volume: &mut Volume, promoted: Promoted) {
        let Some(Inflow { target, repository: followed, stage }) = volume.inflow().cloned() else {
            return;
        };
        let InflowStage::Standby { position, .. } = stage else { return };
        let (repository, keep_s) = match promoted {
            Promoted::WithTakeover { keep_s } => (followed, keep_s),
            Promoted::Locally { repository } => (repository, None),
        };
        volume.target_record(&target).error = None;
        if self.derives_backup_reports() {
            // Results from before a failback concern data that the standby has replaced.
            volume.backups.targets.values_mut().for_each(TargetRecord::end_failures);
            volume.target_record(&target).forget_results();
        }
        let backups = &mut volume.backups;
        backups.copied = self.marks_inflows().then(|| position.into());
        backups.repositories.insert(target.clone(), repository);
        // A protection that was set on the standby takes precedence.
        if let Some(keep_s) = keep_s {
            backups.protection.get_or_insert(Protection { target, keep_s, needs_base: true });
        }
    }
}
