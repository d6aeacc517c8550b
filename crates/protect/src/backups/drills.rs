//! Runs restore drills (ADR 0067).
//!
//! The leader chooses the backup and creates a view of its snapshot, and the view's node restores
//! and compares. If the snapshot no longer exists, the leader restores the backup itself.

use super::{Backups, Engine, RETRY_FIRST, RETRY_MAX};
use crate::snapshots::members::snapshot_view_of;
use holdfast_backup::{Blocks, Error, Repository, Result, Root, drill};
use holdfast_cluster::runner::{self, Controller, Jobs, Next, Retry, Schedule};
use holdfast_local::clock::now_ms;
use holdfast_meta::{
    BackupChange, Catalogue, DrillChange, DrillSuccess, Snapshot, TargetName, Volume,
};
use holdfast_types::VolumeId;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How often the leader looks for requests.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of concurrent drills in the cluster. Each may hold a snapshot view and a
/// snapshot.
const RUNNING_MAX: usize = 8;
/// The attempts before an unreachable store or snapshot fails the drill.
const ATTEMPTS_MAX: usize = 5;

/// On the leader, starts the requested drills, oldest first.
pub struct Drills {
    backups: Backups,
    local: Jobs<VolumeId>,
}

impl Drills {
    pub fn new(backups: Backups) -> Self {
        Self { backups, local: Jobs::default() }
    }
}

impl Controller for Drills {
    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).on_leader(&self.backups.cluster.leadership)
    }

    fn leadership_changed(&mut self, _: bool) {
        self.local = Jobs::default();
    }

    async fn pass(&mut self) -> Next {
        self.local.collect();
        let due = startable(&self.backups.cluster.catalogue(), |id| self.local.contains(id));
        for (requested_ms, volume, target) in due {
            let drill = Drill { backups: self.backups.clone(), volume, target, requested_ms };
            self.local.start(volume, async move {
                let mut catalogues = drill.backups.cluster.meta.catalogue();
                let ended = async { _ = catalogues.wait_for(|it| !drill.is_requested(it)).await };
                let change = tokio::select! {
                    change = with_retries(|| drill.start()) => change,
                    () = ended => None,
                };
                drill.report(change).await;
            });
        }
        Next::Idle
    }
}

/// The drill requests to start now. `is_local` accepts the volumes whose drills the leader is already
/// running itself.
fn startable(
    catalogue: &Catalogue,
    is_local: impl Fn(&VolumeId) -> bool,
) -> Vec<(u64, VolumeId, TargetName)> {
    let (mut waiting, mut begun) = (Vec::new(), 0);
    for volume in catalogue.volumes_with_drills() {
        if is_local(&volume.id) || catalogue.drill_view(volume.id).is_some() {
            begun += 1;
        } else if !volume.is_unconfirmed() && !volume.snapshots_unchecked {
            let requests = volume.drills().filter_map(|(to, it)| Some((it.requested_ms?, to)));
            waiting.extend(requests.min().map(|(at_ms, to)| (at_ms, volume.id, to.clone())));
        }
    }
    // A request that is dated in the future must not wait for all later ones.
    let now_ms = now_ms();
    waiting.sort_by_key(|&(at_ms, volume, _)| (at_ms <= now_ms, at_ms, volume));
    waiting.truncate(RUNNING_MAX.saturating_sub(begun));
    waiting
}

/// Runs the comparisons of a snapshot view, until it is dropped.
pub(super) async fn follow(engine: &Engine, touched: watch::Receiver<()>) {
    runner::run(Comparisons { engine, touched }).await;
}

struct Comparisons<'a> {
    engine: &'a Engine,
    touched: watch::Receiver<()>,
}

impl Controller for Comparisons<'_> {
    fn schedule(&self) -> Schedule {
        Schedule::on_change(self.touched.clone())
    }

    async fn pass(&mut self) -> Next {
        let job_of = |view: &Volume| {
            let job = view.jobs.drill.as_ref()?;
            Some((view.view_origin()?.volume, job.target.clone(), job.requested_ms, job.backup))
        };
        let engine = self.engine;
        let Some(job) = engine.find(job_of) else { return Next::Idle };
        let (volume, target, requested_ms, backup) = job.clone();
        let drill = Drill { backups: engine.backups.clone(), volume, target, requested_ms };
        let is_over = |view: &Volume| (job_of(view).as_ref() != Some(&job)).then_some(());
        let change = tokio::select! {
            change = Box::pin(with_retries(|| drill.restore(backup, Some(engine)))) => change,
            () = engine.wait_for(&mut self.touched, is_over) => None,
        };
        drill.report(change).await;
        Next::After(RETRY_FIRST)
    }
}

/// Retries transient errors, and turns the last error into the drill's result.
async fn with_retries<F: Future<Output = Result<Option<DrillChange>>>>(
    attempt: impl Fn() -> F,
) -> Option<DrillChange> {
    let is_transient = |it: &Error| {
        matches!(it, Error::Unreachable(..) | Error::Unreadable(..) | Error::Volume(_))
    };
    let retry = Retry::backoff(RETRY_FIRST, RETRY_MAX).at_most(ATTEMPTS_MAX);
    let result = retry.run(is_transient, attempt).await;
    result.unwrap_or_else(|error| Some(DrillChange::End(Some(Err(error.to_string())))))
}

/// One drill request. Its steps return the change that is still to be proposed.
struct Drill {
    backups: Backups,
    volume: VolumeId,
    target: TargetName,
    requested_ms: u64,
}

