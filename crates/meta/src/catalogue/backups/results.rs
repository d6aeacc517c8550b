//! The results of a volume's backups, and what is reported of them.

use crate::{
    BackupJob, BackupKind, Catalogue, Rejected, Snapshot, TargetName, TargetRecord, Volume,
};
use holdfast_types::VolumeId;

/// An error's text is cut to this many characters.
const ERROR_CHARS_MAX: usize = 1000;

impl Volume {
    /// The Unix time of the volume's newest backup in `target`.
    #[must_use]
    pub fn last_backup_ms(&self, target: &TargetName) -> Option<u64> {
        self.backups.targets.get(target)?.uploaded_ms
    }

    /// Why the volume's backups to `target` fail.
    #[must_use]
    pub fn backup_failure(&self, target: &TargetName) -> Option<&String> {
        self.backups.targets.get(target)?.error.as_ref()
    }

    /// The record of `target`, which is created if the volume has not used that target before.
    pub(in crate::catalogue) fn target_record(&mut self, target: &TargetName) -> &mut TargetRecord {
        self.backups.targets.entry(target.clone()).or_default()
    }
}

impl Catalogue {
    /// Why the last attempt at a backup of `volume` to `target` failed, whatever its role is now.
    #[must_use]
    pub fn backup_error(&self, volume: VolumeId, target: &TargetName) -> Option<&str> {
        self.volume(volume)?.backups.targets.get(target)?.error.as_deref()
    }

    pub(super) fn note_error(
        &mut self,
        id: VolumeId,
        target: &TargetName,
        error: &str,
    ) -> Result<(), Rejected> {
        self.backup_target(target)?;
        let error = error.chars().take(ERROR_CHARS_MAX).collect();
        self.update(id, |it| it.target_record(target).error = Some(error)).map(drop)
    }

    /// Records that `job` has uploaded `snapshot`.
    pub(super) fn note_success(
        &mut self,
        job: &BackupJob,
        snapshot: &Snapshot,
    ) -> Result<(), Rejected> {
        let mut source = self.active(snapshot.volume)?;
        let record = source.target_record(&job.target);
        record.error = None;
        if job.kind != BackupKind::Base {
            // A backup of the current contents is the newest, whatever the date of the last one.
            let is_newest = self.feature_level() >= crate::FeatureLevel::V7
                && snapshot.label.labels.contains_key(super::BACKUP_LABEL);
            let earlier_ms = record.uploaded_ms.filter(|_| !is_newest);
            record.uploaded_ms = earlier_ms.max(Some(snapshot.label.created_ms));
        }
        self.volumes.put(source);
        Ok(())
    }
}
