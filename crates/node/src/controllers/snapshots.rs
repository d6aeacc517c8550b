//! Carries out the catalogue's snapshot intents (ADR 0053).

pub(crate) mod abandon;
pub(crate) mod create;
pub(crate) mod intents;
pub(crate) mod leader;
mod leftovers;
pub(crate) mod local;
pub(crate) mod members;

use crate::cluster::Cluster;
use holdfast_meta::{Command, ProposeError, SnapshotChange, Volume};
use holdfast_types::NodeId;

pub(crate) async fn propose(cluster: &Cluster, change: SnapshotChange) -> Result<(), ProposeError> {
    cluster.propose(Command::Snapshot(change)).await.map(drop)
}

/// The node that runs the volume's engine, or else a good one for a maintenance engine: a node with
/// a voting replica that can start one, and this node if possible.
pub(crate) async fn engine_node(cluster: &Cluster, volume: &Volume) -> NodeId {
    let me = cluster.me.id;
    if let Some(node) = cluster.catalogue().engine_node(volume) {
        return node;
    }
    let mut nodes: Vec<_> = volume.voters().map(|member| member.node).collect();
    // Each volume keeps the order of its own voters, which spreads the engines over the nodes.
    nodes.sort_by_key(|node| *node != me);
    let (mut asked, mut running) = (std::collections::BTreeSet::new(), None);
    for node in nodes {
        if asked.insert(node) && (node == me || cluster.silent_ms(node).await.is_none()) {
            if Box::pin(cluster.can_start_engine(volume.id, node)).await {
                return node;
            }
            running.get_or_insert(node);
        }
    }
    // A running node that has failed the check may only be busy.
    running.unwrap_or(me)
}
