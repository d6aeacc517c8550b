//! Compares the wall clocks of the other nodes with this node's.

use futures_util::future::join_all;
use holdfast_api::types::NodeClock;
use holdfast_cluster::{
    Cluster, REPORT_MAX,
    peer::{PeerQuery, PeerResponse, QueryError},
};
use holdfast_local::clock::now_s;
use holdfast_meta::Node;

/// Queries all other nodes at once, and returns them by name.
pub async fn compare(cluster: &Cluster) -> Vec<NodeClock> {
    let catalogue = cluster.catalogue();
    let others = catalogue.nodes().filter(|node| node.id != cluster.me.id);
    let mut clocks = join_all(others.map(|node| read(cluster, node))).await;
    clocks.sort_by(|a, b| a.node.cmp(&b.node));
    clocks
}

async fn read(cluster: &Cluster, node: &Node) -> NodeClock {
    let (offset_s, error) = match cluster.query(node.id, PeerQuery::Clock, REPORT_MAX).await {
        Ok(PeerResponse::Clock(at_s)) => (at_s.checked_signed_diff(now_s()), None),
        Ok(_) => (None, Some(QueryError::Unexpected.to_string())),
        Err(error) => (None, Some(error.to_string())),
    };
    NodeClock { node: node.name.clone(), peer: node.peer.clone(), offset_s, error }
}
