//! Watches the local drives that hold a part of the trash, and gives up what the gate permits.
//! Only a drive's own node decides, because only it knows when a deletion has freed its space.

use super::{
    Grounds,
    drive::DriveTrash,
    gate::{self, Candidate, Demand, Measurement, Permit},
    hearing::{RollCall, Unheard},
    purge,
};
use futures_util::future::join_all;
use holdfast_cluster::{
    Cluster, RoomRequests, Scope,
    peer::Room,
    runner::{self, Controller, Next, Schedule},
};
use holdfast_engine::runtime::ShardGone;
use holdfast_local::space;
use holdfast_meta::{
    BackupChange, BackupKind, Catalogue, Command, Concession, ProposeError, ReplicaState,
    TrashChange, Volume,
};
use holdfast_replica::Shortage;
use holdfast_types::{DriveId, ReplicaId, VolumeId, advice};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// How often drives with trash are measured, which is about how long a write waits for a decision.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A request for room lapses after this long. The repair controller repeats its own sooner.
const REQUEST_MAX: Duration = Duration::from_secs(3);
/// How many volumes beyond the oldest are asked whether they have a spare copy to give instead.
const ALTERNATIVES_MAX: usize = 32;

/// Runs until it is dropped, or the shards have stopped.
pub async fn run(cluster: Cluster) {
    let unheard = &Unheard::new(cluster.meta.silent_at_start().clone());
    let (drives, spared, hearing) = Default::default();
    let watcher = Watcher { cluster: cluster.clone(), unheard, drives, spared };
    tokio::join!(
        runner::run(RollCall { cluster: &cluster, unheard, hearing }),
        runner::run(watcher)
    );
}

impl Controller for Watcher<'_> {
    fn schedule(&self) -> Schedule {
        Schedule::on_change(self.cluster.meta.catalogue())
    }

    async fn pass(&mut self) -> Next {
        let catalogue = self.cluster.catalogue();
        self.follow(&catalogue);
        if self.drives.is_empty() {
            return Next::Idle;
        }
        self.check(&catalogue).await.map_or(Next::Stop, |()| Next::After(CHECK_INTERVAL))
    }
}

struct Watcher<'a> {
    cluster: Cluster,
    unheard: &'a Unheard,
    drives: BTreeMap<DriveId, DriveTrash>,
    /// The volumes in the trash for which an event has said that a demand spares them.
    spared: BTreeSet<VolumeId>,
}

impl Watcher<'_> {
    fn follow(&mut self, catalogue: &Catalogue) {
        let mut found: BTreeMap<_, Vec<VolumeId>> =
            self.drives.keys().map(|it| (*it, Vec::new())).collect();
        for stripe in catalogue.expendable_stripes() {
            for copy in stripe.set.all().filter(|it| it.node == self.cluster.me.id) {
                found.entry(copy.disk.drive()).or_default().push(stripe.id.volume());
            }
        }
        for (drive, mut volumes) in found {
            volumes.dedup();
            self.drives.entry(drive).or_default().set_volumes(volumes, Instant::now());
        }
        self.drives.retain(|drive, _| catalogue.drive(*drive).is_some());
        self.spared.retain(|id| catalogue.volume(*id).is_some_and(Volume::is_in_trash));
    }

    async fn check(&mut self, catalogue: &Catalogue) -> Result<(), ShardGone> {
        for demand in self.demands(catalogue).await? {
            if self.give_way(catalogue, &demand).await? {
                // Every other demand was measured before this change.
                break;
            }
        }
        self.drives.retain(|_, trash| !trash.is_empty());
        Ok(())
    }

    /// Measures the drives, and returns their demands.
    async fn demands(&mut self, catalogue: &Catalogue) -> Result<Vec<Demand>, ShardGone> {
        let (cluster, shard) = (&self.cluster, &self.cluster.shard);
        // Read the activity first, so that the space is never older than the end of a deletion.
        let activity =
            shard.read_disks(|it| (it.shortages(), it.has_claims(), it.is_freeing())).await?;
        let requests = open_requests(cluster).await;
        let asked = Instant::now();
        let spaces = space::of_drives(shard).await?;
        let (is_timely, mut demands) = (asked.elapsed() < space::FILE_SYSTEM_MAX, Vec::new());
        for space in spaces {
            let drive = space.disk;
            let Some(trash) = self.drives.get_mut(&drive) else { continue };
            let parts: Vec<_> = activity.iter().filter(|(part, _)| part.drive() == drive).collect();
            let shortages: Vec<_> = parts.iter().flat_map(|(_, (it, ..))| it).copied().collect();
            let measured = Measurement {
                space,
                is_timely,
                limits: catalogue.fill_limits(drive).unwrap_or(cluster.rules.fill_limits),
                sizes: sizes(cluster, catalogue, &shortages).await,
                shortages,
                has_claims: parts.iter().any(|(_, (_, has_claims, _))| *has_claims),
                is_freeing: parts.iter().any(|(_, (.., is_freeing))| *is_freeing),
            };
            demands.extend(trash.demands(catalogue, &measured, &requests, Instant::now()));
            for (part, _) in parts {
                let (deleted, is_awaited) = (trash.deleted(), trash.is_settling());
                shard.change_disk(*part, move |it| it.set_trash(deleted, is_awaited)).await?;
            }
        }
        Ok(demands)
    }

    /// Returns whether any volume was permitted to give way.
    async fn give_way(
        &mut self,
        catalogue: &Catalogue,
        demand: &Demand,
    ) -> Result<bool, ShardGone> {
        let (cluster, drive) = (self.cluster.clone(), demand.drive());
        let spaces = space::by_drive(space::of_disks(&cluster.shard, None).await?);
        let Some((space, trash)) =
            spaces.iter().find(|it| it.disk == drive).zip(self.drives.get(&drive))
        else {
            return Ok(false);
        };
        let all = gate::candidates(catalogue, demand, &trash.volumes(Instant::now()), space);
        let candidates = gate::shortlist(demand, all, ALTERNATIVES_MAX);
        if candidates.is_empty() {
            return Ok(false);
        }
        let states = voter_states(&cluster, &candidates).await;
        // The answers can take seconds, in which the operation may have ended.
        let current = self.demands(catalogue).await?;
        let Some(demand) = current.iter().find(|it| it.continues(demand)) else { return Ok(false) };
        let verdict = gate::decide(catalogue, demand, &candidates, &states, &self.unheard.lock());
        for volume in verdict.spared.into_iter().filter(|it| self.spared.insert(it.id)) {
            cluster.events.record(format!(
                "volume {}: keeps its last copy in the trash, although {}; add space, or give the \
                 volume up with `{}`",
                volume.name,
                super::cause(&cluster, demand),
                advice::purge(&volume.id, &volume.stay_in_trash())
            ));
        }
        for permit in &verdict.permits {
            // A rejection shows that the choice is outdated. The next check makes a new one.
            if let Err(error) = carry_out(&cluster, permit).await {
                let volume = permit.volume().id;
                tracing::debug!(%volume, %error, "a volume in the trash cannot give way");
                break;
            }
            cancel_backups(&cluster, catalogue, permit.volume()).await;
        }
        Ok(!verdict.permits.is_empty())
    }
}

