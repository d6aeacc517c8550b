//! The CSI node service, which provides this machine's containers with devices and file systems.
//!
//! A volume is *staged* once, which creates its device and mounts its file system, if it has one.
//! It is then *published* at any number of paths for containers. The kernel's mount table is the
//! only record of these paths.

mod publish;
mod share;
mod stage;
mod stats;

use crate::{
    Config,
    ids::VolumeHandle,
    proto::{self, node_server::Node, node_service_capability::rpc},
    status::{of_api, of_device, require},
    topology,
    volume_locks::VolumeLocks,
};
use holdfast_api::client::Client;
use holdfast_device::{DeviceChoice, ListedDevice, bound, unbind};
use holdfast_io::mountinfo::resolved;
use holdfast_kubernetes::Shares;
use std::path::{Path, PathBuf};
use tonic::{Request, Response, Status};

/// The key of the attachment number in the publish context.
pub(crate) const ATTACHMENT: &str = holdfast_kubernetes::ATTACHMENT;
/// The key that replaces `ATTACHMENT` if the attachment is writable but must be mounted read-only;
/// see `journal`. A driver of an earlier release refuses this context, instead of mounting the
/// volume writable.
pub(crate) const REPLAY_ATTACHMENT: &str = "replayAttachment";
/// The key that replaces `ATTACHMENT` for an NFS share. The value is the server's `IP:PORT`.
pub(crate) const NFS_SERVER: &str = "nfsServer";
/// The capabilities that the node service advertises.
const CAPABILITIES: [rpc::Type; 5] = [
    rpc::Type::StageUnstageVolume,
    rpc::Type::GetVolumeStats,
    rpc::Type::ExpandVolume,
    rpc::Type::SingleNodeMultiWriter,
    rpc::Type::GetVolumeHealth,
];

/// The CSI node service, which stages and publishes volumes on this machine.
#[derive(Clone)]
pub(crate) struct NodeService {
    client: Client,
    name: Option<String>,
    needs_supervisor: bool,
    devices: DeviceChoice,
    shares: Option<Shares>,
    locks: VolumeLocks,
}

impl NodeService {
    pub(crate) fn new(config: &Config) -> Self {
        let Config { client, node_name: name, needs_supervisor, devices, shares, .. } =
            config.clone();
        Self { client, name, needs_supervisor, devices, shares, locks: VolumeLocks::default() }
    }

    async fn node_name(&self) -> Result<String, Status> {
        match &self.name {
            Some(name) => Ok(name.clone()),
            None => Ok(self.client.status().await.map_err(of_api)?.name),
        }
    }

    /// Runs `work` under the lock of a volume, given by its handle. The work completes even if the
    /// call is cancelled.
    async fn change<T, F>(
        &self,
        volume_id: &str,
        work: impl FnOnce(Self, VolumeHandle) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>> + Send + 'static,
        T: Send + 'static,
    {
        let handle = handle(volume_id)?;
        let name = handle.name.clone();
        let refusal = match self.locks.take(&name, work(self.clone(), handle.clone())).await {
            Err(refusal) if refusal.code() == tonic::Code::Aborted => refusal,
            ended => return ended,
        };
        // The kubelet shows this message in the events of the pod that waits.
        let find = move || Ok(device(&handle).as_ref().and_then(holdfast_device::overdue_program));
        Err(match blocking(find).await? {
            Some(cause) => Status::aborted(format!("{}: {cause}", refusal.message())),
            None => refusal,
        })
    }
}

fn handle(volume_id: &str) -> Result<VolumeHandle, Status> {
    require(volume_id, "volume id")?;
    let none = || Status::not_found(format!("there is no volume {volume_id}"));
    VolumeHandle::parse(volume_id).ok_or_else(none)
}

/// The device of a volume on this machine.
fn device(handle: &VolumeHandle) -> Option<ListedDevice> {
    holdfast_device::find(&handle.name).filter(|device| handle.is(&device.record.order.volume_id))
}

/// The device of a volume that must have one on this machine.
fn staged_device(volume: &VolumeHandle) -> Result<ListedDevice, Status> {
    let none = || format!("volume {} has no device on this machine", volume.name);
    device(volume).ok_or_else(|| Status::not_found(none()))
}

/// The error for a path at which a volume is neither staged nor published.
fn not_at(volume: &VolumeHandle, path: &Path) -> Status {
    let (name, path) = (&volume.name, path.display());
    Status::not_found(format!("volume {name} is not staged or published at {path}"))
}

/// The error for a volume that cannot be unstaged, because a container has it at `path`.
fn still_published(name: &str, path: &Path) -> Status {
    Status::failed_precondition(format!("volume {name} is still published at {}", path.display()))
}

/// Runs work that may wait for disks or other programs on the blocking thread pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|failed| Err(Status::internal(failed.to_string())))
}

/// Returns the paths at which a volume that is staged at `dir` is published.
fn published(device: &ListedDevice, dir: &Path) -> Vec<PathBuf> {
    let others = device.mounted.iter().filter(|it| *it != dir).cloned();
    others.chain(bound(device.top())).collect()
}

