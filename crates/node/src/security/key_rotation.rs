//! This node's part in changing the keys of all ([`holdfast_trust::TrustStore`]), and in shutting removed nodes out.

use super::{enrol, follow};
use crate::cluster::context::NodeContext;
use holdfast_meta::{Command, SecurityChange};
use holdfast_trust::{KeyStore, RotationStep, TrustStoreChange};
use holdfast_types::NodeId;
use std::time::Duration;
use tokio::time::sleep;

/// Between the connections to one node and those to the next: streams and leases are back by then, so each volume keeps
/// its quorum.
const RECONNECT_PAUSE: Duration = Duration::from_millis(750);

async fn propose(member: &NodeContext, change: TrustStoreChange) -> Result<(), String> {
    let proposed = member.propose(Command::Security(SecurityChange::TrustStore(change))).await;
    proposed.map(drop).map_err(|error| error.to_string())
}

/// Begins a renewal unless one is under way, and returns when a later generation than `from` is in force here.
pub(crate) async fn renew(member: &NodeContext, from: u64) -> Result<(), String> {
    let begin = |key_store: &mut KeyStore| {
        let is_due = key_store.trust_store().generation() == from
            && key_store.trust_store().next_authority().is_none();
        is_due.then(|| key_store.renew(member.me.id)).transpose()
    };
    if let Some(change) = member.security.change(begin).await? {
        propose(member, change).await?;
    }
    let mut catalogues = member.meta.catalogue();
    let done = catalogues
        .wait_for(|catalogue| catalogue.trust_store().generation() > from)
        .await
        .map(drop);
    done.map_err(|_| "the node is shutting down")?;
    follow(member).await
}

/// Takes the key of a node off the roll.
pub(crate) async fn revoke_node_key(member: &NodeContext, node: NodeId) -> Result<(), String> {
    propose(member, TrustStoreChange::RemoveNode(node)).await
}

/// Does what the cluster waits for.
pub(super) async fn advance_rotation(member: &NodeContext) -> Result<(), String> {
    let (me, security) = (member.me.id, &member.security);
    let (catalogue, group) = (member.catalogue(), member.meta.status());
    for node in catalogue.trust_store().nodes() {
        // Until it has left the group, that may need its vote to let it go.
        if catalogue.was_removed(node) && !group.changing && !group.addresses.contains_key(&node) {
            revoke_node_key(member, node).await?;
        }
    }
    follow(member).await?;
    let key_store = security.gate.key_store();
    let roll = key_store.trust_store();
    let (Some(step), Some(authority)) = (roll.due(me), roll.next_authority()) else {
        return Ok(());
    };
    match step {
        RotationStep::Ready if key_store.key_of(authority).is_none() => {
            enrol::fetch_authority(member, roll.holders()).await?;
            security
                .gate
                .key_store()
                .key_of(authority)
                .ok_or("the key of the new certificate authority has not arrived")?;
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
    propose(member, TrustStoreChange::Advance { authority: authority.key, node: me, key, step })
        .await
}
