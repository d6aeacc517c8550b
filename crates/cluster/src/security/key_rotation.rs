//! This node's part in rotating the cluster's keys ([`holdfast_trust::TrustStore`]), and in
//! revoking the keys of removed nodes.

use super::{Security, SecurityError, enrol, follow};
use crate::member::{Cluster, name_of, runner::Retry};
use holdfast_meta::{Command, SecurityChange};
use holdfast_trust::{KeyStore, RotationStep, TrustStoreChange};
use holdfast_types::NodeId;
use std::time::Duration;

/// The pause between reconnecting to one node and to the next. Streams and leases recover within
/// this time, so each volume keeps its quorum.
const RECONNECT_PAUSE: Duration = Duration::from_millis(750);

async fn propose(security: &Security, change: TrustStoreChange) -> Result<(), SecurityError> {
    security.cluster.propose(Command::Security(SecurityChange::TrustStore(change))).await?;
    Ok(())
}

/// Starts a key rotation unless one is in progress, and waits until this node uses a generation
/// later than `from`.
pub async fn renew(security: &Security, from: u64) -> Result<(), SecurityError> {
    let begin = |key_store: &mut KeyStore| {
        let is_due = key_store.trust_store().generation() == from
            && key_store.trust_store().next_authority().is_none();
        is_due.then(|| key_store.renew(security.cluster.me.id)).transpose()
    };
    if let Some(change) = security.change(begin).await? {
        propose(security, change).await?;
    }
    let mut catalogues = security.cluster.meta.catalogue();
    let renewed = catalogues.wait_for(|catalogue| catalogue.trust_store().generation() > from);
    renewed.await.map(drop).map_err(|_| SecurityError::ShuttingDown)?;
    follow(security).await
}

/// Removes a node's key from the trust store.
pub async fn revoke_node_key(security: &Security, node: NodeId) -> Result<(), SecurityError> {
    propose(security, TrustStoreChange::RemoveNode(node)).await
}

/// The removed nodes that still have a key. A compute node leaves them to the storage nodes, which are
/// far fewer.
fn keys_to_revoke(cluster: &Cluster) -> Vec<NodeId> {
    let (catalogue, group) = (cluster.catalogue(), cluster.meta.status());
    // A node keeps its key until it has left the group, which may need its vote to remove it.
    let has_left = |node: &NodeId| !group.changing && !group.addresses.contains_key(node);
    let nodes = catalogue.trust_store().nodes().into_iter().filter(|_| !cluster.meta.is_compute());
    nodes.filter(|node| catalogue.was_removed(*node) && has_left(node)).collect()
}

/// Revokes the keys of removed nodes, and performs this node's next rotation step if one is due.
pub(super) async fn advance_rotation(security: &Security) -> Result<(), SecurityError> {
    let me = security.cluster.me.id;
    for node in keys_to_revoke(&security.cluster) {
        revoke_node_key(security, node).await?;
    }
    follow(security).await?;
    let key_store = security.gate.key_store();
    let trust_store = key_store.trust_store();
    let (Some(step), Some(authority)) = (trust_store.due(me), trust_store.next_authority()) else {
        return Ok(());
    };
    match step {
        RotationStep::Ready if key_store.key_of(authority).is_none() => {
            enrol::fetch_authority(security, trust_store.holders()).await?;
            security.gate.key_store().key_of(authority).ok_or(SecurityError::NoAuthorityKey)?;
        }
        RotationStep::Moved => {
            let mut pace = Retry::every(RECONNECT_PAUSE).pausing_first();
            for peer in trust_store.nodes() {
                if security.gate.close_old_key_connections(me, peer) {
                    pace.next().await;
                }
            }
        }
        _ => {}
    }
    // Before the step is announced, persist the key and a trust store at least as new as the one
    // that made the step due.
    let key = security.change(KeyStore::next_key).await?;
    propose(security, TrustStoreChange::Advance { authority: authority.key, node: me, key, step })
        .await
}

/// The names of the nodes that have yet to take a step of the key rotation.
pub fn waits_for(cluster: &Cluster) -> Vec<String> {
    let catalogue = cluster.catalogue();
    let trust_store = catalogue.trust_store();
    let due = trust_store.nodes().into_iter().filter(|node| trust_store.due(*node).is_some());
    due.map(|node| name_of(cluster, node)).collect()
}
