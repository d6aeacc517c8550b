//! Restore drills. The request and the result are stored with the volume, and the comparison job
//! with a snapshot view. If another command removes that view, the leader restarts the drill.

use crate::{Catalogue, NewClone, Rejected, SnapshotName, TargetName, Volume, catalogue::IndexKey};
use holdfast_types::{SnapshotId, VolumeId};
use serde::{Deserialize, Serialize};

/// An error's text is cut to this many characters.
const ERROR_CHARS_MAX: usize = 1000;

/// The drills of a volume's backups in one target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillState {
    /// The Unix time of the request that is waiting or running, which also identifies it.
    pub requested_ms: Option<u64>,
    /// The last drill that succeeded.
    pub success: Option<DrillSuccess>,
    /// Why the last drill failed.
    pub error: Option<String>,
}

/// The result of a successful drill.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillSuccess {
    /// The name of the backup or base.
    pub backup: String,
    /// The Unix time at which the drill ended.
    pub ended_ms: u64,
    /// How long the restore and the comparison took.
    pub duration_ms: u64,
    /// The data that was restored.
    pub data_bytes: u64,
    /// Whether the backup's snapshot still existed, and was compared.
    pub compared: bool,
}

/// The comparison of a backup with the snapshot that a snapshot view serves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillJob {
    /// The target that holds the backup.
    pub target: TargetName,
    /// The Unix time that identifies the drill's request.
    pub requested_ms: u64,
    /// The backup's id.
    pub backup: u64,
    /// Whether a newer backup has replaced the snapshot, which is then deleted with this job.
    pub is_replaced: bool,
}

/// A step of a drill. Variants are only ever appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrillChange {
    /// Requests a drill, for a user or the named schedule, unless one is requested already.
    Request(Option<SnapshotName>),
    /// Starts comparing the view's snapshot with the backup that has this id.
    Compare(Box<NewClone>, u64),
    /// Removes the comparison, so that the leader chooses a backup again.
    Restart,
    /// Ends the drill with its result, or cancels it.
    End(Option<Result<DrillSuccess, String>>),
}

impl Volume {
    /// The restore drills of the volume's backups in `target`, once one has been requested.
    #[must_use]
    pub fn drill(&self, target: &TargetName) -> Option<&DrillState> {
        self.backups.targets.get(target)?.drill.as_ref()
    }

    /// [`Self::drill`] for every target.
    pub fn drills(&self) -> impl Iterator<Item = (&TargetName, &DrillState)> {
        self.backups.targets.keys().filter_map(|target| Some((target, self.drill(target)?)))
    }
}

impl Catalogue {
    /// The snapshot view that runs a drill of `volume`. A volume has at most one.
    #[must_use]
    pub fn drill_view(&self, volume: VolumeId) -> Option<&Volume> {
        self.volumes.find(IndexKey::DrillOf(volume)).next()
    }

    /// The volumes that have a waiting or running drill.
    pub fn volumes_with_drills(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.find(IndexKey::DrillRequested)
    }

    pub(in crate::catalogue) fn change_drill(
        &mut self,
        id: VolumeId,
        target: &TargetName,
        requested_ms: u64,
        change: &DrillChange,
    ) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        let state = volume.backups.targets.get_mut(target).and_then(|it| it.drill.as_mut());
        let state = state.filter(|it| it.requested_ms == Some(requested_ms));
        match (change, state) {
            (DrillChange::Request(schedule), _) => {
                self.request_drill(volume, target, requested_ms, schedule.as_ref())?
            }
            // The request has ended.
            (_, None) => {}
            (DrillChange::Compare(view, backup), _) => {
                let (target, backup) = (target.clone(), *backup);
                let job = DrillJob { target, requested_ms, backup, is_replaced: false };
                if self.drill_view(id).is_none() {
                    self.add_to_view(view, |jobs| jobs.drill = Some(job))?;
                }
            }
            (DrillChange::Restart, _) => self.release_drill(id, target),
            (DrillChange::End(result), Some(state)) => {
                state.requested_ms = None;
                match result {
                    Some(Ok(success)) => {
                        (state.success, state.error) = (Some(success.clone()), None)
                    }
                    Some(Err(error)) => {
                        state.error = Some(error.chars().take(ERROR_CHARS_MAX).collect())
                    }
                    None => {}
                }
                self.volumes.put(volume);
                self.release_drill(id, target);
            }
        }
        Ok(())
    }

    fn request_drill(
        &mut self,
        mut volume: Volume,
        target: &TargetName,
        requested_ms: u64,
        schedule: Option<&SnapshotName>,
    ) -> Result<(), Rejected> {
        self.backup_target(target)?;
        volume.check_writable()?;
        volume.check_no_inflow()?;
        if let Some(scheduled) = schedule.and_then(|name| volume.schedules.drills.get_mut(name)) {
            scheduled.schedule.last_s = requested_ms / 1000;
        }
        let protection = volume.backups.protection.as_ref();
        let has_base = protection.is_some_and(|it| it.target == *target && !it.needs_base);
        let is_idle = self.backup_jobs(volume.id, target).is_empty();
        // While the first backup is pending, skip a scheduled drill and reject a manual one,
        // instead of recording a failure.
        let has_backup = volume.last_backup_ms(target).is_some();
        let record = volume.backups.targets.get_mut(target);
        if let Some(record) = record.filter(|_| has_backup || has_base || is_idle) {
            record.drill.get_or_insert_default().requested_ms.get_or_insert(requested_ms);
        } else if schedule.is_none() {
            return Err(Rejected::Text(format!(
                "volume {} has no complete backup in {target}; run `holdfast backup create`",
                volume.name
            )));
        }
        self.volumes.put(volume);
        Ok(())
    }

    /// Postpones the deletion of a backup's snapshot if a drill reads it, and returns whether it
    /// did. A drill that takes longer than the interval between backups could otherwise never end.
    pub(in crate::catalogue) fn keep_for_drill(&mut self, snapshot: SnapshotId) -> bool {
        let Some(mut view) = self.snapshot_view_of(snapshot).cloned() else { return false };
        let Some(job) = &mut view.jobs.drill else { return false };
        job.is_replaced = true;
        self.volumes.put(view);
        true
    }

    /// Removes the volume's comparison job for `target`, and any view or snapshot that only the job
    /// needed.
    pub(super) fn release_drill(&mut self, volume: VolumeId, target: &TargetName) {
        let Some(view) = self.drill_view(volume).cloned() else { return };
        let Some(job) = view.jobs.drill.as_ref().filter(|job| job.target == *target) else {
            return;
        };
        let replaced = view.view_origin().filter(|_| job.is_replaced).map(|it| it.snapshot);
        self.drop_drill_job(view);
        // The deletion fails if a user has attached the snapshot. A later backup then deletes it.
        let _ = self.delete_snapshots(replaced.as_slice(), |_| true);
    }

    pub(in crate::catalogue) fn drop_drill_job(&mut self, mut view: Volume) {
        view.jobs.drill = None;
        self.store_or_purge_view(view);
    }
}
