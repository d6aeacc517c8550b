//! Keeps the catalogue's listing of each stored volume equal to what its newest root lists (ADR
//! 0089).
//!
//! Every root that this node reads or writes yields a listing. The leader also looks for roots that
//! no node of this cluster has seen, such as those of another cluster that deletes a backup.

use super::{
    Backups,
    witness::{observed, writer_of},
};
use holdfast_backup::{Backup, Owner, Result, Root};
use holdfast_cluster::runner::{Controller, Next, Schedule};
use holdfast_meta::{BackupChange, BackupListing, ProposeError, TargetName, Volume};
use holdfast_types::{HistoryId, VolumeId};
use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};
use tokio::time::timeout;

/// The leader's pause before a round, and after each stored volume. The
/// pause bounds the number of requests, for which providers charge.
const TICK: Duration = Duration::from_secs(2);
/// The leader's pause after it has visited all stored volumes.
const ROUND_INTERVAL: Duration = Duration::from_secs(30);
/// That pause if all targets are directories, whose listings cost nothing.
const DIRECTORY_ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// How long the addition of a target waits for the listings of its stored volumes.
const DISCOVER_MAX: Duration = Duration::from_secs(5);

/// The listing of a root for `volume`, which is `owner` in the target.
pub(super) fn derive(
    history: HistoryId,
    owner: Owner,
    repository: VolumeId,
    number: u64,
    root: &Root,
) -> BackupListing {
    // After another cluster has taken the stored volume over, its backups hold that cluster's data.
    let is_owner = root.check_owner(owner).is_ok();
    let is_own = |it: &Backup| root.is_on_main_line(it.id) && (is_owner || it.history == history);
    let counts = |it: &&Backup| !root.is_damaged(it) && is_own(it);
    let newest = root.listed().into_iter().filter(counts).max_by_key(|it| root.is_current(it));
    let newest_ms = newest.map(|it| it.taken_ms);
    BackupListing { repository, root: number, newest_ms, is_empty: root.is_empty() }
}

impl Backups {
    /// Copies this node's latest listing of a stored volume to the catalogue, so that the next
    /// report shows it. After a failure, the witness tries again.
    pub(super) async fn record_listing(&self, target: &TargetName, repository: VolumeId) {
        let (unrecorded, key) = (&self.targets.observations.listings, (target.clone(), repository));
        let Some((url, listing)) = unrecorded.lock().get(&key).cloned() else { return };
        let catalogue = self.cluster.catalogue();
        let writer = observed(&catalogue, &key, &url);
        if let Some(volume) = writer.filter(|it| it.is_new_listing(target, listing)) {
            let note =
                BackupChange::NoteListing { volume: volume.id, target: target.clone(), listing };
            match self.propose(note).await {
                Ok(()) | Err(ProposeError::Rejected(_)) => {}
                Err(error) => {
                    tracing::debug!(volume = %volume.id, %error, "cannot record a listing");
                    return;
                }
            }
        }
        unrecorded.lock().retain(|other, (_, it)| *other != key || *it != listing);
    }

    /// Records the backups that a newly added target already holds for this cluster's volumes.
    pub(super) async fn discover_listings(&self, target: &TargetName) {
        if !self.cluster.catalogue().derives_backup_reports() {
            return;
        }
        let (backups, target) = (self.clone(), target.clone());
        // The work grows with the bucket, so it continues after the caller has stopped waiting.
        let discovery = tokio::spawn(async move {
            if let Err(error) = backups.refresh_listings(&target).await {
                tracing::debug!(%target, %error, "cannot list all backups of a new target");
            }
        });
        let _ = timeout(DISCOVER_MAX, discovery).await;
    }

    async fn refresh_listings(&self, target: &TargetName) -> Result<()> {
        let ids = self.targets.open(target).await?.repositories().await?;
        let catalogue = self.cluster.catalogue();
        for volume in ids.into_iter().filter_map(|id| writer_of(&catalogue, target, id)) {
            self.refresh_listing(volume, target).await?;
        }
        Ok(())
    }

    /// Reads the volume's root and compares its lines, unless both are done for the newest root.
    async fn refresh_listing(&self, volume: &Volume, target: &TargetName) -> Result<()> {
        let repository = self.repository(volume, target).await?;
        let (compared, key) =
            (&self.targets.observations.compared, (target.clone(), repository.id()));
        let listed = volume.backup_listing(target).map(|it| it.root);
        let known = listed.min(compared.lock().get(&key).copied());
        if let Some(known) = known
            && !repository.has_root_after(known).await?
        {
            return Ok(());
        }
        repository.root().await?;
        self.record_listing(target, repository.id()).await;
        compared.lock().remove(&key);
        match self.compare_lines(volume.id, target).await {
            Ok(it) => compared.lock().extend(listed.filter(|_| it.is_settled).map(|it| (key, it))),
            Err(error) => tracing::debug!(volume = %volume.id, %error, "cannot compare the lines"),
        }
        Ok(())
    }
}

/// On the leader, visits all stored volumes in turn, one in each pass.
pub struct Listings {
    backups: Backups,
    round: VecDeque<(TargetName, VolumeId)>,
    /// The targets that have failed in this round.
    unreachable: BTreeSet<TargetName>,
}

impl Listings {
    pub fn new(backups: Backups) -> Self {
        Self { backups, round: VecDeque::new(), unreachable: BTreeSet::new() }
    }

    /// Returns the pause that the visit requires.
    async fn visit_next(&mut self) -> Option<Duration> {
        let (target, id) = self.round.pop_front().filter(|it| !self.unreachable.contains(&it.0))?;
        let volume = self.backups.cluster.volume(id).filter(Volume::makes_backups)?;
        // The checks report damage, and the probe of the target reports any other failure.
        let refreshed = self.backups.refresh_listing(&volume, &target).await;
        if refreshed.is_err_and(|it| !it.is_data_loss()) {
            self.unreachable.insert(target.clone());
        }
        // Volumes without a listing do not wait, so that reports are right soon after an upgrade.
        volume.backup_listing(&target).map(|_| TICK)
    }
}

impl Controller for Listings {
    fn schedule(&self) -> Schedule {
        Schedule::every(TICK).on_leader(&self.backups.cluster.leadership)
    }

    async fn pass(&mut self) -> Next {
        let catalogue = self.backups.cluster.catalogue();
        if !catalogue.derives_backup_reports() {
            return Next::Idle;
        }
        if self.round.is_empty() {
            self.unreachable.clear();
            for volume in catalogue.volumes_with_backups() {
                self.round.extend(volume.backups.targets.keys().map(|it| (it.clone(), volume.id)));
            }
        }
        drop(catalogue);
        let pause = self.visit_next().await.unwrap_or_default();
        Next::After(match (self.round.is_empty(), self.backups.has_only_directories()) {
            (false, _) => pause,
            (true, true) => pause + DIRECTORY_ROUND_INTERVAL + TICK,
            (true, false) => pause + ROUND_INTERVAL + TICK,
        })
    }
}
