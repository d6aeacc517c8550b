//! Creates a snapshot or a group: stores the intent, has the engines log it, and stores the LSNs.
//!
//! Any node can coordinate this, and can complete an intent that another node has stored, because
//! an engine answers a repeated call with its first result.

mod plan;

pub(super) use plan::is_void;

use super::{abandon::abandon, engine_nodes, propose};
use futures_util::{
    TryStreamExt as _,
    future::join_all,
    stream::{FuturesUnordered, TryCollect},
};
use holdfast_cluster::{Cluster, RoomFacts, SnapshotCallError, runner::Retry};
use holdfast_engine::runtime::{PAUSE_MS_MAX, SnapshotAction, SnapshotError};
use holdfast_local::clock::now_ms;
use holdfast_meta::{
    ProposeError, Rejected, SnapshotChange, SnapshotLabel, SnapshotPart, SnapshotRejection, Volume,
    VolumeName, placement::Need,
};
use holdfast_replica::{ClaimPurpose, REPLICAS_PER_DISK_MAX};
use holdfast_types::{Lsn, SnapshotId, VolumeId};
use plan::{Intent, Request};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

/// An attempt ends when an engine is replaced, which an attach or a failover does once or twice.
const ATTEMPTS_MAX: usize = 3;
/// The wait for an engine to commit a record. It may have to start and wait for an old lease first.
const COMMIT_MAX: Duration = Duration::from_secs(15);
/// The longest that a group holds back clients' writes in one attempt.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The first and the longest pause between calls to an engine that is not running yet.
const RETRY_FIRST: Duration = Duration::from_millis(2);
const RETRY_MAX: Duration = Duration::from_millis(100);

/// Why no snapshot or clone was created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CreateError {
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("too few disks of volume {0} have enough free space")]
    NoSpace(VolumeName),
    #[error("cannot take the snapshot: {0}")]
    Reserved(String),
    #[error("a majority of the replicas of volume {0} is not available: {1}")]
    NoQuorum(VolumeName, SnapshotCallError),
    #[error("fewer than the minimum of {1} replicas of volume {0} are available")]
    BelowMinimum(VolumeName, u8),
    #[error("the engine of volume {0} cannot take the snapshot: it {1}")]
    NotServing(VolumeName, String),
    #[error("the engine of volume {0} did not take the snapshot: {1}")]
    Engine(VolumeName, SnapshotCallError),
    #[error("the snapshot of volume {0} was interrupted by an engine restart or a timeout")]
    Interrupted(VolumeName),
    #[error("the disks of volume {0} have reached the limit of {REPLICAS_PER_DISK_MAX} replicas")]
    TooManyReplicas(VolumeName),
    #[error("no available replica of volume {0} has the snapshot")]
    NoHolder(VolumeName),
}

impl From<Rejected> for CreateError {
    fn from(rejected: Rejected) -> Self {
        Self::Propose(rejected.into())
    }
}

/// Snapshots `volumes` at one instant, and returns the ids. Existing snapshots of the same name are
/// returned instead. The time in `label` is ignored, and so is the value of its group id.
///
/// The caller has passed a read barrier.
pub(crate) async fn create(
    cluster: &Cluster,
    volumes: &[VolumeId],
    label: &SnapshotLabel,
) -> Result<Vec<SnapshotId>, CreateError> {
    let mut attempts = 1;
    loop {
        match attempt(cluster, volumes, label).await {
            // A concurrent request may have stored the same intent.
            Err(
                CreateError::Interrupted(_)
                | CreateError::Propose(ProposeError::Rejected(Rejected::Snapshot(
                    SnapshotRejection::NameTaken(_) | SnapshotRejection::NoSnapshot(_),
                ))),
            ) if attempts < ATTEMPTS_MAX => attempts += 1,
            result => return result,
        }
    }
}

async fn attempt(
    cluster: &Cluster,
    ids: &[VolumeId],
    label: &SnapshotLabel,
) -> Result<Vec<SnapshotId>, CreateError> {
    let catalogue = cluster.catalogue();
    let (volumes, snapshots) = match plan::request(&catalogue, ids, label)? {
        Request::Done(snapshots) => return Ok(snapshots),
        Request::Take { volumes, begun } => (volumes, begun),
    };
    if catalogue.trash().next().is_some() {
        await_nodes(cluster, ids).await?;
    }
    Box::pin(require_room_for_group(cluster, &volumes)).await?;
    let mut claims = Vec::new();
    let result = async {
        for volume in &volumes {
            let claimed = cluster.claim(volume, ClaimPurpose::Snapshot).await;
            claims.push(claimed.map_err(CreateError::Reserved)?);
        }
        take(cluster, &volumes, label, snapshots).await
    };
    let result = result.await;
    if result.is_err() {
        for claim in claims {
            claim.release(cluster).await;
        }
    }
    result
}

