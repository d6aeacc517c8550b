//! Resizes a volume, and first moves its replicas off the disks on which it cannot grow (ADR 0128).

use crate::{
    creation::{both, check_size},
    overcommit, provisioning,
    trash::room,
};
use holdfast_api::types::{ErrorBody, ErrorCode, Expect, Reason, ResizeVolume};
use holdfast_cluster::{
    Cluster, RoomFacts,
    api::{errors, preconditions},
    runner::Retry,
};
use holdfast_meta::{
    Command, MEMBERS_MAX, ProposeError, ReplicaMember, Volume,
    placement::{Fit, Need},
};
use holdfast_types::ReplicaId;
use std::time::Duration;

/// How long a request waits for moves. With its other steps, it stays within a client's timeout.
const REQUEST_MAX: Duration = Duration::from_secs(30);
/// How long its node goes on waiting. That is enough to copy a large replica.
const MOVES_MAX: Duration = Duration::from_secs(24 * 3600);
/// The timeout for the engine to apply a resize.
const RESIZE_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Grows a volume. If it is attached, this waits for the engine to apply the new size.
pub async fn resize(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    resize: ResizeVolume,
) -> Result<Option<String>, ErrorBody> {
    check_size(resize.size_bytes).map_err(|refusal| refusal.answer(cluster))?;
    let volume = preconditions::volume(cluster, name, expect).await?;
    let command = Command::Resize { volume: volume.id, size_bytes: resize.size_bytes };
    let (handle, held, expect) = (cluster.clone(), volume.clone(), expect.clone());
    let grow = move || {
        let (cluster, volume, expect, command) =
            (handle.clone(), held.clone(), expect.clone(), command.clone());
        async move {
            match volume.settings.reserve {
                true => provisioning::claim_and_propose(&cluster, &volume, &expect, command).await,
                false => {
                    preconditions::propose(&cluster, &volume, &expect, command).await.map(drop)
                }
            }
        }
    };
    let after = Volume { size_bytes: resize.size_bytes, ..volume.clone() };
    Box::pin(with_moves(cluster, after, grow)).await?;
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
        let report = cluster.volume_report(attached.node, volume.id).await;
        let engine =
            report.as_ref().ok().and_then(|report| report.engine(volume.id.first_stripe()));
        if engine.is_some_and(|e| e.serving && e.size_bytes >= size_bytes) {
            return "NBD clients see the new size when they connect again";
        }
    }
    "the new size takes effect when the volume's engine is serving again"
}

/// Runs `grow`, which gives a volume the size and the reservation of `after`. If some of its disks lack the
/// room and others have it, the replicas move first. Nothing moves unless all of them then fit.
///
/// The growth outlasts the request, because the planner may move the replicas of the smaller volume back.
pub(crate) async fn with_moves<F: Future<Output = Result<(), ErrorBody>> + Send + 'static>(
    cluster: &Cluster,
    after: Volume,
    grow: impl Fn() -> F + Send + Sync + 'static,
) -> Result<(), ErrorBody> {
    let refusal = match grow().await {
        Err(refusal) if refusal.reason == Reason::NoPlace => refusal,
        decided => return decided,
    };
    let message =
        format!("replicas of volume {} are moving to disks that have the room", after.name);
    let remedy = "the change takes effect when they have moved; repeat the request to confirm that";
    let pending = ErrorBody::new(ErrorCode::Conflict, message, remedy).because(Reason::InProgress);
    let task = tokio::spawn(move_and_grow(cluster.clone(), after, refusal, grow));
    tokio::time::timeout(REQUEST_MAX, task).await.ok().and_then(Result::ok).unwrap_or(Err(pending))
}

async fn move_and_grow<F: Future<Output = Result<(), ErrorBody>>>(
    cluster: Cluster,
    after: Volume,
    mut refusal: ErrorBody,
    grow: impl Fn() -> F,
) -> Result<(), ErrorBody> {
    let mut retry = Retry::every(POLL_INTERVAL).within(MOVES_MAX).pausing_first();
    // Each round moves one replica of each stripe, and a cancelled move may need another.
    for _ in 0..2 * MEMBERS_MAX {
        let facts = Box::pin(room::observe(&cluster, &[], after.settings.reserve)).await;
        let Some(commands) = plan(&facts, &after) else { break };
        for command in commands {
            match cluster.propose(command).await {
                // The set has changed, so the next round plans again.
                Ok(_) | Err(ProposeError::Rejected(_)) => {}
                Err(error) => return Err(errors::refused(&cluster, error)),
            }
        }
        while retry.next().await && cluster.volume(after.id).is_some_and(|it| is_moving(&it)) {}
        refusal = match grow().await {
            Err(refusal) if refusal.reason == Reason::NoPlace => refusal,
            decided => return decided,
        };
    }
    Err(refusal)
}

/// Whether a volume could become `after`, perhaps after moves or with the trash's space.
pub(crate) async fn could_reserve(cluster: &Cluster, after: &Volume) -> bool {
    let patience =
        |facts: &RoomFacts, most| if fit(facts, after).is_some() { Duration::ZERO } else { most };
    let facts = Box::pin(RoomFacts::settled(|| room::observe(cluster, &[], true), patience)).await;
    fit(&facts, after).is_some()
}

/// How the volume would become `after`. Both a claim and a move need a majority of each stripe's voters.
fn fit(facts: &RoomFacts, after: &Volume) -> Option<Fit> {
    let mut volume = facts.catalogue.volume(after.id)?.clone();
    volume.settings.rules.clone_from(&after.settings.rules);
    let has_majority = volume.stripes.iter().map(|it| &it.set.members).all(|voters| {
        2 * voters.iter().filter(|it| facts.observed.disks.contains_key(&it.disk)).count()
            > voters.len()
    });
    let (size_bytes, reserve) = (after.size_bytes, after.settings.reserve);
    facts
        .room()
        .fit(Need::Growth { volume: &volume, size_bytes, reserve })
        .ok()
        .filter(|_| has_majority)
}

fn is_moving(volume: &Volume) -> bool {
    volume.stripes.iter().any(|it| !it.replica_moves.is_empty())
}

/// The commands that start the first move of each stripe. There are none while earlier moves
/// last. It returns `None` if no move would help.
fn plan(facts: &RoomFacts, after: &Volume) -> Option<Vec<Command>> {
    let (catalogue, moves) = (&facts.catalogue, fit(facts, after)?.moves);
    let volume = catalogue.volume(after.id)?;
    if is_moving(volume) {
        return Some(Vec::new());
    }
    let commands = volume.stripes().filter_map(|record| {
        let &(stripe, from, to) = moves.iter().find(|it| it.0 == record.id)?;
        let (old, generation) =
            (record.set.members.iter().find(|it| it.disk == from)?, record.set.generation);
        let member = ReplicaMember { replica: ReplicaId::random(), disk: to, ready: false, ..*old };
        Some(match catalogue.part(to)?.drive.node == old.node {
            true => Command::MoveWithinNode { stripe, generation, member },
            false => Command::MoveReplica { stripe, generation, replica: old.replica, to },
        })
    });
    Some(Vec::from_iter(commands)).filter(|it| !it.is_empty())
}
