//! Publishes staged volumes at the paths that containers use.

use super::{NFS_SERVER, NodeService, blocking, device, path, published, share, stage};
use crate::{
    capability::VolumeUsageMode,
    ids::VolumeHandle,
    parameters::is_luks,
    proto,
    status::{of_device, require},
};
use holdfast_device::bind;
use std::path::{Path, PathBuf};
use tonic::Status;

/// A validated `NodePublishVolume` request.
pub(super) struct PublishRequest {
    staged: PathBuf,
    target: PathBuf,
    usage: VolumeUsageMode,
    read_only: bool,
    /// The request that stages the volume again if its device has failed.
    restage: proto::NodeStageVolumeRequest,
}

impl PublishRequest {
    /// Validates the request, and returns it with the volume's handle.
    pub(super) fn of(request: proto::NodePublishVolumeRequest) -> Result<(String, Self), Status> {
        require(&request.volume_id, "volume id")?;
        let target = path(&request.target_path, "target path")?;
        let usage = VolumeUsageMode::of(request.volume_capability.as_ref())?;
        let staged = path(&request.staging_target_path, "staging path")?;
        let read_only = request.readonly || usage.read_only;
        let restage = proto::NodeStageVolumeRequest {
            volume_id: request.volume_id.clone(),
            publish_context: request.publish_context,
            staging_target_path: request.staging_target_path,
            volume_capability: request.volume_capability,
            secrets: request.secrets,
            volume_context: request.volume_context,
        };
        Ok((request.volume_id, Self { staged, target, usage, read_only, restage }))
    }
}

impl NodeService {
    pub(super) async fn publish(
        &self,
        volume: VolumeHandle,
        asked: PublishRequest,
    ) -> Result<(), Status> {
        if asked.restage.publish_context.contains_key(NFS_SERVER) {
            return blocking(move || bind_share(&volume, &asked)).await;
        }
        // Replace a failed device here, because the kubelet does not stage a volume again for a pod
        // that directly follows another.
        if device(&volume).is_some_and(|device| !device.works()) {
            self.stage(&volume, stage::StageRequest::of(asked.restage.clone())?.1).await?;
        }
        blocking(move || bind_volume(&volume, &asked)).await
    }
}

fn bind_share(volume: &VolumeHandle, asked: &PublishRequest) -> Result<(), Status> {
    if !share::is_mounted(volume, &asked.staged) {
        return Err(not_mounted(volume, &asked.staged));
    }
    bind(&asked.staged, &asked.target, asked.read_only).map_err(of_device)
}

fn bind_volume(volume: &VolumeHandle, asked: &PublishRequest) -> Result<(), Status> {
    let is_luks = is_luks(&asked.restage.volume_context)?;
    let device = device(volume).filter(|device| device.plain.is_some() || !is_luks);
    let device = device.ok_or_else(|| {
        Status::failed_precondition(format!("volume {} is not staged on this machine", volume.name))
    })?;
    let staged = &asked.staged;
    let others = published(&device, staged);
    if let Some(other) =
        others.first().filter(|_| asked.usage.single_writer && !others.contains(&asked.target))
    {
        return Err(Status::failed_precondition(format!(
            "volume {} is restricted to one pod and is already published at {}",
            volume.name,
            other.display()
        )));
    }
    let source: &Path = match &asked.usage.files {
        None => device.top(),
        Some(_) if device.mounted.contains(staged) => staged,
        Some(_) => return Err(not_mounted(volume, staged)),
    };
    bind(source, &asked.target, asked.read_only).map_err(of_device)
}

fn not_mounted(volume: &VolumeHandle, dir: &Path) -> Status {
    let (name, dir) = (&volume.name, dir.display());
    Status::failed_precondition(format!("volume {name} is not mounted at {dir}"))
}
