//! Chooses the volumes that a controller examines next (ADR 0047).

use holdfast_meta::Catalogue;
use holdfast_types::VolumeId;
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

/// The pause after a full pass, for each volume in it. Full passes therefore examine 100 volumes a
/// second on average, however many there are.
const RESYNC_PER_VOLUME: Duration = Duration::from_millis(10);
/// The shortest pause between two scheduled full passes.
const RESYNC_MIN: Duration = Duration::from_secs(1);

/// The extent of a controller's next pass.
#[derive(Debug, PartialEq, Eq)]
pub enum Pass {
    /// All volumes. The controller calls [`ChangeTracker::resynced`] afterwards.
    Full,
    /// Only the volumes that have changed in the catalogue.
    Changed(BTreeSet<VolumeId>),
}

/// Follows the catalogue for one controller.
#[derive(Default)]
pub struct ChangeTracker {
    seen: Option<Arc<Catalogue>>,
    /// When the next full pass is due; `None` means now.
    resync: Option<Instant>,
}

impl ChangeTracker {
    /// Returns what has changed since the last call. A change of a node, a disk or the cluster's
    /// own state can affect any volume, so it calls for a full pass.
    pub fn next(&mut self, catalogue: &Arc<Catalogue>, now: Instant) -> Pass {
        match (self.seen.replace(catalogue.clone()), self.resync) {
            (Some(seen), Some(due)) if now < due && !catalogue.changed_beyond_volumes(&seen) => {
                Pass::Changed(catalogue.changed_volumes(&seen).collect())
            }
            _ => {
                self.resync = None;
                Pass::Full
            }
        }
    }

    /// Schedules the next full pass after one that examined `volumes` volumes, and returns its
    /// time.
    pub fn resynced(&mut self, volumes: usize, now: Instant) -> Instant {
        let pause = RESYNC_PER_VOLUME.saturating_mul(volumes.try_into().unwrap_or(u32::MAX));
        *self.resync.insert(now + pause.max(RESYNC_MIN))
    }

    /// Makes the next pass a full one.
    pub fn invalidate(&mut self) {
        self.resync = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, one_volume};
    use holdfast_meta::Command;
    use holdfast_types::ClusterId;

    #[test]
    fn a_pass_is_full_only_at_first_when_due_or_after_a_change_beyond_volumes() {
        let (mut tracker, mut catalogue, now) =
            (ChangeTracker::default(), Arc::new(one_volume()), Instant::now());
        assert_eq!(tracker.next(&catalogue, now), Pass::Full);
        assert_eq!(
            tracker.next(&catalogue, now),
            Pass::Full,
            "the first full pass has not finished"
        );
        let due = tracker.resynced(5000, now);
        assert_eq!(due - now, Duration::from_secs(50));
        assert_eq!(tracker.next(&catalogue, now), Pass::Changed(BTreeSet::new()));

        let resize = Command::Resize { volume: VOLUME, size_bytes: 1 << 40 };
        Arc::make_mut(&mut catalogue).apply(&resize).unwrap();
        assert_eq!(tracker.next(&catalogue, now), Pass::Changed([VOLUME].into()));
        assert_eq!(tracker.next(&catalogue, now), Pass::Changed(BTreeSet::new()));
        assert_eq!(tracker.next(&catalogue, due), Pass::Full);

        tracker.resynced(5000, now);
        let init = Command::InitCluster { cluster: ClusterId::from_u128(1) };
        Arc::make_mut(&mut catalogue).apply(&init).unwrap();
        assert_eq!(tracker.next(&catalogue, now), Pass::Full);
    }
}
