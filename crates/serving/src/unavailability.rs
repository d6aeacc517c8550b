//! Explains why a volume is not being served, for refused clients and for status reports.

use crate::{ServingContext, relay};
use holdfast_cluster::{
    Cluster, name_of,
    peer::{
        Obstacle,
        ObstacleKind::{Engine, Quorum, Starting},
    },
};
use holdfast_engine::runtime::{MemberState, ShardStatus, StateName, VolumeStatus};
use holdfast_types::{NodeId, VolumeId};
use std::collections::BTreeSet;

/// Returns why a volume that is attached here cannot serve I/O, or `None` if it can.
pub(crate) async fn reason(context: &ServingContext, volume: VolumeId) -> Option<Obstacle> {
    let cluster = &context.cluster;
    if let Some(is_connected) = relay::is_connected(cluster, volume).await {
        let text = "is waiting for the node that runs its engine";
        return (!is_connected).then(|| Obstacle::new(Starting, text));
    }
    let status =
        cluster.shard.each_stripe(volume, |shard, id| async move { shard.volume_status(id) }).await;
    match status.map(Option::<Vec<_>>::from_iter) {
        Ok(Some(all)) => all.iter().find_map(|it| engine_reason(context, it)),
        Ok(None) => Some(match cluster.shard.status_of(Vec::new()).await {
            Ok(shard) => no_engine_reason(context, &shard, volume),
            Err(gone) => Obstacle::new(Engine, gone),
        }),
        Err(gone) => Some(Obstacle::new(Engine, gone)),
    }
}

/// Like `reason`, but based on the status of a running engine.
pub fn engine_reason(context: &ServingContext, status: &VolumeStatus) -> Option<Obstacle> {
    let ServingContext { cluster, failures, .. } = context;
    if status.state == StateName::Serving && status.has_lease && status.has_quorum {
        return None;
    }
    let voters = status.members.iter().filter(|copy| copy.voter);
    let absent =
        voters.clone().filter(|copy| matches!(copy.state, MemberState::Down | MemberState::Lost));
    let absent: Vec<NodeId> = absent.map(|copy| copy.node).collect();
    let is_doubted =
        || cluster.catalogue().stripe(status.volume).is_some_and(|it| !it.doubts.is_empty());
    if status.state == StateName::Fencing && !absent.is_empty() && is_doubted() {
        let text = format!("{}, and another was rolled back", waits_for(cluster, &absent));
        return Some(Obstacle::new(Quorum, text));
    }
    if is_majority_without(&absent, voters.count()) {
        let why = failures.failure_reason(status.volume.volume());
        return Some(why.unwrap_or_else(|| match status.state {
            StateName::Serving => {
                Obstacle::new(Quorum, "is waiting for its replicas' nodes to renew their leases")
            }
            StateName::Stopped | StateName::Draining => {
                Obstacle::new(Starting, "is waiting for its engine to restart")
            }
            _ => Obstacle::new(Starting, "is being recovered from its replicas' logs"),
        }));
    }
    Some(waits_for(cluster, &absent))
}

/// Explains why a volume has no engine, such as between a failed attempt and its retry.
pub fn no_engine_reason(
    context: &ServingContext,
    shard: &ShardStatus,
    volume: VolumeId,
) -> Obstacle {
    let ServingContext { cluster, failures, .. } = context;
    let other =
        || failures.failure_reason(volume).unwrap_or(Obstacle::new(Starting, "is being attached"));
    let Some(known) = cluster.volume(volume) else { return other() };
    let alive = shard.peers.iter().filter(|peer| peer.alive).map(|peer| peer.node);
    let alive: BTreeSet<NodeId> = alive.chain([cluster.me.id]).collect();
    let waits = known.stripes.iter().find_map(|stripe| {
        let voters = &stripe.set.members;
        let absent = voters.iter().map(|copy| copy.node).filter(|node| !alive.contains(node));
        let absent: Vec<NodeId> = absent.collect();
        (!is_majority_without(&absent, voters.len())).then(|| waits_for(cluster, &absent))
    });
    waits.unwrap_or_else(other)
}

fn is_majority_without(absent: &[NodeId], voters: usize) -> bool {
    voters - absent.len() > voters / 2
}

fn waits_for(cluster: &Cluster, absent: &[NodeId]) -> Obstacle {
    let mut names: Vec<String> = absent.iter().map(|node| name_of(cluster, *node)).collect();
    names.sort();
    let are = if names.len() == 1 { "is" } else { "are" };
    let names = names.join(", ");
    let text = format!("is waiting for a majority of its replicas: {names} {are} unavailable");
    Obstacle::new(Quorum, text)
}
