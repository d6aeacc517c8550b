//! Volumes that nobody uses are read and compared, too: by the node of their first replica, without an engine.
//! One is begun only when a block has to be written anew, or a replica is behind the others.

use crate::cluster::Cluster;
use holdfast_meta::{Catalogue, Command, LifecyclePhase, Volume};
use holdfast_types::{BlockNo, NodeId, VolumeId};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Longest wait for an engine: fences, and leases of an earlier one.
const SERVED_MAX: Duration = Duration::from_secs(20);
/// Between two looks at it.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The node that reads and compares a volume's replicas: that of its engine, else that of its first replica.
pub(crate) fn scrubbing_node(catalogue: &Catalogue, volume: &Volume) -> Option<NodeId> {
    let first = || volume.set.members.iter().find(|copy| copy.ready).map(|copy| copy.node);
    catalogue.engine_node(volume).or_else(first)
}

/// Those that this node reads.
pub(super) fn volumes(catalogue: &Catalogue, me: NodeId) -> impl Iterator<Item = VolumeId> {
    let mine = move |volume: &&Volume| {
        volume.phase == LifecyclePhase::Active
            && catalogue.engine_node(volume).is_none()
            && catalogue.unconfirmed_volume(volume.id).is_none()
            && scrubbing_node(catalogue, volume) == Some(me)
    };
    catalogue.volumes_on(me).filter(mine).map(|volume| volume.id)
}

/// Has blocks written anew, by an engine without clients if there is none. Whether they will be.
pub(super) async fn repair_blocks(cluster: &Cluster, volume: VolumeId, bad: Vec<BlockNo>) -> bool {
    let began = Instant::now();
    loop {
        if matches!(cluster.shard.repair(volume, bad.clone()).await, Ok(true)) {
            return true;
        }
        let catalogue = cluster.catalogue();
        let Some(known) = catalogue.volume(volume) else { return false };
        match catalogue.engine_node(known) {
            // Whoever serves it will find them.
            Some(node) if node != cluster.me.id => return false,
            Some(_) => {}
            None => {
                // The repair controller ends that when nothing is missing.
                let (epoch, node) = (known.epoch, Some(cluster.me.id));
                let tend = Command::MaintenanceAttach { volume, epoch, node };
                if cluster.propose(tend).await.is_err() {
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
