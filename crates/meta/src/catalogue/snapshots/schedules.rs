//! Snapshot schedules and their retention. The leader's clock decides when a snapshot is due.

use super::SnapshotRejection;
use crate::{Catalogue, FeatureLevel, Rejected, Schedule, ScheduleAction, Snapshot, SnapshotName};
use holdfast_types::VolumeId;

const SCHEDULES_PER_VOLUME_MAX: usize = 8;
/// The maximum length of a schedule's name, which leaves room for the timestamp in the names of the
/// schedule's snapshots.
const NAME_BYTES_MAX: usize = 47;
const INTERVAL_S_MAX: u64 = 366 * 86_400;
/// The maximum number of snapshots that a volume's schedules retain. This leaves room below the
/// volume's limit for the next snapshot and for deletions in progress.
pub(in crate::catalogue) const KEEP_MAX: u64 = 1000;
/// With this many snapshots, a volume has no room to keep more than a schedule's count because of
/// wrong dates. At its limit the schedule could not run, and would then never delete any.
const CROWDED_SNAPSHOTS: usize = super::SNAPSHOTS_PER_VOLUME_MAX - SCHEDULES_PER_VOLUME_MAX;

impl Catalogue {
    /// The ready snapshots that a schedule has created, oldest first.
    #[must_use]
    pub fn scheduled_snapshots(&self, volume: VolumeId, schedule: &SnapshotName) -> Vec<&Snapshot> {
        let is_own =
            |it: &&Snapshot| it.label.schedule.as_ref() == Some(schedule) && it.lsn().is_some();
        let mut own: Vec<_> = self.snapshots_of(volume).filter(is_own).collect();
        own.sort_by_key(|it| it.lsn());
        own
    }

    pub(in crate::catalogue) fn set_schedule(
        &mut self,
        id: VolumeId,
        name: &SnapshotName,
        schedule: Option<Schedule>,
    ) -> Result<(), Rejected> {
        let mut volume = self.active(id)?;
        volume.check_writable()?;
        let old = volume.schedules.snapshots.remove(name);
        if let Some(new) = schedule {
            check_schedule(name, new)?;
            let last_s = old.map_or(new.last_s, |old| old.last_s);
            volume.schedules.snapshots.insert(name.clone(), Schedule { last_s, ..new });
            let kept: u64 = volume.schedules.snapshots.values().map(|it| u64::from(it.keep)).sum();
            if volume.schedules.snapshots.len() > SCHEDULES_PER_VOLUME_MAX || kept > KEEP_MAX {
                return Err(Rejected::Snapshot(SnapshotRejection::Limit(format!(
                    "a volume can have {SCHEDULES_PER_VOLUME_MAX} schedules, which together keep \
                     at most {KEEP_MAX} snapshots"
                ))));
            }
        } else {
            // Unlink the snapshots, so that a later schedule of the same name does not delete them.
            let own = self.snapshots_of(id).filter(|it| it.label.schedule.as_ref() == Some(name));
            for mut snapshot in own.cloned().collect::<Vec<_>>() {
                snapshot.label.schedule = None;
                self.snapshots.put(snapshot);
            }
        }
        self.volumes.put(volume);
        Ok(())
    }

    /// Notes that a schedule has created `snapshot`, and deletes its oldest ones. A snapshot that
    /// is in use stays until a later one is created.
    pub(super) fn advance_schedule(&mut self, snapshot: &Snapshot) -> Result<(), Rejected> {
        let Some(name) = &snapshot.label.schedule else { return Ok(()) };
        let mut volume = self.active(snapshot.volume)?;
        let Some(schedule) = volume.schedules.snapshots.get_mut(name) else { return Ok(()) };
        schedule.last_s = snapshot.label.created_ms / 1000;
        let mut own = self.scheduled_snapshots(snapshot.volume, name);
        own.truncate(own.len().saturating_sub(schedule.keep as usize));
        let (key, level) = ((ScheduleAction::Snapshot, name.clone()), self.feature_level());
        let has_room = self.snapshots_of(volume.id).count() < CROWDED_SNAPSHOTS;
        let controller_expires = if level >= FeatureLevel::V7 && has_room {
            !volume.expires_by_count(&key)
        } else {
            level >= FeatureLevel::V6 && !volume.keeps_only_a_count(&key)
        };
        if controller_expires {
            own.clear();
        }
        let expired = own.into_iter().filter(|it| self.check_deletable(it).is_ok());
        let expired: Vec<_> = expired.map(|it| it.id).collect();
        self.volumes.put(volume);
        self.delete_snapshots(&expired, |_| true)
    }
}

pub(in crate::catalogue) fn check_schedule(
    name: &SnapshotName,
    schedule: Schedule,
) -> Result<(), Rejected> {
    let problem = if name.as_str().len() > NAME_BYTES_MAX {
        format!("a schedule's name must not exceed {NAME_BYTES_MAX} characters")
    } else if !(1..=INTERVAL_S_MAX).contains(&schedule.interval_s) {
        "a schedule's interval must be between one second and one year".to_owned()
    } else if schedule.keep == 0 {
        "a schedule must keep at least one snapshot or backup".to_owned()
    } else {
        return Ok(());
    };
    Err(Rejected::Text(problem))
}
