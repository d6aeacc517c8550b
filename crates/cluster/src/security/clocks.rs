//! The date for new tokens and client certificates. Adding a grant deletes expired ones, so that date
//! must not come from one node's wall clock (ADR 0088).

use super::Security;
use holdfast_local::clock::now_s;
use holdfast_trust::Clocks;

/// Reads the clock of every node that answers. Nodes of earlier releases do not.
pub async fn read(security: &Security) -> Clocks {
    let cluster = &security.cluster;
    let others_s = cluster.read_clocks(cluster.node_ids()).await.into_values().collect();
    Clocks::new(now_s(), cluster.clock.read().settled_s, others_s)
}
