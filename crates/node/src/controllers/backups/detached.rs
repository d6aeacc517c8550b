//! Makes sure that the target gets the final state of a protected volume that has no engine.
//!
//! A shipper finishes after its engine has stopped. It cannot finish if its node crashes, or if a
//! revert or a buffer overflow requires a new base backup.

use super::Backups;
use holdfast_backup::{Result, Timeline};
use holdfast_meta::{BackupChange, TargetName, Volume};
use holdfast_types::{Epoch, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How often the leader looks for protected volumes without an engine. A shipper has at least this
/// long to finish.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Whether the target can restore the state in which the volume's last engine stopped.
pub(crate) fn is_shipped(volume: &Volume, timeline: &Timeline) -> bool {
    timeline.stopped().is_some_and(|(_, epoch)| epoch == volume.backups.stored_epoch(volume.epoch))
        && timeline.is_last_run_restorable()
}

/// On the leader, checks each epoch of such a volume once. Runs until it is dropped.
pub(crate) async fn run(backups: Backups) {
    let cluster = &backups.cluster;
    // The volumes of the last round, and whether each is checked.
    let mut seen = BTreeMap::<(VolumeId, Epoch), bool>::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let (before, catalogue) = (std::mem::take(&mut seen), cluster.catalogue());
        if cluster.meta.status().leader != Some(cluster.me.id) {
            continue;
        }
        let mut unreachable = BTreeSet::new();
        for volume in catalogue.volumes_with_backups() {
            let is_idle = catalogue.engine_node(volume).is_none() && !volume.has_backup_work();
            let target = super::protect::wanted(volume).filter(|_| is_idle);
            let Some(target) = target.filter(|it| catalogue.writable_target(it).is_ok()) else {
                continue;
            };
            let key = (volume.id, volume.epoch);
            let mut is_checked = before.get(&key).copied();
            if is_checked == Some(false) && !unreachable.contains(target) {
                match check(&backups, volume, target).await {
                    Ok(is_done) => is_checked = Some(is_done),
                    Err(error) => unreachable.extend((!error.is_data_loss()).then_some(target)),
                }
            }
            seen.insert(key, is_checked.unwrap_or(false));
        }
    }
}

/// Returns whether the volume needs nothing. Otherwise, asks for an engine and a base.
async fn check(backups: &Backups, volume: &Volume, target: &TargetName) -> Result<bool> {
    let repository = backups.targets.open(target).await?.repository(volume.repository(target));
    let timeline = repository.timeline().await?;
    let is_superseded = timeline.root.check_owner(backups.owner(volume.id)).is_err();
    if is_superseded || is_shipped(volume, &timeline) {
        return Ok(true);
    }
    let (volume, epoch) = (volume.id, volume.epoch);
    // If this fails, the next round checks again.
    let _ = backups.propose(BackupChange::SetNeedsBase { volume, epoch, needs_base: true }).await;
    Ok(false)
}
