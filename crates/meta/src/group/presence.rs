//! The leader's record of which nodes are alive. No other node hears from an idle compute node, so
//! the leader reports on such nodes, and forgets any that stay silent (ADR 0084).

use super::discovery::Addresses;
use super::handle::LEADER_TIMEOUT;
use super::inner::GroupInner;
use super::message::{GroupRequest, GroupResponse};
use super::silence::SilenceTracker;
use crate::{Catalogue, Command, ComputeChange, Node};
use holdfast_types::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest version that is recorded.
const VERSION_BYTES_MAX: usize = 64;
/// The maximum number of nodes that one pass forgets, so that a change of voters is not delayed.
const FORGOTTEN_MAX: usize = 16;
/// The minimum silence before a node is forgotten. A working node may be silent for a poll and an
/// election.
const FORGET_AFTER_MIN: Duration = Duration::from_secs(5);

/// What the current leader has heard from a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presence {
    /// A lower bound on the time since the node's last message.
    pub silent_ms: u64,
    /// The release of a compute node that has polled this leader.
    pub version: Option<String>,
}

/// The idle compute nodes that one pass forgets, among those that have been `silent` for too long.
fn overdue(catalogue: &Catalogue, silent: BTreeSet<NodeId>, members: Addresses) -> Vec<&Node> {
    let silent = catalogue.all_nodes().filter(|it| silent.contains(&it.id));
    // A Raft member is never forgotten, because a compute node that is becoming a storage node joins
    // the group before it registers.
    let idle = silent.filter(|it| catalogue.is_idle(it) && !members.contains_key(&it.id));
    idle.take(FORGOTTEN_MAX).collect()
}

impl GroupInner {
    /// Records an observer's poll.
    pub(super) fn note_observer(&self, node: NodeId, version: String) {
        if self.leads() && self.catalogue.borrow().is_compute(node) {
            self.shared.responders.note(node);
            let version = Some(version).filter(|it| it.len() <= VERSION_BYTES_MAX);
            self.presence.lock().insert(node, Presence { silent_ms: 0, version });
        }
    }

    /// Publishes the silences of all nodes, and forgets idle compute nodes that are overdue.
    pub(super) async fn track_presence(&self, silences: &SilenceTracker) {
        let catalogue = self.catalogue.borrow().clone();
        {
            let mut presence = self.presence.lock();
            presence.retain(|node, _| catalogue.node(*node).is_some());
            for node in catalogue.all_nodes() {
                presence.entry(node.id).or_default().silent_ms =
                    silences.lasting(node.id).as_millis() as u64;
            }
        }
        let after = Duration::from_millis(self.shared.config.forget_after_ms).max(FORGET_AFTER_MIN);
        for node in overdue(&catalogue, silences.of(after), self.members()) {
            let forget = Command::Compute(ComputeChange::Forget(node.id));
            if let Err(error) = self.propose(forget, LEADER_TIMEOUT).await {
                return tracing::debug!(%error, "cannot forget a compute node yet");
            }
            tracing::info!(node = %node.id, name = node.name, "forgot a silent compute node");
        }
    }

    /// See [`MetaGroup::presence`](super::MetaGroup::presence).
    pub(super) async fn fetch_presence(&self, within: Duration) -> BTreeMap<NodeId, Presence> {
        let Some((leader, address)) = self.leader().filter(|_| !self.leads()) else {
            return self.presence.lock().clone();
        };
        match self.shared.ask(Some(leader), &address, GroupRequest::Presence, within).await {
            Ok(GroupResponse::Presence(presence)) => presence,
            _ => BTreeMap::new(),
        }
    }
}
