//! Collects the garbage of targets: on request, and daily on the metadata leader.

use super::{
    Backups, checks::sample_of_day, locks, retention, stored_settings, witness::writer_of,
};
use holdfast_api::types::GarbageCollected;
use holdfast_backup::{Check, Collected, Collection, Error, Repository, Result, Root, collect};
use holdfast_cluster::runner::{Controller, Next, Schedule};
use holdfast_local::clock::now_ms;
use holdfast_meta::{Catalogue, TargetName, Volume};
use holdfast_types::VolumeId;
use std::time::{Duration, Instant};

/// How often the leader checks whether a collection is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The time between collections. Each reads the index of every backup of a volume that has garbage.
const INTERVAL: Duration = Duration::from_secs(86_400);

/// On the leader, collects the garbage of all writable targets.
pub struct Collector {
    backups: Backups,
    last: Option<Instant>,
}

impl Collector {
    pub fn new(backups: Backups) -> Self {
        Self { backups, last: None }
    }
}

impl Controller for Collector {
    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).on_leader(&self.backups.cluster.leadership)
    }

    async fn pass(&mut self) -> Next {
        if self.last.is_some_and(|last| last.elapsed() < INTERVAL) {
            return Next::Idle;
        }
        self.last = Some(Instant::now());
        let catalogue = self.backups.cluster.catalogue();
        let writable = catalogue.backup_targets().filter(|(_, target)| !target.read_only);
        let targets = Vec::from_iter(writable.map(|(name, it)| (name.clone(), it.grace_s)));
        drop(catalogue);
        for (name, grace_s) in targets {
            let collected = collect_target(&self.backups, &name, grace_s, false).await;
            let problems = collected.map_or_else(|error| vec![error.to_string()], |it| it.problems);
            if let Some(first) = problems.first() {
                let event =
                    format!("backup target {name}: garbage collection is incomplete: {first}");
                self.backups.cluster.events.record(event);
            }
        }
        Next::Idle
    }
}

/// Collects this cluster's volumes in a target, or with `all` those of every cluster.
pub async fn collect_target(
    backups: &Backups,
    name: &TargetName,
    grace_s: u64,
    all: bool,
) -> Result<GarbageCollected> {
    let target = backups.targets.open_checked(name).await?;
    let (mut total, mut unconfirmed_ms) = (GarbageCollected::default(), 0);
    for id in backups.repositories(name).await? {
        let repository = target.with_reserve().repository(id);
        match collect_volume(backups, name, &repository, grace_s, all).await {
            Ok(it) => {
                (total.objects, total.bytes) = (total.objects + it.objects, total.bytes + it.bytes);
                unconfirmed_ms = it.unconfirmed_ms.max(unconfirmed_ms);
            }
            Err(error) => total.problems.push(format!("volume {id}: {error}")),
        }
        if all {
            backups.check_or_log(name, id, Check::default()).await;
        } else if is_orphan(backups, name, &repository).await {
            let daily = Check { reading: sample_of_day(now_ms()), ..Check::default() };
            backups.check_or_log(name, id, daily).await;
        }
    }
    if unconfirmed_ms > 0 {
        backups.cluster.events.record(format!(
            "backup target {name}: expiry is postponed, because the clock of node {} is {} s ahead \
             of those of the store or the other nodes, or was recently stepped forward by that much",
            backups.cluster.me.name,
            unconfirmed_ms / 1000
        ));
    }
    target.refill_reserve().await;
    let failed = |error| vec![format!("cannot extend object locks: {error}")];
    total.problems.extend(locks::extend(backups, &target).await.unwrap_or_else(failed));
    Ok(total)
}

/// Whether this stored volume belongs to a deleted volume of this cluster. The daily checks miss
/// such stored volumes, because they iterate over the catalogue.
async fn is_orphan(backups: &Backups, name: &TargetName, repository: &Repository) -> bool {
    let is_ours = |root: &Root| !root.is_empty() && backups.own_volume(root).is_some();
    writer_of(&backups.cluster.catalogue(), name, repository.id()).is_none()
        && repository.root().await.is_ok_and(|root| is_ours(&root))
}

/// Whether `root` records a protection that another copy of this cluster may continue, or `None` if
/// that depends on whether the volume is behind.
fn is_protected_by_a_copy(root: &Root) -> Option<bool> {
    match stored_settings(root).protection_keep_s {
        Some(_) => root.first_line().is_some().then_some(true),
        None => Some(false),
    }
}

async fn collect_volume(
    backups: &Backups,
    name: &TargetName,
    repository: &Repository,
    grace_s: u64,
    all: bool,
) -> Result<Collected> {
    let root = repository.root().await?;
    let is_ours = backups.own_volume(&root).is_some();
    let plan = plan(&backups.cluster.catalogue(), (name, repository.id()), &root, is_ours, all)?;
    let protected = match plan {
        Plan::Skip => return Ok(Collected::default()),
        Plan::KeepLog => true,
        Plan::ExpireLogUnlessProtected(volume) => {
            retention::may_be_protected(backups, repository, volume).await?
                || backups.may_be_of_a_copy(volume, repository, is_protected_by_a_copy).await?
        }
    };
    let (grace_ms, force) = (grace_s.saturating_mul(1000), all && root.owner.is_some());
    collect(repository, Collection { grace_ms, protected, force }).await
}

/// How a stored volume is collected.
enum Plan {
    Skip,
    KeepLog,
    /// The catalogue knows of no protection, but the target may.
    ExpireLogUnlessProtected(VolumeId),
}

fn plan(
    catalogue: &Catalogue,
    (name, id): (&TargetName, VolumeId),
    root: &Root,
    is_ours: bool,
    all: bool,
) -> Result<Plan> {
    let Some(owner) = root.owner else { return Ok(Plan::KeepLog) };
    let reads =
        |volume: &&Volume| volume.unfinished_restore().is_some_and(|it| it.repository == id);
    if let Some(volume) = catalogue.volumes_with_backups().chain(catalogue.trash()).find(reads) {
        let name = volume.described_name();
        let why = format!("it is skipped while volume {name} is restored from it");
        return Err(Error::Volume(why));
    }
    let protection = catalogue.volume(owner.volume).and_then(|it| it.backups.protection.as_ref());
    Ok(match is_ours {
        // A purged volume is collected regardless of its owner, because that cluster may no longer exist.
        false if !all && !root.is_empty() => Plan::Skip,
        // Only the owner knows when a protection ends.
        false => Plan::KeepLog,
        true if protection.is_some_and(|it| it.target == *name) => Plan::KeepLog,
        true => Plan::ExpireLogUnlessProtected(owner.volume),
    })
}
