//! Recognises a target that is ahead of its volume, because the metadata and the disks were restored
//! from images. The backups then continue under a new history (ADR 0102).

use super::{Backups, Engine, protect, start};
use futures_util::future::join_all;
use holdfast_backup::{Error, NewBackup, Reached, Repository, Result, Root};
use holdfast_cluster::PROPOSE_MAX;
use holdfast_local::clock::now_ms;
use holdfast_meta::{BackupChange, Catalogue, FeatureLevel, TargetName, Volume};
use holdfast_types::{HistoryId, VolumeId};
use std::sync::Arc;

/// Why a volume that finds its target ahead begins another history.
const LOST: &str = "its backup target holds later states, which a rollback has lost";

impl Backups {
    /// Whether `repository` holds later states of the volume's history than the volume has reached,
    /// or `None` if too few replicas answer.
    pub(super) async fn lacks_states(
        &self,
        id: VolumeId,
        repository: &Repository,
    ) -> Result<Option<bool>> {
        let Some(volume) = self.cluster.volume(id) else { return Ok(None) };
        let root = repository.root().await?;
        let stored = stored_position(repository, &root, volume.backup_history(), true).await?;
        let catalogue = self.cluster.catalogue();
        if stored <= known_position(&catalogue, id) {
            return Ok(Some(false));
        }
        Ok(present_position(self, &catalogue, id).await.map(|it| stored > it))
    }

    /// Like [`Self::lacks_states`], but an engine that the catalogue does not know counts too.
    pub(super) async fn is_behind(
        &self,
        id: VolumeId,
        repository: &Repository,
    ) -> Result<Option<bool>> {
        let stored = repository.root().await?.owner_epoch();
        let is_ahead = |catalogue: &Catalogue| {
            catalogue.volume(id).is_some_and(|it| stored > it.backups.stored_epoch(it.epoch))
        };
        if is_ahead(&self.cluster.catalogue()) && is_ahead(&*latest(self).await?) {
            return Ok(Some(true));
        }
        self.lacks_states(id, repository).await
    }
}

/// Fails unless the shipper with this history and stored epoch may append to its repository.
pub(super) async fn check_log(
    engine: &Engine,
    history: HistoryId,
    epoch: u64,
    reached: Reached,
) -> Result<()> {
    let rolled_back = |catalogue: &Catalogue| {
        catalogue
            .volume(engine.volume)
            .filter(|it| is_log_ahead(catalogue, it, epoch, &reached))
            .cloned()
    };
    if rolled_back(&engine.backups.cluster.catalogue()).is_none() {
        return Ok(());
    }
    let catalogue = latest(&engine.backups).await?;
    let Some(volume) = rolled_back(&catalogue) else { return Ok(()) };
    if volume.backup_history() == history {
        branch(&engine.backups, &volume, reached.epoch, LOST).await?;
    }
    Err(Error::Superseded)
}

/// Whether the log that the shipper of `epoch` has `reached` holds states that the volume has lost.
fn is_log_ahead(catalogue: &Catalogue, volume: &Volume, epoch: u64, reached: &Reached) -> bool {
    match reached.epoch > epoch {
        // A later engine explains everything else, and makes its own comparison.
        true => reached.epoch > volume.backups.stored_epoch(volume.epoch),
        false => {
            reached.has_later_log
                || reached.later_bases.iter().any(|id| catalogue.snapshot(*id).is_none())
        }
    }
}

/// Returns whether a standby's promotion was refused because of an engine that a rollback has lost.
/// The promotion can then be repeated, and copies what that engine has stored.
pub(super) async fn check_promotion(engine: &Engine, repository: &Repository) -> Result<bool> {
    let root = repository.root().await?;
    let catalogue = latest(&engine.backups).await?;
    let Some(volume) = catalogue.volume(engine.volume) else { return Ok(false) };
    let is_rolled_back = root.owner == Some(engine.backups.owner(volume.id))
        && volume.epoch == engine.epoch
        && root.owner_epoch() > volume.backups.stored_epoch(volume.epoch);
    if is_rolled_back {
        branch(&engine.backups, volume, root.owner_epoch(), LOST).await?;
        // The caller reads the new epoch offset from this node's catalogue.
        latest(&engine.backups).await?;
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
    let (id, lsn) = (new.owner.volume, new.backup.lsn);
    // A shipper compares the log itself.
    let has_shipper =
        cluster.volume(new.owner.volume).is_some_and(|it| protect::wanted(&it) == Some(target));
    let stored = stored_position(repository, &root, new.backup.history, !has_shipper).await?;
    if writer.is_none() && stored <= known_position(&cluster.catalogue(), id).max(lsn) {
        return Ok(());
    }
    let mut catalogue = latest(&engine.backups).await?;
    // If no later engine exists, the job's writer is from the lost future.
    if catalogue.volume(engine.volume).is_some_and(|it| it.epoch == engine.epoch) {
        new.epoch = writer.unwrap_or(new.epoch);
    }
    let Some(volume) = catalogue.volume(new.owner.volume).cloned() else { return Ok(()) };
    // Below level 8, a backup in the wrong order is better than none.
    let is_ahead = catalogue.feature_level() >= FeatureLevel::V8
        && stored > known_position(&catalogue, id).max(lsn)
        && present_position(&engine.backups, &catalogue, volume.id)
            .await
            .is_some_and(|it| stored > it);
    if is_ahead {
        if volume.backup_history() == new.backup.history {
            branch(&engine.backups, &volume, 0, LOST).await?;
            catalogue = latest(&engine.backups).await?;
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
pub(super) fn known_position(catalogue: &Catalogue, id: VolumeId) -> u64 {
    let stripes = catalogue.volume(id).into_iter().flat_map(Volume::stripes);
    let recorded: u64 =
        stripes.map(|it| it.id.place().position(catalogue.bounds(it).commit.1)).sum();
    let snapshots = catalogue.snapshots_of(id);
    snapshots.filter_map(|it| it.position()).fold(recorded, u64::max)
}

/// An upper bound of every position that the volume had committed before the call. It needs the
/// intact logs of a majority of each stripe's voters.
async fn present_position(backups: &Backups, catalogue: &Catalogue, id: VolumeId) -> Option<u64> {
    let (cluster, mut position) = (&backups.cluster, 0);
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
pub(super) async fn latest(backups: &Backups) -> Result<Arc<Catalogue>> {
    let cluster = &backups.cluster;
    let barrier = cluster.meta.read_barrier(PROPOSE_MAX).await;
    barrier.map_err(|error| Error::Volume(format!("cannot read the catalogue: {error}")))?;
    Ok(cluster.catalogue())
}

/// Continues the volume's backups under a new history, with epochs above `stored_epoch`.
pub(super) async fn branch(
    backups: &Backups,
    volume: &Volume,
    stored_epoch: u64,
    cause: &str,
) -> Result<()> {
    let cluster = &backups.cluster;
    if cluster.catalogue().feature_level() < FeatureLevel::V8 {
        return Err(Error::Volume(format!("{cause}; the transfer resumes at feature level 8")));
    }
    let (from, to) = (volume.backups.branch, start::random());
    let change =
        BackupChange::Branch { volume: volume.id, from, to, stored_epoch, now_ms: now_ms() };
    backups.change(change).await?;
    cluster.events.record(format!(
        "volume {}: {cause}; they stay restorable, and new backups begin another history",
        volume.name
    ));
    Ok(())
}
