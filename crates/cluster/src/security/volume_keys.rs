//! The keys of encrypted volumes. The catalogue stores them wrapped. A node unwraps a key to serve
//! clients, and never sends the unwrapped key to another node.

use super::{KeyUnavailable, RewrapError, Security, wrapping_keys::KEY_OWNER};
use crate::{
    member::{Cluster, name_of},
    peer::PeerQuery,
};
use futures_util::future::join_all;
use holdfast_engine::{Encryption, VolumeKey};
use holdfast_keys::KeyError;
use holdfast_meta::{Catalogue, Command, SecurityChange, TargetKey, TargetName, Volume};
use holdfast_types::{NodeId, VolumeId};
use std::{collections::BTreeSet, time::Duration};
use zeroize::Zeroizing;

/// The timeout for asking a node about a key. It exceeds that node's timeout for the key server.
const QUERY_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a checked key waits for its engine.
const CHECKED_LIFETIME: Duration = Duration::from_secs(15);

/// Caches a volume's key while it is attached here, so that an engine restart does not wait for the
/// key server.
#[derive(Default)]
pub struct CachedVolumeKey(Option<VolumeKey>);

impl CachedVolumeKey {
    /// Returns the encryption mode for a new engine. An engine that serves neither clients nor a
    /// transfer gets no key.
    pub async fn for_engine(
        &mut self,
        security: &Security,
        volume: VolumeId,
        needs_data: bool,
    ) -> Result<Encryption, KeyError> {
        let (held, catalogue) = (self.0.take(), security.cluster.catalogue());
        let key = match (catalogue.wrapped_key(volume), held) {
            (None, _) => return Ok(Encryption::Plain),
            _ if !needs_data => return Ok(Encryption::Locked),
            (_, Some(key)) => key,
            (Some(wrapped), None) => {
                let owner = key_id(&security.cluster, volume);
                let key = match security.checked_keys.take(owner, wrapped) {
                    Some(key) => key,
                    None => unwrap(security, owner, wrapped).await?,
                };
                VolumeKey::new(&key).owned_by(owner)
            }
        };
        Ok(Encryption::Key(self.0.insert(key).clone()))
    }
}

/// The id that a volume's key is bound to. A clone uses the id of the key's original volume.
fn key_id(cluster: &Cluster, volume: VolumeId) -> VolumeId {
    cluster.catalogue().volume(volume).map_or(volume, Volume::key_id)
}

/// Generates a volume key and returns it wrapped.
pub async fn generate(security: &Security, volume: VolumeId) -> Result<String, KeyError> {
    wrap(security, volume, &*holdfast_keys::generate()?).await
}

/// Wraps a key and checks that it can be unwrapped before anything depends on it, because a key
/// server may permit only wrapping.
pub async fn wrap(
    security: &Security,
    volume: VolumeId,
    key: &[u8; 32],
) -> Result<String, KeyError> {
    let wrapped = security.keyring.wrap(u128::from_be_bytes(volume.to_bytes()), key).await?;
    unwrap(security, volume, &wrapped).await?;
    Ok(wrapped)
}

pub async fn unwrap(
    security: &Security,
    volume: VolumeId,
    wrapped: &str,
) -> Result<Zeroizing<[u8; 32]>, KeyError> {
    security.keyring.unwrap(u128::from_be_bytes(volume.to_bytes()), wrapped).await
}

/// Asks the key source, and keeps the key for the engine that is likely to follow.
pub async fn check(security: &Security, owner: VolumeId, wrapped: &str) -> Result<(), KeyError> {
    let key = unwrap(security, owner, wrapped).await?;
    security.checked_keys.keep(owner, wrapped, key, CHECKED_LIFETIME);
    Ok(())
}

async fn can_unwrap(
    cluster: &Cluster,
    node: NodeId,
    volume: VolumeId,
    wrapped: &str,
) -> Result<(), KeyUnavailable> {
    let volume = key_id(cluster, volume);
    let question = PeerQuery::CanUnwrapKey { volume, wrapped: wrapped.to_owned() };
    let asked = cluster.query(node, question, QUERY_TIMEOUT).await;
    asked.map(drop).map_err(|cause| KeyUnavailable { node: name_of(cluster, node), cause })
}

