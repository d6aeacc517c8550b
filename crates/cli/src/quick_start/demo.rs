//! The volume that the quick start serves.

use super::Ports;
use crate::{
    args::QuickStartArgs,
    banner::ServedVolume,
    failure::Failure,
    layout::{node_dir, node_name},
    shell,
};
use holdfast_api::{
    client::{Client, ClientError},
    types::{
        AttachVolume, CreateVolume, ErrorBody, ErrorCode, VolumePatch, VolumeState, VolumeStatus,
    },
};
use holdfast_local::VolumeConfig;
use holdfast_types::advice;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The number of replicas, if there are enough nodes. Three tolerate the loss of one.
const REPLICAS: u8 = 3;
/// The polling interval while the nodes start.
const POLL: Duration = Duration::from_millis(100);
/// The interval at which a long wait logs its reason.
const REPORT_AFTER: Duration = Duration::from_secs(10);

/// Waits for the cluster, creates and attaches the volume if necessary, waits until it is served,
/// and prints the banner.
pub(super) async fn run(args: &QuickStartArgs, ports: Ports) -> Result<(), Failure> {
    let mut nodes = NodeClients::new(args);
    let (volume, created) = nodes.find_or_create(args).await?;
    if volume.attached.is_none() {
        nodes.attach(&volume.name).await?;
    }
    let volume = nodes.served(&volume.name).await?;
    let is_secure = nodes.any().await.status().await.is_ok_and(|it| it.security.secure);
    announce(args, ports, &volume, created, is_secure);
    Ok(())
}

/// API clients for all nodes, so that any node that answers can be used.
struct NodeClients {
    clients: Vec<Client>,
    /// When a wait last logged its reason.
    reported_at: Instant,
}

impl NodeClients {
    fn new(args: &QuickStartArgs) -> Self {
        let dir = &args.dir.data_dir;
        let clients = (0..args.nodes).map(|index| Client::of_dir(&node_dir(dir, index))).collect();
        Self { clients, reported_at: Instant::now() }
    }

    /// Waits until a node is ready, and returns a client for the first one that is.
    async fn any(&mut self) -> Client {
        loop {
            let mut reason = String::new();
            for client in &self.clients {
                match client.ready().await {
                    Ok(()) => return client.clone(),
                    Err(error) => reason = error.to_string(),
                }
            }
            self.pause("the cluster to form", &reason).await;
        }
    }

    async fn find_or_create(
        &mut self,
        args: &QuickStartArgs,
    ) -> Result<(VolumeStatus, bool), Failure> {
        let name = args.volume.as_str();
        let replicas = args.nodes.min(REPLICAS);
        loop {
            let client = self.any().await;
            match client.volume(name).await {
                Ok(volume) => return check_geometry(args, volume).map(|volume| (volume, false)),
                Err(ClientError::Refused(ErrorBody { code: ErrorCode::NotFound, .. })) => {}
                Err(error) => {
                    self.pause("an answer", &error.to_string()).await;
                    continue;
                }
            }
            let create = CreateVolume {
                name: name.to_owned(),
                size_bytes: args.size.unwrap_or(VolumeConfig::SIZE_BYTES_DEFAULT),
                logical_block_bytes: Some(
                    args.block_size.unwrap_or(VolumeConfig::LOGICAL_BLOCK_BYTES_DEFAULT),
                ),
                settings: VolumePatch { replicas: Some(replicas), ..Default::default() },
                ..CreateVolume::default()
            };
            match client.create_volume(&create).await {
                Ok(changed) => return Ok((changed.volume, true)),
                Err(ClientError::Refused(error)) if error.code == ErrorCode::Invalid => {
                    return Err(error.to_string().into());
                }
                // Nodes and disks register one at a time, so a retry may succeed.
                Err(error) => {
                    let what = format!("free space for {replicas} replicas of {name}");
                    self.pause(&what, &error.to_string()).await;
                }
            }
        }
    }

