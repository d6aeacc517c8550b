//! The volume that a quick start on one node creates, attaches and waits for.

use crate::context::NodeContext;
use holdfast_api::types::{AttachVolume, CreateVolume, ErrorBody, ErrorCode, Expect};
use holdfast_cluster::{Cluster, ReadyVolume, uri};
use holdfast_engine::runtime::{DiskStatus, ShardGone};
use holdfast_local::{NodeError, VolumeConfig, disk_format};
use holdfast_meta::{Catalogue, MetaError};
use holdfast_serving::{nvme_paths, portals};
use holdfast_volumes::{attach, creation};
use std::{path::PathBuf, time::Duration};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Refuses a volume that exists with another geometry.
pub(crate) fn check(catalogue: &Catalogue, wanted: Option<&VolumeConfig>) -> Result<(), NodeError> {
    let Some(wanted) = wanted else { return Ok(()) };
    let Some(held) = catalogue.by_name(&wanted.name) else { return Ok(()) };
    let same = wanted.size_bytes.is_none_or(|size| size == held.size_bytes)
        && wanted.logical_block_bytes.is_none_or(|block| block == held.logical_block_bytes);
    if same {
        return Ok(());
    }
    Err(NodeError::Geometry {
        name: held.name.to_string(),
        held: format!("{} bytes in blocks of {}", held.size_bytes, held.logical_block_bytes),
    })
}

/// Returns when the volume, if one is wanted, is served.
pub(crate) async fn start(context: &NodeContext) -> Result<Option<ReadyVolume>, NodeError> {
    let Some(wanted) = &context.config.volume else { return Ok(None) };
    refuse_foreign_disk(context).await?;
    let (cluster, name) = (&context.cluster, wanted.name.to_string());
    let failed =
        |error: ErrorBody| NodeError::Volume { name: name.clone(), reason: error.to_string() };
    let created = cluster.catalogue().by_name(&wanted.name).is_none();
    if created {
        let create = CreateVolume {
            name: name.clone(),
            size_bytes: wanted.size_bytes.unwrap_or(VolumeConfig::SIZE_BYTES_DEFAULT),
            logical_block_bytes: wanted.logical_block_bytes,
            ..CreateVolume::default()
        };
        creation::create(cluster, &context.security, create).await.map_err(failed)?;
    }
    let Some(volume) = cluster.catalogue().by_name(&wanted.name).cloned() else {
        let error = ErrorBody::new(ErrorCode::Conflict, "it was deleted meanwhile", "");
        return Err(failed(error));
    };
    if volume.attached.is_none() {
        let attach = AttachVolume { node: None, read_only: false };
        attach::propose(cluster, &volume, &Expect::default(), &attach).await.map_err(failed)?;
    }
    while context.serving.exports.geometry(volume.id).is_none() {
        if let Some(reason) = context.serving.failures.failure_reason(volume.id) {
            return Err(NodeError::Volume { name, reason: reason.to_string() });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let (size_bytes, logical_block_bytes) = (volume.size_bytes, volume.logical_block_bytes);
    // The catalogue is read again, because the target's portals depend on the new attachment.
    let catalogue = cluster.catalogue();
    let (attached, own, me) =
        (catalogue.volume(volume.id), &context.serving.portals, cluster.me.id);
    let iscsi = attached.and_then(|it| uri::of_target(&portals::target(own, me, &catalogue, it)));
    let nvme = attached.and_then(|it| nvme_paths::describe(own, me, &catalogue, it));
    Ok(Some(ReadyVolume { name, size_bytes, logical_block_bytes, iscsi, nvme, created }))
}

/// Builds the error for a disk whose volumes are unknown to this data directory.
pub(crate) async fn foreign_disk(cluster: &Cluster) -> NodeError {
    let Ok(status) = cluster.shard.status().await else { return ShardGone.into() };
    let used = status.disks.into_iter().find(|disk| !disk.replicas.is_empty());
    used.map_or_else(|| MetaError::Forgotten.into(), others_disk)
}

fn others_disk(disk: DiskStatus) -> NodeError {
    let path = PathBuf::from(disk.label);
    let or = disk_format::overwrite_hint(&path, disk.disk.drive());
    NodeError::OthersDisk { path, or }
}

/// Fails if a disk was rejected. In a quick start, that means that the user has combined the wrong
/// disk and data directory.
async fn refuse_foreign_disk(context: &NodeContext) -> Result<(), NodeError> {
    let status = context.cluster.shard.status().await?;
    let is_rejected = |it: &DiskStatus| context.disks.unregistered(it.disk.drive()).is_some();
    status.disks.into_iter().find(is_rejected).map_or(Ok(()), |disk| Err(others_disk(disk)))
}