async fn require_room_for_group(cluster: &Cluster, volumes: &[Volume]) -> Result<(), CreateError> {
    let Some(refusal) = plan::group_refusal(volumes) else { return Ok(()) };
    let fit =
        RoomFacts::fit(cluster, || cluster.room_for_snapshots(volumes), Need::Snapshots).await;
    fit.map(drop).map_err(|_| refusal)
}

/// Waits for the nodes that a snapshot needs. The trash may give way to a snapshot before its engine is
/// called, which a failure cannot undo.
async fn await_nodes(cluster: &Cluster, ids: &[VolumeId]) -> Result<(), CreateError> {
    let mut poll = Retry::every(RETRY_MAX).within(COMMIT_MAX);
    for id in ids {
        while let Err(error) = check_nodes(cluster, *id).await {
            if !poll.again().await {
                return Err(error);
            }
        }
    }
    Ok(())
}

async fn check_nodes(cluster: &Cluster, id: VolumeId) -> Result<(), CreateError> {
    let catalogue = cluster.catalogue();
    let Some(volume) = catalogue.volume(id) else { return Ok(()) };
    if let Some(attached) = volume.attached {
        let report = cluster.volume_report(attached.node, id).await;
        let report =
            report.map_err(|cause| CreateError::Engine(volume.name.clone(), cause.into()))?;
        return plan::check_engine(&catalogue, volume, &report);
    }
    let mut silent = BTreeSet::new();
    for node in BTreeSet::from_iter(volume.copies().map(|it| it.node)) {
        if node != cluster.me.id && cluster.silent_ms(node).await.is_some() {
            silent.insert(node);
        }
    }
    plan::check_minimum(&catalogue, volume, &silent)
}

/// Completes the intents in `snapshots`, or new ones if there are none.
async fn take(
    cluster: &Cluster,
    volumes: &[Volume],
    label: &SnapshotLabel,
    mut snapshots: Vec<SnapshotId>,
) -> Result<Vec<SnapshotId>, CreateError> {
    check_space(cluster, volumes).await?;
    if snapshots.is_empty() {
        snapshots = begin(cluster, volumes, label).await?;
    }
    let result = complete(cluster, &snapshots).await;
    if result.is_err() {
        abandon(cluster, snapshots.clone()).await;
    }
    result.map(|()| snapshots)
}

/// Fails unless a quorum of each volume can store a snapshot record. A rejected record would block the log.
pub(crate) async fn check_space(cluster: &Cluster, volumes: &[Volume]) -> Result<(), CreateError> {
    cluster.await_space_for_snapshots(volumes).await.map_err(|(name, cause)| match cause {
        None => CreateError::NoSpace(name),
        Some(cause) => CreateError::NoQuorum(name, cause),
    })
}

async fn begin(
    cluster: &Cluster,
    volumes: &[Volume],
    label: &SnapshotLabel,
) -> Result<Vec<SnapshotId>, ProposeError> {
    let engines = Box::pin(engine_nodes(cluster, volumes)).await;
    let part = |(volume, engine): (&Volume, _)| {
        let id = SnapshotId::random().on(volume.id.first_stripe().place());
        SnapshotPart { id, volume: volume.id, engine }
    };
    let parts = Vec::from_iter(volumes.iter().zip(engines).map(part));
    let ids: Vec<_> = parts.iter().map(|part| part.id).collect();
    let (created_ms, group) = (now_ms(), label.group.map(|_| SnapshotId::random()));
    let label = SnapshotLabel { created_ms, group, ..label.clone() };
    let begun = propose(cluster, SnapshotChange::Begin { label, parts }).await;
    if matches!(begun, Err(ProposeError::Unknown)) {
        cluster.unsettled_snapshots.add(ids.clone());
    }
    begun.map(|()| ids)
}

