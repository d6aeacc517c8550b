//! Asks whether a new volume would fit, and lets the trash give way to it.

use super::unrestored_on;
use crate::repair::RepairController;
use holdfast_api::types::{ErrorBody, ErrorCode, Reason};
use holdfast_cluster::{Cluster, RoomFacts, api::errors, peer::Room};
use holdfast_meta::{
    Catalogue, Command, Fullness, InitialSetting, MEMBERS_MAX, PartRef, Rejected, Volume,
    VolumeName,
    placement::{self, Fit, Need, PlacementRequest, Wishes},
    planner::Refusal,
};
use holdfast_types::DiskId;
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a creation waits for space. With its other steps, it stays within a client's timeout.
const WAIT_MAX: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The replicas of a new volume.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub(crate) request: PlacementRequest<'a>,
    /// The volume is refused with fewer replicas than this.
    pub(crate) fewest: u8,
    pub(crate) stripes: u8,
    pub(crate) reserve: bool,
}

/// The disks that would take more replicas of a new volume if their trash gave way. The volume then fits,
/// with its reservation.
pub(crate) struct Opening {
    disks: Vec<DiskId>,
    /// The number of replicas that would then fit.
    replicas: u8,
    /// The catalogue in which those disks are open.
    pub(crate) catalogue: Catalogue,
    working: BTreeSet<DiskId>,
    /// Neither a reservation nor a limit applies, so any disk that opens will do.
    takes_any_disk: bool,
}

