//! Applies a schedule's retention to its backups, and protects the log from an outdated catalogue.

use super::{Backups, stored_settings};
use crate::schedules;
use holdfast_backup::{Backup, Purpose, Repository, Result, Root, is_future};
use holdfast_cluster::Cluster;
use holdfast_local::clock::now_ms;
use holdfast_meta::{BackupJob, BackupKind, ScheduleAction, ScheduleKey, Volume};
use holdfast_types::VolumeId;

/// The schedule of `job`, unless it was removed or has another target by now.
fn schedule_of(volume: &Volume, job: &BackupJob) -> Option<ScheduleKey> {
    let BackupKind::Scheduled(name) = &job.kind else { return None };
    (volume.schedules.backups.get(name)?.target == job.target)
        .then(|| (ScheduleAction::Backup, name.clone()))
}

/// The purpose of a backup. The commit of a scheduled one deletes nothing if that is left to [`expire`].
pub(super) fn purpose(volume: &Volume, job: &BackupJob) -> Purpose {
    let unscheduled = if job.kind == BackupKind::Base { Purpose::Base } else { Purpose::Manual };
    let Some(key) = schedule_of(volume, job) else { return unscheduled };
    let counted = volume.schedule(&key).filter(|_| volume.expires_by_count(&key));
    let keep = counted.map_or(u32::MAX, |it| it.schedule.keep);
    Purpose::Scheduled { schedule: key.1.to_string(), keep }
}

/// Deletes what the schedule of the completed `job` no longer keeps. It is idempotent.
pub(super) async fn expire(
    backups: &Backups,
    repository: &Repository,
    volume: VolumeId,
    job: &BackupJob,
) -> Result<()> {
    let Some(volume) = backups.cluster.volume(volume) else { return Ok(()) };
    let Some(key) = schedule_of(&volume, job).filter(|key| !volume.expires_by_count(key)) else {
        return Ok(());
    };
    let root = repository.root().await?;
    root.check_owner(backups.owner(volume.id))?;
    for id in expired(&root, &volume, &key, backups.cluster.clock.read().settled_s) {
        repository.delete_backup(id).await?;
    }
    Ok(())
}

/// The ids of the backups that the schedule `key` no longer keeps.
fn expired(root: &Root, volume: &Volume, key: &ScheduleKey, settled_s: u64) -> Vec<u64> {
    let is_own =
        |it: &&Backup| root.is_on_main_line(it.id) && it.schedule() == Some(key.1.as_str());
    let expired_among = |with_damaged: bool| {
        let own = root.live().filter(is_own).filter(|it| with_damaged || !root.is_damaged(it));
        schedules::expired(settled_s, volume, key, own.map(|it| (it, it.taken_ms)).collect())
    };
    // Apply retention to the intact backups separately, so that a damaged backup never causes an
    // intact one to expire.
    let mut expired = expired_among(true);
    expired.retain(|it| root.is_damaged(it));
    expired.extend(expired_among(false));
    expired.iter().map(|it| it.id).collect()
}

/// Whether the target says that `volume` is protected, and a recovery may have made the catalogue
/// forget that, or the whole volume. The newest state of its log must then not expire.
pub(super) async fn may_be_protected(
    backups: &Backups,
    repository: &Repository,
    volume: VolumeId,
) -> Result<bool> {
    let Some(recovered_ms) = doubted_until_ms(&backups.cluster, volume) else { return Ok(false) };
    Ok(is_protected_before(&*repository.root().await?, recovered_ms))
}

/// The time of the recovery that may have lost the volume's protection.
fn doubted_until_ms(cluster: &Cluster, volume: VolumeId) -> Option<u64> {
    match cluster.volume(volume) {
        Some(volume) => volume.recovered_ms().filter(|_| !volume.backups.is_protection_confirmed),
        // Metadata that was restored from an image can lack a newer volume without a known gap.
        None if cluster.catalogue().has_never_known(volume) => Some(u64::MAX),
        None => cluster.last_gap().recovered_ms(),
    }
}

fn is_protected_before(root: &Root, recovered_ms: u64) -> bool {
    let newest = root.live().rfind(|it| it.purpose == Purpose::Base);
    let may_be_older = |taken_ms| taken_ms <= recovered_ms || is_future(taken_ms, now_ms());
    stored_settings(root).protection_keep_s.is_some()
        && newest.is_some_and(|base| may_be_older(base.taken_ms))
}
