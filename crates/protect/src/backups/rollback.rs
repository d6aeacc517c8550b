//! Recognises a target that is ahead of its volume, because the metadata and the disks were restored
//! from images. The backups then continue under a new history (ADR 0102).

use super::{Backups, Engine, protect, start};
use futures_util::future::join_all;
use holdfast_backup::{Error, NewBackup, Owner, Reached, Repository, Result, Root};
use holdfast_cluster::{PROPOSE_MAX, peer::SurvivingState};
use holdfast_local::clock::now_ms;
use holdfast_meta::{BackupChange, Catalogue, FeatureLevel, Stripe, TargetName, Volume};
use holdfast_types::{Epoch, HistoryId, VolumeId};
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

    /// Whether another copy of this cluster may continue what `repository` holds. If `judge` cannot
    /// tell from the root, the answer is whether the volume is known to be behind.
    pub(super) async fn may_be_of_a_copy(
        &self,
        id: VolumeId,
        repository: &Repository,
        judge: impl FnOnce(&Root) -> Option<bool>,
    ) -> Result<bool> {
        let Some(verdict) = judge(&*repository.root().await?) else {
            return Ok(self.is_behind(id, repository).await? == Some(true));
        };
        Ok(verdict)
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
        let is_ahead = |it: &&Volume| is_log_ahead(catalogue, it, epoch, &reached);
        catalogue.volume(engine.volume).filter(is_ahead).cloned()
    };
    if rolled_back(&engine.catalogue()).is_none() {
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
    let owner = engine.backups.owner(engine.volume);
    let volume = catalogue.volume(engine.volume);
    let Some(volume) = volume.filter(|it| has_lost_engine(it, engine.epoch, owner, &root)) else {
        return Ok(false);
    };
    branch(&engine.backups, volume, root.owner_epoch(), LOST).await?;
    // The caller reads the new epoch offset from this node's catalogue.
    latest(&engine.backups).await.map(|_| true)
}

/// Whether `root` names a later engine of the volume than its current one, whose epoch is `epoch`.
fn has_lost_engine(volume: &Volume, epoch: Epoch, owner: Owner, root: &Root) -> bool {
    root.owner == Some(owner)
        && volume.epoch == epoch
        && root.owner_epoch() > volume.backups.stored_epoch(epoch)
}

/// Corrects the history and the epoch of a backup that the view's `engine` is about to upload.
pub(super) async fn check_backup(
    engine: &Engine,
    target: &TargetName,
    repository: &Repository,
    new: &mut NewBackup,
) -> Result<()> {
    let (backups, root) = (&engine.backups, repository.root().await?);
    let writer = root.writer_epoch(new.backup.id).filter(|it| *it > new.epoch);
    if root.check_owner(new.owner).is_err() {
        return Ok(());
    }
    let (id, history) = (new.owner.volume, new.backup.history);
    // A shipper compares the log itself.
    let has_shipper = engine.catalogue().volume(id).and_then(protect::wanted) == Some(target);
    let stored = stored_position(repository, &root, history, !has_shipper).await?;
    if writer.is_none() && !may_be_ahead(&engine.catalogue(), new, stored) {
        return Ok(());
    }
    let catalogue = latest(backups).await?;
    let (epoch, suspect) = plan_correction(&catalogue, engine, new, writer, stored);
    new.epoch = epoch;
    if let Some(volume) = suspect
        && present_position(backups, &catalogue, id).await.is_some_and(|it| stored > it)
    {
        new.backup.history = leave_history(backups, volume, history).await?;
    }
    Ok(())
}

/// Whether the `stored` position is beyond both the `new` backup and what the catalogue knows.
fn may_be_ahead(catalogue: &Catalogue, new: &NewBackup, stored: u64) -> bool {
    stored > known_position(catalogue, new.owner.volume).max(new.backup.lsn)
}

/// The epoch of a backup whose job has a later `writer`, and its volume if only the replicas can rule
/// a rollback out.
fn plan_correction<'a>(
    catalogue: &'a Catalogue,
    view: &Engine,
    new: &NewBackup,
    writer: Option<u64>,
    stored: u64,
) -> (u64, Option<&'a Volume>) {
    // If no later engine exists, the job's writer is from the lost future.
    let is_latest = catalogue.volume(view.volume).is_some_and(|it| it.epoch == view.epoch);
    let epoch = writer.filter(|_| is_latest).unwrap_or(new.epoch);
    // Below level 8, a backup in the wrong order is better than none.
    let is_suspect =
        catalogue.feature_level() >= FeatureLevel::V8 && may_be_ahead(catalogue, new, stored);
    (epoch, catalogue.volume(new.owner.volume).filter(|_| is_suspect))
}

/// Returns the history that follows the `lost` one. It begins that history unless the volume has already.
async fn leave_history(backups: &Backups, volume: &Volume, lost: HistoryId) -> Result<HistoryId> {
    if volume.backup_history() != lost {
        return Ok(volume.backup_history());
    }
    branch(backups, volume, 0, LOST).await?;
    Ok(latest(backups).await?.volume(volume.id).unwrap_or(volume).backup_history())
}

/// The last position of `history` in the repository's backups, and optionally in its log.
async fn stored_position(
    repository: &Repository,
    root: &Root,
    history: HistoryId,
    with_log: bool,
) -> Result<u64> {
    let mut last = root.live().filter(|it| it.history == history).map(|it| it.lsn).max();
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
        let voters = stripe.set.members.iter();
        let asked: Vec<_> =
            voters.map(|it| cluster.surviving_state(it.node, stripe.id, it.replica)).collect();
        position += stripe_position(stripe, join_all(asked).await.into_iter().flatten().collect())?;
    }
    Some(position)
}

/// The stripe's share of [`present_position`], from the `states` of the voters that have answered.
fn stripe_position(stripe: &Stripe, mut states: Vec<SurvivingState>) -> Option<u64> {
    states.retain(|it| it.history == stripe.history && !it.damaged && !it.mixed);
    let last = states.iter().map(|it| it.last.lsn).max()?;
    (states.len() > stripe.set.members.len() / 2).then(|| stripe.id.place().position(last))
}

/// A catalogue that has every change from before the target was read.
pub(super) async fn latest(backups: &Backups) -> Result<Arc<Catalogue>> {
    let barrier = backups.cluster.meta.read_barrier(PROPOSE_MAX).await;
    barrier.map_err(|error| Error::Volume(format!("cannot read the catalogue: {error}")))?;
    Ok(backups.cluster.catalogue())
}

/// Continues the volume's backups under a new history, with epochs above `stored_epoch`.
pub(super) async fn branch(
    backups: &Backups,
    volume: &Volume,
    stored_epoch: u64,
    cause: &str,
) -> Result<()> {
    if backups.cluster.catalogue().feature_level() < FeatureLevel::V8 {
        return Err(Error::Volume(format!("{cause}; the transfer resumes at feature level 8")));
    }
    let (from, to) = (volume.backups.branch, start::random());
    let change =
        BackupChange::Branch { volume: volume.id, from, to, stored_epoch, now_ms: now_ms() };
    backups.change(change).await?;
    let what = format!("{cause}; they stay restorable, and new backups begin another history");
    backups.note(&volume.name, what);
    Ok(())
}
