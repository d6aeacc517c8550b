//! Claims space on the drives of a reserved volume before a change that needs it (ADR 0111).

use super::{Cluster, REPORT_MAX, Scope, name_of};
use crate::peer::{
    ClaimState, PeerQuery, PeerResponse, ReservedQuery, Room, SpaceClaim, SpaceQuery, SpaceResponse,
};
use holdfast_meta::{Command, Rejected, Volume, repair_controller::trash::may_free_nothing};
use holdfast_replica::ClaimPurpose;
use holdfast_types::{DriveId, NodeId, VolumeId, size};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

/// How long a drive may be short before that counts. It applies its log and ends deletions meanwhile.
const SHORT_MAX: Duration = Duration::from_secs(3);
/// How long a claim waits for a busy node, or for an allocation, which then continues by itself.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// How long it waits for the trash to give way, which takes a commit and a checkpoint.
const TRASH_WAIT_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The claims that one change has made. They end by themselves when it takes effect.
#[derive(Default)]
pub(crate) struct Claims(Vec<(NodeId, SpaceClaim)>);

struct Shortage {
    drive: DriveId,
    needed_bytes: u64,
    missing_bytes: u64,
}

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

    async fn send(
        &self,
        cluster: &Cluster,
        query: fn(SpaceClaim) -> ReservedQuery,
    ) -> BTreeMap<DriveId, ClaimState> {
        let mut asked = JoinSet::new();
        for (node, claim) in self.0.clone() {
            let (cluster, drive) = (cluster.clone(), claim.drive);
            let query = PeerQuery::SharedSpace(SpaceQuery::Reserved(query(claim)));
            asked.spawn(async move {
                match cluster.query(node, query, REPORT_MAX).await {
                    Ok(PeerResponse::SharedSpace(SpaceResponse::Claim(state))) => (drive, state),
                    _ => (drive, ClaimState::Unknown),
                }
            });
        }
        asked.join_all().await.into_iter().collect()
    }

    /// Returns the space at once, because the change has failed.
    pub(crate) async fn release(self, cluster: &Cluster) {
        self.send(cluster, ReservedQuery::Release).await;
    }
}

impl Cluster {
    /// Claims the space that volume `id` will have reserved after `command`.
    pub(crate) async fn claim_for(
        &self,
        id: VolumeId,
        command: &Command,
    ) -> Result<Claims, Rejected> {
        self.claim_sparing(id, command, BTreeSet::new()).await
    }

    /// Like [`Self::claim_for`], with further volumes in the trash that must keep their last copy.
    pub(crate) async fn claim_sparing(
        &self,
        id: VolumeId,
        command: &Command,
        spared: BTreeSet<VolumeId>,
    ) -> Result<Claims, Rejected> {
        let before = self.catalogue();
        let mut after = (*before).clone();
        after.apply(command)?;
        let reserved = |it: &Volume| it.has_reserved_space().then_some(it.size_bytes);
        let known = before.volume(id).and_then(reserved);
        match after.volume(id) {
            Some(volume) if reserved(volume) > known => {
                let mut volume = volume.clone();
                volume.backups.spared.extend(spared);
                self.claim(&volume, ClaimPurpose::Size).await.map_err(Rejected::NoPlacement)
            }
            _ => Ok(Claims::default()),
        }
    }