/// Checks that `node` can unwrap the volume's key, before the engine leaves a node that can. An
/// unfinished restore also needs the key of its backup target.
pub async fn can_serve(
    cluster: &Cluster,
    node: NodeId,
    volume: VolumeId,
) -> Result<(), KeyUnavailable> {
    let attached = cluster.volume(volume).and_then(|it| it.attached);
    can_run(cluster, node, volume, attached.is_some_and(|at| at.node != node)).await
}

/// Checks the volume's key. An engine that `continues` a transfer also needs the key of its target.
pub async fn can_run(
    cluster: &Cluster,
    node: NodeId,
    volume: VolumeId,
    continues: bool,
) -> Result<(), KeyUnavailable> {
    let catalogue = cluster.catalogue();
    for name in
        catalogue.volume(volume).filter(|_| continues).into_iter().flat_map(transfer_targets)
    {
        if let Ok(TargetKey::Wrapped(wrapped)) = catalogue.backup_target(name).map(|it| &it.key) {
            can_unwrap(cluster, node, KEY_OWNER, wrapped).await?;
        }
    }
    let Some(wrapped) = catalogue.wrapped_key(volume) else { return Ok(()) };
    can_unwrap(cluster, node, volume, wrapped).await
}

fn transfer_targets(volume: &Volume) -> BTreeSet<&TargetName> {
    let backups = volume.jobs.backups.iter().map(|it| &it.target);
    let drill = volume.jobs.drill.as_ref().map(|it| &it.target);
    backups.chain(drill).chain(volume.inflow().map(|it| &it.target)).collect()
}

/// Whether [`can_serve`] may have a key to check.
pub fn needs_key(catalogue: &Catalogue, volume: VolumeId) -> bool {
    catalogue.wrapped_key(volume).is_some()
        || catalogue.volume(volume).is_some_and(|it| it.inflow().is_some())
}

/// Checks all pairs concurrently, and returns those whose node cannot unwrap the volume's key.
pub async fn nodes_without_key(
    cluster: &Cluster,
    candidates: impl IntoIterator<Item = (VolumeId, NodeId)>,
) -> BTreeSet<(VolumeId, NodeId)> {
    let catalogue = cluster.catalogue();
    let ask = |(volume, node)| async move {
        let cause = can_serve(cluster, node, volume).await.err()?;
        tracing::warn!(%volume, "the volume's engine cannot move to a node: {cause}");
        Some((volume, node))
    };
    let asked = candidates.into_iter().filter(|it| needs_key(&catalogue, it.0)).map(ask);
    join_all(Vec::from_iter(asked)).await.into_iter().flatten().collect()
}

/// Wraps the key of a volume or of the targets anew, with this node's first wrapping key. Fails if one
/// of `nodes` can unwrap the old result but not the new one.
pub async fn wrap_again(
    security: &Security,
    volume: VolumeId,
    old: &str,
    nodes: &[NodeId],
) -> Result<String, RewrapError> {
    let owner = key_id(&security.cluster, volume);
    let new = wrap(security, owner, &*unwrap(security, owner, old).await?).await?;
    for &node in nodes {
        let Err(cause) = can_unwrap(&security.cluster, node, volume, &new).await else { continue };
        check_loss(can_unwrap(&security.cluster, node, volume, old).await.is_ok(), cause)?;
    }
    Ok(new)
}

/// Judges a node that cannot unwrap the new result. It loses nothing unless it has the old key.
fn check_loss(has_old_key: bool, cause: KeyUnavailable) -> Result<(), RewrapError> {
    if has_old_key { Err(RewrapError::NodeWouldLoseKey(cause)) } else { Ok(()) }
}

/// Stores the result of [`wrap_again`] for a volume.
pub async fn rewrap(
    security: &Security,
    volume: VolumeId,
    old: &str,
    nodes: &[NodeId],
) -> Result<String, RewrapError> {
    let new = wrap_again(security, volume, old, nodes).await?;
    let change = SecurityChange::Rewrap { volume, old: old.to_owned(), new: new.clone() };
    security.cluster.propose(Command::Security(change)).await?;
    Ok(new)
}
