//! Binds a node's listeners, and determines the addresses that it advertises.

use holdfast_cluster::runner::Retry;
use holdfast_io::net::{Address, Listener};
use holdfast_local::{
    Config, DataDir, NodeError,
    listen::{listen, open_to_group},
    own_record::{OwnRecord, expects_addresses},
};
use holdfast_serving::portals::LocalPortal;
use std::{io, net::SocketAddr, time::Duration};

/// How long a member waits for its host to get an address. systemd waits as long for a network.
const ADDRESS_MAX: Duration = Duration::from_secs(120);
const ADDRESS_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Every listener of a node, bound before anything is written.
pub(crate) struct Listeners {
    /// The unix socket, then TCP if it is on.
    pub(crate) nbd: Vec<Listener>,
    /// The unix socket, then TCP if it is on.
    pub(crate) api: Vec<Listener>,
    pub(crate) peer: Option<Listener>,
    pub(crate) iscsi: Option<Listener>,
    pub(crate) nvme: Option<Listener>,
}

/// The addresses that peers and clients should connect to. A disabled listener has an empty one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AdvertisedAddresses {
    pub(crate) peer: String,
    pub(crate) api: String,
    pub(crate) nbd: String,
    pub(crate) iscsi: LocalPortal,
    pub(crate) nvme: LocalPortal,
}

impl Listeners {
    /// Binds the listeners. A member waits for an address that its host has not got yet.
    pub(crate) async fn bind_when_addressed(
        config: &Config,
        data: &DataDir,
        record: Option<&OwnRecord>,
    ) -> Result<Self, NodeError> {
        let is_absent = |error: &NodeError| match error {
            NodeError::Listen { source, .. } => source.kind() == io::ErrorKind::AddrNotAvailable,
            _ => false,
        };
        let error = match Self::bind(config, data).await {
            Err(error) if is_absent(&error) => error,
            bound => return bound,
        };
        if !expects_addresses(config, record, data.has_metadata()?) {
            return Err(error);
        }
        tracing::warn!(%error, "waiting up to {ADDRESS_MAX:?} for this host to get its address");
        let retry = Retry::every(ADDRESS_POLL_INTERVAL).within(ADDRESS_MAX);
        retry.run(is_absent, || Self::bind(config, data)).await
    }

    async fn bind(config: &Config, data: &DataDir) -> Result<Self, NodeError> {
        let unix = config.nbd_socket.clone().unwrap_or_else(|| data.join("nbd.sock"));
        let mut nbd = vec![listen(&Address::Unix(unix), "--nbd-socket").await?];
        nbd.extend(listen_tcp(config.nbd, "--nbd").await?);
        let unix = data.join(holdfast_api::SOCKET_NAME);
        let mut api = vec![listen(&Address::Unix(unix), "--data-dir").await?];
        if let Some(group) = &config.socket_group {
            open_to_group(group, &[&nbd[0], &api[0]])?;
        }
        api.extend(listen_tcp(config.api, "--api").await?);
        let peer = listen_tcp(config.listen, "--listen").await?;
        let iscsi =
            listen_if_set(config.iscsi.listen, config.iscsi.optional, "iSCSI", "--iscsi").await?;
        let nvme =
            listen_if_set(config.nvme.listen, config.nvme.optional, "NVMe", "--nvme").await?;
        Ok(Self { nbd, api, peer, iscsi, nvme })
    }

    fn portal(listeners: &[Listener], configured: &Option<String>, peer: &str) -> LocalPortal {
        let Some(bound) = tcp(listeners) else { return LocalPortal::default() };
        let is_any = configured.is_none() && bound.ip().is_unspecified();
        let address = match reachable(configured, Some(bound), peer) {
            // A standalone node has no peer address to take the host from.
            address if address.is_empty() => format!("127.0.0.1:{}", bound.port()),
            address => address,
        };
        LocalPortal { address, wildcard_port: is_any.then(|| bound.port()) }
    }

