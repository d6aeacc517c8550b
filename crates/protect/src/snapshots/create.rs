//! Creates a snapshot or a group: stores the intent, has the engines log it, and stores the LSNs.
//!
//! Any node can coordinate this, and can complete an intent that another node has stored, because
//! an engine answers a repeated call with its first result.

mod plan;

pub(super) use plan::is_void;

use super::{abandon::abandon, engine_nodes, propose};
use holdfast_cluster::{Cluster, RoomFacts, SnapshotCallError, runner::Retry};
use holdfast_engine::runtime::{PAUSE_MS_MAX, SnapshotAction, SnapshotError};
use holdfast_local::clock::now;
use holdfast_meta::{
    ProposeError, Rejected, Snapshot, SnapshotChange, SnapshotLabel, SnapshotPart,
    SnapshotRejection, Volume, VolumeName, placement::Need,
};
use holdfast_replica::{ClaimPurpose, REPLICAS_PER_DISK_MAX};
use holdfast_types::{Epoch, Lsn, SnapshotId, VolumeId};
use plan::{Intent, Request};
use std::{collections::BTreeSet, time::Duration};
use tokio::{task::JoinSet, time::Instant};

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

/// Refuses a group before it makes a claim. The trash would give way to its first volumes in vain, and a
/// release would end the claim that all snapshots of a volume share.
async fn require_room_for_group(cluster: &Cluster, volumes: &[Volume]) -> Result<(), CreateError> {
    let reserved = volumes.iter().filter(|it| it.has_reserved_space());
    let names = Vec::from_iter(reserved.map(|it| it.name.as_str()));
    let observe = || cluster.room_for_snapshots(volumes);
    if names.len() < 2 || RoomFacts::fit(observe, Need::Snapshots).await.is_ok() {
        return Ok(());
    }
    Err(CreateError::Reserved(format!(
        "the available disks cannot reserve space for the snapshots of all the volumes {}; add disks, \
         delete volumes or snapshots, or turn a reservation off",
        names.join(", ")
    )))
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
    let mut parts = Vec::new();
    let engines = Box::pin(engine_nodes(cluster, volumes)).await;
    for (volume, engine) in volumes.iter().zip(engines) {
        parts.push(SnapshotPart {
            id: SnapshotId::random().on(volume.id.first_stripe().place()),
            volume: volume.id,
            engine,
        });
    }
    let ids: Vec<_> = parts.iter().map(|part| part.id).collect();
    let (created_ms, group) = (now().as_millis() as u64, label.group.map(|_| SnapshotId::random()));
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
    let part = |Intent { snapshot, epoch, has_clients }| Part {
        cluster: cluster.clone(),
        snapshot,
        epoch,
        has_clients,
    };
    let parts = Vec::from_iter(intents.into_iter().map(part));
    let paused = parts.len() > 1;
    if paused && let Err(error) = pause(&parts).await {
        let resume =
            |part: &Part| part.call(SnapshotAction::Resume { id: part.snapshot.id }, PAUSE_MAX);
        parts.iter().map(resume).collect::<JoinSet<_>>().join_all().await;
        return Err(error);
    }
    let log = |part: &Part| {
        let (id, label) = (part.snapshot.id, part.snapshot.label.to_bytes());
        part.call(SnapshotAction::Create { id, label, paused }, COMMIT_MAX)
    };
    let mut logged = each(parts.iter().map(log)).await?;
    logged.extend(
        each(parts.iter().flat_map(Part::further_lsns).collect::<Vec<_>>().into_iter()).await?,
    );
    Ok(propose(cluster, SnapshotChange::Finish(logged)).await?)
}

/// Pauses the writes of all volumes. Clients are paused last, when every engine has answered.
async fn pause(parts: &[Part]) -> Result<(), CreateError> {
    let prepare = |part: &Part| {
        let action = match part.has_clients {
            // Resuming a nonexistent pause has no effect, and checks that the engine is running.
            true => SnapshotAction::Resume { id: SnapshotId::random() },
            false => SnapshotAction::Pause { id: part.snapshot.id, for_ms: PAUSE_MS_MAX },
        };
        part.call(action, COMMIT_MAX)
    };
    each(parts.iter().map(prepare)).await?;
    let for_ms = PAUSE_MAX.as_millis() as u64;
    let pause =
        |part: &Part| part.call(SnapshotAction::Pause { id: part.snapshot.id, for_ms }, PAUSE_MAX);
    each(parts.iter().filter(|part| part.has_clients).map(pause)).await.map(drop)
}

