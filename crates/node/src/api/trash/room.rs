//! Lets the trash give way to a new volume.

use crate::{
    cluster::Cluster,
    context::NodeContext,
    controllers::{repair::RepairController, trash::unrestored_on},
    peer::Room,
};
use holdfast_meta::{
    Catalogue, Command, Creation, Fullness, InitialSetting, MEMBERS_MAX, PartRef, VolumeName,
    placement::{self, PlacementRequest},
    repair_controller::{
        DiskUtilization, shortfall_bytes,
        trash::{Estimate, emptied},
    },
};
use holdfast_types::DiskId;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a creation waits for space. With its other steps, it stays within a client's timeout.
const WAIT_MAX: Duration = Duration::from_secs(40);
/// How long an idle disk takes to apply its log, after which its volumes are measured exactly.
const MEASURE_MAX: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The replicas of a new volume.
#[derive(Clone, Copy)]
pub(in crate::api) struct Wanted<'a> {
    pub(in crate::api) request: PlacementRequest<'a>,
    /// The volume is refused with fewer replicas than this.
    pub(in crate::api) fewest: u8,
}

/// The disks that would take more replicas of a new volume if their trash gave way.
pub(in crate::api) struct Opening {
    disks: Vec<DiskId>,
    /// The number of replicas that would then fit.
    replicas: u8,
    /// The catalogue in which those disks are open.
    pub(in crate::api) catalogue: Catalogue,
    /// The space of each disk without its trash.
    spaces: BTreeMap<DiskId, DiskUtilization>,
}

impl Opening {
    /// Whether the drives would have the space that `new` reserves.
    pub(in crate::api) async fn covers(&self, cluster: &Cluster, new: &Creation) -> bool {
        let mut after = self.catalogue.clone();
        let applied = after.apply(&Command::CreateVolume(Box::new(new.clone())));
        match applied.ok().and(after.volume(new.volume.id)) {
            Some(volume) => cluster.could_claim(volume).await,
            None => false,
        }
    }

    /// Waits while the trash gives way, and returns the catalogue in which to place the replicas. The
    /// caller has found that nothing else keeps the volume from being created.
    pub(in crate::api) async fn make(
        self,
        context: &NodeContext,
        (name, settings): (&VolumeName, &[InitialSetting]),
        request: PlacementRequest<'_>,
    ) -> Arc<Catalogue> {
        let (cluster, began) = (&context.cluster, Instant::now());
        let request = PlacementRequest { replicas: self.replicas, ..request };
        let restore = settings.iter().find_map(|it| match it {
            InitialSetting::Spare(spared) => Some(Room::Restore(spared.clone())),
            _ => None,
        });
        let room = restore.unwrap_or(Room::Replica(0));
        loop {
            let catalogue = cluster.catalogue();
            let is_open = |disk: PartRef<'_>| placement::accepts(&catalogue, disk, false);
            let is_closed = |disk: &DiskId| catalogue.part(*disk).is_some_and(|it| !is_open(it));
            let closed: Vec<_> = self.disks.iter().copied().filter(is_closed).collect();
            let fits_with = |opened: &[DiskId]| {
                let works = |disk: PartRef<'_>| {
                    self.spaces.contains_key(&disk.id)
                        && (is_open(disk) || opened.contains(&disk.id))
                };
                placement::check(&catalogue, request, &works).is_ok()
            };
            // Another disk may have closed meanwhile, so that the trash would give way in vain.
            if fits_with(&[]) || !fits_with(&closed) || began.elapsed() > WAIT_MAX {
                return catalogue;
            }
            for disk in closed {
                cluster.request_room(disk, room.clone(), name).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Finds the disks on which the trash would have to give way. It changes nothing.
pub(in crate::api) async fn opening(context: &NodeContext, wanted: Wanted<'_>) -> Option<Opening> {
    let (cluster, began, Wanted { request, fewest }) = (&context.cluster, Instant::now(), wanted);
    loop {
        let catalogue = cluster.catalogue();
        let is_open = |disk: PartRef<'_>| placement::accepts(&catalogue, disk, false);
        if catalogue.trash().next().is_none()
            || usize::from(request.replicas) > MEMBERS_MAX
            || catalogue.parts().all(|it| it.fullness == Fullness::Normal)
            || placement::check(&catalogue, request, &is_open).is_ok()
        {
            return None;
        }
        let mut observed =
            RepairController::observe_cluster(cluster, context.rules, &catalogue).await;
        // A running restore may close a disk before the trash has opened the others.
        for drive in catalogue.drives() {
            observed
                .expect_data(drive.id, unrestored_on(&catalogue, drive.id, &observed.held_bytes));
        }
        let limits = |disk: PartRef<'_>| {
            catalogue.fill_limits(disk.id.drive()).unwrap_or(context.rules.fill_limits)
        };
        // The catalogue learns only seconds later that a disk has become nearly full.
        let is_open = |disk: PartRef<'_>| {
            let (space, limit) = (observed.spaces.get(&disk.id), limits(disk).nearly_full);
            is_open(disk) && space.is_none_or(|it| limit >= 100 || it.percent() < limit)
        };
        let most_with = |disks: &[DiskId]| {
            let works = |disk: PartRef<'_>| {
                observed.disks.contains_key(&disk.id) && (is_open(disk) || disks.contains(&disk.id))
            };
            let fits = |&replicas: &u8| {
                placement::check(&catalogue, PlacementRequest { replicas, ..request }, &works)
                    .is_ok()
            };
            (fewest..=request.replicas).rfind(fits).unwrap_or(0)
        };
        let opened = |estimate| {
            let (after, emptied) = emptied(&catalogue, &observed, context.rules, estimate);
            let opens = |disk: &PartRef<'_>| {
                // The drive's node gives nothing up unless that ends this shortfall.
                let is_enough = |it: &DiskUtilization| shortfall_bytes(*it, limits(*disk), 0) == 0;
                !is_open(*disk)
                    && emptied.spaces.get(&disk.id).is_some_and(is_enough)
                    && after.part(disk.id).is_some_and(|it| placement::accepts(&after, it, false))
            };
            (
                catalogue.parts().filter(opens).map(|disk| disk.id).collect::<Vec<_>>(),
                emptied.spaces,
            )
        };
        let (mut disks, spaces) = opened(Estimate::Measured);
        let replicas = most_with(&disks);
        if replicas < most_with(&opened(Estimate::UpperBound).0) && began.elapsed() < MEASURE_MAX {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        // Spare every disk that the volume can do without, beginning with the newest trash.
        disks.sort_by_cached_key(|disk| {
            catalogue
                .expendable_stripes()
                .position(|it| it.set.all().any(|it| it.disk.drive() == disk.drive()))
        });
        for at in (0..disks.len()).rev() {
            let disk = disks.remove(at);
            if most_with(&disks) < replicas {
                disks.insert(at, disk);
            }
        }
        let mut catalogue = Catalogue::clone(&catalogue);
        for &disk in &disks {
            catalogue.apply(&Command::NoteFullness { disk, fullness: Fullness::Normal }).ok()?;
        }
        return (!disks.is_empty()).then_some(Opening { disks, replicas, catalogue, spaces });
    }
}
