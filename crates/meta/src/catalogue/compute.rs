//! Compute nodes, which use volumes and store none (ADR 0084).

use super::{Catalogue, Node};
use crate::{CommandOutcome, CommandResult, NodeSpec, Rejected};
use holdfast_trust::{Fingerprint, TrustStoreChange};
use holdfast_types::NodeId;
use serde::{Deserialize, Serialize};

/// A change of the compute nodes. Variants are appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ComputeChange {
    /// Registers or updates a compute node. A key is enrolled atomically with it.
    Register(NodeSpec, Option<Fingerprint>),
    /// Deletes an idle compute node and its key. Unlike a removed node, it may register again, and
    /// the join tokens stay valid.
    Forget(NodeId),
    /// Lists the key of a restricted node. A compute node of this name keeps its id and its
    /// attachments, and loses its previous key.
    Restrict {
        /// The id of a node that is new.
        id: NodeId,
        /// The name to which the token is bound.
        name: String,
        /// The node's key.
        key: Fingerprint,
        /// The hash of the token.
        token: Fingerprint,
    },
    /// Renews the key of a restricted node.
    Rekey {
        /// The node.
        node: NodeId,
        /// The key that has asked for the renewal, and must still be listed.
        from: Fingerprint,
        /// The new key.
        to: Fingerprint,
    },
}

impl Catalogue {
    /// The nodes that can hold replicas and vote, by id.
    pub fn storage_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes().filter(|node| !node.is_compute)
    }

    /// All nodes except idle compute nodes, by id. Nothing depends on idle compute nodes, so they
    /// are not polled.
    pub fn active_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes().filter(|node| !self.is_idle(node))
    }

    /// Whether this is a compute node that serves no volume and is not about to.
    #[must_use]
    pub fn is_idle(&self, node: &Node) -> bool {
        node.is_compute && self.volumes_on(node.id).next().is_none()
    }

    /// Whether the node is registered as a compute node.
    #[must_use]
    pub fn is_compute(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(|node| node.is_compute)
    }

    pub(super) fn change_compute(&mut self, change: &ComputeChange) -> CommandResult {
        match change {
            ComputeChange::Register(node, key) => {
                if self.node(node.id).is_some_and(|held| !held.is_compute) {
                    return Err(Rejected::Text(STAYS_STORAGE.to_owned()));
                }
                if let Some(key) = key {
                    self.cluster_mut().trust_store.enrol(node.id, *key)?;
                }
                self.put_node(node, true)
            }
            ComputeChange::Restrict { id, name, key, token } => {
                self.join_restricted(*id, name, *key, *token)
            }
            ComputeChange::Rekey { node, from, to } => self.rekey_restricted(*node, *from, *to),
            ComputeChange::Forget(id) => {
                let Some(node) = self.node(*id) else { return Ok(CommandOutcome::Gone) };
                if !self.is_idle(node) {
                    return Err(Rejected::Text(format!("node {} is in use", node.name)));
                }
                self.nodes.remove(*id);
                self.cluster_mut().trust_store.apply(&TrustStoreChange::RemoveNode(*id), &[])?;
                Ok(CommandOutcome::Gone)
            }
        }
    }
}

/// Why a storage node's data directory cannot serve a compute node.
pub(crate) const STAYS_STORAGE: &str = "a storage node cannot become a compute node; drain and \
    remove it, and then start it with a new data directory";
