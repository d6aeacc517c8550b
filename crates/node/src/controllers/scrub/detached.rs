//! Scrubs detached volumes. The node of the first replica does this without an engine. An engine is
//! started only to repair a block or to catch up a lagging replica.

use crate::cluster::Cluster;
use holdfast_meta::{Catalogue, Command, LifecyclePhase, Volume};
use holdfast_types::{BlockNo, NodeId, VolumeId};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The timeout for an engine to fence the replicas and wait for earlier leases to expire.
const SERVED_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The node that scrubs a volume: its engine's node, or else the node of its first ready replica.
pub(crate) fn scrubbing_node(catalogue: &Catalogue, volume: &Volume) -> Option<NodeId> {
    let first = || volume.set.members.iter().find(|copy| copy.ready).map(|copy| copy.node);
    catalogue.engine_node(volume).or_else(first)
}

/// The detached volumes that this node scrubs.
pub(super) fn volumes(catalogue: &Catalogue, me: NodeId) -> impl Iterator<Item = VolumeId> {
    let mine = move |volume: &&Volume| {
        volume.phase == LifecyclePhase::Active
            && catalogue.engine_node(volume).is_none()
            && catalogue.unconfirmed_volume(volume.id).is_none()
            && scrubbing_node(catalogue, volume) == Some(me)
    };
    catalogue.volumes_on(me).filter(mine).map(|volume| volume.id)
}

/// Requests a repair of `bad`, and starts a maintenance engine if necessary. Returns whether an
/// engine accepted the request.
pub(super) async fn repair_blocks(cluster: &Cluster, volume: VolumeId, bad: Vec<BlockNo>) -> bool {
    let began = Instant::now();
    loop {
        if matches!(cluster.shard.repair(volume, bad.clone()).await, Ok(true)) {
            return true;
        }
        let catalogue = cluster.catalogue();
        let Some(known) = catalogue.volume(volume) else { return false };
        match catalogue.engine_node(known) {
            // The engine's node now scrubs the volume, and will find the bad blocks.
            Some(node) if node != cluster.me.id => return false,
            Some(_) => {}
            None => {
                // The repair controller ends the maintenance attach when no work remains.
                let (epoch, node) = (known.epoch, Some(cluster.me.id));
                let attach = Command::MaintenanceAttach { volume, epoch, node };
                if cluster.propose(attach).await.is_err() {
                    return false;
                }
            }
        }
        if began.elapsed() > SERVED_MAX {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
}