/// Has the engines log stored intents, and stores the LSNs.
async fn complete(cluster: &Cluster, ids: &[SnapshotId]) -> Result<(), CreateError> {
    let Some(intents) = plan::intents(&cluster.catalogue(), ids)? else { return Ok(()) };
    let paused = intents.len() > 1;
    if paused && let Err(error) = pause(cluster, &intents).await {
        let resume = |id| SnapshotAction::Resume { id };
        join_all(intents.iter().map(|it| it.call(cluster, resume(it.id), PAUSE_MAX))).await;
        return Err(error);
    }
    let mut logged = log(cluster, &intents, paused).await?;
    // An engine answers a repeated create with its first result, and refuses one that has no pause.
    let further = Vec::from_iter(intents.iter().flat_map(Intent::further_stripes));
    logged.extend(log(cluster, &further, true).await?);
    Ok(propose(cluster, SnapshotChange::Finish(logged)).await?)
}

/// Returns where the engines have logged the snapshots.
async fn log(
    cluster: &Cluster,
    intents: &[Intent],
    paused: bool,
) -> Result<Vec<(SnapshotId, Lsn)>, CreateError> {
    let create =
        |it: &Intent| SnapshotAction::Create { id: it.id, label: it.label.clone(), paused };
    each(intents.iter().map(|it| it.call(cluster, create(it), COMMIT_MAX))).await
}

/// Pauses the writes of all volumes. Clients are paused last, when every engine has answered.
async fn pause(cluster: &Cluster, intents: &[Intent]) -> Result<(), CreateError> {
    let prepare = |it: &Intent| match it.has_clients {
        // Resuming a nonexistent pause has no effect, and checks that the engine is running.
        true => SnapshotAction::Resume { id: SnapshotId::random() },
        false => SnapshotAction::Pause { id: it.id, for_ms: PAUSE_MS_MAX },
    };
    each(intents.iter().map(|it| it.call(cluster, prepare(it), COMMIT_MAX))).await?;
    let pause = |id| SnapshotAction::Pause { id, for_ms: PAUSE_MAX.as_millis() as u64 };
    let in_use = intents.iter().filter(|it| it.has_clients);
    each(in_use.map(|it| it.call(cluster, pause(it.id), PAUSE_MAX))).await.map(drop)
}

/// Runs calls concurrently, and stops at the first error.
fn each<T, F: Future<Output = Result<T, CreateError>>>(
    calls: impl Iterator<Item = F>,
) -> TryCollect<FuturesUnordered<F>, Vec<T>> {
    FuturesUnordered::from_iter(calls).try_collect()
}

impl Intent {
    /// Calls the engine that the intent is bound to, and waits for it if it is still starting.
    async fn call(
        &self,
        cluster: &Cluster,
        action: SnapshotAction,
        within: Duration,
    ) -> Result<(SnapshotId, Lsn), CreateError> {
        let (mut catalogues, name) = (cluster.meta.catalogue(), self.volume_name.clone());
        tokio::select! {
            biased;
            result = self.call_until(cluster, action, Instant::now() + within) => match result {
                Ok(lsn) => Ok((self.id, lsn)),
                Err(SnapshotCallError::Engine(SnapshotError::Ended)) => Err(CreateError::Interrupted(name)),
                Err(cause) => Err(CreateError::Engine(name, cause)),
            },
            _ = catalogues.wait_for(|it| is_void(it, self.id.whole(), self.epoch(it))) => Err(CreateError::Interrupted(name)),
        }
    }

    async fn call_until(
        &self,
        cluster: &Cluster,
        action: SnapshotAction,
        deadline: Instant,
    ) -> Result<Lsn, SnapshotCallError> {
        use SnapshotCallError::{Engine, Query};
        use SnapshotError::{NoEngine, OtherEpoch, Stopped};
        let stripe = self.volume.first_stripe().on(self.id.place());
        // The last attempt needs time for its answer.
        let limit = deadline.saturating_duration_since(Instant::now() + 2 * RETRY_MAX);
        let mut retry = Retry::backoff(RETRY_FIRST, RETRY_MAX).within(limit);
        loop {
            let catalogue = cluster.catalogue();
            let node = catalogue.volume(self.volume).and_then(|it| catalogue.engine_node(it));
            let left = deadline.saturating_duration_since(Instant::now());
            let result = match node {
                Some(node) => {
                    let epoch = self.epoch(&catalogue);
                    cluster.snapshot_action(node, stripe, epoch, action.clone(), left).await
                }
                None => Err(NoEngine.into()),
            };
            match result {
                Err(Query(_) | Engine(NoEngine | OtherEpoch(_) | Stopped))
                    if retry.again().await => {}
                result => return result.map(|point| point.lsn),
            }
        }
    }
}
