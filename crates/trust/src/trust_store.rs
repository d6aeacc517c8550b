//! The trust store, which maps nodes to keys, and the protocol for online key rotation.
//!
//! Keys belong to *generations*, each with its own authority. Generation 0 is plain TCP. A
//! *rotation* (or renewal) leads to the next generation, so securing a cluster and rotating its
//! keys are the same operation. A node takes a [`RotationStep`] only after all nodes have taken the
//! previous one, and persists it before reporting it. Every node therefore accepts whatever
//! certificate another one presents.

use crate::{Authority, Fingerprint, TrustError, check_issuer, key_of};
use holdfast_types::NodeId;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of authorities kept for clients that still trust an older authority. webpki
/// rejects longer chains.
pub(crate) const AUTHORITIES_MAX: usize = 6;
/// The limit on an authority's certificate, several times its normal size.
const CERTIFICATE_BYTES_MAX: usize = 2048;

/// A node's progress in a key rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RotationStep {
    /// The node's new key is in the trust store.
    Listed,
    /// The node knows all new public keys, and holds the new authority's private key.
    Ready,
    /// The node presents its new key.
    Showing,
    /// The node has closed the connections that it had dialled with old keys.
    Moved,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KeyRotation {
    authority: Authority,
    /// The node that generated the authority, and initially the only holder of its private key.
    maker: NodeId,
    nodes: BTreeMap<NodeId, Option<(Fingerprint, RotationStep)>>,
}

/// The cluster's trust store: the key of each node, and the progress of any key rotation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustStore {
    version: u64,
    generation: u64,
    /// The retained authorities, ending with the current one.
    authorities: Vec<Authority>,
    nodes: BTreeMap<NodeId, Fingerprint>,
    rotation: Option<KeyRotation>,
}

/// A change to the trust store that is proposed to the metadata group. New variants must be
/// appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrustStoreChange {
    /// Starts a rotation, unless one has already started from that generation.
    Renew {
        /// The generation that the proposer believes to be in force.
        from: u64,
        /// The authority of the next generation.
        authority: Authority,
        /// The node that holds the new authority's private key.
        maker: NodeId,
    },
    /// Records a node's step. The rotation ends when every node has taken the final step.
    Advance {
        /// The new authority's key, which identifies the rotation.
        authority: Fingerprint,
        /// The node that reports its progress.
        node: NodeId,
        /// The node's new key.
        key: Fingerprint,
        /// The step that the node has completed.
        step: RotationStep,
    },
    /// Revokes the keys of a node that was removed from the cluster.
    RemoveNode(NodeId),
}

impl TrustStore {
    /// Creates a single-node trust store that succeeds `lost`.
    pub(crate) fn recreate(
        lost: &Self,
        authority: Authority,
        node: NodeId,
        key: Fingerprint,
    ) -> Self {
        let (version, generation) = (lost.version, lost.generation.saturating_add(1));
        Self {
            version,
            generation,
            authorities: vec![authority],
            nodes: [(node, key)].into(),
            rotation: None,
        }
    }

    /// Returns a counter that increases with every change.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Raises the version, so that the next change supersedes all those of a lost metadata group.
    pub fn skip_lost_versions(&mut self, version: u64) {
        if self.version > 0 {
            self.version = self.version.max(version);
        }
    }

