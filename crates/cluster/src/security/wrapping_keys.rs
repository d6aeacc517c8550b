//! Finds out which of the wrapping keys that are in use a keyring has.

use super::Security;
use futures_util::future::join_all;
use holdfast_api::types::WrappingKeys;
use holdfast_keys::{KeyError, Keyring, wrapped_by};
use holdfast_meta::{Catalogue, TargetKey};
use holdfast_types::VolumeId;
use std::collections::BTreeMap;

/// The id that the key of a backup target is bound to. No volume has it.
pub const KEY_OWNER: VolumeId = VolumeId::from_u128(0);

/// Unwraps the key of one volume or target with each wrapping key, and returns the outcomes by name.
pub async fn try_each(
    keyring: &Keyring,
    catalogue: &Catalogue,
) -> Vec<(String, Result<(), KeyError>)> {
    let mut samples = BTreeMap::new();
    for volume in catalogue.volumes() {
        if let Some(wrapped) = catalogue.wrapped_key(volume.id) {
            samples.insert(wrapped_by(wrapped), (volume.key_id(), wrapped.to_owned()));
        }
    }
    for (_, target) in catalogue.backup_targets() {
        if let TargetKey::Wrapped(wrapped) = &target.key {
            samples.insert(wrapped_by(wrapped), (KEY_OWNER, wrapped.clone()));
        }
    }
    let attempts = samples.into_iter().map(|(name, (owner, wrapped))| async move {
        (name, keyring.unwrap(u128::from_be_bytes(owner.to_bytes()), &wrapped).await.map(drop))
    });
    join_all(attempts).await
}

/// Tests this node's keyring.
pub async fn status(security: &Security) -> WrappingKeys {
    let mut keys = WrappingKeys::default();
    for (name, outcome) in try_each(&security.keyring, &security.cluster.catalogue()).await {
        match outcome {
            Ok(()) => keys.available.push(name),
            Err(_) => keys.unavailable.push(name),
        }
    }
    keys
}
