//! Mounts ReadWriteMany file systems from their NFS servers.

use super::{NFS_SERVER, NodeService, still_published};
use crate::{
    capability::VolumeUsageMode,
    ids::VolumeHandle,
    parameters::NFS_OPTIONS,
    proto,
    status::{missing, of_api, of_device},
};
use holdfast_api::{client::ClientError, types::ErrorCode};
use holdfast_io::mountinfo;
use holdfast_share::{Error, SIZE_LABEL, client};
use std::{net::SocketAddr, path::Path, time::Duration};
use tokio::time::{Instant, sleep};
use tonic::Status;

/// The mount options that apply to a pod's mount. The server's file system gets all of them.
const CLIENT_OPTIONS: [&str; 5] = ["ro", "sync", "nodev", "noexec", "nosuid"];
/// How long to wait for the server to grow the file system. It checks the size every 2 s.
const GROWTH_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How to mount a share.
pub(super) struct ShareMount {
    server: SocketAddr,
    options: Vec<String>,
}

impl ShareMount {
    /// Returns `None` unless the publish context names an NFS server. The access mode cannot
    /// identify a share, because the kubelet passes only a volume's first one.
    pub(super) fn of(request: &proto::NodeStageVolumeRequest) -> Result<Option<Self>, Status> {
        let Some(server) = request.publish_context.get(NFS_SERVER) else { return Ok(None) };
        let server = server.parse().map_err(|_| missing("valid NFS server address"))?;
        let usage = VolumeUsageMode::of(request.volume_capability.as_ref())?;
        let mut options = usage.files.ok_or_else(|| missing("file system access type"))?.options;
        options.retain(|option| is_for_client(option));
        options.extend(request.volume_context.get(NFS_OPTIONS).cloned());
        Ok(Some(Self { server, options }))
    }
}

/// The kubelet passes a pod's SELinux label as `context`, and then does not relabel the files.
fn is_for_client(option: &str) -> bool {
    CLIENT_OPTIONS.contains(&option) || option.starts_with("context=")
}

/// Whether the share of a volume is mounted on `dir`.
pub(super) fn is_mounted(volume: &VolumeHandle, dir: &Path) -> bool {
    mountinfo::on(dir).is_some_and(|mount| client::is_share(&mount, &volume.name))
}

fn of_share(error: Error) -> Status {
    match error {
        Error::Device(error) => of_device(error),
        Error::Refused(cause) => Status::failed_precondition(cause),
        Error::Waiting(cause) => Status::unavailable(format!(
            "{cause}; see the state and the logs of the holdfast-shares pods"
        )),
        error => Status::internal(error.to_string()),
    }
}

impl NodeService {
    pub(super) async fn stage_share(
        &self,
        volume: &VolumeHandle,
        dir: &Path,
        ShareMount { server, options }: ShareMount,
    ) -> Result<(), Status> {
        if let Some(shares) = &self.shares {
            let announced = shares.announce(&self.node_name().await?).await;
            announced.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        client::mount(server, &volume.name, dir, &options).await.map_err(of_share)
    }

    /// Waits until the share's server has grown the file system to at least `least` bytes.
    pub(super) async fn await_share_growth(
        &self,
        volume: &VolumeHandle,
        least: i64,
    ) -> Result<u64, Status> {
        let until = Instant::now() + GROWTH_MAX;
        while Instant::now() < until {
            let status = match self.client.volume(&volume.name).await {
                // A restricted node cannot see the server's volume, and the server needs no request.
                Err(ClientError::Refused(it)) if it.code == ErrorCode::Forbidden => {
                    return Ok(least.max(0).cast_unsigned());
                }
                status => status.map_err(of_api)?,
            };
            let grown = status.labels.get(SIZE_LABEL).and_then(|bytes| bytes.parse::<u64>().ok());
            if let Some(bytes) = grown.filter(|bytes| bytes.cast_signed() >= least) {
                return Ok(bytes);
            }
            sleep(POLL_INTERVAL).await;
        }
        // After any other gRPC status code, the kubelet would refuse to start pods.
        Err(Status::failed_precondition(format!(
            "the file system of volume {} stays usable at its previous size, because its NFS server \
             has not expanded it; see the logs of the holdfast-shares pods",
            volume.name
        )))
    }
}

/// Unmounts a share, unless pods still have it.
pub(super) fn unstage(volume: &VolumeHandle, dir: &Path) -> Result<(), Status> {
    let numbers = mountinfo::on(dir).map(|staged| staged.numbers);
    let mut mounts = mountinfo::all()?.into_iter();
    if let Some(other) = mounts.find(|it| Some(it.numbers) == numbers && it.dir != dir) {
        return Err(still_published(&volume.name, &other.dir));
    }
    client::unmount(dir).map_err(of_share)
}

#[cfg(test)]
mod tests {
    use super::is_for_client;

    #[test]
    fn a_share_is_mounted_with_the_label_of_its_pod() {
        assert!(is_for_client(r#"context="system_u:object_r:container_file_t:s0:c1,c2""#));
        assert!(is_for_client("ro") && !is_for_client("discard"));
    }
}
