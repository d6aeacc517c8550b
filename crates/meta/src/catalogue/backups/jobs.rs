//! Backup jobs, their schedules, and the snapshots that backups take for themselves.

use super::BackupRejection;
use crate::{
    BackupJob, BackupKind, BackupSchedule, Catalogue, NewClone, Rejected, Schedule, Snapshot,
    SnapshotName, SnapshotRejection, TargetName, Volume,
    catalogue::{IndexKey, snapshots::check_schedule},
};
use holdfast_types::VolumeId;

/// The label of a snapshot that a backup has taken for itself. Its value is the target's name. The
/// newest one stays, so that the next backup reads only what has changed.
pub const BACKUP_LABEL: &str = "holdfast.io/backup-target";
/// The maximum number of jobs per volume and target. See [`Catalogue::may_run`] for their order.
const JOBS_MAX: usize = 8;
const SCHEDULES_MAX: usize = 8;
/// The maximum number of backups that all schedules of a volume may retain. This bounds the size of
/// the stored volume's root.
pub(in crate::catalogue) const KEEP_MAX: u64 = 2000;
/// An error's text is cut to this many characters.
const ERROR_CHARS_MAX: usize = 1000;

impl Catalogue {
    /// A volume's jobs for `target` in the order in which they run, each with its view.
    #[must_use]
    pub fn backup_jobs(&self, volume: VolumeId, target: &TargetName) -> Vec<(&Volume, &BackupJob)> {
        let views = self.volumes.find(IndexKey::JobsOf(volume));
        let jobs = views.flat_map(|view| view.backup_jobs.iter().map(move |job| (view, job)));
        let mut jobs: Vec<_> = jobs.filter(|(_, job)| job.target == *target).collect();
        jobs.sort_by_key(|(_, job)| (job.started_ms, job.id));
        jobs
    }

    /// Why the last attempt at a backup of `volume` to `target` failed.
    #[must_use]
    pub fn backup_error(&self, volume: VolumeId, target: &TargetName) -> Option<&str> {
        self.volume(volume)?.backup_results.get(target)?.error.as_deref()
    }

    /// Whether a job of `volume` may make an attempt now. A job waits for the earlier ones in order
    /// to share their data, which a full backup does not do. While backups fail, the newest job
    /// runs too, because the cause may concern only the oldest.
    #[must_use]
    pub fn may_run(&self, volume: VolumeId, job: &BackupJob) -> bool {
        let jobs = self.backup_jobs(volume, &job.target);
        let is_job = |(_, other): &(&Volume, &BackupJob)| other.id == job.id;
        job.full
            || jobs.first().is_some_and(is_job)
            || jobs.last().is_some_and(is_job) && self.backup_error(volume, &job.target).is_some()
    }

    /// Ends the jobs of `volume` whose snapshot a recovery has lost, and records why. Their views
    /// may never get an engine again.
    pub(in crate::catalogue) fn end_jobs_without_snapshot(
        &mut self,
        volume: VolumeId,
    ) -> Result<(), Rejected> {
        if self.feature_level() < crate::FeatureLevel::V6 {
            return Ok(());
        }
        let is_lost = |view: &&Volume| {
            view.view_origin().is_some_and(|origin| self.snapshot(origin.snapshot).is_none())
        };
        let lost: Vec<_> =
            self.volumes.find(IndexKey::JobsOf(volume)).filter(is_lost).cloned().collect();
        for view in lost {
            for job in &view.backup_jobs {
                let error =
                    format!("the snapshot of backup {} was lost; make a new backup", job.name);
                self.note_error(volume, &job.target, &error)?;
                self.end_job(view.id, job.id, false)?;
            }
        }
        Ok(())
    }

    /// Checks that `volume` can get a job named `name` for `target` now.
    ///
    /// # Errors
    /// The reason why [`BackupChange::Begin`](super::BackupChange::Begin) would be rejected.
    pub fn check_new_backup(
        &self,
        volume: &Volume,
        target: &TargetName,
        name: &SnapshotName,
    ) -> Result<(), BackupRejection> {
        self.writable_target(target)?;
        volume.check_no_inflow()?;
        let jobs = self.backup_jobs(volume.id, target);
        if jobs.iter().any(|(_, job)| job.name == *name) {
            return Err(BackupRejection::NameTaken(name.clone()));
        }
        if jobs.len() >= JOBS_MAX {
            let limit = format!(
                "volume {} has {JOBS_MAX} backups that wait for {target}; see `holdfast backup \
                 status`, and cancel one with `holdfast backup delete`",
                volume.name
            );
            return Err(BackupRejection::Limit(limit));
        }
        Ok(())
    }

