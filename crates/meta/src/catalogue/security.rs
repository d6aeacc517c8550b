//! Who is let in, and the wrapped keys of encrypted volumes. None of it is secret: it is in every export.

use super::{Catalogue, Node, PlacementRules, Volume};
use crate::{CommandOutcome, Rejected};
use holdfast_trust::{Fingerprint, Grant, Grants, TrustError, TrustStore, TrustStoreChange};
use holdfast_types::VolumeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Longest wrapped key.
const WRAPPED_BYTES_MAX: usize = 256;

/// The trust store, access grants and wrapped volume keys. This is an optional trailing section of
/// the stored catalogue, omitted when empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SecurityState {
    pub(crate) trust_store: TrustStore,
    pub(crate) grants: Grants,
    pub(super) wrapped: BTreeMap<VolumeId, String>,
}

impl SecurityState {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A change of that. Variants are appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecurityChange {
    /// Of the nodes' keys.
    TrustStore(TrustStoreChange),
    /// A node joins with this key. One step, so that no key is listed whose node is not.
    Enrol(Node, Fingerprint),
    /// A token or client of this name.
    Grant(String, Grant),
    /// It is good for nothing any more.
    Revoke(String),
    /// As [`Command::CreateWithPlacement`](crate::Command::CreateWithPlacement), with a key.
    CreateEncrypted {
        /// The volume.
        volume: Box<Volume>,
        /// Its rules.
        rules: PlacementRules,
        /// Its key.
        wrapped: String,
    },
    /// The same key is wrapped by another.
    Rewrap {
        /// Of which volume.
        volume: VolumeId,
        /// As the proposer found it.
        old: String,
        /// As it is to be.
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
        &self.security.trust_store
    }

    /// Tokens and clients.
    #[must_use]
    pub fn grants(&self) -> &Grants {
        &self.security.grants
    }

    /// The key of a volume that is encrypted, until that is deleted.
    #[must_use]
    pub fn wrapped_key(&self, volume: VolumeId) -> Option<&str> {
        self.security.wrapped.get(&volume).map(String::as_str)
    }

    /// The volumes that have a key.
    #[must_use]
    pub fn encrypted(&self) -> impl ExactSizeIterator<Item = VolumeId> {
        self.security.wrapped.keys().copied()
    }

    /// Has an old copy say that an encrypted volume is deleted. Whether it had the key.
    pub(crate) fn erase(&mut self, id: VolumeId) -> bool {
        let has_key = self.security.wrapped.contains_key(&id);
        let Some(volume) = self.volumes.get_mut(&id).filter(|_| has_key) else { return false };
        volume.attached = None;
        self.delete_volume(id).is_ok()
    }

    pub(super) fn change_security(
        &mut self,
        change: &SecurityChange,
    ) -> Result<CommandOutcome, Rejected> {
        match change {
            SecurityChange::TrustStore(change) => {
                let members: Vec<_> = self.nodes.keys().copied().collect();
                let listed = self.security.trust_store.nodes();
                self.security.trust_store.apply(change, &members)?;
                // It may still have the token that it came by.
                if matches!(change, TrustStoreChange::RemoveNode(node) if listed.contains(node)) {
                    self.security.grants.revoke_joins();
                }
            }
            SecurityChange::Enrol(node, key) => {
                let mut roll = self.security.trust_store.clone();
                roll.enrol(node.id, *key)?;
                self.put_node(node)?;
                self.security.trust_store = roll;
            }
            SecurityChange::Grant(name, grant) => self.security.grants.add(name, grant)?,
            SecurityChange::Revoke(name) => self.security.grants.revoke(name),
            SecurityChange::CreateEncrypted { volume, rules, wrapped } => {
                check_wrapped(wrapped)?;
                let created = self.create_with_placement(volume.as_new(), rules)?;
                self.security.wrapped.insert(volume.id, wrapped.clone());
                return Ok(created);
            }
            SecurityChange::Rewrap { volume, old, new } => {
                check_wrapped(new)?;
                let held =
                    self.security.wrapped.get_mut(volume).ok_or(Rejected::NoVolume(*volume))?;
                if held != old && held != new {
                    return Err(Rejected::Security(
                        "the key was rewrapped concurrently; try again".to_owned(),
                    ));
                }
                held.clone_from(new);
            }
        }
        Ok(CommandOutcome::Done)
    }
}

fn check_wrapped(wrapped: &str) -> Result<(), Rejected> {
    match wrapped.len() {
        1..=WRAPPED_BYTES_MAX => Ok(()),
        _ => Err(Rejected::Text(format!("a wrapped key must have 1 to {WRAPPED_BYTES_MAX} bytes"))),
    }
}
