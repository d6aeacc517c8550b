//! Scrubs detached stripes. The node of the first replica does this without an engine. An engine is
//! started only to repair a block or to catch up a lagging replica.

use super::Interruption;
use holdfast_cluster::{Cluster, runner::Retry};
use holdfast_meta::{Catalogue, Command, LifecyclePhase, StripeRef};
use holdfast_types::{BlockNo, NodeId, StripeId};
use std::time::Duration;

/// The timeout for an engine to fence the replicas and wait for earlier leases to expire.
const SERVED_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The node that scrubs a volume: its engine's node, or else the node of its first ready replica.
pub fn scrubbing_node(catalogue: &Catalogue, stripe: StripeRef<'_>) -> Option<NodeId> {
    let first = || stripe.set.members.iter().find(|copy| copy.ready).map(|copy| copy.node);
    catalogue.engine_node(stripe.volume).or_else(first)
}

/// The detached stripes that this node scrubs.
pub(super) fn stripes(catalogue: &Catalogue, me: NodeId) -> impl Iterator<Item = StripeId> {
    let mine = move |stripe: &StripeRef<'_>| {
        stripe.volume.phase == LifecyclePhase::Active
            && catalogue.engine_node(stripe.volume).is_none()
            && stripe.unconfirmed.is_none()
            && scrubbing_node(catalogue, *stripe) == Some(me)
    };
    catalogue.stripes_on(me).filter(mine).map(|stripe| stripe.id)
}

/// Requests a repair of `bad`, and starts a maintenance engine if necessary. Returns whether an
/// engine accepted the request.
pub(super) async fn repair_blocks(cluster: &Cluster, stripe: StripeId, bad: Vec<BlockNo>) -> bool {
    let mut poll = Retry::every(POLL_INTERVAL).within(SERVED_MAX);
    while poll.next().await {
        if matches!(cluster.shard.repair(stripe, bad.clone()).await, Ok(true)) {
            return true;
        }
        let Ok(attach) = plan_engine(&cluster.catalogue(), stripe, cluster.me.id) else { break };
        if let Some(attach) = attach
            && cluster.propose(attach).await.is_err()
        {
            break;
        }
    }
    false
}

/// The command that gives a stripe an engine on this node, unless one is starting already.
fn plan_engine(
    catalogue: &Catalogue,
    stripe: StripeId,
    me: NodeId,
) -> Result<Option<Command>, Interruption> {
    let volume = catalogue.volume(stripe.volume()).ok_or(Interruption::Deleted)?;
    let (id, epoch) = (volume.id, volume.epoch);
    match catalogue.engine_node(volume) {
        // The engine's node now scrubs the volume, and will find the bad blocks.
        Some(node) if node != me => Err(Interruption::Moved),
        Some(_) => Ok(None),
        // The repair controller ends the maintenance attach when no work remains.
        None => Ok(Some(Command::MaintenanceAttach { volume: id, epoch, node: Some(me) })),
    }
}
