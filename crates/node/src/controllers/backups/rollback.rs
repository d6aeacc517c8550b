//! Recognises a target that is ahead of its volume, because the metadata and the disks were restored
//! from images. The backups then continue under a new history (ADR 0102).

use super::{Engine, protect, start};
use crate::{clock::now_ms, cluster::PROPOSE_MAX};
use futures_util::future::join_all;
use holdfast_backup::{Error, NewBackup, Reached, Repository, Result, Root};
use holdfast_meta::{BackupChange, Catalogue, FeatureLevel, TargetName, Volume};
use holdfast_types::{HistoryId, VolumeId};
use std::sync::Arc;

/// Fails unless the shipper with this history and stored epoch may append to its repository.
pub(super) async fn check_log(
    engine: &Engine,
    history: HistoryId,
    epoch: u64,
    reached: Reached,
) -> Result<()> {
    let rolled_back = |catalogue: &Catalogue| {
        let volume = catalogue.volume(engine.volume)?;
        let is_ahead = match reached.epoch > epoch {
            // A later engine explains everything else, and makes its own comparison.
            true => reached.epoch > volume.backups.stored_epoch(volume.epoch),
            false => {
                reached.has_later_log
                    || reached.later_bases.iter().any(|id| catalogue.snapshot(*id).is_none())
            }
        };
        is_ahead.then(|| volume.clone())
    };
    if rolled_back(&engine.backups.cluster.catalogue()).is_none() {
        return Ok(());
    }
    let catalogue = latest(engine).await?;
    let Some(volume) = rolled_back(&catalogue) else { return Ok(()) };
    if volume.backup_history() == history {
        branch(engine, &volume, reached.epoch).await?;
    }
    Err(Error::Superseded)
}

/// Returns whether a standby's promotion was refused because of an engine that a rollback has lost.
/// The promotion can then be repeated, and copies what that engine has stored.
pub(super) async fn check_promotion(engine: &Engine, repository: &Repository) -> Result<bool> {
    let root = repository.root().await?;
    let catalogue = latest(engine).await?;
    let Some(volume) = catalogue.volume(engine.volume) else { return Ok(false) };
    let is_rolled_back = root.owner == Some(engine.backups.owner(volume.id))
        && volume.epoch == engine.epoch
        && root.owner_epoch() > volume.backups.stored_epoch(volume.epoch);
    if is_rolled_back {
        branch(engine, volume, root.owner_epoch()).await?;
        // The caller reads the new epoch offset from this node's catalogue.
        latest(engine).await?;
    }
    Ok(is_rolled_back)
}

/// Corrects the history and the epoch of a backup that the view's `engine` is about to upload.
pub(super) async fn check_backup(
    engine: &Engine,
    target: &TargetName,
    repository: &Repository,
    new: &mut NewBackup,
) -> Result<()> {
    let (cluster, root) = (&engine.backups.cluster, repository.root().await?);
    let writer = root.writer_epoch(new.backup.id).filter(|it| *it > new.epoch);
    if root.check_owner(new.owner).is_err() {
        return Ok(());
    }
    // A shipper compares the log itself.
    let has_shipper =
        cluster.volume(new.owner.volume).is_some_and(|it| protect::wanted(&it) == Some(target));
    let stored = stored_position(repository, &root, new.backup.history, !has_shipper).await?;
    if writer.is_none() && stored <= known_position(&cluster.catalogue(), new) {
        return Ok(());
    }
    let mut catalogue = latest(engine).await?;
    // If no later engine exists, the job's writer is from the lost future.
    if catalogue.volume(engine.volume).is_some_and(|it| it.epoch == engine.epoch) {
        new.epoch = writer.unwrap_or(new.epoch);
    }
    let Some(volume) = catalogue.volume(new.owner.volume).cloned() else { return Ok(()) };
    // Below level 8, a backup in the wrong order is better than none.
    let is_ahead = catalogue.feature_level() >= FeatureLevel::V8
        && stored > known_position(&catalogue, new)
        && present_position(engine, &catalogue, volume.id).await.is_some_and(|it| stored > it);
    if is_ahead {
        if volume.backup_history() == new.backup.history {
            branch(engine, &volume, 0).await?;
            catalogue = latest(engine).await?;
        }
        new.backup.history = catalogue.volume(volume.id).unwrap_or(&volume).backup_history();
    }
    Ok(())
}

/// The last position of `history` in the repository's backups, and optionally in its log.
async fn stored_position(
    repository: &Repository,
    root: &Root,
    history: HistoryId,
    with_log: bool,
) -> Result<u64> {
    let mut last = root.complete().filter(|it| it.history == history).map(|it| it.lsn).max();
    if with_log && root.has_log_of(history) {
        match repository.timeline().await {
            Ok(timeline) => last = last.max(timeline.logged_lsn(history)),
            Err(error @ Error::Unreachable(..)) => return Err(error),
            // A log that cannot be read must not prevent new backups.
            Err(_) => {}
        }
    }
    Ok(last.unwrap_or(0))
}

/// A lower bound of the volume's position. It can lag, so it only rules a rollback out.
fn known_position(catalogue: &Catalogue, new: &NewBackup) -> u64 {
    let stripes = catalogue.volume(new.owner.volume).into_iter().flat_map(Volume::stripes);
    let recorded: u64 =
        stripes.map(|it| it.id.place().position(catalogue.bounds(it).commit.1)).sum();
    let snapshots = catalogue.snapshots_of(new.owner.volume);
    snapshots.filter_map(|it| it.position()).fold(recorded.max(new.backup.lsn), u64::max)
}

/// An upper bound of every position that the volume had committed before the call. It needs the
/// intact logs of a majority of each stripe's voters.
async fn present_position(engine: &Engine, catalogue: &Catalogue, id: VolumeId) -> Option<u64> {
    let (cluster, mut position) = (&engine.backups.cluster, 0);
    for stripe in &catalogue.volume(id)?.stripes {
        let voters = &stripe.set.members;
        let asked: Vec<_> = voters
            .iter()
            .map(|it| cluster.surviving_state(it.node, stripe.id, it.replica))
            .collect();
        let mut states: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        states.retain(|it| it.history == stripe.history && !it.damaged && !it.mixed);
        if states.len() <= voters.len() / 2 {
            return None;
        }
        position += stripe.id.place().position(states.iter().map(|it| it.last.lsn).max()?);
    }
    Some(position)
}

/// A catalogue that has every change from before the target was read.
async fn latest(engine: &Engine) -> Result<Arc<Catalogue>> {
    let cluster = &engine.backups.cluster;
    let barrier = cluster.meta.read_barrier(PROPOSE_MAX).await;
    barrier.map_err(|error| Error::Volume(format!("cannot read the catalogue: {error}")))?;
    Ok(cluster.catalogue())
}

async fn branch(engine: &Engine, volume: &Volume, stored_epoch: u64) -> Result<()> {
    let cluster = &engine.backups.cluster;
    let cause = "its backup target holds later states, which a rollback has lost";
    if cluster.catalogue().feature_level() < FeatureLevel::V8 {
        return Err(Error::Volume(format!("{cause}; the transfer resumes at feature level 8")));
    }
    let (from, to) = (volume.backups.branch, start::random());
    let change =
        BackupChange::Branch { volume: volume.id, from, to, stored_epoch, now_ms: now_ms() };
    engine.propose(change).await?;
    cluster.events.record(format!(
        "volume {}: {cause}; they stay restorable, and new backups begin another history",
        volume.name
    ));
    Ok(())
}
