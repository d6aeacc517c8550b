//! Decides which volumes in the trash give way on one drive. This module performs no I/O.

use crate::{cluster::RoomRequests, peer::Room, storage::space::SpaceReport};
use holdfast_meta::{
    Catalogue, FillLimits, LifecyclePhase, Volume,
    repair_controller::{
        shortfall_bytes,
        trash::{may_free_nothing, share},
    },
};
use holdfast_replica::REPLICAS_PER_DISK_MAX;
use holdfast_types::{DriveId, STRIPES_MAX, StripeId, VolumeId};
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
/// Writes displace the trash from this utilisation on, even if the disk's own limit is higher.
const FULL_PERCENT_MAX: u8 = 98;

/// The state of a drive, summed over its parts.
pub(super) struct Measurement {
    pub(super) space: SpaceReport<DriveId>,
    pub(super) limits: FillLimits,
    /// See [`holdfast_replica::DiskStore::shortages`].
    pub(super) shortages: u64,
    pub(super) is_freeing: bool,
    /// Whether `space` is evidence. A file system that answers late is reported as full.
    pub(super) is_timely: bool,
}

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
    /// The least used space since the last of them. Growth beyond it shows that clients need space.
    least_used_bytes: Option<u64>,
    shortages: Option<u64>,
}

/// Space that is needed, and the end of the sentence that says why.
pub(super) struct Need {
    pub(super) bytes: u64,
    pub(super) cause: String,
    /// Whether writes would fail, which justifies even a purge that may free nothing.
    is_urgent: bool,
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
        self.volumes
            .iter()
            .map(|(id, _)| *id)
            .chain(self.leaving.keys().copied())
            .flat_map(VolumeId::stripes)
            .collect()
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

    /// What the drive needs now. It needs nothing until the last purge has taken effect, whichever
    /// node has proposed that.
    pub(super) fn need(
        &mut self,
        catalogue: &Catalogue,
        measured: &Measurement,
        requests: &RoomRequests,
        now: Instant,
    ) -> Option<Need> {
        let (drive, space) = (measured.space.disk, measured.space.space());
        let is_write_waiting =
            self.shortages.replace(measured.shortages).is_some_and(|it| it < measured.shortages);
        if self.is_settling() {
            self.settle(catalogue, measured, now);
            return None;
        }
        let least_used_bytes = self.least_used_bytes.unwrap_or(u64::MAX).min(space.used_bytes);
        self.least_used_bytes = Some(least_used_bytes);
        let percent_bytes = space.used_bytes.saturating_add(space.free_bytes) / 100;
        let is_full = space.percent() >= measured.limits.full.min(FULL_PERCENT_MAX);
        let is_filling = is_full && space.used_bytes - least_used_bytes > percent_bytes;
        if is_write_waiting || is_filling && measured.is_timely {
            return Some(Need {
                bytes: percent_bytes.max(1),
                cause: "writes need its space".to_owned(),
                is_urgent: true,
            });
        }
        let is_crowded = |part| {
            catalogue.disk_totals(part).volumes + usize::from(STRIPES_MAX) > REPLICAS_PER_DISK_MAX
                && catalogue.stripes_on_disk(part).any(|it| {
                    it.volume.trash_term().is_some() && !may_free_nothing(catalogue, it.volume.id)
                })
        };
        if drive.parts().any(is_crowded) {
            return Some(Need {
                bytes: 0,
                cause: "there are too many replicas".to_owned(),
                is_urgent: false,
            });
        }
        let asked = drive.parts().filter_map(|part| requests.get(&part));
        asked.filter(|(_, _, at)| Some(*at) > self.settled_at).find_map(|(room, volume, _)| {
            let (bytes, what) = match *room {
                Room::Replica(bytes) => {
                    (shortfall_bytes(space, measured.limits, bytes), "a new replica")
                }
                Room::Reservation(bytes) => (bytes, "the reservation"),
                // A disk that is not full refuses a snapshot for a reason that no purge removes.
                Room::Snapshot(_) => (u64::from(is_full), "a snapshot"),
            };
            (bytes > 0 && measured.is_timely).then(|| Need {
                bytes,
                cause: format!("{what} of {volume} needs its space"),
                is_urgent: false,
            })
        })
    }

    fn settle(&mut self, catalogue: &Catalogue, measured: &Measurement, now: Instant) {
        let drive = measured.space.disk;
        let is_pending = |it: &Volume| match it.phase {
            LifecyclePhase::Deleting => it.copies().any(|copy| copy.disk.drive() == drive),
            LifecyclePhase::Active => it.keeps_only_snapshots() && catalogue.has_snapshot_work(it),
        };
        if measured.is_freeing
            || self.leaving.keys().filter_map(|id| catalogue.volume(*id)).any(is_pending)
        {
            self.freeing_at = Some(now);
        }
        let pause = if drive.parts().len() > 1 { SETTLE_DIVIDED } else { SETTLE };
        let is_recent = self.freeing_at.is_some_and(|at| now - at < pause);
        self.leaving.retain(|_, since| is_recent && now - *since < FREEING_MAX);
        (self.least_used_bytes, self.settled_at) = (None, Some(now));
    }

    /// The oldest volumes that together meet the `need`. `space` lists all replicas. Volumes that
    /// may free nothing come last, and only if the need is urgent.
    pub(super) fn choose(
        &self,
        catalogue: &Catalogue,
        space: &SpaceReport<DriveId>,
        need: &Need,
        now: Instant,
    ) -> Vec<VolumeId> {
        let held: BTreeMap<_, _> = space.replicas.iter().copied().collect();
        let (all_bytes, mut chosen, mut chosen_bytes) = (held.values().sum(), Vec::new(), 0);
        let mut volumes = self.volumes.clone();
        volumes.retain(|(id, _)| need.is_urgent || !may_free_nothing(catalogue, *id));
        volumes.sort_by_cached_key(|(id, _)| may_free_nothing(catalogue, *id));
        for (id, since) in volumes {
            chosen.push(id);
            let replicas = catalogue.volume(id).into_iter().flat_map(Volume::copies);
            chosen_bytes += replicas.filter_map(|it| held.get(&it.replica)).sum::<u64>();
            if share(space.used_bytes, chosen_bytes, all_bytes) >= need.bytes
                || now - since < MEASURED_AFTER
            {
                break;
            }
        }
        chosen
    }
}