impl Drill {
    fn is_requested(&self, catalogue: &Catalogue) -> bool {
        let state = catalogue.volume(self.volume).and_then(|it| it.drill(&self.target));
        state.is_some_and(|it| it.requested_ms == Some(self.requested_ms))
    }

    fn command(&self, change: DrillChange) -> BackupChange {
        let Self { volume, requested_ms, .. } = *self;
        BackupChange::Drill { volume, target: self.target.clone(), requested_ms, change }
    }

    /// Opens the repository with empty caches, so that everything is read from the store.
    async fn open(&self) -> Result<Repository> {
        let volume = self.backups.cluster.volume(self.volume).ok_or(Error::Superseded)?;
        let target = self.backups.targets.open_checked(&self.target).await?;
        Ok(target.repository(volume.repository(&self.target)))
    }

    async fn start(&self) -> Result<Option<DrillChange>> {
        let root = self.open().await?.root().await?;
        let catalogue = self.backups.cluster.catalogue();
        let (backup, snapshot) = self.plan(&catalogue, &root)?;
        if let Some((snapshot, volume)) = snapshot.zip(catalogue.volume(self.volume)) {
            return self.open_view(backup, snapshot, volume).await.map(|()| None);
        }
        // A newer backup may just have replaced the snapshot.
        let newest = self.open().await?.root().await?.newest_backup().map(|it| it.id);
        if newest.is_some_and(|it| it != backup) {
            return Ok(None);
        }
        self.restore(backup, None).await
    }

    /// The id of the backup to restore, and the snapshot to compare it with.
    fn plan<'a>(
        &self,
        catalogue: &'a Catalogue,
        root: &Root,
    ) -> Result<(u64, Option<&'a Snapshot>)> {
        let refusal = |why: &str| Error::NotRestorable(why.into());
        let backup = root.newest_backup().ok_or_else(|| {
            refusal("the target has no backup of the volume; run `holdfast backup create`")
        })?;
        let known =
            catalogue.volume(self.volume).and_then(|it| it.backups.targets.get(&self.target));
        if root.follows_lost_root() && known.and_then(|it| it.uploaded_ms) > Some(backup.taken_ms) {
            return Err(refusal(
                "the root that lists the newest backup is missing or damaged; run `holdfast backup \
                 verify`, and make a new backup",
            ));
        }
        let snapshot = catalogue.snapshot(backup.snapshot);
        Ok((backup.id, snapshot.filter(|it| it.is_listed() && it.volume == self.volume)))
    }

    /// Hands the drill to the engine of a new view. A snapshot that is deleted meanwhile is no failure.
    async fn open_view(&self, backup: u64, snapshot: &Snapshot, volume: &Volume) -> Result<()> {
        let cluster = &self.backups.cluster;
        let near = cluster.catalogue().engine_node(volume).unwrap_or(cluster.me.id);
        let begun = match snapshot_view_of(cluster, snapshot, volume, near).await {
            Ok(view) => {
                let compare = self.command(DrillChange::Compare(Box::new(view), backup));
                self.backups.propose(compare).await.map_err(Into::into)
            }
            Err(error) => Err(error),
        };
        let is_listed = cluster.catalogue().snapshot(snapshot.id).is_some_and(|it| it.is_listed());
        let failed = |cause| Error::Volume(format!("cannot read the backup's snapshot: {cause}"));
        if is_listed { begun.map_err(failed) } else { Ok(()) }
    }

    async fn restore(&self, id: u64, snapshot: Option<&Engine>) -> Result<Option<DrillChange>> {
        let _permit = self.backups.drills.acquire().await;
        let (began, repository) = (Instant::now(), self.open().await?);
        let root = repository.root().await?;
        // A backup may be deleted during its drill. The drill then restarts instead of failing.
        let Some(backup) = root.stored(id) else { return Ok(Some(DrillChange::Restart)) };
        let restored = drill(&repository, backup, snapshot.map(|it| it as &dyn Blocks)).await;
        if restored.is_err() && repository.root().await?.stored(id).is_none() {
            return Ok(Some(DrillChange::Restart));
        }
        Ok(Some(DrillChange::End(Some(Ok(DrillSuccess {
            backup: backup.name.clone(),
            ended_ms: now_ms(),
            duration_ms: began.elapsed().as_millis() as u64,
            data_bytes: restored?,
            compared: snapshot.is_some(),
        })))))
    }

    async fn report(&self, change: Option<DrillChange>) {
        let (cluster, target) = (&self.backups.cluster, &self.target);
        let Some((change, volume)) = change.zip(cluster.volume(self.volume)) else { return };
        // The event comes first, because the proposal stops the view's engine, and this task.
        if let DrillChange::End(Some(result)) = &change {
            let outcome = match result {
                Ok(it) => format!("restored {} in {} ms", it.backup, it.duration_ms),
                Err(error) => {
                    tracing::warn!(volume = %self.volume, %error, "a restore drill failed");
                    format!("failed: {error}")
                }
            };
            self.backups.note(&volume.name, format!("its restore drill from {target} {outcome}"));
        }
        let mut retry = Retry::backoff(RETRY_FIRST, RETRY_MAX);
        while self.is_requested(&cluster.catalogue())
            && self.backups.propose(self.command(change.clone())).await.is_err()
        {
            retry.again().await;
        }
    }
}
