//! The results of a volume's backups, and what is reported of them (ADR 0089).
//!
//! Every report goes through the functions here, which apply the volume's role and prefer what the
//! target lists to what the cluster remembers of its own uploads.

use crate::{
    BackupJob, BackupKind, BackupListing, BackupSchedule, Catalogue, FeatureLevel, Rejected,
    Snapshot, SnapshotName, TargetName, TargetRecord, Volume, VolumeRole,
};
use holdfast_types::VolumeId;
use std::collections::BTreeMap;

/// An error's text is cut to this many characters.
const ERROR_CHARS_MAX: usize = 1000;

impl TargetRecord {
    pub(super) fn end_failures(&mut self) {
        self.error = None;
        self.end_drill_failure();
    }

    fn end_drill_failure(&mut self) {
        self.drill.iter_mut().for_each(|drill| drill.error = None);
    }

    /// Forgets the results that concern an earlier stored volume, or its earlier owner.
    pub(super) fn forget_results(&mut self) {
        self.end_failures();
        (self.uploaded_ms, self.listing) = (None, None);
        self.other_lines.clear();
    }
}

impl Volume {
    /// Whether the volume makes backups, or will once it is restored. A deleted volume or a standby
    /// makes none, so no backup could end a warning about it.
    #[must_use]
    pub fn makes_backups(&self) -> bool {
        matches!(self.role, VolumeRole::Primary | VolumeRole::Restoring(..))
    }

    /// What the stored volume that this volume writes to in `target` is known to hold.
    #[must_use]
    pub fn backup_listing(&self, target: &TargetName) -> Option<BackupListing> {
        let listing = self.backups.targets.get(target)?.listing;
        listing.filter(|it| it.repository == self.repository(target))
    }

    /// Whether [`BackupChange::NoteListing`](super::BackupChange::NoteListing) would record `new`.
    #[must_use]
    pub fn is_new_listing(&self, target: &TargetName, new: BackupListing) -> bool {
        let is_own = !self.is_standby() && new.repository == self.repository(target);
        // Reading a target that the volume has never used must not make the volume its user.
        let is_used = self.backups.targets.contains_key(target) || !new.is_empty;
        // One root number can have two listings, because an earlier root stands in for a lost one.
        let is_later = |old: BackupListing| new.root >= old.root && new != old;
        is_own && is_used && self.backup_listing(target).is_none_or(is_later)
    }

    /// The Unix time of the volume's newest intact backup in `target`. Without a listing, this is
    /// the newest backup that the cluster has uploaded.
    #[must_use]
    pub fn last_backup_ms(&self, target: &TargetName) -> Option<u64> {
        let record = self.backups.targets.get(target).filter(|_| self.makes_backups())?;
        self.backup_listing(target).map_or(record.uploaded_ms, |it| it.newest_ms)
    }

    /// The stored volumes in `target` that other copies of this cluster have written for the volume.
    #[must_use]
    pub fn other_lines(&self, target: &TargetName) -> &[VolumeId] {
        let record = self.backups.targets.get(target).filter(|_| self.makes_backups());
        record.map_or(&[], |it| &it.other_lines)
    }

    /// Why the last restore drill of the volume's backups in `target` failed.
    #[must_use]
    pub fn drill_failure(&self, target: &TargetName) -> Option<&String> {
        self.drill(target).filter(|_| self.makes_backups())?.error.as_ref()
    }

    /// Whether a schedule or the protection starts backups to `target`.
    fn starts_backups_to(&self, target: &TargetName) -> bool {
        uses(&self.schedules.backups, target)
            || self.backups.protection.as_ref().is_some_and(|it| it.target == *target)
    }

    /// The record of `target`, which is created if the volume has not used that target before.
    pub(in crate::catalogue) fn target_record(&mut self, target: &TargetName) -> &mut TargetRecord {
        self.backups.targets.entry(target.clone()).or_default()
    }
}

fn uses(schedules: &BTreeMap<SnapshotName, BackupSchedule>, target: &TargetName) -> bool {
    schedules.values().any(|it| it.target == *target)
}

impl Catalogue {
    /// Whether the catalogue stores listings, and drops the failures that nothing would retry.
    #[must_use]
    pub fn derives_backup_reports(&self) -> bool {
        self.feature_level() >= FeatureLevel::V7
    }

    /// Why the backups of `volume` to `target` fail, if it makes any or one is still being retried.
    #[must_use]
    pub fn backup_failure(&self, volume: &Volume, target: &TargetName) -> Option<&str> {
        let error = self.backup_error(volume.id, target)?;
        (volume.makes_backups() || !self.backup_jobs(volume.id, target).is_empty()).then_some(error)
    }

    /// Stores a volume whose schedules or protection have changed. A failure ends with the last
    /// schedule or protection that would have tried again, unless a backup is still being retried.
    pub(in crate::catalogue) fn store_ending_failures(&mut self, mut new: Volume) {
        if let Some(old) = self.volume(new.id).filter(|_| self.derives_backup_reports()) {
            for target in old.backups.targets.keys() {
                let stops_backups = old.starts_backups_to(target) && !new.starts_backups_to(target);
                if stops_backups && self.backup_jobs(new.id, target).is_empty() {
                    new.target_record(target).error = None;
                }
                if uses(&old.schedules.drills, target) && !uses(&new.schedules.drills, target) {
                    new.target_record(target).end_drill_failure();
                }
            }
        }
        self.volumes.put(new);
    }

    pub(super) fn note_listing(
        &mut self,
        id: VolumeId,
        target: &TargetName,
        listing: BackupListing,
    ) -> Result<(), Rejected> {
        self.backup_target(target)?;
        let mut volume = self.active(id)?;
        if !volume.is_new_listing(target, listing) {
            return Ok(());
        }
        let was_empty = volume.backup_listing(target).is_some_and(|it| it.is_empty);
        let record = volume.target_record(target);
        record.listing = Some(listing);
        if listing.is_empty && !was_empty {
            // The backup that a drill could not restore has been deleted.
            record.end_drill_failure();
        }
        self.volumes.put(volume);
        Ok(())
    }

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
            let is_newest = self.feature_level() >= FeatureLevel::V7
                && snapshot.label.labels.contains_key(super::BACKUP_LABEL);
            let earlier_ms = record.uploaded_ms.filter(|_| !is_newest);
            record.uploaded_ms = earlier_ms.max(Some(snapshot.label.created_ms));
        }
        self.volumes.put(source);
        Ok(())
    }
}
