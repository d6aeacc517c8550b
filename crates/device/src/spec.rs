//! Builds a device's specification from a node's status.

use crate::{DeviceKind, DeviceSpec, Error, Source};
use holdfast_api::{
    client::ApiEndpoint,
    types::{Status, VolumeStatus},
};
use std::path::{Path, absolute};

/// The user's choice of a kernel interface. Without a kind, the best available one is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceChoice {
    /// See [`DeviceSpec::kind`].
    pub kind: Option<DeviceKind>,
    /// See [`DeviceSpec::direct`].
    pub direct: bool,
}

impl DeviceSpec {
    /// Returns this specification with the chosen kind of device.
    #[must_use]
    pub fn with(self, DeviceChoice { kind, direct }: DeviceChoice) -> Self {
        Self { kind, direct, ..self }
    }

    /// Checks that a remote node does not serve NBD on its loopback address alone.
    ///
    /// # Errors
    /// It does, and no port forwarding leads there.
    pub async fn check_listener(target: &ApiEndpoint, status: &Status) -> Result<(), Error> {
        let node = status.nodes.iter().find(|node| node.name == status.name);
        let (ApiEndpoint::Tcp(_), Some(node)) = (target, node) else { return Ok(()) };
        let is_loopback =
            node.nbd.parse().is_ok_and(|it: std::net::SocketAddr| it.ip().is_loopback());
        let is_reachable = match source(target, status, "", 0) {
            Some(source) if is_loopback && source.address != node.nbd => {
                source.accepts_connections().await
            }
            source => source.is_some(),
        };
        is_reachable.then_some(()).ok_or_else(|| Error::NoListener(status.name.clone()))
    }

    /// Specifies a device of the best available kind, without an I/O timeout. `status` comes from
    /// the node at `target`.
    ///
    /// # Errors
    /// The node has no NBD address that this machine can reach.
    pub fn of(
        target: &ApiEndpoint,
        status: &Status,
        volume: &VolumeStatus,
        attachment: u64,
    ) -> Result<Self, Error> {
        let source = source(target, status, &volume.name, attachment);
        let is_reader =
            volume.attached.as_ref().is_some_and(|it| it.readers.contains_key(&status.name));
        Ok(Self {
            source: source.ok_or_else(|| Error::NoListener(status.name.clone()))?,
            volume_id: volume.id.clone(),
            size_bytes: volume.size_bytes,
            api: match target {
                ApiEndpoint::Unix(path) => {
                    absolute(path).as_ref().unwrap_or(path).display().to_string()
                }
                ApiEndpoint::Tcp(address) => format!("http://{address}"),
            },
            kind: None,
            direct: true,
            wait_s: None,
            reader: is_reader.then(|| status.name.clone()),
        })
    }
}

/// Returns the node's NBD export. For a local node, the Unix socket is preferred.
fn source(target: &ApiEndpoint, status: &Status, name: &str, attachment: u64) -> Option<Source> {
    match target {
        ApiEndpoint::Unix(_) => {
            let source = |uri: &String| Source::of_listener(uri, name, attachment);
            let sources: Vec<Source> = status.listeners.iter().filter_map(source).collect();
            let socket = |source: &&Source| {
                source.address.strip_prefix("unix:").is_some_and(|path| Path::new(path).exists())
            };
            let tcp = |source: &&Source| !source.address.starts_with("unix:");
            sources.iter().find(socket).or_else(|| sources.iter().find(tcp)).cloned()
        }
        ApiEndpoint::Tcp(api) => {
            let node = status.nodes.iter().find(|node| node.name == status.name);
            let host = api.rsplit_once(':').map_or(api.as_str(), |(host, _)| host);
            node.and_then(|node| Source::of_address(&node.nbd, host, name, attachment))
        }
    }
}
