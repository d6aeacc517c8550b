//! Collects the garbage of targets: on request, and daily on the metadata leader.

use super::{Backups, checks::sample_of_day, stored_settings, witness::writer_of};
use crate::clock::now_ms;
use holdfast_api::types::GarbageCollected;
use holdfast_backup::{Check, Collection, Error, Repository, Result, collect};
use holdfast_meta::TargetName;
use holdfast_types::VolumeId;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often a node checks whether it is the leader and a collection is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The time between collections. Each reads the index of every backup of a volume that has garbage.
const INTERVAL: Duration = Duration::from_secs(86_400);

/// Runs until it is dropped.
pub(crate) async fn run(backups: Backups) {
    let (cluster, mut last) = (&backups.cluster, None::<Instant>);
    loop {
        sleep(CHECK_INTERVAL).await;
        let leads = cluster.meta.status().leader == Some(cluster.me.id);
        if !leads || last.is_some_and(|last| last.elapsed() < INTERVAL) {
            continue;
        }
        last = Some(Instant::now());
        let targets: Vec<_> = {
            let catalogue = cluster.catalogue();
            let writable = catalogue.backup_targets().filter(|(_, target)| !target.read_only);
            writable.map(|(name, target)| (name.clone(), target.grace_s)).collect()
        };
        for (name, grace_s) in targets {
            let collected = collect_target(&backups, &name, grace_s, false).await;
            let problems = collected.map_or_else(|error| vec![error.to_string()], |it| it.problems);
            if let Some(first) = problems.first() {
                cluster.events.record(format!(
                    "backup target {name}: garbage collection is incomplete: {first}"
                ));
            }
        }
    }
}

/// Collects this cluster's volumes in a target, or with `all` those of every cluster.
pub(crate) async fn collect_target(
    backups: &Backups,
    name: &TargetName,
    grace_s: u64,
    all: bool,
) -> Result<GarbageCollected> {
    let target = backups.targets.open(name).await?;
    target.check().await?;
    let (mut total, mut unconfirmed_ms) = (GarbageCollected::default(), 0);
    for id in backups.repositories(name).await? {
        let repository = target.with_reserve().repository(id);
        let collected = async {
            match collection(backups, name, &repository, grace_s, all).await? {
                Some(collection) => collect(&repository, collection).await,
                None => Ok(Default::default()),
            }
        };
        match collected.await {
            Ok(it) => {
                (total.objects, total.bytes) = (total.objects + it.objects, total.bytes + it.bytes);
                unconfirmed_ms = it.unconfirmed_ms.max(unconfirmed_ms);
            }
            Err(error) => total.problems.push(format!("volume {id}: {error}")),
        }
        if all {
            backups.check_or_log(name, id, Check::default()).await;
        } else if is_of_deleted_volume(backups, name, &repository).await {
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
    total.problems.extend(super::locks::extend(backups, &target).await);
    Ok(total)
}

/// Whether this stored volume belongs to a deleted volume of this cluster. The daily checks miss
/// such stored volumes, because they iterate over the catalogue.
async fn is_of_deleted_volume(
    backups: &Backups,
    name: &TargetName,
    repository: &Repository,
) -> bool {
    writer_of(&backups.cluster.catalogue(), name, repository.id()).is_none()
        && repository.root().await.is_ok_and(|root| {
            !root.is_empty() && root.owner.is_some_and(|it| it == backups.owner(it.volume))
        })
}

/// Whether the target records a protection that another copy of this cluster may continue.
async fn is_protected_by_a_copy(
    backups: &Backups,
    repository: &Repository,
    volume: VolumeId,
) -> Result<bool> {
    let root = repository.root().await?;
    Ok(stored_settings(&root).protection_keep_s.is_some()
        && (root.first_line().is_some()
            || backups.is_behind(volume, repository).await? == Some(true)))
}

async fn collection(
    backups: &Backups,
    name: &TargetName,
    repository: &Repository,
    grace_s: u64,
    all: bool,
) -> Result<Option<Collection>> {
    let Some(owner) = repository.root().await?.owner else {
        return Ok(Some(Collection {
            grace_ms: grace_s.saturating_mul(1000),
            protected: true,
            force: false,
        }));
    };
    let (catalogue, is_ours) = (backups.cluster.catalogue(), owner == backups.owner(owner.volume));
    let reads = |volume: &&holdfast_meta::Volume| {
        volume.unfinished_restore().is_some_and(|it| it.repository == repository.id())
    };
    if let Some(volume) = catalogue.volumes_with_backups().chain(catalogue.trash()).find(reads) {
        return Err(Error::Volume(format!(
            "it is skipped while volume {} is restored from it",
            volume.described_name()
        )));
    }
    let protection = catalogue.volume(owner.volume).and_then(|it| it.backups.protection.as_ref());
    // Treat other clusters' volumes as protected, because only the owner knows when that ends.
    let protected = !is_ours
        || protection.is_some_and(|it| it.target == *name)
        || super::retention::may_be_protected(backups, repository, owner.volume).await?
        || is_protected_by_a_copy(backups, repository, owner.volume).await?;
    let collection = Collection { grace_ms: grace_s.saturating_mul(1000), protected, force: all };
    // Collect a purged volume regardless of its owner, because that cluster may no longer exist.
    Ok((all || is_ours || repository.root().await?.is_empty()).then_some(collection))
}