#[tonic::async_trait]
impl Node for NodeService {
    async fn node_stage_volume(
        &self,
        request: Request<proto::NodeStageVolumeRequest>,
    ) -> Result<Response<proto::NodeStageVolumeResponse>, Status> {
        let request = request.into_inner();
        if let Some(mount) = share::ShareMount::of(&request)? {
            let dir = path(&request.staging_target_path, "staging path")?;
            let work =
                |this: Self, volume| async move { this.stage_share(&volume, &dir, mount).await };
            self.change(&request.volume_id, work).await?;
        } else {
            let (id, asked) = stage::StageRequest::of(request)?;
            self.change(&id, |this, volume| async move { this.stage(&volume, asked).await })
                .await?;
        }
        Ok(Response::new(proto::NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<proto::NodeUnstageVolumeRequest>,
    ) -> Result<Response<proto::NodeUnstageVolumeResponse>, Status> {
        let asked = request.into_inner();
        require(&asked.volume_id, "volume id")?;
        let dir = path(&asked.staging_target_path, "staging path")?;
        let work = |_, volume| blocking(move || stage::unstage(&volume, &dir));
        self.change(&asked.volume_id, work).await?;
        Ok(Response::new(proto::NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<proto::NodePublishVolumeRequest>,
    ) -> Result<Response<proto::NodePublishVolumeResponse>, Status> {
        let (id, asked) = publish::PublishRequest::of(request.into_inner())?;
        let work = |this: Self, volume| async move { this.publish(volume, asked).await };
        self.change(&id, work).await?;
        Ok(Response::new(proto::NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<proto::NodeUnpublishVolumeRequest>,
    ) -> Result<Response<proto::NodeUnpublishVolumeResponse>, Status> {
        let asked = request.into_inner();
        require(&asked.volume_id, "volume id")?;
        let target = path(&asked.target_path, "target path")?;
        let work = |_, _| blocking(move || unbind(&target).map_err(of_device));
        self.change(&asked.volume_id, work).await?;
        Ok(Response::new(proto::NodeUnpublishVolumeResponse {}))
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<proto::NodeGetVolumeStatsRequest>,
    ) -> Result<Response<proto::NodeGetVolumeStatsResponse>, Status> {
        let asked = request.into_inner();
        let volume = handle(&asked.volume_id)?;
        let path = path(&asked.volume_path, "volume path")?;
        let usage = blocking(move || stats::usage(&volume, &path)).await?;
        Ok(Response::new(proto::NodeGetVolumeStatsResponse { usage }))
    }

    async fn node_expand_volume(
        &self,
        request: Request<proto::NodeExpandVolumeRequest>,
    ) -> Result<Response<proto::NodeExpandVolumeResponse>, Status> {
        let asked = request.into_inner();
        require(&asked.volume_id, "volume id")?;
        let path = path(&asked.volume_path, "volume path")?;
        let least = asked.capacity_range.map_or(0, |range| range.required_bytes);
        let work = |this: Self, volume| async move { this.expand(volume, path, least).await };
        let bytes: u64 = self.change(&asked.volume_id, work).await?;
        Ok(Response::new(proto::NodeExpandVolumeResponse { capacity_bytes: bytes.cast_signed() }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<proto::NodeGetCapabilitiesRequest>,
    ) -> Result<Response<proto::NodeGetCapabilitiesResponse>, Status> {
        use proto::node_service_capability::{Rpc, Type};
        let capability = |kind: rpc::Type| proto::NodeServiceCapability {
            r#type: Some(Type::Rpc(Rpc { r#type: kind as i32 })),
        };
        let capabilities = CAPABILITIES.into_iter().map(capability).collect();
        Ok(Response::new(proto::NodeGetCapabilitiesResponse { capabilities }))
    }

    async fn node_get_info(
        &self,
        _: Request<proto::NodeGetInfoRequest>,
    ) -> Result<Response<proto::NodeGetInfoResponse>, Status> {
        let name = self.node_name().await?;
        Ok(Response::new(proto::NodeGetInfoResponse {
            node_id: name.clone(),
            // Zero means no limit. Only the machine's memory bounds the number.
            max_volumes_per_node: 0,
            accessible_topology: Some(topology::of_node(&name)),
        }))
    }

    async fn node_get_volume_health(
        &self,
        request: Request<proto::NodeGetVolumeHealthRequest>,
    ) -> Result<Response<proto::NodeGetVolumeHealthResponse>, Status> {
        let volume_id = request.into_inner().volume_id;
        let volume = handle(&volume_id)?;
        let volume_health = Some(stats::health(volume_id, &volume)?);
        Ok(Response::new(proto::NodeGetVolumeHealthResponse { volume_health }))
    }

    async fn node_get_storage_health(
        &self,
        _: Request<proto::NodeGetStorageHealthRequest>,
    ) -> Result<Response<proto::NodeGetStorageHealthResponse>, Status> {
        Err(Status::unimplemented(
            "storage health is not reported through CSI; use `holdfast status` or the nodes' metrics",
        ))
    }
}

fn path(text: &str, what: &str) -> Result<PathBuf, Status> {
    require(text, what).map(|()| resolved(Path::new(text)))
}
