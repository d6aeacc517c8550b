//! This node's part in changing the keys of all ([`holdfast_trust::Roll`]), and in shutting removed nodes out.

use super::{enrol, follow};
use crate::member::Member;
use holdfast_meta::{Command, SecurityChange};
use holdfast_trust::{RollChange, Step, Wallet};
use holdfast_types::NodeId;
use std::time::Duration;
use tokio::time::sleep;

/// Between the connections to one node and those to the next: streams and leases are back by then, so each volume keeps
/// its quorum.
const MOVE_PAUSE: Duration = Duration::from_millis(750);

async fn propose(member: &Member, change: RollChange) -> Result<(), String> {
    let proposed = member.propose(Command::Security(SecurityChange::Roll(change))).await;
    proposed.map(drop).map_err(|error| error.to_string())
}

/// Begins a renewal unless one is under way, and returns when a later generation than `from` is in force here.
pub(crate) async fn renew(member: &Member, from: u64) -> Result<(), String> {
    let begin = |wallet: &mut Wallet| {
        let is_due = wallet.roll().generation() == from && wallet.roll().next_authority().is_none();
        is_due.then(|| wallet.renew(member.me.id)).transpose()
    };
    if let Some(change) = member.security.change(begin).await? {
        propose(member, change).await?;
    }
    let mut catalogues = member.meta.catalogue();
    let done =
        catalogues.wait_for(|catalogue| catalogue.roll().generation() > from).await.map(drop);
    done.map_err(|_| "the node is shutting down")?;
    follow(member).await
}

/// Takes the key of a node off the roll.
pub(crate) async fn strike(member: &Member, node: NodeId) -> Result<(), String> {
    propose(member, RollChange::Strike(node)).await
}

/// Does what the cluster waits for.
pub(super) async fn take_turn(member: &Member) -> Result<(), String> {
    let (me, security) = (member.me.id, &member.security);
    let (catalogue, group) = (member.catalogue(), member.meta.status());
    for node in catalogue.roll().nodes() {
        // Until it has left the group, that may need its vote to let it go.
        if catalogue.was_removed(node) && !group.changing && !group.addresses.contains_key(&node) {
            strike(member, node).await?;
        }
    }
    follow(member).await?;
    let wallet = security.gate.wallet();
    let roll = wallet.roll();
    let (Some(step), Some(authority)) = (roll.due(me), roll.next_authority()) else {
        return Ok(());
    };
    match step {
        Step::Ready if wallet.key_of(authority).is_none() => {
            enrol::fetch_authority(member, roll.holders()).await?;
            security
                .gate
                .wallet()
                .key_of(authority)
                .ok_or("the key of the new certificate authority has not arrived")?;
        }
        Step::Moved => {
            for peer in roll.nodes() {
                if security.gate.move_on(me, peer) {
                    sleep(MOVE_PAUSE).await;
                }
            }
        }
        _ => {}
    }
    // Persist before promise: the key, and a roll no older than the one that made this step due.
    let key = security.change(Wallet::next_key).await?;
    propose(member, RollChange::Advance { authority: authority.key, node: me, key, step }).await
}
