//! The snapshots that backups take for themselves, and the views through which jobs read them.

use crate::{
    BackupJob, Catalogue, NewClone, Rejected, Snapshot, SnapshotRejection, TargetName, ViewJobs,
    Volume,
};
use holdfast_types::VolumeId;

/// The label of a snapshot that a backup has taken for itself. Its value is the target's name. The
/// newest one stays, so that the next backup reads only what has changed.
pub const BACKUP_LABEL: &str = "holdfast.io/backup-target";

/// Whether a backup to `target` has taken the snapshot for itself.
pub(super) fn is_kept_for(snapshot: &Snapshot, target: &TargetName) -> bool {
    snapshot.label.labels.get(BACKUP_LABEL).is_some_and(|it| it == target.as_str())
}

fn is_taken_by_backup(snapshot: &Snapshot) -> bool {
    snapshot.label.labels.contains_key(BACKUP_LABEL)
}

impl Catalogue {
    /// Adds a job to the view of a snapshot, and gives that view an engine. `new` is created unless
    /// the snapshot has a view.
    pub(in crate::catalogue) fn add_to_view(
        &mut self,
        new: &NewClone,
        add: impl FnOnce(&mut ViewJobs),
    ) -> Result<(), Rejected> {
        if self.snapshot_view_of(new.snapshot).is_none() {
            self.create(&new.creation())?;
        }
        let view = self.snapshot_view_of(new.snapshot).cloned();
        let mut view = view.ok_or(SnapshotRejection::NoSnapshot(new.snapshot))?;
        add(&mut view.jobs);
        view.ensure_engine();
        self.volumes.put(view);
        Ok(())
    }

    /// Stores a view that has lost a job, or deletes it if no other job and no client needs it.
    pub(in crate::catalogue) fn store_or_purge_view(&mut self, view: Volume) {
        if view.has_transfer() || view.attached.is_some() {
            self.volumes.put(view);
        } else {
            self.purge_volume(view);
        }
    }

    /// Deletes the snapshots that are unneeded now that `job`, which read `snapshot`, has ended.
    pub(super) fn release_snapshots(
        &mut self,
        job: &BackupJob,
        snapshot: &Snapshot,
        is_complete: bool,
    ) -> Result<(), Rejected> {
        let (source, target) = (snapshot.volume, &job.target);
        if self.active(source)?.keeps_only_snapshots() {
            // A deleted volume makes no further backup.
            self.delete_backup_snapshots(source, |_| true)
        } else if is_complete && is_taken_by_backup(snapshot) {
            // The next backup starts from this snapshot instead of an earlier one.
            let is_replaced = |it: &Snapshot| is_kept_for(it, target) && it.lsn() < snapshot.lsn();
            self.delete_backup_snapshots(source, is_replaced)
        } else {
            // The earlier snapshot stays, because this job has failed or has read a user's
            // snapshot, which may be deleted at any time.
            let is_own = |it: &Snapshot| is_kept_for(it, target) && it.id == snapshot.id;
            self.delete_backup_snapshots(source, is_own)
        }
    }

    /// Deletes the ready snapshots that backups have taken and that match, unless they are in use.
    pub(in crate::catalogue) fn delete_backup_snapshots(
        &mut self,
        volume: VolumeId,
        matches: impl Fn(&Snapshot) -> bool,
    ) -> Result<(), Rejected> {
        let ready = self.snapshots_of(volume).filter(|it| it.lsn().is_some());
        let unneeded = ready.filter(|it| is_taken_by_backup(it) && matches(it));
        let mut ids: Vec<_> =
            unneeded.filter(|it| self.check_deletable(it).is_ok()).map(|it| it.id).collect();
        ids.retain(|id| !self.keep_for_drill(*id));
        self.delete_snapshots(&ids, |_| true)
    }
}
