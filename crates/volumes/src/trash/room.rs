//! Asks whether a new volume would fit, and lets the trash give way to it.

use super::unrestored_on;
use crate::repair::observe_cluster;
use holdfast_api::types::{ApiResult, ErrorBody, ErrorCode, Reason};
use holdfast_cluster::{Cluster, RoomFacts, api::errors, peer::Room, runner::Retry};
use holdfast_meta::{
    Catalogue, Command, FeatureLevel, Fullness, InitialSetting, MEMBERS_MAX, PartRef, Rejected,
    Volume, VolumeName,
    placement::{self, Fit, Need, Obstacle, PlacementRequest, Wishes},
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
        let (began, mut poll) = (Instant::now(), Retry::every(POLL_INTERVAL).pausing_first());
        let room = room_request(settings, cluster.meta.feature_level());
        loop {
            let catalogue = cluster.catalogue();
            let awaited = self.awaited(&catalogue, request);
            if awaited.is_empty() || began.elapsed() > WAIT_MAX {
                return catalogue;
            }
            for disk in awaited {
                cluster.request_room(disk, room.clone(), name).await;
            }
            poll.next().await;
        }
    }

    /// The disks whose trash must still give way. There are none if that is needless, or in vain.
    fn awaited(&self, catalogue: &Catalogue, request: PlacementRequest<'_>) -> Vec<DiskId> {
        let request = PlacementRequest { replicas: self.replicas, ..request };
        let is_open = |disk: PartRef<'_>| placement::accepts(catalogue, disk, false);
        let has_open_part = |it: PartRef<'_>| it.drive.parts().any(is_open);
        let is_closed = |disk: &DiskId| catalogue.part(*disk).is_some_and(|it| !has_open_part(it));
        let closed: Vec<_> = self.disks.iter().copied().filter(is_closed).collect();
        let fits_with = |opened: &[DiskId]| {
            let is_usable = |disk: PartRef<'_>| {
                self.working.contains(&disk.id) && (is_open(disk) || opened.contains(&disk.id))
            };
            placement::check(catalogue, request, &is_usable).is_ok()
        };
        // Another disk may have closed meanwhile, so that the trash would give way in vain.
        let is_in_vain = !fits_with(&closed);
        if is_in_vain || self.takes_any_disk && fits_with(&[]) { Vec::new() } else { closed }
    }
}

/// What a new volume with these `settings` asks of a disk. Older nodes do not know the request of a restore.
fn room_request(settings: &[InitialSetting], level: FeatureLevel) -> Room {
    let restore = settings.iter().find_map(|it| match it {
        InitialSetting::Spare(spared) => Some(Room::Restore(spared.clone())),
        _ => None,
    });
    restore.filter(|_| level >= FeatureLevel::V9).unwrap_or(Room::Replica(0))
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
        Box::pin(observe_cluster(cluster, &catalogue)),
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
) -> ApiResult<Fit> {
    if !is_worth_checking(&cluster.catalogue(), source, need) {
        return Ok(Fit::default());
    }
    let takes_snapshot = takes_snapshot && source.has_reserved_space();
    let snapshots = Vec::from_iter(takes_snapshot.then(|| source.clone()));
    let facts = || observe(cluster, &snapshots, need.reserves());
    let fit = Box::pin(RoomFacts::fit(cluster, facts, need)).await;
    judge_clone(cluster, (source, takes_snapshot), fit)
}

fn judge_clone(
    cluster: &Cluster,
    (source, takes_snapshot): (&Volume, bool),
    fit: Result<Fit, Obstacle>,
) -> ApiResult<Fit> {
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

/// Without a trash, the own steps of a clone of `source` refuse it at no cost.
fn is_worth_checking(catalogue: &Catalogue, source: &Volume, need: Need<'_>) -> bool {
    let has_choice =
        matches!(need, Need::Clone { replicas, .. } if replicas < source.settings.replicas);
    let is_limited = need.reserves() || catalogue.overcommit_percent().is_some();
    is_limited && (has_choice || catalogue.trash().next().is_some())
}

/// Finds the disks on which the trash would have to give way. It changes nothing.
pub(crate) async fn opening(cluster: &Cluster, wanted: Wanted<'_>) -> Option<Opening> {
    let catalogue = cluster.catalogue();
    if !wanted.may_need_trash(&catalogue) {
        return None;
    }
    let patience = |facts: &RoomFacts, measure_max| {
        let [now, at_best] =
            [facts.room(), facts.at_best()].map(|it| wanted.fit(it).map(|it| it.0));
        if now < at_best { measure_max } else { Duration::ZERO }
    };
    let settled = RoomFacts::settled(|| observe(cluster, &[], wanted.reserve), patience);
    wanted.opening(Box::pin(settled).await, wanted.takes_any_disk(&catalogue))
}

impl Wanted<'_> {
    fn takes_any_disk(self, catalogue: &Catalogue) -> bool {
        !self.reserve && catalogue.overcommit_percent().is_none()
    }

    fn may_need_trash(self, catalogue: &Catalogue) -> bool {
        let is_open = |disk: PartRef<'_>| placement::accepts(catalogue, disk, false);
        let fits_open_disks = || placement::check(catalogue, self.request, &is_open).is_ok();
        catalogue.trash().next().is_some()
            && usize::from(self.request.replicas) <= MEMBERS_MAX
            && catalogue.parts().any(|it| it.fullness != Fullness::Normal)
            && !(self.takes_any_disk(catalogue) && fits_open_disks())
    }

    /// The most replicas that fit, and how they do.
    fn fit(self, room: placement::Room<'_>) -> Option<(u8, Fit)> {
        let Self { request, fewest, stripes, reserve } = self;
        let request =
            PlacementRequest { replicas: room.most_replicas(request, fewest)?, ..request };
        let wishes = Wishes { reserve, ..Wishes::default() };
        Some((request.replicas, room.fit(Need::Volume { request, stripes, wishes }).ok()?))
    }

    fn opening(self, facts: RoomFacts, takes_any_disk: bool) -> Option<Opening> {
        let (replicas, fit) = self.fit(facts.room())?;
        let disks = Vec::from_iter(fit.gives_way.into_iter().flat_map(|it| it.parts()));
        let mut catalogue = Catalogue::clone(&facts.catalogue);
        for &disk in &disks {
            catalogue.apply(&Command::NoteFullness { disk, fullness: Fullness::Normal }).ok()?;
        }
        let working = facts.observed.spaces.into_keys().collect();
        let opening = Opening { disks, replicas, catalogue, working, takes_any_disk };
        (!opening.disks.is_empty()).then_some(opening)
    }
}
