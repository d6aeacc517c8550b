//! Moves an engine to another node while its clients stay connected.
//!
//! The old engine first completes its in-flight requests, while new requests queue on this node.
//! The catalogue then names the new node, whose engine finds nothing in flight. The old engine
//! stops and releases its leases, and this node becomes a relay. If a step fails before the
//! catalogue changes, the old engine resumes, and serves until the catalogue does name another
//! node.

mod plan;

pub(crate) use plan::is_attached_to;

use crate::{ServingContext, relay, shard_exports};
use holdfast_cluster::{
    Cluster, PROPOSE_MAX,
    runner::Retry,
    security::{KeyUnavailable, volume_keys},
};
use holdfast_engine::runtime::ShardGone;
use holdfast_meta::{Catalogue, Command, ProposeError, Volume};
use holdfast_types::{Epoch, NodeId, VolumeId};
use plan::{Exits, departure};
use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// The timeout for in-flight requests to complete. Client I/O is paused during this wait.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long client I/O stays paused for a commit while the metadata group has no leader.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(2);
/// The timeout for the old engine to stop. It is short because that engine has nothing in flight.
const RELEASE_WAIT_MAX: Duration = Duration::from_millis(250);
/// The timeout for an old engine that still serves, as it does after a late commit. Its node
/// must apply the change, and then needs up to [`PAUSE_MAX`].
const SERVING_WAIT_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The timeout for asking other nodes during a shutdown whether they have the volumes' keys.
const KEYS_MAX: Duration = Duration::from_secs(1);
/// The timeout for moving engines away during a shutdown.
const EVACUATE_MAX: Duration = Duration::from_secs(3);

/// Why an engine stays on this node for now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandoverError {
    #[error("the node does not answer")]
    TargetDown,
    #[error("the node does not apply metadata changes; its metadata store may hang")]
    TargetLags,
    #[error("the node cannot reach a majority of the replicas")]
    TargetCutOff,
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

/// How an engine has left this node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    HandedOver,
    /// Another change, such as a failover, came first, and may have disconnected the clients.
    Overtaken,
}

/// Hands the engine of `epoch` over to `to`. On success, client I/O is still paused. On error, the
/// engine has resumed.
pub(crate) async fn hand_over(
    context: &ServingContext,
    volume: VolumeId,
    epoch: Epoch,
    to: NodeId,
) -> Result<Departure, HandoverError> {
    let ServingContext { cluster, exports, .. } = context;
    check_target(cluster, volume, to).await?;
    // New clients are admitted during the checks, which may take seconds.
    exports.withdraw(volume);
    let handed = match pause(cluster, volume).await {
        Ok(()) => propose(cluster, volume, epoch, to).await,
        Err(error) => Err(error),
    };
    if handed.is_err() {
        let resume = move |_| async move { shard_exports::resume(volume) };
        cluster.shard.each_with_clients(volume, resume).await?;
    }
    handed
}

/// Stops at the first obstacle, because each further question would wait for a node that is down.
async fn check_target(
    cluster: &Cluster,
    volume: VolumeId,
    to: NodeId,
) -> Result<(), HandoverError> {
    if !cluster.live_peers().await?.contains(&to) {
        return Err(HandoverError::TargetDown);
    }
    volume_keys::can_serve(cluster, to, volume).await?;
    if cluster.move_loses_quorum(volume, to).await {
        return Err(HandoverError::TargetCutOff);
    }
    // Check that the metadata group has a quorum before client I/O is paused.
    cluster.meta.read_barrier(PROPOSE_MAX).await?;
    if cluster.lagging_among(vec![to]).await.contains(&to) {
        return Err(HandoverError::TargetLags);
    }
    Ok(())
}

/// Whether the local catalogue shows the volume as attached to this node.
pub(crate) fn is_attached_here(cluster: &Cluster, volume: VolumeId) -> bool {
    is_attached_to(&cluster.catalogue(), volume, cluster.me.id)
}

/// Holds back new client requests, and waits for those in flight to complete.
pub(crate) async fn pause(cluster: &Cluster, volume: VolumeId) -> Result<(), HandoverError> {
    let pause = cluster.shard.each_with_clients(volume, move |shard| async move {
        volume.stripes().for_each(|stripe| shard.lift_throttle(stripe, PAUSE_MAX));
        let paused = timeout(PAUSE_MAX, shard_exports::pause(volume)).await;
        paused.map_err(|_| HandoverError::PauseTimedOut)
    });
    pause.await?.into_iter().collect()
}

/// Waits briefly for the old engine of a handover to stop and release its leases. If the new engine
/// fenced it first, the new engine would have to wait for those leases to expire.
pub(crate) async fn wait_for_release(cluster: &Cluster, volume: VolumeId) {
    let nodes = plan::former_hosts(&cluster.catalogue(), volume, cluster.me.id);
    let is_serving = AtomicBool::new(false);
    let gone = async {
        let mut poll = Retry::every(POLL_INTERVAL);
        for node in nodes {
            while let Some(serves) = engine_serves(cluster, node, volume).await {
                is_serving.store(serves, Ordering::Relaxed);
                poll.again().await;
            }
            is_serving.store(false, Ordering::Relaxed);
        }
    };
    // An engine that does not stop in time is fenced.
    await_release(Box::pin(gone), &is_serving).await;
}

/// Returns whether `gone` completed in time. An engine that reports that it serves gets more time,
/// because fencing it with requests in flight would disconnect its clients.
async fn await_release(
    mut gone: impl Future<Output = ()> + Unpin,
    is_serving: &AtomicBool,
) -> bool {
    let deadline = Instant::now() + SERVING_WAIT_MAX;
    while timeout(RELEASE_WAIT_MAX, &mut gone).await.is_err() {
        if !is_serving.load(Ordering::Relaxed) || Instant::now() >= deadline {
            return false;
        }
    }
    true
}

