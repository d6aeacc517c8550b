//! Claims space on the drives of a reserved volume before a change that needs it (ADR 0111).

mod plan;

use super::{Cluster, REPORT_MAX, Scope, name_of, runner::Retry};
use crate::peer::{
    ClaimState, PeerQuery, PeerResponse, ReservedQuery, Room, SpaceClaim, SpaceQuery, SpaceResponse,
};
use futures_util::future::join_all;
use holdfast_meta::{Catalogue, Command, FeatureLevel, Rejected, Volume, placement::margin_bytes};
use holdfast_replica::ClaimPurpose;
use holdfast_types::{DiskId, DriveId, NodeId, VolumeId, size};
use plan::{Shortage, Verdict, Wait, shortages};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// How long a claim waits for a busy node, or for an allocation, which then continues by itself.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(10);
/// No drive can meet a claim of this size, so it only answers with what it has.
const PROBE_BYTES: u64 = 1 << 56;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The claims that one change has made. They end by themselves when it takes effect.
#[derive(Default)]
pub struct Claims(Vec<(NodeId, SpaceClaim)>);

impl Claims {
    fn of(volume: &Volume, purpose: ClaimPurpose) -> Self {
        let mut drives = BTreeMap::new();
        for stripe in volume.stripes() {
            for copy in stripe.set.all() {
                let (drive, parts) = (copy.disk.drive(), BTreeMap::new());
                let (_, claim) = drives
                    .entry(drive)
                    .or_insert((copy.node, SpaceClaim { drive, purpose, parts }));
                claim.parts.entry(copy.disk).or_default().push((stripe.id, stripe.full_bytes()));
            }
        }
        Self(drives.into_values().collect())
    }

    /// One claim for each drive that covers the snapshots of `volumes`, and that is too large to be made.
    fn probes(
        catalogue: &Catalogue,
        volumes: &[Volume],
        is_asked: impl Fn(DriveId) -> bool,
    ) -> Self {
        let nobody = VolumeId::from_u128(0).first_stripe();
        let stripes_on = |part: DiskId| {
            let reserved = catalogue.reserved_on(part);
            let taken =
                reserved.filter(|it| volumes.iter().any(|volume| volume.id == it.volume.id));
            (
                part,
                taken.map(|it| (it.id, it.full_bytes())).chain([(nobody, PROBE_BYTES)]).collect(),
            )
        };
        let probes = catalogue.drives().filter(|it| is_asked(it.id)).map(|it| {
            let (purpose, parts) =
                (ClaimPurpose::Snapshot, it.id.parts().map(stripes_on).collect());
            (it.node, SpaceClaim { drive: it.id, purpose, parts })
        });
        Self(probes.collect())
    }

    async fn send(
        &self,
        cluster: &Cluster,
        query: impl Fn(SpaceClaim) -> ReservedQuery,
    ) -> BTreeMap<DriveId, ClaimState> {
        let query = &query;
        let ask = |(node, claim): (NodeId, SpaceClaim)| async move {
            let drive = claim.drive;
            let query = PeerQuery::SharedSpace(SpaceQuery::Reserved(query(claim)));
            match cluster.query(node, query, REPORT_MAX).await {
                Ok(PeerResponse::SharedSpace(SpaceResponse::Claim(state))) => (drive, state),
                _ => (drive, ClaimState::Unknown),
            }
        };
        join_all(self.0.clone().into_iter().map(ask)).await.into_iter().collect()
    }

    /// Returns the space at once, because the change has failed.
    pub async fn release(self, cluster: &Cluster) {
        self.send(cluster, ReservedQuery::Release).await;
    }
}

impl Cluster {
    /// Claims the space that volume `id` will have reserved after `command`. The `spared` volumes in the
    /// trash must keep their last copy.
    pub async fn claim_for(
        &self,
        id: VolumeId,
        command: &Command,
        spared: BTreeSet<VolumeId>,
    ) -> Result<Claims, Rejected> {
        let Some(mut volume) = plan::reserving_more(&self.catalogue(), id, command)? else {
            return Ok(Claims::default());
        };
        volume.backups.spared.extend(spared);
        self.claim(&volume, ClaimPurpose::Size).await.map_err(Rejected::NoPlacement)
    }

    /// Claims space if `volume` is reserved. A majority of each stripe's voters must confirm it, and
    /// no drive may be short. The error is a message with the numbers.
    pub async fn claim(&self, volume: &Volume, purpose: ClaimPurpose) -> Result<Claims, String> {
        if !volume.has_reserved_space() {
            return Ok(Claims::default());
        }
        let claims = Claims::of(volume, purpose);
        if let Err(message) = Box::pin(self.await_claims(volume, &claims)).await {
            claims.release(self).await;
            return Err(message);
        }
        Ok(claims)
    }