/// The data of each replica of the volumes whose catch-up or restore lacks space.
async fn sizes(
    cluster: &Cluster,
    catalogue: &Catalogue,
    shortages: &[Shortage],
) -> BTreeMap<ReplicaId, u64> {
    let sized = shortages.iter().filter_map(|it| match *it {
        Shortage::CatchUp(stripe) => catalogue.volume(stripe.volume()),
        Shortage::Write { stripe, .. } => {
            catalogue.volume(stripe.volume()).filter(|it| it.inflow().is_some())
        }
    });
    let volumes: BTreeMap<_, _> = sized.map(|it| (it.id, it)).collect();
    let stripes = volumes.into_values().flat_map(Volume::stripes);
    let scope = stripes.fold(Scope::disks([]), |scope, it| scope.with_stripe(catalogue, it));
    cluster.disk_space(&scope).await.into_iter().flat_map(|it| it.replicas).collect()
}

/// The states of those voters of the `candidates` that answer.
async fn voter_states(cluster: &Cluster, candidates: &[Candidate<'_>]) -> Vec<ReplicaState> {
    let stripes = candidates.iter().flat_map(|it| it.volume.stripes());
    let asked = stripes.map(|it| cluster.replica_states(it.id, it.set.members.clone()));
    join_all(asked.collect::<Vec<_>>()).await.concat()
}

/// The requests for room, except those that have lapsed and the snapshots that fit by now.
async fn open_requests(cluster: &Cluster) -> RoomRequests {
    let requests = cluster.room_requests.lock().clone();
    let mut open = RoomRequests::new();
    for (disk, (room, name, at)) in requests {
        let is_open = match room {
            _ if at.elapsed() >= REQUEST_MAX => false,
            Room::Replica(_) | Room::Reservation(_) | Room::Restore(_) => true,
            Room::Snapshot(stripe) => {
                matches!(cluster.shard.has_space_for_snapshot(disk, stripe).await, Ok(false))
            }
        };
        if is_open {
            open.insert(disk, (room, name, at));
        }
    }
    open
}

async fn carry_out(cluster: &Cluster, permit: &Permit<'_>) -> Result<(), ProposeError> {
    let (surrender, rest) = match permit.concession() {
        Concession::LastCopy => {
            return purge(cluster, permit.volume(), Grounds::space(permit)).await;
        }
        Concession::SpareCopy(it) => (it, "it can still be undeleted"),
        Concession::UnprovenCopy(it) => (it, "an undelete needs a replica that has not answered"),
    };
    cluster.propose(Command::Trash(TrashChange::GiveWay(surrender.clone()))).await?;
    let (volume, cause) = (permit.volume(), super::cause(cluster, permit.demand()));
    tracing::info!(volume = %volume.id, name = %volume.name, "gave up a replica in the trash, because {cause}");
    cluster.events.record(format!(
        "volume {}: gave up a replica in the trash, because {cause}; {rest}, and its id is {}",
        volume.name, volume.id
    ));
    Ok(())
}

/// Cancels the automatic backups of a volume that has given way, whose snapshots would keep its space. A backup
/// that a user has requested stays, as a user's snapshot does.
async fn cancel_backups(cluster: &Cluster, catalogue: &Catalogue, volume: &Volume) {
    for target in volume.backups.targets.keys() {
        for (view, job) in catalogue.backup_jobs(volume.id, target) {
            if job.kind == BackupKind::Manual {
                continue;
            }
            // Garbage collection closes the abandoned upload.
            let end = BackupChange::End { view: view.id, job: job.id, is_complete: false };
            if let Err(error) = cluster.propose(Command::Backup(end)).await {
                tracing::warn!(volume = %volume.id, %error, "cannot cancel a purged volume's backup");
                return;
            }
            cluster.events.record(format!(
                "backup {}@{}: cancelled in {target}, because its space is needed",
                volume.name, job.name
            ));
        }
    }
}
