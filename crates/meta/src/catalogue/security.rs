//! The trust store, access grants, and the wrapped keys of encrypted volumes. None of this is
//! secret, and every catalogue export contains it.

use super::{Catalogue, IndexKey, Volume};
use crate::{CommandOutcome, CommandResult, NodeSpec, Rejected};
use holdfast_trust::{Fingerprint, Grant, Grants, TrustError, TrustStore, TrustStoreChange};
use holdfast_types::VolumeId;

/// Longest wrapped key.
const WRAPPED_BYTES_MAX: usize = 256;

/// A change of the trust store, the grants or a volume key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecurityChange {
    /// Changes the trusted node keys.
    TrustStore(TrustStoreChange),
    /// Registers a node and its key atomically, so that no key is listed without its node.
    Enrol(NodeSpec, Fingerprint),
    /// Grants access to a token or client under this name.
    Grant(String, Grant),
    /// Revokes the grant with this name.
    Revoke(String),
    /// Stores a volume's key under another wrapping key.
    Rewrap {
        /// The encrypted volume.
        volume: VolumeId,
        /// The wrapped key that the proposer expects.
        old: String,
        /// The new wrapped key.
        new: String,
    },
}

impl From<TrustError> for Rejected {
    fn from(refusal: TrustError) -> Self {
        Self::Security(refusal.0)
    }
}

impl Catalogue {
    /// The keys of the nodes.
    #[must_use]
    pub fn trust_store(&self) -> &TrustStore {
        &self.cluster.trust_store
    }

    /// The access grants of tokens and clients.
    #[must_use]
    pub fn grants(&self) -> &Grants {
        &self.cluster.grants
    }

    /// The wrapped key of an encrypted volume, until the volume is deleted.
    #[must_use]
    pub fn wrapped_key(&self, volume: VolumeId) -> Option<&str> {
        self.volume(volume)?.wrapped_key.as_deref()
    }

    /// The volumes that have a key.
    pub fn encrypted(&self) -> impl Iterator<Item = VolumeId> {
        self.volumes.find(IndexKey::Encrypted).map(|volume| volume.id)
    }

    /// The number of volumes that have a key.
    #[must_use]
    pub fn encrypted_count(&self) -> usize {
        self.volumes.totals(&IndexKey::Encrypted).volumes
    }

    /// Marks an encrypted volume as deleted in an old copy of the catalogue, which removes its key.
    /// Returns whether the copy had the key.
    pub(crate) fn erase(&mut self, id: VolumeId) -> bool {
        let Some(volume) = self.volume(id).filter(|it| it.wrapped_key.is_some()) else {
            return false;
        };
        self.purge_volume(Volume { attached: None, ..volume.clone() });
        true
    }

    pub(super) fn change_security(&mut self, change: &SecurityChange) -> CommandResult {
        match change {
            SecurityChange::TrustStore(change) => {
                let members: Vec<_> = self.nodes().map(|node| node.id).collect();
                let listed = self.trust_store().nodes();
                self.cluster_mut().trust_store.apply(change, &members)?;
                // Revoke all join tokens, because the removed node could use its token to rejoin.
                if let TrustStoreChange::RemoveNode(node) = change
                    && listed.contains(node)
                    && !self.cluster.forgotten.contains(node)
                {
                    self.cluster_mut().grants.revoke_joins();
                }
            }
            SecurityChange::Enrol(node, key) => {
                self.cluster_mut().trust_store.enrol(node.id, *key)?;
                self.put_node(node, false)?;
            }
            SecurityChange::Grant(name, grant) => self.cluster_mut().grants.add(name, grant)?,
            SecurityChange::Revoke(name) => self.cluster_mut().grants.revoke(name),
            SecurityChange::Rewrap { volume, old, new } => {
                check_wrapped(new)?;
                let held = self.wrapped_key(*volume).ok_or(Rejected::NoVolume(*volume))?;
                if held != old && held != new {
                    let cause = "the key was rewrapped concurrently; try again";
                    return Err(Rejected::Security(cause.to_owned()));
                }
                self.update(*volume, |held| held.wrapped_key = Some(new.clone()))?;
            }
        }
        Ok(CommandOutcome::Done)
    }
}

pub(super) fn check_wrapped(wrapped: &str) -> Result<(), Rejected> {
    match wrapped.len() {
        1..=WRAPPED_BYTES_MAX => Ok(()),
        _ => Err(Rejected::Text(format!("a wrapped key must have 1 to {WRAPPED_BYTES_MAX} bytes"))),
    }
}
