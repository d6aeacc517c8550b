//! Resizes a volume, and first moves its replicas off the disks on which it cannot grow (ADR 0128).

mod plan;

use crate::{
    creation::{both, check_size},
    moves::observe::serving_engine,
    overcommit, provisioning, settings,
    trash::room,
};
use holdfast_api::types::{ApiResult, ErrorBody, ErrorCode, Expect, Reason, ResizeVolume};
use holdfast_cluster::{
    Cluster, RoomFacts,
    api::{errors, preconditions},
    runner::Retry,
};
use holdfast_meta::{Command, MEMBERS_MAX, ProposeError, SettingsPatch, Volume, VolumeName};
use plan::{fit, is_moving};
use std::{pin::pin, time::Duration};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout, timeout_at},
};

/// How long a request waits for moves. With its other steps, it stays within a client's timeout.
const REQUEST_MAX: Duration = Duration::from_secs(30);
/// How long its node goes on waiting. That is enough to copy a large replica.
const MOVES_MAX: Duration = Duration::from_secs(24 * 3600);
/// The timeout for the engine to apply a resize.
const RESIZE_MAX: Duration = Duration::from_secs(30);
const REPEAT: &str = "nothing else has changed; repeat the request when they have moved";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A request that needs more room on the disks of a volume.
pub(crate) struct Growth {
    /// The volume as the request has found it.
    pub(crate) volume: Volume,
    pub(crate) expect: Expect,
    pub(crate) change: Change,
}

pub(crate) enum Change {
    Size(u64),
    /// A change of settings that reserves the volume's space.
    Settings(SettingsPatch),
}

/// Grows a volume. If it is attached, this waits for the engine to apply the new size.
pub async fn resize(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    resize: ResizeVolume,
) -> ApiResult<Option<String>> {
    check_size(resize.size_bytes).map_err(|refusal| refusal.answer(cluster))?;
    let volume = preconditions::volume(cluster, name, expect).await?;
    let change = Change::Size(resize.size_bytes);
    let growth = Growth { volume: volume.clone(), expect: expect.clone(), change };
    Box::pin(growth.run(cluster)).await?;
    let overcommit = overcommit::overcommit_warning(cluster, volume.id, resize.size_bytes);
    Ok(both(overcommit, Some(wait_resized(cluster, &volume, resize.size_bytes).await.to_owned())))
}

/// Waits for the engine to apply the new size. Returns a notice of when clients will see it.
async fn wait_resized(cluster: &Cluster, volume: &Volume, size_bytes: u64) -> &'static str {
    let Some(attached) = volume.attached else {
        return "the new size takes effect when the volume is attached";
    };
    let mut retry = Retry::every(POLL_INTERVAL).within(RESIZE_MAX);
    while retry.next().await {
        let engine = serving_engine(cluster, attached.node, volume.id.first_stripe()).await;
        if engine.is_some_and(|it| it.size_bytes >= size_bytes) {
            return "NBD clients see the new size when they connect again";
        }
    }
    "the new size takes effect when the volume's engine is serving again"
}

impl Growth {
    /// Makes the change. If some of the volume's disks lack the room and others have it, the replicas
    /// move first. Nothing moves unless all of them then fit.
    pub(crate) async fn run(self, cluster: &Cluster) -> ApiResult<()> {
        match (self.apply(cluster, &self.volume).await, &self.change) {
            (Err(refusal), &Change::Size(size_bytes)) if refusal.reason == Reason::NoPlace => {
                self.resize_after_moves(cluster.clone(), refusal, size_bytes).await
            }
            (Err(refusal), Change::Settings(_)) if refusal.reason == Reason::NoPlace => {
                self.reserve_after_moves(cluster, refusal).await
            }
            (decided, _) => decided,
        }
    }

    /// A change of settings ends with its request, because it could undo a later request to another node.
    async fn reserve_after_moves(self, cluster: &Cluster, refusal: ErrorBody) -> ApiResult<()> {
        // A task continues if the client disconnects, so that a failure releases its claims.
        let own = cluster.clone();
        let task = tokio::spawn(async move {
            self.move_and_apply(&own, refusal, REQUEST_MAX, std::future::pending()).await
        });
        task.await.unwrap_or_else(|_| Err(errors::refused(cluster, ProposeError::Unknown)))
    }

