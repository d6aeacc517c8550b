//! The deadlines of throttled engines and of paced background work. They are too fine for the
//! periodic tick, so the shard tells its driver when it needs the next turn.

use super::{AttachedVolumeNo, ShardCore, TurnTime};
use std::time::{Duration, Instant};

/// The volumes whose requests wait for a rate limit, and when each must run again.
#[derive(Default)]
pub(super) struct EngineTimers(Vec<(AttachedVolumeNo, Instant)>);

impl EngineTimers {
    pub(super) fn set(&mut self, volume: AttachedVolumeNo, at: Instant) {
        match self.0.iter_mut().find(|(no, _)| *no == volume) {
            Some(timer) => timer.1 = at,
            None => self.0.push((volume, at)),
        }
    }
}

impl ShardCore {
    /// Returns the time at which a turn is due even without input. Call it after each turn.
    #[must_use]
    pub fn next_deadline(&self, now: TurnTime) -> Option<Instant> {
        let disks = self.disks.iter().filter_map(|(_, disk_store)| disk_store.background_due_ms());
        let disks =
            disks.map(|ms| now.instant + Duration::from_millis(ms.saturating_sub(now.boot_ms)));
        disks.chain(self.timers.0.iter().map(|(_, at)| *at)).min()
    }

    /// Schedules the engines whose deadline has passed. Returns whether a disk store has paced work
    /// that is due.
    #[inline]
    pub(super) fn fire_timers(&mut self, now: TurnTime) -> bool {
        if !self.timers.0.is_empty() {
            self.timers.0.retain(|(no, at)| {
                let due = self.attached_volumes.get(*no).filter(|_| *at <= now.instant);
                due.inspect(|volume| volume.request_queue.schedule());
                *at > now.instant
            });
        }
        let disks = self.disks.iter_mut();
        disks.fold(false, |any, (_, disk_store)| disk_store.pace_background(now.boot_ms) | any)
    }
}
