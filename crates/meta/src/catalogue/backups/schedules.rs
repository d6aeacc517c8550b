//! Stores backup schedules, within their limits.

use super::BackupRejection;
use crate::{
    BackupSchedule, Catalogue, Rejected, Schedule, SnapshotName,
    catalogue::snapshots::check_schedule,
};
use holdfast_types::VolumeId;

const SCHEDULES_MAX: usize = 8;
/// The maximum number of backups that all schedules of a volume may retain. This bounds the size of
/// the stored volume's root.
pub(in crate::catalogue) const KEEP_MAX: u64 = 2000;

impl Catalogue {
    /// Adds, replaces or removes a schedule. A replacement for the same target keeps its last run.
    pub(in crate::catalogue) fn set_backup_schedule(
        &mut self,
        id: VolumeId,
        name: &SnapshotName,
        wanted: Option<BackupSchedule>,
    ) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        volume.check_writable()?;
        let old = volume.schedules.backups.remove(name);
        if let Some(mut new) = wanted {
            self.writable_target(&new.target)?;
            check_schedule(name, new.schedule)?;
            if let Some(old) = old.filter(|old| old.target == new.target) {
                new.schedule = Schedule { last_s: old.schedule.last_s, ..new.schedule };
                new.created_s = old.created_s;
            }
            volume.schedules.backups.insert(name.clone(), new);
            let kept: u64 =
                volume.schedules.backups.values().map(|it| u64::from(it.schedule.keep)).sum();
            if volume.schedules.backups.len() > SCHEDULES_MAX || kept > KEEP_MAX {
                return Err(Rejected::Backup(BackupRejection::Limit(format!(
                    "a volume can have {SCHEDULES_MAX} backup schedules, which together keep at most \
                     {KEEP_MAX} backups"
                ))));
            }
        }
        self.store_ending_failures(volume);
        Ok(())
    }
}