impl Opening {
    /// Waits while the trash gives way, and returns the catalogue in which to place the replicas. The
    /// caller has found that nothing else keeps the volume from being created.
    pub(crate) async fn make(
        self,
        cluster: &Cluster,
        (name, settings): (&VolumeName, &[InitialSetting]),
        request: PlacementRequest<'_>,
    ) -> Arc<Catalogue> {
        let began = Instant::now();
        let request = PlacementRequest { replicas: self.replicas, ..request };
        let restore = settings.iter().find_map(|it| match it {
            InitialSetting::Spare(spared) => Some(Room::Restore(spared.clone())),
            _ => None,
        });
        // Older nodes do not know the request of a restore.
        let restore =
            restore.filter(|_| cluster.meta.feature_level() >= holdfast_meta::FeatureLevel::V9);
        let room = restore.unwrap_or(Room::Replica(0));
        loop {
            let catalogue = cluster.catalogue();
            let is_open = |disk: PartRef<'_>| placement::accepts(&catalogue, disk, false);
            let has_open_part = |it: PartRef<'_>| it.drive.parts().any(is_open);
            let is_closed =
                |disk: &DiskId| catalogue.part(*disk).is_some_and(|it| !has_open_part(it));
            let closed: Vec<_> = self.disks.iter().copied().filter(is_closed).collect();
            let works = |disk: PartRef<'_>| {
                self.working.contains(&disk.id) && (is_open(disk) || closed.contains(&disk.id))
            };
            // Another disk may have closed meanwhile, so that the trash would give way in vain.
            let is_in_vain = placement::check(&catalogue, request, &works).is_err();
            let is_ready = |disk: PartRef<'_>| self.working.contains(&disk.id) && is_open(disk);
            let fits =
                self.takes_any_disk && placement::check(&catalogue, request, &is_ready).is_ok();
            if closed.is_empty() || fits || is_in_vain || began.elapsed() > WAIT_MAX {
                return catalogue;
            }
            for disk in closed {
                cluster.request_room(disk, room.clone(), name).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The facts for a request that first takes `snapshots`, and that may `reserve` space itself.
pub(crate) async fn observe(cluster: &Cluster, snapshots: &[Volume], reserve: bool) -> RoomFacts {
    let catalogue = cluster.catalogue();
    let is_asked = |drive| {
        let mut copies =
            snapshots.iter().filter(|it| it.has_reserved_space()).flat_map(Volume::copies);
        reserve || copies.any(|it| it.disk.drive() == drive)
    };
    let (mut observed, reservable) = tokio::join!(
        Box::pin(RepairController::observe_cluster(cluster, cluster.rules, &catalogue)),
        cluster.reservable(snapshots, is_asked)
    );
    // A running restore may close a disk before the trash has opened the others.
    for drive in catalogue.drives() {
        observed.expect_data(drive.id, unrestored_on(&catalogue, drive.id, &observed.held_bytes));
    }
    let (limits, snapshots) = (cluster.rules.fill_limits, snapshots.to_vec());
    RoomFacts { catalogue, observed, limits, snapshots, reservable }
}

/// Refuses a clone that would not fit, before the trash gives way to one of its steps. The first step may be
/// a snapshot of `source`.
pub async fn require_for_clone(
    cluster: &Cluster,
    (source, takes_snapshot): (&Volume, bool),
    need: Need<'_>,
) -> Result<Fit, ErrorBody> {
    let reserve = need.reserves();
    let has_choice =
        matches!(need, Need::Clone { replicas, .. } if replicas < source.settings.replicas);
    let is_limited = reserve || cluster.catalogue().overcommit_percent().is_some();
    // Without a trash, the clone's own steps refuse it at no cost.
    if !is_limited || cluster.catalogue().trash().next().is_none() && !has_choice {
        return Ok(Fit::default());
    }
    let takes_snapshot = takes_snapshot && source.has_reserved_space();
    let snapshots = Vec::from_iter(takes_snapshot.then(|| source.clone()));
    let fit = Box::pin(RoomFacts::fit(|| observe(cluster, &snapshots, reserve), need)).await;
    // A new volume may start on a disk that is unavailable.
    if !takes_snapshot && fit.as_ref().is_err_and(|it| it.nearest() == Some(Refusal::Unavailable)) {
        return Ok(Fit::default());
    }
    fit.map_err(|obstacle| match obstacle.nearest() {
        Some(Refusal::Reserved { .. } | Refusal::Unavailable) if takes_snapshot => {
            let message = format!(
                "cannot take the snapshot: the available disks of volume {} cannot reserve space for both a \
                 snapshot and a clone",
                source.name
            );
            ErrorBody::new(ErrorCode::Conflict, message, "").because(Reason::NoSpace)
        }
        _ => errors::refused(cluster, Rejected::from(obstacle).into()),
    })
}

/// Finds the disks on which the trash would have to give way. It changes nothing.
pub(crate) async fn opening(cluster: &Cluster, wanted: Wanted<'_>) -> Option<Opening> {
    let (catalogue, Wanted { request, fewest, stripes, reserve }) = (cluster.catalogue(), wanted);
    let is_open = |disk: PartRef<'_>| placement::accepts(&catalogue, disk, false);
    let takes_any_disk = !reserve && catalogue.overcommit_percent().is_none();
    if catalogue.trash().next().is_none()
        || usize::from(request.replicas) > MEMBERS_MAX
        || catalogue.parts().all(|it| it.fullness == Fullness::Normal)
        || takes_any_disk && placement::check(&catalogue, request, &is_open).is_ok()
    {
        return None;
    }
    let fit = |room: placement::Room<'_>| {
        let replicas = room.most_replicas(request, fewest)?;
        let (request, wishes) =
            (PlacementRequest { replicas, ..request }, Wishes { reserve, ..Wishes::default() });
        Some((replicas, room.fit(Need::Volume { request, stripes, wishes }).ok()?.gives_way))
    };
    let patience = |facts: &RoomFacts, measure_max| {
        let [now, at_best] = [facts.room(), facts.at_best()].map(|it| fit(it).map(|it| it.0));
        if now < at_best { measure_max } else { Duration::ZERO }
    };
    let facts = Box::pin(RoomFacts::settled(|| observe(cluster, &[], reserve), patience)).await;
    let (replicas, drives) = fit(facts.room())?;
    let disks = Vec::from_iter(drives.into_iter().flat_map(|it| it.parts()));
    let mut catalogue = Catalogue::clone(&facts.catalogue);
    for &disk in &disks {
        catalogue.apply(&Command::NoteFullness { disk, fullness: Fullness::Normal }).ok()?;
    }
    let working = facts.observed.spaces.into_keys().collect();
    (!disks.is_empty()).then_some(Opening { disks, replicas, catalogue, working, takes_any_disk })
}
