//! Makes sure that the target gets the final state of a protected volume that has no engine.
//!
//! A shipper finishes after its engine has stopped. It cannot finish if its node crashes, or if a
//! revert or a buffer overflow requires a new base backup.

use super::Backups;
use holdfast_backup::{Owner, Result, Timeline};
use holdfast_cluster::runner::{Controller, Next, Schedule};
use holdfast_meta::{Catalogue, TargetName, Volume};
use holdfast_types::{Epoch, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How often the leader looks for protected volumes without an engine. A shipper has at least this
/// long to finish.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Whether the target can restore the state in which the volume's last engine stopped.
pub(super) fn is_shipped(volume: &Volume, timeline: &Timeline) -> bool {
    timeline.stopped().is_some_and(|(_, epoch)| epoch == volume.backups.stored_epoch(volume.epoch))
        && timeline.is_last_run_restorable()
}

/// The protected volumes without an engine, each with the target that should have its final state.
fn idle_volumes(catalogue: &Catalogue) -> Vec<(&Volume, &TargetName)> {
    let is_idle = |it: &&Volume| catalogue.engine_node(it).is_none() && !it.has_backup_work();
    let idle = catalogue.volumes_with_backups().filter(is_idle);
    let protected = idle.filter_map(|it| Some((it, super::protect::wanted(it)?)));
    protected.filter(|(_, target)| catalogue.writable_target(target).is_ok()).collect()
}

/// On the leader, checks each epoch of such a volume once.
pub struct FinalStates {
    backups: Backups,
    /// The volumes of the last pass, and whether each is checked.
    seen: BTreeMap<(VolumeId, Epoch), bool>,
}

impl FinalStates {
    pub fn new(backups: Backups) -> Self {
        Self { backups, seen: BTreeMap::new() }
    }
}

impl Controller for FinalStates {
    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).on_leader(&self.backups.cluster.leadership)
    }

    fn leadership_changed(&mut self, _: bool) {
        self.seen.clear();
    }

    async fn pass(&mut self) -> Next {
        let (before, catalogue) =
            (std::mem::take(&mut self.seen), self.backups.cluster.catalogue());
        let mut unreachable = BTreeSet::new();
        for (volume, target) in idle_volumes(&catalogue) {
            let key = (volume.id, volume.epoch);
            let mut is_checked = before.get(&key).copied();
            if is_checked == Some(false) && !unreachable.contains(target) {
                match check(&self.backups, volume, target).await {
                    Ok(is_done) => is_checked = Some(is_done),
                    Err(error) => unreachable.extend((!error.is_data_loss()).then_some(target)),
                }
            }
            self.seen.insert(key, is_checked.unwrap_or(false));
        }
        Next::Idle
    }
}

/// Returns whether the volume needs nothing. Otherwise, asks for an engine and a base.
async fn check(backups: &Backups, volume: &Volume, target: &TargetName) -> Result<bool> {
    let timeline = backups.repository(volume, target).await?.timeline().await?;
    let is_done = needs_nothing(volume, backups.owner(volume.id), &timeline);
    if !is_done {
        // If this fails, the next round checks again.
        backups.request_base(volume).await;
    }
    Ok(is_done)
}

/// Whether the target has the volume's final state, or another owner has superseded the volume.
fn needs_nothing(volume: &Volume, owner: Owner, timeline: &Timeline) -> bool {
    timeline.root.check_owner(owner).is_err() || is_shipped(volume, timeline)
}