    /// Claims space if `volume` is reserved. A majority of each stripe's voters must confirm it, and
    /// no drive may be short. The error is a message with the numbers.
    pub(crate) async fn claim(
        &self,
        volume: &Volume,
        purpose: ClaimPurpose,
    ) -> Result<Claims, String> {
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

    /// Whether the claim of a new volume would succeed once the trash has given way. Only the drives
    /// know what they can promise, so this makes the claim and releases it.
    pub(crate) async fn could_claim(&self, volume: &Volume) -> bool {
        self.could_claim_all(std::slice::from_ref(volume), ClaimPurpose::Size, 0).await
    }

    /// Like [`Self::could_claim`], for several volumes at once and for any purpose. A drive on which the
    /// trash must give way also has to provide `further_bytes` for each of their replicas, for the next
    /// step of the same request.
    pub(crate) async fn could_claim_all(
        &self,
        volumes: &[Volume],
        purpose: ClaimPurpose,
        further_bytes: u64,
    ) -> bool {
        let reserved = Vec::from_iter(volumes.iter().filter(|it| it.has_reserved_space()));
        let spared = reserved.iter().flat_map(|it| &it.backups.spared).copied().collect();
        let began = Instant::now();
        loop {
            let claims = Vec::from_iter(reserved.iter().map(|it| Claims::of(it, purpose)));
            // The task ends the trial even if the request is cancelled.
            let Ok(states) = tokio::spawn(try_all(self.clone(), claims, purpose)).await else {
                return false;
            };
            let mut short = sum_by_drive(states.iter().flat_map(shortages));
            for it in &mut short {
                let copies = reserved.iter().flat_map(|volume| volume.copies());
                let here = copies.filter(|copy| copy.disk.drive() == it.drive).count();
                it.missing_bytes += here as u64 * further_bytes;
            }
            let is_known =
                reserved.iter().zip(&states).all(|(it, states)| is_confirmed(it, states));
            let fits = is_known && (short.is_empty() || self.trash_covers(&short, &spared).await);
            // A drive may be short only until it has applied its log.
            if fits || began.elapsed() >= if is_known { SHORT_MAX } else { ANSWER_MAX } {
                return fits;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn await_claims(&self, volume: &Volume, claims: &Claims) -> Result<(), String> {
        let (began, mut short_since, mut awaits_trash) = (Instant::now(), None, false);
        loop {
            let states = claims.send(self, ReservedQuery::Claim).await;
            let short = shortages(&states);
            if short.is_empty() {
                short_since = None;
                let is_late = began.elapsed() >= ANSWER_MAX;
                let is_growing = states.values().any(|it| *it == ClaimState::Growing);
                if is_confirmed(volume, &states) && (is_late || !is_growing) {
                    return Ok(());
                } else if is_late {
                    return Err(format!(
                        "too few disks of volume {} are available to reserve its space",
                        volume.name
                    ));
                }
            } else if short_since.get_or_insert_with(Instant::now).elapsed() >= SHORT_MAX {
                if self.may_displace(volume)
                    && is_confirmed(volume, &states)
                    && self.trash_covers(&short, &volume.backups.spared).await
                {
                    awaits_trash = true;
                    for it in &short {
                        let room = Room::Reservation(it.missing_bytes);
                        self.request_room(it.drive.first_part(), room, &volume.name).await;
                    }
                }
                if !awaits_trash || began.elapsed() >= TRASH_WAIT_MAX {
                    return Err(self.describe_shortage(volume, &short[0]));
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the trash may give way to a claim of `volume`. One that is being undeleted displaces
    /// nothing. Neither does one that must spare more than the catalogue tells the drives' nodes.
    fn may_displace(&self, volume: &Volume) -> bool {
        let catalogue = self.catalogue();
        let stored = catalogue.volume(volume.id);
        stored.is_none_or(|it| !it.is_retained())
            && volume
                .backups
                .spared
                .iter()
                .all(|id| stored.is_some_and(|it| it.backups.spared.contains(id)))
    }

    /// Whether purges would end every shortage, so that no volume is purged in vain.
    async fn trash_covers(&self, short: &[Shortage], spared: &BTreeSet<VolumeId>) -> bool {
        let catalogue = self.catalogue();
        let (mut nodes, mut trash) = (BTreeSet::new(), BTreeSet::new());
        for stripe in catalogue.expendable_stripes() {
            let is_short =
                |disk: holdfast_types::DiskId| short.iter().any(|it| it.drive == disk.drive());
            let would_be_lost = stripe.set.members.iter().all(|it| is_short(it.disk));
            for copy in stripe.set.all() {
                if is_short(copy.disk)
                    && !may_free_nothing(&catalogue, stripe.volume.id)
                    && !(would_be_lost && spared.contains(&stripe.volume.id))
                {
                    nodes.insert(copy.node);
                    trash.insert(copy.replica);
                }
            }
        }
        let spaces = self.disk_space(&Scope::everything(nodes)).await;
        short.iter().all(|shortage| {
            let parts = spaces.iter().filter(|it| it.disk.drive() == shortage.drive);
            let held = parts.flat_map(|it| &it.replicas).filter(|it| trash.contains(&it.0));
            // A disk promises eight ninths of its free space.
            held.map(|it| it.1).sum::<u64>() / 9 * 8 >= shortage.missing_bytes
        })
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

/// Makes all claims on trial. Returns the state of each while the others were held.
async fn try_all(
    cluster: Cluster,
    all: Vec<Claims>,
    purpose: ClaimPurpose,
) -> Vec<BTreeMap<DriveId, ClaimState>> {
    for claims in all.iter().skip(1) {
        claims.send(&cluster, ReservedQuery::Claim).await;
    }
    let mut states = Vec::new();
    for claims in &all {
        states.push(claims.send(&cluster, ReservedQuery::Claim).await);
    }
    // All snapshots of a volume share one claim, so a release could take it from another request. The
    // caller's own snapshot needs it next.
    let is_kept =
        purpose == ClaimPurpose::Snapshot && states.iter().all(|it| shortages(it).is_empty());
    for claims in all.into_iter().filter(|_| !is_kept) {
        claims.release(&cluster).await;
    }
    states
}

/// Each shortage counts a drive's free space as its own, but only the first can have it.
fn sum_by_drive(all: impl Iterator<Item = Shortage>) -> Vec<Shortage> {
    let mut sums = BTreeMap::<DriveId, Shortage>::new();
    for next in all {
        let whole_bytes = next.needed_bytes.max(next.missing_bytes);
        sums.entry(next.drive).and_modify(|it| it.missing_bytes += whole_bytes).or_insert(next);
    }
    sums.into_values().collect()
}

fn shortages(states: &BTreeMap<DriveId, ClaimState>) -> Vec<Shortage> {
    let short = states.iter().filter_map(|(&drive, state)| match *state {
        ClaimState::Short { needed_bytes, missing_bytes } => {
            Some(Shortage { drive, needed_bytes, missing_bytes })
        }
        _ => None,
    });
    short.collect()
}

/// Whether a majority of each stripe's voters has answered.
fn is_confirmed(volume: &Volume, states: &BTreeMap<DriveId, ClaimState>) -> bool {
    volume.stripes.iter().map(|it| &it.set.members).all(|voters| {
        let known = voters.iter().filter(|it| states[&it.disk.drive()] != ClaimState::Unknown);
        2 * known.count() > voters.len()
    })
}
