//! Moves the replicas of a volume off the disks on which it cannot grow (ADR 0128).

use super::{errors, trash::room};
use crate::{
    cluster::{RoomFacts, runner::Retry},
    context::NodeContext,
};
use holdfast_api::types::{ErrorBody, ErrorCode, Reason};
use holdfast_meta::{Catalogue, Command, ProposeError, ReplicaMember, Volume, placement::Need};
use holdfast_types::{DiskId, ReplicaId, StripeId, VolumeId};
use std::time::Duration;

/// How long a request waits for moves. With its other steps, it stays within a client's timeout.
const MOVES_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs `grow`, which gives a volume `size_bytes` and perhaps a reservation. If some of its disks lack the
/// room and others have it, the replicas move first. Nothing moves unless all of them then fit.
pub(super) async fn with_moves<F: Future<Output = Result<(), ErrorBody>>>(
    context: &NodeContext,
    id: VolumeId,
    (size_bytes, reserve): (u64, bool),
    grow: impl Fn() -> F,
) -> Result<(), ErrorBody> {
    let cluster = &context.cluster;
    let mut retry = Retry::every(POLL_INTERVAL).within(MOVES_MAX).pausing_first();
    loop {
        let refusal = match grow().await {
            Err(refusal) if refusal.reason == Reason::NoPlace => refusal,
            decided => return decided,
        };
        let facts = Box::pin(room::observe(context, &[], reserve)).await;
        let Some(volume) = facts.catalogue.volume(id) else { return Err(refusal) };
        let fit = facts.room().fit(Need::Growth { volume, size_bytes, reserve });
        let Some(commands) = fit.ok().and_then(|it| plan(&facts.catalogue, volume, &it.moves))
        else {
            return Err(refusal);
        };
        for command in commands {
            match cluster.propose(command).await {
                // The set has changed, so the next round plans again.
                Ok(_) | Err(ProposeError::Rejected(_)) => {}
                Err(error) => return Err(errors::refused(cluster, error)),
            }
        }
        loop {
            if !retry.next().await {
                let message = format!(
                    "replicas of volume {} are moving to disks that have the room",
                    volume.name
                );
                let remedy = "repeat the request when `holdfast volume show` lists no learner";
                return Err(ErrorBody::new(ErrorCode::Conflict, message, remedy)
                    .because(Reason::InProgress));
            }
            if !cluster.volume(id).is_some_and(|it| is_moving(&it)) {
                break;
            }
        }
    }
}

/// Whether an existing volume could get a reservation, perhaps after moves or with the trash's space.
pub(super) async fn could_reserve(context: &NodeContext, id: VolumeId) -> bool {
    let Some(volume) = context.cluster.volume(id) else { return false };
    let need = Need::Growth { volume: &volume, size_bytes: volume.size_bytes, reserve: true };
    Box::pin(RoomFacts::fit(|| room::observe(context, &[], true), need)).await.is_ok()
}

fn is_moving(volume: &Volume) -> bool {
    volume.stripes.iter().any(|it| !it.replica_moves.is_empty())
}

/// The commands that start the first of the `moves` of each stripe. There are none while earlier moves
/// last. It returns `None` if no move would help.
fn plan(
    catalogue: &Catalogue,
    volume: &Volume,
    moves: &[(StripeId, DiskId, DiskId)],
) -> Option<Vec<Command>> {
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
