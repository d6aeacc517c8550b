//! Follows the trash on one drive, and says when its measurements are evidence. This module performs
//! no I/O.

use super::gate::{self, Demand, Measurement};
use holdfast_cluster::RoomRequests;
use holdfast_meta::{Catalogue, LifecyclePhase, Volume};
use holdfast_types::{StripeId, VolumeId};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// After a deletion has finished, waiting writes get this long to take its space.
const SETTLE: Duration = Duration::from_secs(1);
/// The same on a divided drive, whose full parts try to grow only every five seconds.
const SETTLE_DIVIDED: Duration = Duration::from_secs(6);
/// A deletion that has not finished after this long no longer holds the next one up.
const FREEING_MAX: Duration = Duration::from_secs(120);
/// An idle disk has applied a volume's last writes after this long, and then knows its size.
const MEASURED_AFTER: Duration = Duration::from_secs(3);
/// How long demands wait for the claims on their drive to end. A change that is refused has released
/// its claims by then, and a write has half of its time left.
const CLAIMS_MAX: Duration = Duration::from_secs(12);

/// The trash on one drive.
#[derive(Default)]
pub(super) struct DriveTrash {
    /// The volumes that can give way, oldest first, and when each was first seen.
    volumes: Vec<(VolumeId, Instant)>,
    /// The volumes that have left the trash and whose space may not be free yet, and since when.
    leaving: BTreeMap<VolumeId, Instant>,
    /// When the drive was last seen freeing their space.
    freeing_at: Option<Instant>,
    /// When their space was last awaited. It may have met all requests until then.
    settled_at: Option<Instant>,
    /// Since when demands have been waiting for claims to end.
    deferred_since: Option<Instant>,
}

impl DriveTrash {
    /// Whether the drive has nothing left to free.
    pub(super) fn is_empty(&self) -> bool {
        self.volumes.is_empty() && !self.is_settling()
    }

    pub(super) fn is_settling(&self) -> bool {
        !self.leaving.is_empty()
    }

    /// The volumes whose space can still become free.
    pub(super) fn deleted(&self) -> Vec<StripeId> {
        let volumes = self.volumes.iter().map(|(id, _)| id).chain(self.leaving.keys());
        volumes.flat_map(|id| id.stripes()).collect()
    }

    /// Replaces the volumes that can give way.
    pub(super) fn set_volumes(&mut self, volumes: Vec<VolumeId>, now: Instant) {
        let mut before: BTreeMap<_, _> = self.volumes.drain(..).collect();
        self.volumes.extend(volumes.into_iter().map(|id| (id, before.remove(&id).unwrap_or(now))));
        if !before.is_empty() {
            self.leaving.extend(before.into_keys().map(|id| (id, now)));
            self.freeing_at = Some(now);
        }
    }

    /// The volumes that can give way, oldest first, and whether the drive knows the size of each.
    pub(super) fn volumes(&self, now: Instant) -> Vec<(VolumeId, bool)> {
        self.volumes.iter().map(|(id, since)| (*id, now - *since >= MEASURED_AFTER)).collect()
    }

    /// The demands on the drive. There are none until the last volume has given way, whichever node
    /// has proposed that.
    pub(super) fn demands(
        &mut self,
        catalogue: &Catalogue,
        measured: &Measurement,
        requests: &RoomRequests,
        now: Instant,
    ) -> Vec<Demand> {
        if self.is_settling() {
            self.settle(catalogue, measured, now);
            return Vec::new();
        }
        let mut requests = requests.clone();
        requests.retain(|_, (_, _, at)| Some(*at) > self.settled_at);
        let demands = gate::demands(catalogue, measured, &requests);
        if demands.is_empty() || !measured.has_claims {
            self.deferred_since = None;
        } else if now - *self.deferred_since.get_or_insert(now) < CLAIMS_MAX {
            return Vec::new();
        }
        demands
    }

    fn settle(&mut self, catalogue: &Catalogue, measured: &Measurement, now: Instant) {
        let drive = measured.space.disk;
        let is_pending = |it: &Volume| match it.phase {
            LifecyclePhase::Deleting => it.copies().any(|copy| copy.disk.drive() == drive),
            LifecyclePhase::Active => it.keeps_only_snapshots() && catalogue.has_snapshot_work(it),
        };
        let is_dropped = catalogue.dropped().any(|it| {
            it.copy.disk.drive() == drive && self.leaving.contains_key(&it.stripe.volume())
        });
        if measured.is_freeing
            || is_dropped
            || self.leaving.keys().filter_map(|id| catalogue.volume(*id)).any(is_pending)
        {
            self.freeing_at = Some(now);
        }
        let pause = if drive.parts().len() > 1 { SETTLE_DIVIDED } else { SETTLE };
        let is_recent = self.freeing_at.is_some_and(|at| now - at < pause);
        self.leaving.retain(|_, since| is_recent && now - *since < FREEING_MAX);
        self.settled_at = Some(now);
    }
}
