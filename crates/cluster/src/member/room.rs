//! Gathers the facts for "would this fit?" (ADR 0128), and asks the trash on any node's disk to give
//! way (ADR 0105).

use super::{Cluster, REPORT_MAX, Scope, claims::ANSWER_MAX, runner::Retry};
use crate::peer::{PeerQuery, Room, SpaceQuery};
use holdfast_meta::{
    Catalogue, FillLimits, Volume, VolumeName,
    placement::{self, Fit, Need, Obstacle},
    planner::Refusal,
    repair_controller::{
        ObservedState,
        trash::{Estimate, may_free_nothing},
    },
};
use holdfast_types::{DiskId, DriveId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// How long an idle disk takes to apply its log, after which its volumes are measured exactly.
const MEASURE_MAX: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// What a drive without a forecast is taken to have left. No trash makes up for it.
const NO_ROOM_BYTES: i128 = -(1 << 62);

/// Owns the facts of a [`placement::Room`].
pub struct RoomFacts {
    pub catalogue: Arc<Catalogue>,
    pub observed: ObservedState,
    pub limits: FillLimits,
    pub snapshots: Vec<Volume>,
    pub reservable: BTreeMap<DriveId, i128>,
}

impl RoomFacts {
    pub fn room(&self) -> placement::Room<'_> {
        let Self { catalogue, observed, limits, snapshots, reservable } = self;
        let (limits, estimate) = (*limits, Estimate::Measured);
        placement::Room { catalogue, observed, limits, snapshots, reservable, estimate }
    }

    /// The room if all used space of the drives with trash turned out to be the trash's.
    pub fn at_best(&self) -> placement::Room<'_> {
        placement::Room { estimate: Estimate::UpperBound, ..self.room() }
    }

    /// Observes for as long as `patience` says. It gets the time that disks need to apply their logs.
    pub async fn settled<F: Future<Output = Self>>(
        observe: impl Fn() -> F,
        patience: impl Fn(&Self, Duration) -> Duration,
    ) -> Self {
        let (began, mut retry) = (Instant::now(), Retry::every(POLL_INTERVAL));
        loop {
            retry.next().await;
            let facts = observe().await;
            if began.elapsed() >= patience(&facts, MEASURE_MAX) {
                return facts;
            }
        }
    }

    /// Says how `need` would fit. It waits a little before a refusal that a later measurement may lift.
    /// A request that needs the trash must also fit if the drives' growth costs the most.
    pub async fn fit<F: Future<Output = Self>>(
        cluster: &Cluster,
        observe: impl Fn() -> F,
        need: Need<'_>,
    ) -> Result<Fit, Obstacle> {
        let patience =
            |facts: &Self, measure_max| match facts.room().fit(need).map_err(|it| it.nearest()) {
                Err(Some(Refusal::Unavailable)) if !facts.snapshots.is_empty() => ANSWER_MAX,
                Err(Some(Refusal::Reserved { .. })) => measure_max,
                Err(_) if facts.at_best().fit(need).is_ok() => measure_max,
                _ => Duration::ZERO,
            };
        let mut facts = Self::settled(observe, patience).await;
        if !facts.room().fit(need)?.gives_way.is_empty() {
            facts.take_forecasts(cluster).await;
        }
        facts.room().fit(need)
    }

    /// Replaces each drive's figure with its forecast. A drive that stays silent counts as having no room,
    /// because a purge cannot be undone.
    async fn take_forecasts(&mut self, cluster: &Cluster) {
        let mut silent = BTreeSet::from_iter(self.reservable.keys().copied());
        let mut retry = Retry::every(POLL_INTERVAL).within(ANSWER_MAX);
        while !silent.is_empty() && retry.next().await {
            let asked = cluster.surely_reservable(&self.snapshots, |it| silent.contains(&it));
            let Some(forecasts) = asked.await else { return };
            silent.retain(|it| !forecasts.contains_key(it));
            self.reservable.extend(forecasts);
        }
        self.reservable.extend(silent.into_iter().map(|it| (it, NO_ROOM_BYTES)));
    }
}

impl Cluster {
    /// The facts that [`Need::Snapshots`] of `volumes` depends on.
    pub async fn room_for_snapshots(&self, volumes: &[Volume]) -> RoomFacts {
        let copies = || volumes.iter().flat_map(Volume::copies);
        let drives = BTreeSet::from_iter(copies().map(|it| it.disk.drive()));
        let reservable = self.reservable(volumes, |it| drives.contains(&it)).await;
        let mut observed = ObservedState::default();
        if reservable.values().any(|left| *left < 0) {
            let scope = Scope::everything(BTreeSet::from_iter(copies().map(|it| it.node)));
            observed
                .held_bytes
                .extend(self.disk_space(&scope).await.into_iter().flat_map(|it| it.replicas));
        }
        let (catalogue, limits, snapshots) =
            (self.catalogue(), FillLimits::default(), volumes.to_vec());
        RoomFacts { catalogue, observed, limits, snapshots, reservable }
    }

    /// Tells a disk's node that `volume` waits for room. The node measures the disk itself, so
    /// callers repeat the request for as long as they wait.
    pub async fn request_room(&self, disk: DiskId, room: Room, volume: &VolumeName) {
        let Some(node) = self.catalogue().part(disk).map(|it| it.drive.node) else { return };
        let query = PeerQuery::SharedSpace(SpaceQuery::MakeRoom(disk, room, volume.clone()));
        if let Err(error) = self.query(node, query, REPORT_MAX).await {
            tracing::debug!(%disk, %error, "cannot ask for the space of the trash");
        }
    }

    /// Those of `disks` on which a purge frees space, beginning with the oldest trash.
    pub(super) fn disks_with_trash(&self, mut disks: Vec<DiskId>) -> Vec<DiskId> {
        let catalogue = self.catalogue();
        let oldest = |disk: &DiskId| {
            catalogue.expendable_stripes().position(|it| {
                it.set.all().any(|copy| copy.disk.drive() == disk.drive())
                    && !may_free_nothing(&catalogue, it.volume.id)
            })
        };
        disks.retain(|disk| oldest(disk).is_some());
        disks.sort_by_cached_key(oldest);
        disks
    }
}
