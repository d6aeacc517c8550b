//! Serves the CSI services on a Unix socket.

use crate::{
    controller::ControllerService,
    identity::IdentityService,
    node::NodeService,
    proto::{
        controller_server::ControllerServer, group_controller_server::GroupControllerServer,
        identity_server::IdentityServer, node_server::NodeServer,
        snapshot_metadata_server::SnapshotMetadataServer,
    },
};
use holdfast_api::client::Client;
use std::{fs, io, os::unix::fs::FileTypeExt as _, path::PathBuf, time::Duration};
use tokio::net::{UnixListener, UnixStream};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Server;

/// The driver's configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// The socket to serve on.
    pub socket: PathBuf,
    /// The client of a node's management API.
    pub client: Client,
    /// Serve the controller, group controller and snapshot metadata services.
    pub controls: bool,
    /// Serve the node service, which mounts volumes for this machine's containers.
    pub mounts: bool,
    /// The name of this machine's node. Without it, registration fails until that node answers.
    pub node_name: Option<String>,
    /// Refuse to create devices until this machine has a device supervisor.
    pub needs_supervisor: bool,
    /// The kind of new devices.
    pub devices: holdfast_device::DeviceChoice,
    /// The interval at which staged file systems are trimmed, if they are.
    pub trim_every: Option<Duration>,
    /// How long a node must be unreachable for all others before its volumes can be taken over.
    pub gone_after: Duration,
    /// Provides ReadWriteMany file systems, which are refused without it.
    pub shares: Option<holdfast_kubernetes::Shares>,
    /// Reads the claims of volumes. Without it, ephemeral claims use the trash like all others.
    pub claims: Option<holdfast_kubernetes::ClaimReader>,
}

/// Serves until `end` resolves, and lets the calls in progress finish.
///
/// # Errors
/// The socket cannot be bound.
pub async fn serve(config: Config, end: impl Future<Output = ()>) -> io::Result<()> {
    let listener = listen(&config).await?;
    tracing::info!(socket = %config.socket.display(), "the CSI driver is listening");
    if config.mounts && !config.needs_supervisor {
        std::thread::spawn(holdfast_device::recover_orphans);
    }
    if config.mounts {
        // The kubelet has the driver's name in each staging path.
        let is_staged = |dir: &std::path::Path| dir.iter().any(|part| part == crate::DRIVER);
        std::thread::spawn(move || holdfast_share::client::keep_alive(is_staged));
        if let Some(interval) = config.trim_every {
            std::thread::spawn(move || {
                holdfast_device::trim_every(interval, |_, dir| is_staged(dir))
            });
        }
    }
    let controller = config.controls.then(|| ControllerService::new(&config));
    let node = config.mounts.then(|| NodeServer::new(NodeService::new(&config)));
    let served = Server::builder()
        .add_service(IdentityServer::new(IdentityService { client: config.client }))
        .add_optional_service(controller.clone().map(GroupControllerServer::new))
        .add_optional_service(controller.clone().map(SnapshotMetadataServer::new))
        .add_optional_service(controller.map(ControllerServer::new))
        .add_optional_service(node)
        .serve_with_incoming_shutdown(UnixListenerStream::new(listener), end)
        .await;
    let _ = fs::remove_file(config.socket);
    served.map_err(io::Error::other)
}

/// Binds the socket. This replaces a stale socket, but fails if another process is listening.
async fn listen(config: &Config) -> io::Result<UnixListener> {
    let socket = &config.socket;
    if let Some(dir) = socket.parent() {
        fs::create_dir_all(dir)?;
    }
    if fs::symlink_metadata(socket).is_ok_and(|there| there.file_type().is_socket()) {
        if UnixStream::connect(socket).await.is_ok() {
            let cause = "another process is listening on this socket";
            return Err(io::Error::new(io::ErrorKind::AddrInUse, cause));
        }
        fs::remove_file(socket)?;
    }
    UnixListener::bind(socket)
}
