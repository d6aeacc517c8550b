//! An engine goes to another node while its clients stay connected.
//!
//! First every request that it has got is answered; those that come meanwhile wait here. Then the
//! catalogue names the other node, whose engine finds nothing under way, and this one ends and gives
//! its leases back. From then on this node relays. Whatever fails before the catalogue has changed changes nothing:
//! the engine goes on, until the catalogue names another node after all.

use crate::{
    cluster::{Cluster, PROPOSE_MAX},
    frontends::{relay, shard_exports},
    security::{KeyUnavailable, volume_keys},
};
use holdfast_engine::runtime::ShardGone;
use holdfast_meta::{Command, ProposeError, SchedulingState, Volume};
use holdfast_types::{Epoch, NodeId, VolumeId};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{sleep, timeout};

/// Longest wait for the answers that are under way: a client's I/O stands still meanwhile.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Longest wait for the catalogue to name the other node, for the same reason.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(2);
/// Longest wait for an engine elsewhere to end: it has nothing under way.
const RELEASE_WAIT_MAX: Duration = Duration::from_millis(250);
/// Between two looks at that.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Longest wait for nodes to say whether they have keys, before this one stops.
const KEYS_MAX: Duration = Duration::from_secs(1);
/// Longest wait for engines to go before a node stops.
const EVACUATE_MAX: Duration = Duration::from_secs(3);