    pub(super) fn begin_job(&mut self, new: &NewClone, job: &BackupJob) -> Result<(), Rejected> {
        let snapshot = self.snapshot(new.snapshot).filter(|it| it.is_listed());
        let mut source =
            self.active(snapshot.ok_or(SnapshotRejection::NoSnapshot(new.snapshot))?.volume)?;
        self.check_new_backup(&source, &job.target, &job.name)?;
        if let BackupKind::Scheduled(name) = &job.kind
            && let Some(scheduled) = source.backup_schedules.get_mut(name)
        {
            scheduled.schedule.last_s = job.started_ms / 1000;
        }
        source.backup_results.entry(job.target.clone()).or_default();
        self.volumes.put(source);
        if self.snapshot_view_of(new.snapshot).is_none() {
            self.create_clone(new)?;
        }
        let view = self
            .snapshot_view_of(new.snapshot)
            .ok_or(SnapshotRejection::NoSnapshot(new.snapshot))?;
        let mut view = view.clone();
        view.backup_jobs.push(job.clone());
        view.ensure_engine();
        self.volumes.put(view);
        Ok(())
    }

    pub(super) fn end_job(
        &mut self,
        view: VolumeId,
        id: u64,
        is_complete: bool,
    ) -> Result<(), Rejected> {
        let Ok(mut view) = self.active(view) else { return Ok(()) };
        let Some(job) = view.backup_jobs.extract_if(.., |job| job.id == id).next() else {
            return Ok(());
        };
        let snapshot =
            view.view_origin().and_then(|origin| self.snapshot(origin.snapshot)).cloned();
        if !view.has_transfer() && view.attached.is_none() {
            self.purge_volume(view);
        } else {
            self.volumes.put(view);
        }
        let Some(snapshot) = snapshot else { return Ok(()) };
        let mut source = self.active(snapshot.volume)?;
        let is_retained = source.is_retained();
        if is_complete {
            let result = source.backup_results.entry(job.target.clone()).or_default();
            result.error = None;
            if job.kind != BackupKind::Base {
                result.last_ms = result.last_ms.max(Some(snapshot.label.created_ms));
            }
            self.volumes.put(source);
        }
        // A user's snapshot may be deleted at any time, so it does not replace the snapshot that is
        // kept for the next incremental backup.
        let replaces = is_complete && snapshot.label.labels.contains_key(BACKUP_LABEL);
        let is_unneeded = |target: &str, it: &Snapshot| {
            is_retained
                || target == job.target.as_str()
                    && if replaces { it.lsn() < snapshot.lsn() } else { it.id == snapshot.id }
        };
        self.delete_backup_snapshots(snapshot.volume, is_unneeded)
    }

    /// Deletes the ready snapshots that backups have taken and that match, unless they are in use.
    pub(in crate::catalogue) fn delete_backup_snapshots(
        &mut self,
        volume: VolumeId,
        matches: impl Fn(&str, &Snapshot) -> bool,
    ) -> Result<(), Rejected> {
        let is_unneeded = |it: &&Snapshot| {
            it.label.labels.get(BACKUP_LABEL).is_some_and(|target| matches(target, it))
                && it.lsn().is_some()
                && self.check_deletable(it).is_ok()
        };
        let mut ids: Vec<_> =
            self.snapshots_of(volume).filter(is_unneeded).map(|it| it.id).collect();
        ids.retain(|id| !self.keep_for_drill(*id));
        self.delete_snapshots(&ids, |_| true)
    }

    pub(super) fn note_error(
        &mut self,
        id: VolumeId,
        target: &TargetName,
        error: &str,
    ) -> Result<(), Rejected> {
        self.backup_target(target)?;
        let error = Some(error.chars().take(ERROR_CHARS_MAX).collect());
        self.update(id, |it| it.backup_results.entry(target.clone()).or_default().error = error)
            .map(drop)
    }

    pub(in crate::catalogue) fn set_backup_schedule(
        &mut self,
        id: VolumeId,
        name: &SnapshotName,
        wanted: Option<BackupSchedule>,
    ) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        volume.check_writable()?;
        let old = volume.backup_schedules.remove(name);
        if let Some(mut new) = wanted {
            self.writable_target(&new.target)?;
            check_schedule(name, new.schedule)?;
            if let Some(old) = old.filter(|old| old.target == new.target) {
                new.schedule = Schedule { last_s: old.schedule.last_s, ..new.schedule };
                new.created_s = old.created_s;
            }
            volume.backup_schedules.insert(name.clone(), new);
            let kept: u64 =
                volume.backup_schedules.values().map(|it| u64::from(it.schedule.keep)).sum();
            if volume.backup_schedules.len() > SCHEDULES_MAX || kept > KEEP_MAX {
                return Err(Rejected::Backup(BackupRejection::Limit(format!(
                    "a volume can have {SCHEDULES_MAX} backup schedules, which together keep at most \
                     {KEEP_MAX} backups"
                ))));
            }
        }
        self.volumes.put(volume);
        Ok(())
    }
}
