//! Carries out the catalogue's snapshot intents (ADR 0053).

pub mod abandon;
pub mod api;
pub mod create;
pub mod intents;
pub mod leader;
pub mod leftovers;
pub mod local;
pub(crate) mod members;
mod plan;

use holdfast_cluster::Cluster;
use holdfast_meta::{Command, ProposeError, SnapshotChange, Volume};
use holdfast_types::NodeId;
use std::collections::BTreeSet;

pub(crate) async fn propose(cluster: &Cluster, change: SnapshotChange) -> Result<(), ProposeError> {
    cluster.propose(Command::Snapshot(change)).await.map(drop)
}

/// The node that runs the volume's engine, or else a good one for a maintenance engine: a node with
/// a voting replica that can start one, and this node if possible.
pub(crate) async fn engine_node(cluster: &Cluster, volume: &Volume) -> NodeId {
    Box::pin(engine_nodes(cluster, std::slice::from_ref(volume))).await[0]
}

/// The [`engine_node`] of each volume. Each candidate is asked only once.
async fn engine_nodes(cluster: &Cluster, volumes: &[Volume]) -> Vec<NodeId> {
    let (me, catalogue) = (cluster.me.id, cluster.catalogue());
    let idle = volumes.iter().filter(|it| catalogue.engine_node(it).is_none());
    let candidates: BTreeSet<_> = idle.flat_map(Volume::voters).map(|it| it.node).collect();
    let mut running = Vec::new();
    for node in candidates {
        if node == me || cluster.silent_ms(node).await.is_none() {
            running.push(node);
        }
    }
    let hosts = match running.is_empty() {
        true => None,
        false => Some(cluster.engine_hosts(running.clone()).await),
    };
    let choose = |volume: &Volume| {
        let fitness = |node| hosts.as_ref().map(|it| it.fitness(&catalogue, volume.id, node));
        plan::engine_node(&catalogue, volume, me, &running, fitness)
    };
    volumes.iter().map(choose).collect()
}
