//! Reconnects the volumes of a recovered catalogue with the stored volumes that they own.
//!
//! The catalogue may have forgotten a promotion or a protection. Without relinking, standbys would
//! follow a stored volume that gets no more writes, and mistake the end of its log for the volume's
//! final state.

use super::{Backups, stored_settings};
use holdfast_backup::{Error, Result, Root, is_future};
use holdfast_cluster::runner::{Controller, Next, Schedule};
use holdfast_local::clock::now_ms;
use holdfast_meta::{BackupChange, FeatureLevel, Incarnation, TargetName, Volume, VolumeRole};
use holdfast_types::{HistoryId, VolumeId};
use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// How often the leader of a recovered cluster looks for volumes that it has not handled.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A stored volume that a volume of this cluster owns.
type Owned = (VolumeId, Arc<Root>);

/// On the leader, handles each recovered or adopted volume once for each target.
pub struct Relinker {
    backups: Backups,
    done: BTreeSet<(TargetName, VolumeId)>,
}

impl Relinker {
    pub fn new(backups: Backups) -> Self {
        Self { backups, done: BTreeSet::new() }
    }

    /// The volumes that are still to be handled, for each target that has any.
    fn due(&self) -> Vec<(TargetName, Vec<VolumeId>)> {
        let (cluster, catalogue) = (&self.backups.cluster, self.backups.cluster.catalogue());
        if cluster.last_gap() == Incarnation::FIRST || catalogue.feature_level() < FeatureLevel::V6
        {
            return Vec::new();
        }
        let mut due = Vec::new();
        for (target, _) in catalogue.backup_targets().filter(|(_, it)| !it.read_only) {
            let is_due = |it: &&Volume| {
                it.recovered_ms().is_some()
                    && it.role == VolumeRole::Primary
                    && !self.done.contains(&(target.clone(), it.id))
            };
            let ids: Vec<_> = catalogue.volumes().filter(is_due).map(|it| it.id).collect();
            due.extend((!ids.is_empty()).then(|| (target.clone(), ids)));
        }
        due
    }
}

impl Controller for Relinker {
    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).on_leader(&self.backups.cluster.leadership)
    }

    async fn pass(&mut self) -> Next {
        for (target, ids) in self.due() {
            match relink(&self.backups, &target, &ids).await {
                Ok(()) => self.done.extend(ids.into_iter().map(|id| (target.clone(), id))),
                Err(error) => {
                    tracing::debug!(%target, %error, "cannot relink recovered volumes yet")
                }
            }
        }
        Next::Idle
    }
}

/// Orders two stored volumes by when the volume with `history` last wrote to them, because it remains the owner of
/// those that it has left. The `current` one is the most recent until its first backup is complete.
fn compare(history: HistoryId, current: VolumeId, a: &Owned, b: &Owned) -> Ordering {
    let lsn = |(_, root): &Owned| {
        root.newest_backup().filter(|it| it.history == history).map(|it| it.lsn)
    };
    // A promoted standby may have no backup of its own yet, in which case only dates are left.
    let date = |(id, root): &Owned| {
        let (since_ms, is_current) = (root.owned_since_ms(), *id == current);
        let valid_ms = since_ms.filter(|since_ms| !is_future(*since_ms, now_ms()));
        (is_current && valid_ms.is_none(), valid_ms, is_current)
    };
    lsn(a).zip(lsn(b)).map_or(Ordering::Equal, |(a, b)| a.cmp(&b)).then(date(a).cmp(&date(b)))
}

async fn relink(backups: &Backups, target: &TargetName, volumes: &[VolumeId]) -> Result<()> {
    let opened = backups.targets.open_checked(target).await?;
    let mut owned = BTreeMap::<VolumeId, Vec<_>>::new();
    for id in opened.repositories().await? {
        let root = match opened.repository(id).root().await {
            Err(error) if error.is_data_loss() => continue,
            root => root?,
        };
        if let Some(owner) = backups.own_volume(&root) {
            owned.entry(owner).or_default().push((id, root));
        }
    }
    for volume in volumes.iter().filter_map(|id| backups.cluster.volume(*id)) {
        let candidates = owned.remove(&volume.id).unwrap_or_default();
        if let Some((change, event)) = plan(&volume, target, candidates) {
            backups.propose(change).await.map_err(|error| Error::Volume(error.to_string()))?;
            backups.cluster.events.record(event);
        }
    }
    Ok(())
}

/// Chooses among the stored volumes that `volume` owns. Returns the change and its event, unless the
/// catalogue is right already.
fn plan(
    volume: &Volume,
    target: &TargetName,
    mut owned: Vec<Owned>,
) -> Option<(BackupChange, String)> {
    let current = volume.repository(target);
    // The other lines of the current stored volume belong to other copies of this cluster.
    let first = owned.iter().find(|it| it.0 == current).and_then(|it| it.1.first_line());
    owned.retain(|(id, root)| *id == current || first.is_none() || root.first_line() != first);
    let (repository, root) =
        owned.into_iter().max_by(|a, b| compare(volume.backup_history(), current, a, b))?;
    let is_known = volume.backups.protection.is_some() || volume.backups.is_protection_confirmed;
    let keep_s = stored_settings(&root).protection_keep_s.filter(|_| !is_known);
    if repository == current && keep_s.is_none() && volume.backups.targets.contains_key(target) {
        return None;
    }
    let what = if keep_s.is_some() { "backups and its protection" } else { "backups" };
    let change =
        BackupChange::Relink { volume: volume.id, target: target.clone(), repository, keep_s };
    Some((change, format!("volume {}: continues its {what} in {target}", volume.name)))
}
