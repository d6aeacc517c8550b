//! Which key is which node's, and how all of them become others while the cluster runs.
//!
//! Keys come in *generations*, each with an authority of its own; generation 0 is plain TCP. A *renewal* leads from
//! one to the next, so securing a cluster and rotating its keys are one thing. No node takes a [`RotationStep`] before all have
//! taken the one before, and has that on its disk when it says so: what any node shows, every other one accepts.

use crate::{Authority, Fingerprint, TrustError, check_issuer, key_of};
use holdfast_types::NodeId;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Authorities that clients may still know the cluster by; webpki follows no longer chain.
pub(crate) const AUTHORITIES_MAX: usize = 6;
/// Several times what one of ours has.
const CERTIFICATE_BYTES_MAX: usize = 2048;

/// How far a node is in a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RotationStep {
    /// Its new key is listed.
    Listed,
    /// It knows all new keys, and has that of the new authority.
    Ready,
    /// It shows its new key.
    Showing,
    /// It has ended the connections that it had opened before.
    Moved,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KeyRotation {
    authority: Authority,
    /// Who has that authority's key from the start.
    maker: NodeId,
    nodes: BTreeMap<NodeId, Option<(Fingerprint, RotationStep)>>,
}

/// The cluster's trust store: the key of each node, and the progress of any key rotation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustStore {
    version: u64,
    generation: u64,
    /// The present one last.
    authorities: Vec<Authority>,
    nodes: BTreeMap<NodeId, Fingerprint>,
    rotation: Option<KeyRotation>,
}

/// What the metadata group is asked to do with it. Variants are appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrustStoreChange {
    /// Begins a renewal, unless one has begun from that generation.
    Renew {
        /// The generation that the proposer believes to be in force.
        from: u64,
        /// That of the next.
        authority: Authority,
        /// Who has its key.
        maker: NodeId,
    },
    /// A node has taken a step; the last of the last node ends the renewal.
    Advance {
        /// Names the renewal.
        authority: Fingerprint,
        /// The node that reports its progress.
        node: NodeId,
        /// Its new key.
        key: Fingerprint,
        /// How far it is.
        step: RotationStep,
    },
    /// A node that was removed is shut out.
    RemoveNode(NodeId),
}

impl TrustStore {
    /// That of one node, in the place of `lost`.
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

    /// Grows with each change.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Has the next change count as later than any of a lost metadata group.
    pub fn skip_lost_versions(&mut self, version: u64) {
        if self.version > 0 {
            self.version = self.version.max(version);
        }
    }

    /// That which is in force.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Whether nobody is let in without a key or a token.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.generation > 0
    }

    /// That of the generation in force.
    #[must_use]
    pub fn authority(&self) -> Option<&Authority> {
        self.authorities.last()
    }

    /// That of a renewal under way.
    #[must_use]
    pub fn next_authority(&self) -> Option<&Authority> {
        self.rotation.as_ref().map(|renewal| &renewal.authority)
    }

    /// The latest first, and that of a renewal before it.
    pub(crate) fn authorities(&self) -> impl Iterator<Item = &Authority> {
        self.next_authority().into_iter().chain(self.authorities.iter().rev())
    }

    /// The nodes that are listed, or are about to be.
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

    /// A node's key of the generation in force.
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

    /// The last step that all have taken.
    fn reached(&self) -> Option<RotationStep> {
        self.rotation.as_ref()?.nodes.keys().map(|node| self.step(*node)).min()?
    }

    /// Whether nodes show their keys of the next generation.
    #[must_use]
    pub fn presents_next_keys(&self) -> bool {
        self.reached() >= Some(RotationStep::Ready)
    }

    /// The step of a node that a renewal waits for.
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

    /// Whether this is a key of that node.
    #[must_use]
    pub fn lists(&self, node: NodeId, key: Fingerprint) -> bool {
        self.key(node) == Some(key) || self.next_key(node) == Some(key)
    }

    /// Whose key it is.
    #[must_use]
    pub fn owner(&self, key: Fingerprint) -> Option<NodeId> {
        self.nodes().into_iter().find(|node| self.lists(*node, key))
    }

    /// Which node has shown these certificates.
    ///
    /// # Errors
    /// None of this cluster.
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

    /// Lists the key of a node that joins.
    ///
    /// # Errors
    /// Id or key is another node's; this is not the time.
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
                 it and let it rejoin with an empty data directory"
            )));
        }
        self.nodes.insert(node, key);
        self.version = self.version.saturating_add(1);
        Ok(())
    }

    /// Carries a change out, or changes nothing. `members` are the nodes of the cluster. What is done already, or is of a
    /// renewal that is over, is accepted.
    ///
    /// # Errors
    /// It makes no sense.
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
        self.settle();
        Ok(())
    }

    /// Ends a renewal that is done, or never can be.
    fn settle(&mut self) {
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
