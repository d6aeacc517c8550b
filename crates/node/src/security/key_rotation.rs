//! This node's part in changing the keys of all ([`holdfast_trust::TrustStore`]), and in shutting removed nodes out.

use super::{Security, SecurityError, enrol, follow};
use holdfast_meta::{Command, SecurityChange};
use holdfast_trust::{KeyStore, RotationStep, TrustStoreChange};
use holdfast_types::NodeId;
use std::time::Duration;
use tokio::time::sleep;

/// Between the connections to one node and those to the next: streams and leases are back by then, so each volume keeps
/// its quorum.
const RECONNECT_PAUSE: Duration = Duration::from_millis(750);

async fn propose(security: &Security, change: TrustStoreChange) -> Result<(), SecurityError> {
    let proposed =
        security.cluster.propose(Command::Security(SecurityChange::TrustStore(change))).await;
    Ok(proposed.map(drop)?)
}

/// Begins a renewal unless one is under way, and returns when a later generation than `from` is in force here.
pub(crate) async fn renew(security: &Security, from: u64) -> Result<(), SecurityError> {
    let begin = |key_store: &mut KeyStore| {
        let is_due = key_store.trust_store().generation() == from
            && key_store.trust_store().next_authority().is_none();
        is_due.then(|| key_store.renew(security.cluster.me.id)).transpose()
    };
    if let Some(change) = security.change(begin).await? {
        propose(security, change).await?;
    }
    let mut catalogues = security.cluster.meta.catalogue();
    let done = catalogues
        .wait_for(|catalogue| catalogue.trust_store().generation() > from)
        .await
        .map(drop);
    done.map_err(|_| SecurityError::ShuttingDown)?;
    follow(security).await
}

/// Takes the key of a node off the roll.
pub(crate) async fn revoke_node_key(
    security: &Security,
    node: NodeId,
) -> Result<(), SecurityError> {
    propose(security, TrustStoreChange::RemoveNode(node)).await
}

/// Does what the cluster waits for.
pub(super) async fn advance_rotation(security: &Security) -> Result<(), SecurityError> {
    let me = security.cluster.me.id;
    let (catalogue, group) = (security.cluster.catalogue(), security.cluster.meta.status());
    for node in catalogue.trust_store().nodes() {
        // Until it has left the group, that may need its vote to let it go.
        if catalogue.was_removed(node) && !group.changing && !group.addresses.contains_key(&node) {
            revoke_node_key(security, node).await?;
        }
    }
    follow(security).await?;
    let key_store = security.gate.key_store();
    let roll = key_store.trust_store();
    let (Some(step), Some(authority)) = (roll.due(me), roll.next_authority()) else {
        return Ok(());
    };
    match step {
        RotationStep::Ready if key_store.key_of(authority).is_none() => {
            enrol::fetch_authority(security, roll.holders()).await?;
            security.gate.key_store().key_of(authority).ok_or(SecurityError::NoAuthorityKey)?;
        }
        RotationStep::Moved => {
            for peer in roll.nodes() {
                if security.gate.move_on(me, peer) {
                    sleep(RECONNECT_PAUSE).await;
                }
            }
        }
        _ => {}
    }
    // Persist before promise: the key, and a roll no older than the one that made this step due.
    let key = security.change(KeyStore::next_key).await?;
    propose(security, TrustStoreChange::Advance { authority: authority.key, node: me, key, step })
        .await
}