    async fn attach(&mut self, name: &str) -> Result<(), Failure> {
        let attach = AttachVolume { node: Some(node_name(0)), read_only: false };
        loop {
            match self.any().await.attach_volume(name, &attach).await {
                Ok(_) => return Ok(()),
                Err(ClientError::Refused(error)) if error.code == ErrorCode::Invalid => {
                    return Err(error.to_string().into());
                }
                Err(error) => {
                    let what = format!("{name} to be attached on {}", node_name(0));
                    self.pause(&what, &error.to_string()).await;
                }
            }
        }
    }

    /// Waits until the volume is served, and returns its status.
    async fn served(&mut self, name: &str) -> Result<VolumeStatus, Failure> {
        loop {
            let reason = match self.any().await.volume(name).await {
                Ok(volume) if volume.state == VolumeState::Serving => return Ok(volume),
                Ok(volume) => format!("its state is {}", volume.state),
                Err(error) => error.to_string(),
            };
            self.pause(&format!("{name} to be served"), &reason).await;
        }
    }

    /// Paces a polling loop, and periodically logs what it is waiting for.
    async fn pause(&mut self, what: &str, reason: &str) {
        if self.reported_at.elapsed() >= REPORT_AFTER {
            self.reported_at = Instant::now();
            tracing::warn!("waiting for {what}: {reason}");
        }
        sleep(POLL).await;
    }
}

fn check_geometry(args: &QuickStartArgs, held: VolumeStatus) -> Result<VolumeStatus, Failure> {
    let same = args.size.is_none_or(|size| size == held.size_bytes)
        && args.block_size.is_none_or(|block| block == held.logical_block_bytes);
    if same {
        return Ok(held);
    }
    Err(format!(
        "volume {} exists with {} bytes in blocks of {}; omit --size and --block-size, or choose another --volume",
        held.name, held.size_bytes, held.logical_block_bytes
    )
    .into())
}

fn announce(
    args: &QuickStartArgs,
    ports: Ports,
    volume: &VolumeStatus,
    created: bool,
    is_secure: bool,
) {
    let dir = &args.dir.data_dir;
    let attached = volume.attached.as_ref().map(|attached| attached.node.as_str());
    // The volume may be attached to a node that joined later, whose addresses are not known here.
    let index = (0..args.nodes).find(|&index| attached == Some(node_name(index).as_str()));
    let Some(index) = index else {
        let node = attached.unwrap_or("another node");
        tracing::warn!(
            "{} is attached on {node}, which is not a quick start node; run `{}` to serve it here",
            volume.name,
            advice::attach(&volume.name, "node1", &volume.id, &volume.current_attachment())
        );
        return;
    };
    let on: Vec<&str> = volume.replicas.iter().map(|replica| replica.node.as_str()).collect();
    let option = match dir.to_str() {
        Some("./holdfast-data") => String::new(),
        _ => format!(" --data-dir {}", shell::word(&dir.to_string_lossy())),
    };
    ServedVolume {
        volume: &volume.name,
        size_bytes: volume.size_bytes,
        logical_block_bytes: volume.logical_block_bytes,
        created,
        data_location: format!(
            "in {}, replicas on {}, served by {}",
            dir.display(),
            on.join(", "),
            node_name(index)
        ),
        tls: holdfast_node::uri::TlsPolicy { is_secure, nbd_plain: false },
        tcp: Some(ports.reach(ports.nbd(index))),
        iscsi: volume.attached.as_ref().and_then(|attached| attached.iscsi.clone()),
        nvme: volume.attached.as_ref().and_then(|attached| attached.nvme.clone()),
        unix: &node_dir(dir, index).join("nbd.sock"),
        api: Some(ports.reach(ports.api(index))),
        further: vec![
            format!("  holdfast status{option}"),
            format!("  holdfast replica verify {}{option}", volume.name),
            String::new(),
            "Each node is a separate process, and is restarted if you kill it.".to_owned(),
        ],
    }
    .announce();
}
