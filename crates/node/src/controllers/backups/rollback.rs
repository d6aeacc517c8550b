//! Recognises a target that is ahead of its volume, because the metadata and the disks were restored
//! from images. The backups then continue under a new history (ADR 0102).

use super::{Engine, start};
use crate::{clock::now_ms, cluster::PROPOSE_MAX};
use holdfast_backup::{Error, NewBackup, Reached, Repository, Result, Root};
use holdfast_meta::{BACKUP_LABEL, BackupChange, Catalogue, FeatureLevel, Volume};
use holdfast_types::HistoryId;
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
    if catalogue.history(&volume) == history {
        branch(engine, &volume, reached.epoch).await?;
    }
    Err(Error::Superseded)
}

/// Corrects the history and the epoch of a backup that the view's `engine` is about to upload.
pub(super) async fn check_backup(
    engine: &Engine,
    repository: &Repository,
    new: &mut NewBackup,
) -> Result<()> {
    let (cluster, root) = (&engine.backups.cluster, repository.root().await?);
    let writer = root.writer_epoch(new.backup.id).filter(|it| *it > new.epoch);
    if root.check_owner(new.owner).is_err()
        || writer.is_none() && !has_lost_backup(&cluster.catalogue(), &root, new)
    {
        return Ok(());
    }
    let mut catalogue = latest(engine).await?;
    // If no later engine exists, the job's writer is from the lost future.
    if catalogue.volume(engine.volume).is_some_and(|it| it.epoch == engine.epoch) {
        new.epoch = writer.unwrap_or(new.epoch);
    }
    let Some(volume) = catalogue.volume(new.owner.volume).cloned() else { return Ok(()) };
    // Below level 8, a backup in the wrong order is better than none.
    if has_lost_backup(&catalogue, &root, new) && catalogue.feature_level() >= FeatureLevel::V8 {
        if catalogue.history(&volume) == new.backup.history {
            branch(engine, &volume, 0).await?;
            catalogue = latest(engine).await?;
        }
        new.backup.history = catalogue.history(catalogue.volume(volume.id).unwrap_or(&volume));
    }
    Ok(())
}

/// Whether `root` has a backup beyond every state that the volume is known to have reached.
fn has_lost_backup(catalogue: &Catalogue, root: &Root, new: &NewBackup) -> bool {
    // A user's snapshot can have any age, so it does not show the volume's present position.
    let is_recent = catalogue
        .snapshot(new.backup.snapshot)
        .is_some_and(|it| it.label.labels.contains_key(BACKUP_LABEL));
    let stripes = catalogue.stripes(new.owner.volume);
    let recorded: u64 =
        stripes.map(|it| it.id.stripe().position(catalogue.bounds(it).commit.1)).sum();
    let snapshots = catalogue.snapshots_of(new.owner.volume);
    let known = snapshots
        .filter_map(|it| catalogue.position(it.id))
        .fold(recorded.max(new.backup.lsn), u64::max);
    is_recent && root.complete().any(|it| it.history == new.backup.history && it.lsn > known)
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
        return Err(Error::Volume(format!("{cause}; the protection resumes at feature level 8")));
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