    /// What each drive that `is_asked` could still reserve after snapshots of `volumes`. It claims nothing.
    /// Each drive also begins to apply its log, so a later answer may be higher.
    pub async fn reservable(
        &self,
        volumes: &[Volume],
        is_asked: impl Fn(DriveId) -> bool,
    ) -> BTreeMap<DriveId, i128> {
        let probes = Claims::probes(&self.catalogue(), volumes, is_asked);
        balances(&self.catalogue(), &probes.send(self, ReservedQuery::Claim).await)
    }

    /// Like [`Self::reservable`], after what the drives' growth may cost. It leaves their logs alone.
    /// Returns `None` below feature level 9, where drives make no such forecast.
    pub async fn surely_reservable(
        &self,
        volumes: &[Volume],
        is_asked: impl Fn(DriveId) -> bool,
    ) -> Option<BTreeMap<DriveId, i128>> {
        if self.meta.feature_level() < FeatureLevel::V9 {
            return None;
        }
        let catalogue = self.catalogue();
        let probes = Claims::probes(&catalogue, volumes, is_asked);
        let assess = |claim| ReservedQuery::Assess(claim, BTreeMap::new());
        Some(balances(&catalogue, &probes.send(self, assess).await))
    }

    async fn await_claims(&self, volume: &Volume, claims: &Claims) -> Result<(), String> {
        let (mut wait, mut retry) = (Wait::since(Instant::now()), Retry::every(POLL_INTERVAL));
        loop {
            retry.next().await;
            let states = claims.send(self, ReservedQuery::Claim).await;
            let short = match wait.judge(volume, &states, Instant::now()) {
                Verdict::Held => return Ok(()),
                Verdict::Pending => continue,
                Verdict::Unconfirmed => {
                    return Err(format!(
                        "too few disks of volume {} are available to reserve its space",
                        volume.name
                    ));
                }
                Verdict::Short { short, is_confirmed } => {
                    let helps = is_confirmed && self.trash_covers(volume, claims, &short).await;
                    if helps && wait.asks_trash(Instant::now()) {
                        for it in &short {
                            let room = Room::Reservation(it.missing_bytes);
                            self.request_room(it.drive.first_part(), room, &volume.name).await;
                        }
                    }
                    short
                }
            };
            if wait.gives_up(Instant::now()) {
                return Err(self.describe_shortage(volume, &short[0]));
            }
        }
    }

    async fn trash_covers(&self, volume: &Volume, claims: &Claims, short: &[Shortage]) -> bool {
        let catalogue = self.catalogue();
        let nodes = plan::nodes_to_measure(&catalogue, volume, short);
        let spaces = self.disk_space(&Scope::everything(nodes)).await;
        let purgeable = plan::purgeable(&catalogue, spaces, volume, short);
        let assess = |claim| ReservedQuery::Assess(claim, purgeable.clone());
        let assessed = match self.meta.feature_level() >= FeatureLevel::V9 {
            true => Some(claims.send(self, assess).await),
            false => None,
        };
        plan::trash_covers(short, &purgeable, assessed)
    }

    fn describe_shortage(&self, volume: &Volume, shortage: &Shortage) -> String {
        let Shortage { drive, needed_bytes, missing_bytes } = *shortage;
        let catalogue = self.catalogue();
        let disk =
            catalogue.drive(drive).map(|it| format!("{} of {}", it.path, name_of(self, it.node)));
        let alternative = match self.volume(volume.id).is_some_and(|it| it.has_reserved_space()) {
            true => ", or turn its reservation off",
            false => "",
        };
        format!(
            "the reservation of volume {} would need {} more on disk {}, but only {} is free and \
             unreserved; add disks, or delete volumes or snapshots{alternative}",
            volume.name,
            size::show(if needed_bytes == 0 { missing_bytes } else { needed_bytes }),
            disk.unwrap_or_else(|| drive.to_string()),
            size::show(needed_bytes.saturating_sub(missing_bytes))
        )
    }
}

/// What the drives have left, according to their answers to [`Claims::probes`].
fn balances(
    catalogue: &Catalogue,
    states: &BTreeMap<DriveId, ClaimState>,
) -> BTreeMap<DriveId, i128> {
    let probed = |part| {
        let reserved = catalogue.reserved_on(part).map(|it| it.full_bytes()).sum();
        i128::from(PROBE_BYTES + margin_bytes(PROBE_BYTES) - margin_bytes(reserved))
    };
    let left =
        |it: Shortage| it.drive.parts().map(probed).sum::<i128>() - i128::from(it.missing_bytes);
    shortages(states).into_iter().map(|it| (it.drive, left(it))).collect()
}
