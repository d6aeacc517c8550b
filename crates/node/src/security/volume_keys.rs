//! The keys of encrypted volumes. The catalogue has them wrapped; a node unwraps one to serve clients, and sends it nowhere.

use super::{KeyUnavailable, RewrapError, Security};
use crate::{
    cluster::{Cluster, name_of},
    peer::PeerQuery,
};
use holdfast_engine::{Encryption, VolumeKey};
use holdfast_keys::KeyError;
use holdfast_meta::{Command, SecurityChange, Volume};
use holdfast_types::{NodeId, VolumeId};
use std::{collections::BTreeSet, time::Duration};
use tokio::task::JoinSet;
use zeroize::Zeroizing;

/// Longer than a server of keys is given.
const QUERY_TIMEOUT: Duration = Duration::from_secs(8);

/// That of a volume while it is attached here: an engine that starts again does not wait for a server of keys.
#[derive(Default)]
pub(crate) struct CachedVolumeKey(Option<VolumeKey>);

impl CachedVolumeKey {
    /// An engine that serves neither clients nor a transfer gets none.
    pub(crate) async fn for_engine(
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
                VolumeKey::new(&*unwrap(security, owner, wrapped).await?).owned_by(owner)
            }
        };
        Ok(Encryption::Key(self.0.insert(key).clone()))
    }
}

/// The id that a volume's key is bound to. A clone has that of the volume that first had the key.
fn key_id(cluster: &Cluster, volume: VolumeId) -> VolumeId {
    cluster.catalogue().volume(volume).map_or(volume, Volume::key_id)
}

/// A new key, wrapped.
pub(crate) async fn generate(security: &Security, volume: VolumeId) -> Result<String, KeyError> {
    wrap(security, volume, &*holdfast_keys::generate()?).await
}

/// A server may wrap for somebody and refuse to unwrap: that is found out before anything depends on it.
pub(crate) async fn wrap(
    security: &Security,
    volume: VolumeId,
    key: &[u8; 32],
) -> Result<String, KeyError> {
    let wrapped = security.keyring.wrap(u128::from_be_bytes(volume.to_bytes()), key).await?;
    unwrap(security, volume, &wrapped).await?;
    Ok(wrapped)
}

pub(crate) async fn unwrap(
    security: &Security,
    volume: VolumeId,
    wrapped: &str,
) -> Result<Zeroizing<[u8; 32]>, KeyError> {
    security.keyring.unwrap(u128::from_be_bytes(volume.to_bytes()), wrapped).await
}

async fn can_unwrap(
    cluster: &Cluster,
    node: NodeId,
    volume: VolumeId,
    wrapped: &str,
) -> Result<(), KeyUnavailable> {
    let volume = key_id(cluster, volume);
    let asked = cluster
        .query(node, PeerQuery::CanUnwrapKey { volume, wrapped: wrapped.to_owned() }, QUERY_TIMEOUT)
        .await;
    asked.map(drop).map_err(|cause| KeyUnavailable { node: name_of(cluster, node), cause })
}

/// Whether a node could serve a volume, as far as keys go: asked before it is taken from one that can.
pub(crate) async fn can_serve(
    cluster: &Cluster,
    node: NodeId,
    volume: VolumeId,
) -> Result<(), KeyUnavailable> {
    match cluster.catalogue().wrapped_key(volume) {
        Some(wrapped) => can_unwrap(cluster, node, volume, wrapped).await,
        None => Ok(()),
    }
}

/// Those of the nodes that could not serve the volume named with them. All are asked at once.
pub(crate) async fn nodes_without_key(
    cluster: &Cluster,
    homes: impl IntoIterator<Item = (VolumeId, NodeId)>,
) -> BTreeSet<(VolumeId, NodeId)> {
    let (catalogue, mut asked) = (cluster.catalogue(), JoinSet::new());
    for (volume, node) in homes {
        if catalogue.wrapped_key(volume).is_some() {
            let cluster = cluster.clone();
            asked.spawn(async move {
                let cause = can_serve(&cluster, node, volume).await.err()?;
                tracing::warn!(%volume, "the volume's engine cannot move to a node: {cause}");
                Some((volume, node))
            });
        }
    }
    asked.join_all().await.into_iter().flatten().collect()
}

/// Wraps a volume's key by this node's first wrapping key, unless one of `nodes` would lose the volume by that.
pub(crate) async fn rewrap(
    security: &Security,
    volume: VolumeId,
    old: &str,
    nodes: &[NodeId],
) -> Result<String, RewrapError> {
    let owner = key_id(&security.cluster, volume);
    let new = async { wrap(security, owner, &*unwrap(security, owner, old).await?).await };
    let new = new.await?;
    for &node in nodes {
        if let Err(cause) = can_unwrap(&security.cluster, node, volume, &new).await
            && can_unwrap(&security.cluster, node, volume, old).await.is_ok()
        {
            return Err(RewrapError::NodeWouldLoseKey(cause));
        }
    }
    let change = SecurityChange::Rewrap { volume, old: old.to_owned(), new: new.clone() };
    security.cluster.propose(Command::Security(change)).await?;
    Ok(new)
}