/// Why an engine stays on this node for now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandoverError {
    #[error("the node does not answer")]
    TargetDown,
    #[error(transparent)]
    Key(#[from] KeyUnavailable),
    #[error("its in-flight requests did not complete in time")]
    PauseTimedOut,
    #[error("the metadata group did not commit the change in time")]
    CommitTimedOut,
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Shard(#[from] ShardGone),
}

/// Has the engine with this epoch let go, in favour of one on `to`. Clients wait when this returns;
/// after an error the engine has gone on.
pub(crate) async fn hand_over(
    cluster: &Cluster,
    volume: VolumeId,
    epoch: Epoch,
    to: NodeId,
) -> Result<(), HandoverError> {
    let status = cluster.shard.status_of(Vec::new()).await?;
    if !status.peers.iter().any(|peer| peer.node == to && peer.alive) {
        return Err(HandoverError::TargetDown);
    }
    volume_keys::can_serve(cluster, to, volume).await?;
    // Nothing stands still for a metadata group that cannot agree.
    cluster.meta.read_barrier(PROPOSE_MAX).await?;
    let handed = match pause(cluster, volume).await {
        Ok(()) => propose(cluster, volume, epoch, to).await,
        Err(error) => Err(error),
    };
    if handed.is_err() {
        let go_on = cluster
            .shard
            .of_volume(volume)
            .run(move |_| async move { shard_exports::resume(volume) });
        go_on.await?;
    }
    handed
}

/// Has clients wait, once what they have asked is answered.
pub(crate) async fn pause(cluster: &Cluster, volume: VolumeId) -> Result<(), HandoverError> {
    let pause = cluster.shard.of_volume(volume).run(move |shard| async move {
        shard.lift_throttle(volume, PAUSE_MAX);
        let paused = timeout(PAUSE_MAX, shard_exports::pause(volume)).await;
        paused.map_err(|_| HandoverError::PauseTimedOut)
    });
    pause.await?
}

/// Returns when no other node has an engine of the volume that is about to let go. It gives its leases
/// back then; the next engine, if it fenced it before, would have to wait until they are over.
pub(crate) async fn wait_for_release(cluster: &Cluster, volume: VolumeId) {
    let relays: Vec<NodeId> = cluster.catalogue().relays(volume).collect();
    let gone = async {
        for node in relays {
            while has_engine(cluster, node, volume).await {
                sleep(POLL_INTERVAL).await;
            }
        }
    };
    // One that does not answer, or not in time, is fenced.
    let _ = timeout(RELEASE_WAIT_MAX, gone).await;
}

/// Before this node stops: engines go that clients on other nodes use through relays. Others stay, and
/// serve again after the next start.
pub(crate) async fn evacuate_engines(cluster: &Cluster) {
    let (me, catalogue) = (cluster.me.id, cluster.catalogue());
    let mine = |volume: &&Volume| volume.attached.is_some_and(|attached| attached.node == me);
    let relayed = |volume: &&Volume| catalogue.relays(volume.id).next().is_some();
    let leaving: Vec<&Volume> = catalogue.volumes_on(me).filter(mine).filter(relayed).collect();
    if leaving.is_empty() {
        return;
    }
    let Ok(status) = cluster.shard.status_of(Vec::new()).await else { return };
    let alive = |node: NodeId| status.peers.iter().any(|peer| peer.node == node && peer.alive);
    let stays =
        |node: NodeId| alive(node) && catalogue.scheduling_state(node) != SchedulingState::Draining;
    let homes = leaving.iter().flat_map(|volume| {
        let nodes = volume.set.all().map(|copy| copy.node).chain(catalogue.relays(volume.id));
        nodes.filter(|node| alive(*node)).map(|node| (volume.id, node))
    });
    let homes: BTreeSet<_> = homes.collect();
    // Without an answer in time, the hand-over finds out.
    let keyless =
        timeout(KEYS_MAX, volume_keys::nodes_without_key(cluster, homes)).await.unwrap_or_default();
    let mut sent = Vec::new();
    for volume in leaving {
        let has_key = |node| !keyless.contains(&(volume.id, node));
        // With the moves so far, so that the engines spread.
        let now = cluster.catalogue();
        let best = now.next_engine_node(volume, |node| stays(node) && has_key(node));
        let Some(to) =
            best.or_else(|| now.next_engine_node(volume, |node| alive(node) && has_key(node)))
        else {
            continue;
        };
        if let Err(error) = cluster.propose(Command::MoveEngine { volume: volume.id, to }).await {
            tracing::debug!(%error, "cannot request an engine move; the remaining engines stay until the node stops");
            break;
        }
        sent.push(volume.id);
    }
    let gone = async {
        for volume in sent {
            while is_leaving(cluster, volume).await {
                sleep(POLL_INTERVAL).await;
            }
        }
    };
    if timeout(EVACUATE_MAX, gone).await.is_err() {
        tracing::warn!("some engines have not moved to other nodes yet; their clients must wait");
    }
}

/// Whether a move still needs this node. That the catalogue names another is not the end: the engine here has yet to
/// give its leases back, which the next one would have to wait out, and clients here wait for their answers.
async fn is_leaving(cluster: &Cluster, volume: VolumeId) -> bool {
    let catalogue = cluster.catalogue();
    if catalogue.relays(volume).any(|node| node == cluster.me.id) {
        return relay::is_connected(cluster, volume).await != Some(true);
    }
    let attached = catalogue.volume(volume).and_then(|now| now.attached);
    match attached.is_some_and(|attached| attached.node == cluster.me.id) {
        true => catalogue.moves_to(volume).is_some(),
        false => has_engine(cluster, cluster.me.id, volume).await,
    }
}

async fn has_engine(cluster: &Cluster, node: NodeId, volume: VolumeId) -> bool {
    cluster.volume_report(node, volume).await.is_ok_and(|report| report.engine(volume).is_some())
}

async fn propose(
    cluster: &Cluster,
    volume: VolumeId,
    epoch: Epoch,
    to: NodeId,
) -> Result<(), HandoverError> {
    let asked =
        timeout(COMMIT_WAIT_MAX, cluster.propose(Command::HandOver { volume, epoch, to })).await;
    let reason = match asked {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) => error.into(),
        Err(_) => HandoverError::CommitTimedOut,
    };
    match cluster.volume(volume).and_then(|now| now.attached) {
        // It may still come through. Clients do not wait for that: this engine ends then as it does
        // whenever the catalogue names another node.
        Some(attached) if attached.node == cluster.me.id => Err(reason),
        // It came through all the same, or somebody else's did.
        _ => Ok(()),
    }
}