    /// A resize outlasts its request, because the planner may move the replicas of the smaller volume back.
    async fn resize_after_moves(
        self,
        cluster: Cluster,
        refusal: ErrorBody,
        size_bytes: u64,
    ) -> ApiResult<()> {
        let name = self.volume.name.clone();
        // A resize that cannot fit must not replace the pending one.
        let (_, after) = self.outcome(&cluster.catalogue())?;
        let facts = Box::pin(room::observe(&cluster, &[], after.settings.reserve)).await;
        fit(&facts, &after).ok_or_else(|| refusal.clone())?;
        let turn = plan::register(&mut cluster.growths.lock(), self.volume.id, size_bytes);
        let (mut own_turn, (mut answer, answered)) = (turn.clone(), oneshot::channel());
        tokio::spawn(async move {
            let dismissal = async {
                let _ = own_turn.changed().await;
                answer.closed().await;
            };
            let result = self.move_and_apply(&cluster, refusal, MOVES_MAX, dismissal).await;
            // Nobody waits for the answer any more, and no other resize has replaced this one.
            if let (Err(Err(error)), Ok(_)) = (answer.send(result), own_turn.has_changed()) {
                let name = &self.volume.name;
                cluster
                    .events
                    .record(format!("volume {name}: cannot be resized: {}", error.message));
            }
        });
        if let Ok(Ok(result)) = timeout(REQUEST_MAX, answered).await {
            return result;
        }
        let confirm =
            "the change takes effect when they have moved; repeat the request to confirm that";
        Err(moving(&name, if turn.has_changed().is_ok() { confirm } else { REPEAT }))
    }

    async fn apply(&self, cluster: &Cluster, volume: &Volume) -> ApiResult<()> {
        let expect = &self.expect;
        let resize = match &self.change {
            Change::Size(size_bytes) => {
                Command::Resize { volume: volume.id, size_bytes: *size_bytes }
            }
            Change::Settings(patch) => {
                return settings::apply(cluster, volume, expect, patch.clone()).await;
            }
        };
        match volume.settings.reserve {
            true => provisioning::claim_and_propose(cluster, volume, expect, resize).await,
            false => preconditions::propose(cluster, volume, expect, resize).await.map(drop),
        }
    }

    /// The `dismissal` never interrupts the change itself, which must release its claims if it fails.
    async fn move_and_apply(
        &self,
        cluster: &Cluster,
        mut refusal: ErrorBody,
        limit: Duration,
        dismissal: impl Future<Output = ()>,
    ) -> ApiResult<()> {
        let (deadline, mut dismissal) = (Instant::now() + limit, pin!(dismissal));
        // Each round moves one replica of each stripe, and a cancelled move may need another.
        let mut rounds = Retry::every(POLL_INTERVAL).at_most(2 * MEMBERS_MAX);
        let mut refused = self.volume.clone();
        while rounds.next().await {
            let (_, after) = self.outcome(&cluster.catalogue())?;
            let has_moved = tokio::select! {
                biased;
                () = &mut dismissal => break,
                has_moved = move_replicas(cluster, &after, deadline) => has_moved?,
            };
            // The planner may have moved a replica since the refusal.
            if !has_moved && plan::has_same_disks(&refused, &after) {
                break;
            }
            errors::catch_up(cluster).await?;
            (refused, _) = self.outcome(&cluster.catalogue())?;
            refusal = match self.apply(cluster, &refused).await {
                Err(refusal) if refusal.reason == Reason::NoPlace => refusal,
                decided => return decided,
            };
        }
        Err(refusal)
    }
}

fn moving(name: &VolumeName, remedy: &str) -> ErrorBody {
    let message = format!("replicas of volume {name} are moving to disks that have the room");
    ErrorBody::new(ErrorCode::Conflict, message, remedy).because(Reason::InProgress)
}

/// Starts one round of moves, and waits for its end. Returns `false` if no move would help.
async fn move_replicas(cluster: &Cluster, after: &Volume, until: Instant) -> ApiResult<bool> {
    let facts = Box::pin(room::observe(cluster, &[], after.settings.reserve)).await;
    let Some(commands) = plan::moves(&facts, after) else { return Ok(false) };
    for command in commands {
        match cluster.propose(command).await {
            // The set has changed, so the next round plans again.
            Ok(_) | Err(ProposeError::Rejected(_)) => {}
            Err(error) => return Err(errors::refused(cluster, error)),
        }
    }
    let mut catalogues = cluster.meta.catalogue();
    let moved = catalogues.wait_for(|now| !now.volume(after.id).is_some_and(is_moving));
    timeout_at(until, moved).await.map(|_| true).map_err(|_| moving(&after.name, REPEAT))
}

/// Whether a volume could become `after`, perhaps after moves or with the trash's space.
pub(crate) async fn could_reserve(cluster: &Cluster, after: &Volume) -> bool {
    let patience =
        |facts: &RoomFacts, most| if fit(facts, after).is_some() { Duration::ZERO } else { most };
    let facts = Box::pin(RoomFacts::settled(|| room::observe(cluster, &[], true), patience)).await;
    fit(&facts, after).is_some()
}
