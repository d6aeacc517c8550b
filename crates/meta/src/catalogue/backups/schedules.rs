//! Stores backup schedules, within their limits.

use super::BackupRejection;
use crate::{
    BackupSchedule, Catalogue, Rejected, SnapshotName, catalogue::snapshots::check_schedule,
};
use holdfast_types::VolumeId;
use std::collections::BTreeMap;

const SCHEDULES_MAX: usize = 8;
/// The maximum number of backups that all schedules of a volume may retain. This bounds the size of
/// the stored volume's root.
pub(in crate::catalogue) const KEEP_MAX: u64 = 2000;

impl Catalogue {
    pub(in crate::catalogue) fn set_backup_schedule(
        &mut self,
        id: VolumeId,
        name: &SnapshotName,
        wanted: Option<BackupSchedule>,
    ) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        volume.check_writable()?;
        if let Some(new) = &wanted {
            self.writable_target(&new.target)?;
            check_schedule(name, new.schedule)?;
        }
        let (all, is_set) = (&mut volume.schedules.backups, wanted.is_some());
        BackupSchedule::replace(all, name, wanted);
        let kept: u64 = all.values().map(|it| u64::from(it.schedule.keep)).sum();
        if is_set && (all.len() > SCHEDULES_MAX || kept > KEEP_MAX) {
            return Err(Rejected::Backup(BackupRejection::Limit(format!(
                "a volume can have {SCHEDULES_MAX} backup schedules, which together keep at most \
                 {KEEP_MAX} backups"
            ))));
        }
        self.store_ending_failures(volume);
        Ok(())
    }
}

impl BackupSchedule {
    /// Adds, replaces or removes a schedule. A replacement for the same target keeps its last run.
    pub(in crate::catalogue) fn replace(
        all: &mut BTreeMap<SnapshotName, Self>,
        name: &SnapshotName,
        wanted: Option<Self>,
    ) {
        let old = all.remove(name);
        let Some(mut new) = wanted else { return };
        if let Some(old) = old.filter(|old| old.target == new.target) {
            (new.schedule.last_s, new.created_s) = (old.schedule.last_s, old.created_s);
        }
        all.insert(name.clone(), new);
    }
}