    pub(crate) fn advertised(&self, config: &Config) -> Result<AdvertisedAddresses, NodeError> {
        let peer = advertised_peer(config, tcp(self.peer.as_slice()))?;
        Ok(AdvertisedAddresses {
            api: reachable(&config.api_advertise, tcp(&self.api), &peer),
            nbd: reachable(&config.nbd_advertise, tcp(&self.nbd), &peer),
            iscsi: Self::portal(self.iscsi.as_slice(), &config.iscsi.advertise, &peer),
            nvme: Self::portal(self.nvme.as_slice(), &config.nvme.advertise, &peer),
            peer,
        })
    }
}

/// The address that peers are told, if the node's listener for them is `bound`.
pub(super) fn advertised_peer(
    config: &Config,
    bound: Option<SocketAddr>,
) -> Result<String, NodeError> {
    match (&config.advertise, bound) {
        (_, None) => Ok(String::new()),
        (Some(configured), Some(_)) => Ok(configured.clone()),
        (None, Some(bound)) if bound.ip().is_unspecified() => {
            Err(NodeError::Advertise { address: bound.to_string(), option: "--advertise" })
        }
        (None, Some(bound)) => Ok(bound.to_string()),
    }
}

/// Binds the TCP `address` that `option` names, unless that listener is disabled.
pub(super) async fn listen_tcp(
    address: Option<SocketAddr>,
    option: &'static str,
) -> Result<Option<Listener>, NodeError> {
    let Some(address) = address else { return Ok(None) };
    listen(&Address::Tcp(address), option).await.map(Some)
}

/// Binds a frontend that can be disabled. If it is `optional`, a failure only disables it.
async fn listen_if_set(
    address: Option<SocketAddr>,
    optional: bool,
    protocol: &str,
    option: &'static str,
) -> Result<Option<Listener>, NodeError> {
    match listen_tcp(address, option).await {
        Err(NodeError::Listen { source: error, .. }) if optional => {
            tracing::info!(%error, "volumes are not served over {protocol} ({option})");
            Ok(None)
        }
        bound => bound,
    }
}

fn tcp(listeners: &[Listener]) -> Option<SocketAddr> {
    listeners.iter().find_map(|listener| match listener.local_addr() {
        Address::Tcp(address) => Some(*address),
        Address::Unix(_) => None,
    })
}

/// Returns the configured advertise address, or else the bound address. A wildcard IP address is
/// replaced by the host of the peer address.
fn reachable(configured: &Option<String>, bound: Option<SocketAddr>, peer: &str) -> String {
    match (configured, bound) {
        (_, None) => String::new(),
        (Some(configured), Some(_)) => configured.clone(),
        (None, Some(bound)) if bound.ip().is_unspecified() => match peer.rsplit_once(':') {
            Some((host, _)) => format!("{host}:{}", bound.port()),
            None => String::new(),
        },
        (None, Some(bound)) => bound.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_listener_is_advertised_with_the_peer_host() {
        let all: SocketAddr = "0.0.0.0:10829".parse().unwrap();
        let one: SocketAddr = "10.0.0.1:10829".parse().unwrap();
        let configured = Some("lb:1".to_owned());
        assert_eq!(reachable(&None, Some(all), "n1.lan:10819"), "n1.lan:10829");
        assert_eq!(reachable(&None, Some(all), "[fd00::1]:10819"), "[fd00::1]:10829");
        assert_eq!(reachable(&None, Some(one), "n1.lan:10819"), "10.0.0.1:10829");
        assert_eq!(reachable(&configured, Some(all), "n1.lan:10819"), "lb:1");
        assert_eq!(
            reachable(&configured, None, "n1.lan:10819"),
            "",
            "a disabled listener is not advertised"
        );
        assert_eq!(reachable(&None, Some(all), ""), "");
    }
}