/// Runs calls concurrently, and stops at the first error.
async fn each<T: Send + 'static>(
    calls: impl Iterator<Item = impl Future<Output = Result<T, CreateError>> + Send + 'static>,
) -> Result<Vec<T>, CreateError> {
    let (mut running, mut results) = (calls.collect::<JoinSet<_>>(), Vec::new());
    while let Some(joined) = running.join_next().await {
        results.push(joined.map_err(|_| ProposeError::Unknown)??);
    }
    Ok(results)
}

/// One snapshot whose intent is stored.
#[derive(Clone)]
struct Part {
    cluster: Cluster,
    snapshot: Snapshot,
    epoch: Epoch,
    has_clients: bool,
}

impl Part {
    /// Asks the further stripes where they have logged the snapshot. An engine answers a repeated
    /// create with its first result, and refuses one that has no pause.
    fn further_lsns(
        &self,
    ) -> Vec<impl Future<Output = Result<(SnapshotId, Lsn), CreateError>> + use<>> {
        let ask = |id: SnapshotId| {
            let mut part = self.clone();
            part.snapshot.id = id;
            part.call(SnapshotAction::Create { id, label: Vec::new(), paused: true }, COMMIT_MAX)
        };
        self.snapshot.id.stripes().skip(1).map(ask).collect()
    }

    /// Calls the engine that the intent is bound to, and waits for it if it is still starting.
    fn call(
        &self,
        action: SnapshotAction,
        within: Duration,
    ) -> impl Future<Output = Result<(SnapshotId, Lsn), CreateError>> + use<> {
        let part = self.clone();
        async move {
            let mut catalogues = part.cluster.meta.catalogue();
            let void = async {
                let _ = catalogues
                    .wait_for(|it| is_void(it, part.snapshot.id.whole(), part.epoch))
                    .await;
            };
            let name = part.snapshot.volume_name.clone();
            tokio::select! {
                biased;
                result = part.call_until(action, Instant::now() + within) => match result {
                    Ok(lsn) => Ok((part.snapshot.id, lsn)),
                    Err(SnapshotCallError::Engine(SnapshotError::Ended)) => Err(CreateError::Interrupted(name)),
                    Err(cause) => Err(CreateError::Engine(name, cause)),
                },
                () = void => Err(CreateError::Interrupted(name)),
            }
        }
    }

    async fn call_until(
        &self,
        action: SnapshotAction,
        deadline: Instant,
    ) -> Result<Lsn, SnapshotCallError> {
        let (cluster, volume) = (&self.cluster, self.snapshot.volume);
        // The last attempt needs time for its answer.
        let limit = deadline.saturating_duration_since(Instant::now() + 2 * RETRY_MAX);
        let mut retry = Retry::backoff(RETRY_FIRST, RETRY_MAX).within(limit);
        loop {
            let catalogue = cluster.catalogue();
            let node = catalogue.volume(volume).and_then(|it| catalogue.engine_node(it));
            let left = deadline.saturating_duration_since(Instant::now());
            let result = match node {
                Some(node) => {
                    cluster
                        .snapshot_action(
                            node,
                            volume.first_stripe().on(self.snapshot.id.place()),
                            self.epoch,
                            action.clone(),
                            left,
                        )
                        .await
                }
                None => Err(SnapshotError::NoEngine.into()),
            };
            match result {
                Err(
                    SnapshotCallError::Query(_)
                    | SnapshotCallError::Engine(
                        SnapshotError::NoEngine
                        | SnapshotError::OtherEpoch(_)
                        | SnapshotError::Stopped,
                    ),
                ) if retry.again().await => {}
                result => return result.map(|point| point.lsn),
            }
        }
    }
}