/// Before a shutdown, moves away the engines that other nodes use through relays. The remaining
/// volumes stay attached here, and are served again after the next start.
pub async fn evacuate_engines(cluster: &Cluster) {
    let (me, catalogue) = (cluster.me.id, cluster.catalogue());
    let leaving = plan::leaving(&catalogue, me);
    if leaving.is_empty() {
        return;
    }
    let Some(exits) = observe_exits(cluster, &catalogue, &leaving).await else { return };
    let mut sent = Vec::new();
    for volume in leaving {
        // The catalogue now includes the earlier moves, which spreads the engines across nodes.
        let Some(to) = exits.destination(&cluster.catalogue(), volume) else { continue };
        if let Err(error) = cluster.propose(Command::MoveEngine { volume: volume.id, to }).await {
            tracing::debug!(%error, "cannot request an engine move; the remaining engines stay until the node stops");
            break;
        }
        sent.push(volume.id);
    }
    let gone = async {
        let mut poll = Retry::every(POLL_INTERVAL);
        for volume in sent {
            while is_leaving(cluster, volume).await {
                poll.again().await;
            }
        }
    };
    if timeout(EVACUATE_MAX, gone).await.is_err() {
        tracing::warn!("some engines have not moved to other nodes yet; their clients must wait");
    }
}

async fn observe_exits(
    cluster: &Cluster,
    catalogue: &Catalogue,
    leaving: &[&Volume],
) -> Option<Exits> {
    let peers = cluster.live_peers().await.ok()?;
    let (lagging, hosts) =
        tokio::join!(cluster.lagging_among(peers.clone()), cluster.engine_hosts(peers.clone()));
    let unfit = peers.iter().copied().filter(|it| hosts.unfit(*it).is_some()).collect();
    let current = peers.iter().copied().filter(|it| !lagging.contains(it)).collect();
    let mut exits =
        Exits { peers, current, unfit, paths: hosts.broken_paths(), keyless: BTreeSet::new() };
    let keyless = volume_keys::nodes_without_key(cluster, exits.candidates(catalogue, leaving));
    // If this times out, the handover itself still checks the key.
    exits.keyless.extend(timeout(KEYS_MAX, keyless).await.unwrap_or_default());
    Some(exits)
}

/// Whether a move still needs this node. After the catalogue names the new node, the local engine
/// must still release its leases, so that its successor need not wait for them to expire, and local
/// clients still need their replies.
async fn is_leaving(cluster: &Cluster, volume: VolumeId) -> bool {
    let catalogue = cluster.catalogue();
    if catalogue.relays(volume).any(|node| node == cluster.me.id) {
        return relay::is_connected(cluster, volume).await != Some(true);
    }
    match is_attached_to(&catalogue, volume, cluster.me.id) {
        true => catalogue.moves_to(volume).is_some(),
        false => engine_serves(cluster, cluster.me.id, volume).await.is_some(),
    }
}

/// Whether an engine of the volume serves on `node`, or `None` if the node reports no engine.
async fn engine_serves(cluster: &Cluster, node: NodeId, volume: VolumeId) -> Option<bool> {
    let report = cluster.volume_report(node, volume).await.ok()?;
    volume.stripes().filter_map(|it| report.engine(it)).map(|engine| engine.serving).max()
}

async fn propose(
    cluster: &Cluster,
    volume: VolumeId,
    epoch: Epoch,
    to: NodeId,
) -> Result<Departure, HandoverError> {
    let is_here = || is_attached_here(cluster, volume);
    let was_here = is_here();
    let is_pending = || is_here() && cluster.meta.status().leader.is_some();
    let proposal = Box::pin(cluster.propose(Command::HandOver { volume, epoch, to }));
    let error = await_commit(proposal, is_pending).await.err();
    departure(was_here, error, is_here())
}

/// Waits for `proposal`, which has its own deadline, for as long as it is likely to commit. An engine
/// that resumed before the commit would be fenced with requests in flight, and lose its clients.
async fn await_commit<T>(
    mut proposal: impl Future<Output = Result<T, ProposeError>> + Unpin,
    is_pending: impl Fn() -> bool,
) -> Result<T, HandoverError> {
    loop {
        if let Ok(answer) = timeout(COMMIT_WAIT_MAX, &mut proposal).await {
            return answer.map_err(HandoverError::from);
        }
        if !is_pending() {
            return Err(HandoverError::CommitTimedOut);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    #[tokio::test]
    async fn a_late_commit_is_awaited_only_while_it_is_likely() {
        let late = Box::pin(async {
            sleep(COMMIT_WAIT_MAX * 3 / 2).await;
            Ok::<(), ProposeError>(())
        });
        let never = std::future::pending::<Result<(), ProposeError>>();
        let (late, never) =
            tokio::join!(await_commit(late, || true), await_commit(never, || false));
        late.unwrap();
        assert!(matches!(never, Err(HandoverError::CommitTimedOut)));
    }

    #[tokio::test]
    async fn only_an_old_engine_that_still_serves_gets_more_time() {
        let (serving, silent) = (AtomicBool::new(true), AtomicBool::new(false));
        let released = tokio::join!(
            await_release(Box::pin(sleep(PAUSE_MAX)), &serving),
            await_release(Box::pin(sleep(SERVING_WAIT_MAX)), &silent),
            await_release(std::future::pending::<()>(), &serving)
        );
        assert_eq!(released, (true, false, false));
    }
}
