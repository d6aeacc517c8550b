//! Runs restore drills (ADR 0067).
//!
//! The leader chooses the backup and creates a view of its snapshot, and the view's node restores
//! and compares. If the snapshot no longer exists, the leader restores the backup itself.

use super::{Backups, Engine, RETRY_FIRST, RETRY_MAX};
use crate::{clock::now_ms, controllers::snapshots::members::snapshot_view_of};
use holdfast_backup::{Blocks, Error, Repository, Result, drill};
use holdfast_meta::{BackupChange, Catalogue, DrillChange, DrillSuccess, TargetName, Volume};
use holdfast_types::{Backoff, VolumeId};
use std::{collections::BTreeSet, time::Duration};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};

/// How often the leader looks for requests.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of concurrent drills in the cluster. Each may hold a snapshot view and a
/// snapshot.
const RUNNING_MAX: usize = 8;
/// The attempts before an unreachable store or snapshot fails the drill.
const ATTEMPTS_MAX: usize = 5;

/// On the leader, starts the requested drills, oldest first, until it is dropped.
pub(crate) async fn run(backups: Backups) {
    let (cluster, mut tasks, mut local) =
        (&backups.cluster, JoinSet::new(), BTreeSet::<VolumeId>::new());
    loop {
        sleep(CHECK_INTERVAL).await;
        if cluster.meta.status().leader != Some(cluster.me.id) {
            (tasks, local) = Default::default();
            continue;
        }
        while let Some(Ok(volume)) = tasks.try_join_next() {
            local.remove(&volume);
        }
        for (requested_ms, volume, target) in startable(&cluster.catalogue(), &local) {
            let drill = Drill { backups: backups.clone(), volume, target, requested_ms };
            local.insert(volume);
            tasks.spawn(async move {
                let mut catalogues = drill.backups.cluster.meta.catalogue();
                let ended = async { _ = catalogues.wait_for(|it| !drill.is_requested(it)).await };
                let change = tokio::select! {
                    change = with_retries(|| drill.start()) => change,
                    () = ended => None,
                };
                drill.report(change).await;
                volume
            });
        }
    }
}

/// The drill requests to start now. `local` lists the volumes whose drills the leader is already
/// running itself.
fn startable(
    catalogue: &Catalogue,
    local: &BTreeSet<VolumeId>,
) -> Vec<(u64, VolumeId, TargetName)> {
    let (mut waiting, mut begun) = (Vec::new(), 0);
    for volume in catalogue.volumes_with_drills() {
        if local.contains(&volume.id) || catalogue.drill_view(volume.id).is_some() {
            begun += 1;
        } else if !volume.is_unconfirmed() && !volume.snapshots_unchecked {
            let requests = volume
                .drills()
                .filter_map(|(target, it)| Some((it.requested_ms?, volume.id, target.clone())));
            waiting.extend(requests.min());
        }
    }
    // A request that is dated in the future must not wait for all later ones.
    let now_ms = now_ms();
    waiting
        .sort_by_key(|(requested_ms, volume, _)| (*requested_ms <= now_ms, *requested_ms, *volume));
    waiting.truncate(RUNNING_MAX.saturating_sub(begun));
    waiting
}

/// Runs the comparisons of a snapshot view, until it is dropped.
pub(super) async fn follow(engine: &Engine, mut touched: watch::Receiver<()>) {
    let job_of = |view: &Volume| {
        let job = view.jobs.drill.as_ref()?;
        Some((view.view_origin()?.volume, job.target.clone(), job.requested_ms, job.backup))
    };
    loop {
        let job = engine.wait_for(&mut touched, job_of).await;
        let (volume, target, requested_ms, backup) = job.clone();
        let drill = Drill { backups: engine.backups.clone(), volume, target, requested_ms };
        let is_over = |view: &Volume| (job_of(view).as_ref() != Some(&job)).then_some(());
        let change = tokio::select! {
            change = Box::pin(with_retries(|| drill.restore(backup, Some(engine)))) => change,
            () = engine.wait_for(&mut touched, is_over) => None,
        };
        drill.report(change).await;
        sleep(RETRY_FIRST).await;
    }
}

/// Retries transient errors, and turns the last error into the drill's result.
async fn with_retries<F: Future<Output = Result<Option<DrillChange>>>>(
    attempt: impl Fn() -> F,
) -> Option<DrillChange> {
    let (mut backoff, mut made) = (Backoff::new(RETRY_FIRST, RETRY_MAX), 1);
    loop {
        match attempt().await {
            Ok(change) => return change,
            Err(Error::Unreachable(..) | Error::Unreadable(..) | Error::Volume(_))
                if made < ATTEMPTS_MAX =>
            {
                made += 1
            }
            Err(error) => return Some(DrillChange::End(Some(Err(error.to_string())))),
        }
        sleep(backoff.next_delay()).await;
    }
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
        let target = self.backups.targets.open(&self.target).await?;
        target.check().await.map(|()| target.repository(volume.repository(&self.target)))
    }

    async fn start(&self) -> Result<Option<DrillChange>> {
        let cluster = &self.backups.cluster;
        let root = self.open().await?.root().await?;
        let backup = root.newest_backup().ok_or_else(|| {
            Error::NotRestorable(
                "the target has no backup of the volume; run `holdfast backup create`".into(),
            )
        })?;
        let catalogue = cluster.catalogue();
        let result =
            catalogue.volume(self.volume).and_then(|it| it.backups.targets.get(&self.target));
        if root.follows_lost_root() && result.and_then(|it| it.uploaded_ms) > Some(backup.taken_ms)
        {
            return Err(Error::NotRestorable("the root that lists the newest backup is missing or damaged; run `holdfast backup \
                 verify`, and make a new backup".into()));
        }
        let snapshot = catalogue
            .snapshot(backup.snapshot)
            .filter(|it| it.is_listed() && it.volume == self.volume);
        let Some((snapshot, volume)) = snapshot.zip(catalogue.volume(self.volume)) else {
            // A newer backup may just have replaced the snapshot.
            if self.open().await?.root().await?.newest_backup().is_some_and(|it| it.id != backup.id)
            {
                return Ok(None);
            }
            return self.restore(backup.id, None).await;
        };
        let near = catalogue.engine_node(volume).unwrap_or(cluster.me.id);
        let begun = match snapshot_view_of(cluster, snapshot, volume, near).await {
            Ok(view) => {
                let compare = self.command(DrillChange::Compare(Box::new(view), backup.id));
                self.backups.propose(compare).await.map_err(Into::into)
            }
            Err(error) => Err(error),
        };
        match begun {
            Err(cause)
                if cluster.catalogue().snapshot(snapshot.id).is_some_and(|it| it.is_listed()) =>
            {
                Err(Error::Volume(format!("cannot read the backup's snapshot: {cause}")))
            }
            _ => Ok(None),
        }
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
            cluster.events.record(format!(
                "volume {}: its restore drill from {target} {outcome}",
                volume.name
            ));
        }
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        while self.is_requested(&cluster.catalogue())
            && self.backups.propose(self.command(change.clone())).await.is_err()
        {
            sleep(backoff.next_delay()).await;
        }
    }
}