    /// Returns the current key generation.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns whether every peer must authenticate with a key or a token.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.generation > 0
    }

    /// Returns the authority of the current generation.
    #[must_use]
    pub fn authority(&self) -> Option<&Authority> {
        self.authorities.last()
    }

    /// Returns the new authority of the rotation in progress, if any.
    #[must_use]
    pub fn next_authority(&self) -> Option<&Authority> {
        self.rotation.as_ref().map(|renewal| &renewal.authority)
    }

    /// Iterates over the authorities, newest first, including that of a rotation in progress.
    pub(crate) fn authorities(&self) -> impl Iterator<Item = &Authority> {
        self.next_authority().into_iter().chain(self.authorities.iter().rev())
    }

    /// Returns the nodes that are enrolled or about to be.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        match &self.rotation {
            Some(renewal) => renewal.nodes.keys().copied().collect(),
            None => self.nodes.keys().copied().collect(),
        }
    }

    /// Whether a node may be in the cluster.
    #[must_use]
    pub fn admits(&self, node: NodeId) -> bool {
        !self.is_secure() && self.rotation.is_none() || self.nodes().contains(&node)
    }

    /// Returns a node's key of the current generation.
    #[must_use]
    pub fn key(&self, node: NodeId) -> Option<Fingerprint> {
        self.nodes.get(&node).copied()
    }

    fn next(&self, node: NodeId) -> Option<(Fingerprint, RotationStep)> {
        *self.rotation.as_ref()?.nodes.get(&node)?
    }

    /// A node's key of the next generation.
    #[must_use]
    pub fn next_key(&self, node: NodeId) -> Option<Fingerprint> {
        self.next(node).map(|(key, _)| key)
    }

    fn step(&self, node: NodeId) -> Option<RotationStep> {
        self.next(node).map(|(_, step)| step)
    }

    /// Returns the latest step that all nodes have completed.
    fn reached(&self) -> Option<RotationStep> {
        self.rotation.as_ref()?.nodes.keys().map(|node| self.step(*node)).min()?
    }

    /// Returns whether nodes present their keys of the next generation.
    #[must_use]
    pub fn presents_next_keys(&self) -> bool {
        self.reached() >= Some(RotationStep::Ready)
    }

    /// Returns the step that `node` must take now for the rotation to proceed, if any.
    #[must_use]
    pub fn due(&self, node: NodeId) -> Option<RotationStep> {
        self.rotation.as_ref()?.nodes.get(&node)?;
        let next = match self.reached() {
            None => RotationStep::Listed,
            Some(RotationStep::Listed) => RotationStep::Ready,
            Some(RotationStep::Ready) => RotationStep::Showing,
            Some(RotationStep::Showing | RotationStep::Moved) => RotationStep::Moved,
        };
        (self.step(node) < Some(next)).then_some(next)
    }

    /// The nodes that have the key of the next authority.
    #[must_use]
    pub fn holders(&self) -> Vec<NodeId> {
        let maker = self.rotation.as_ref().map(|renewal| renewal.maker);
        let holds =
            |node: &NodeId| maker == Some(*node) || self.step(*node) >= Some(RotationStep::Ready);
        self.nodes().into_iter().filter(holds).collect()
    }

    /// Returns whether `key` is the current or the next key of `node`.
    #[must_use]
    pub fn lists(&self, node: NodeId, key: Fingerprint) -> bool {
        self.key(node) == Some(key) || self.next_key(node) == Some(key)
    }

    /// Returns the node that `key` belongs to.
    #[must_use]
    pub fn owner(&self, key: Fingerprint) -> Option<NodeId> {
        self.nodes().into_iter().find(|node| self.lists(*node, key))
    }

    /// Validates a certificate chain, and returns the node that it identifies.
    ///
    /// # Errors
    /// The chain is invalid or does not belong to a node of this cluster.
    pub fn identify(&self, chain: &[CertificateDer<'_>], now_s: u64) -> Result<NodeId, TrustError> {
        let authorities: Vec<_> = self.authorities().map(|authority| authority.key).collect();
        check_issuer(chain, &authorities, now_s)?;
        let key = key_of(chain)?;
        self.owner(key).ok_or_else(|| {
            TrustError(format!(
                "the certificate's key {key} is not listed in the trust store: its node was \
                 removed, has changed its key, or has only just joined"
            ))
        })
    }

    /// Adds the key of a joining node. The call is idempotent.
    ///
    /// # Errors
    /// The id or key is already enrolled, a rotation is in progress, or the cluster is not secure.
    pub fn enrol(&mut self, node: NodeId, key: Fingerprint) -> Result<(), TrustError> {
        if self.lists(node, key) {
            return Ok(());
        }
        if !self.is_secure() || self.rotation.is_some() {
            return Err(TrustError::new("a key rotation is in progress; try again"));
        }
        if self.key(node).is_some() || self.owner(key).is_some() {
            return Err(TrustError(format!(
                "node {node} is registered with a different key; if it has lost its key, remove \
                 it and let it rejoin with a new data directory"
            )));
        }
        self.nodes.insert(node, key);
        self.version = self.version.saturating_add(1);
        Ok(())
    }

    /// Applies a change atomically. `members` are the nodes of the cluster. A change that was
    /// already applied, or that belongs to a finished rotation, succeeds without effect.
    ///
    /// # Errors
    /// The change is inconsistent with the trust store or the membership.
    pub fn apply(
        &mut self,
        change: &TrustStoreChange,
        members: &[NodeId],
    ) -> Result<(), TrustError> {
        match *change {
            TrustStoreChange::Renew { from, .. }
                if from != self.generation || self.rotation.is_some() =>
            {
                return Ok(());
            }
            TrustStoreChange::Renew { ref authority, maker, .. } => {
                let nodes = if self.is_secure() { self.nodes() } else { members.to_vec() };
                if !nodes.contains(&maker)
                    || authority.root.len().max(authority.bridge.len()) > CERTIFICATE_BYTES_MAX
                {
                    return Err(TrustError::new(
                        "the certificate authority is too large or was not created by a node of this cluster",
                    ));
                }
                let nodes = nodes.into_iter().map(|node| (node, None)).collect();
                self.rotation = Some(KeyRotation { authority: authority.clone(), maker, nodes });
            }
            TrustStoreChange::Advance { authority, node, key, step } => {
                if self.next_authority().is_none_or(|next| next.key != authority)
                    || self.due(node) != Some(step)
                {
                    return Ok(());
                }
                if self.next_key(node).map_or(self.owner(key).is_some(), |listed| listed != key) {
                    return Err(TrustError(format!("{key} is not the new key of node {node}")));
                }
                if let Some(renewal) = &mut self.rotation {
                    renewal.nodes.insert(node, Some((key, step)));
                }
            }
            TrustStoreChange::RemoveNode(node) if members.contains(&node) => {
                return Err(TrustError(format!("node {node} was not removed")));
            }
            TrustStoreChange::RemoveNode(node) if !self.nodes().contains(&node) => return Ok(()),
            TrustStoreChange::RemoveNode(node) => {
                self.nodes.remove(&node);
                if let Some(renewal) = &mut self.rotation {
                    renewal.nodes.remove(&node);
                }
            }
        }
        self.version = self.version.saturating_add(1);
        self.finish_or_abandon_rotation();
        Ok(())
    }

    /// Completes a finished rotation, or abandons one whose authority key no node holds any more.
    fn finish_or_abandon_rotation(&mut self) {
        let is_done = self.reached() == Some(RotationStep::Moved);
        if let Some(KeyRotation { authority, nodes, .. }) = self.rotation.take_if(|_| is_done) {
            self.nodes =
                nodes.into_iter().filter_map(|(node, next)| Some((node, next?.0))).collect();
            self.authorities.push(authority);
            self.authorities.drain(..self.authorities.len().saturating_sub(AUTHORITIES_MAX));
            self.generation = self.generation.saturating_add(1);
        } else if self.holders().is_empty() {
            self.rotation = None;
        }
    }
}
