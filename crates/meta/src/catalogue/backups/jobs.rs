//! The queue of backups that have yet to be uploaded.
//!
//! A job begins with a snapshot of its *source* volume. The job is stored with the *view* of that
//! snapshot, and the node that runs the view's engine uploads it. When the job ends, the source
//! records the result, and the view and the snapshot are deleted unless something else needs them.

use super::BackupRejection;
use crate::{
    BackupJob, BackupKind, Catalogue, FeatureLevel, NewClone, Rejected, Snapshot, SnapshotName,
    SnapshotRejection, TargetName, Volume, catalogue::IndexKey,
};
use holdfast_types::VolumeId;

/// The maximum number of jobs per volume and target. See [`Catalogue::may_run`] for their order.
const JOBS_MAX: usize = 8;
/// The number of jobs that a volume remembers for each target. The leader compares them with the
/// target long before so many have begun.
const RECENT_JOBS_MAX: usize = 2 * JOBS_MAX;

impl Volume {
    /// The ids of the last jobs that have begun for `target` at feature level 9, oldest first. A new
    /// backup with another id comes from a copy of this cluster (ADR 0123).
    #[must_use]
    pub fn recent_backup_jobs(&self, target: &TargetName) -> &[u64] {
        self.backups.targets.get(target).map_or(&[], |it| &it.recent_jobs)
    }
}

impl Catalogue {
    /// A volume's jobs for `target` in the order in which they run, each with its view. That is
    /// the order of their snapshots in the volume's log, whatever the clock said.
    #[must_use]
    pub fn backup_jobs(&self, volume: VolumeId, target: &TargetName) -> Vec<(&Volume, &BackupJob)> {
        let mut jobs = Vec::new();
        for view in self.volumes.find(IndexKey::JobsOf(volume)) {
            let for_target = view.jobs.backups.iter().filter(|job| job.target == *target);
            jobs.extend(for_target.map(|job| (view, job)));
        }
        let lsn = |view: &Volume| self.snapshot_behind(view).and_then(Snapshot::lsn);
        jobs.sort_by_key(|(view, _)| lsn(view));
        jobs
    }

    /// Whether a job of `volume` may make an attempt now. A job waits for the earlier ones in order
    /// to share their data, which a full backup does not do. While backups fail, the newest job
    /// runs too, because the cause may concern only the oldest.
    #[must_use]
    pub fn may_run(&self, volume: VolumeId, job: &BackupJob) -> bool {
        let queue = self.backup_jobs(volume, &job.target);
        let is_oldest = queue.first().is_some_and(|(_, oldest)| oldest.id == job.id);
        let is_newest = queue.last().is_some_and(|(_, newest)| newest.id == job.id);
        let is_failing = self.backup_error(volume, &job.target).is_some();
        job.full || is_oldest || (is_newest && is_failing)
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

    /// Queues a job on the view of its snapshot. `view` is created unless that snapshot has one.
    pub(super) fn begin_job(&mut self, view: &NewClone, job: &BackupJob) -> Result<(), Rejected> {
        let snapshot = self.snapshot(view.snapshot).filter(|it| it.is_listed());
        let snapshot = snapshot.ok_or(SnapshotRejection::NoSnapshot(view.snapshot))?;
        let mut source = self.active(snapshot.volume)?;
        self.check_new_backup(&source, &job.target, &job.name)?;
        if let BackupKind::Scheduled(name) = &job.kind
            && let Some(scheduled) = source.schedules.backups.get_mut(name)
        {
            scheduled.schedule.last_s = job.started_ms / 1000;
        }
        let recent = &mut source.target_record(&job.target).recent_jobs;
        if self.feature_level() >= FeatureLevel::V9 {
            recent.push(job.id);
            recent.drain(..recent.len().saturating_sub(RECENT_JOBS_MAX));
        }
        self.volumes.put(source);
        self.add_to_view(view, |jobs| jobs.backups.push(job.clone()))
    }

    /// Removes a job that is complete, has failed for good, or was cancelled. Ending a job again
    /// changes nothing.
    pub(super) fn end_job(
        &mut self,
        view: VolumeId,
        id: u64,
        is_complete: bool,
    ) -> Result<(), Rejected> {
        let Ok(mut view) = self.active(view) else { return Ok(()) };
        let Some(at) = view.jobs.backups.iter().position(|job| job.id == id) else { return Ok(()) };
        let job = view.jobs.backups.remove(at);
        let snapshot = self.snapshot_behind(&view).cloned();
        self.store_or_purge_view(view);
        let Some(snapshot) = snapshot else { return Ok(()) };
        if is_complete {
            self.note_success(&job, &snapshot)?;
        }
        self.release_snapshots(&job, &snapshot, is_complete)
    }

    /// Ends the jobs of `volume` whose snapshot a recovery has lost, and records why. Their views
    /// may never get an engine again.
    pub(in crate::catalogue) fn end_jobs_without_snapshot(
        &mut self,
        volume: VolumeId,
    ) -> Result<(), Rejected> {
        if self.feature_level() < FeatureLevel::V6 {
            return Ok(());
        }
        let is_lost =
            |view: &&Volume| view.view_origin().is_some() && self.snapshot_behind(view).is_none();
        let lost: Vec<_> =
            self.volumes.find(IndexKey::JobsOf(volume)).filter(is_lost).cloned().collect();
        for view in lost {
            for job in &view.jobs.backups {
                let error =
                    format!("the snapshot of backup {} was lost; make a new backup", job.name);
                self.note_error(volume, &job.target, &error)?;
                self.end_job(view.id, job.id, false)?;
            }
        }
        Ok(())
    }

    /// The snapshot that `view` serves, unless a recovery has lost it.
    fn snapshot_behind(&self, view: &Volume) -> Option<&Snapshot> {
        self.snapshot(view.view_origin()?.snapshot)
    }
}
