//! Checks that a successor keeps the listeners that its predecessor's clients may be using.
//!
//! Only ports are compared, because each pod has its own IP address. A node reports the machine of a
//! client but not its protocol, so a client counts for every listener that it would plausibly use.

use super::TakeoverError;
use holdfast_api::{
    client::Client,
    types::{Attachment, NodeStatus, Status, VolumeStatus},
};
use holdfast_cluster::uri;
use holdfast_io::net::Address;
use holdfast_local::Config;
use holdfast_serving::clients::ClientHost;
use std::net::{IpAddr, SocketAddr};

/// A listener that the successor would not have.
struct Dropped {
    description: String,
    /// Whether its clients are on the node's own machine, or else on other machines.
    is_local: bool,
}

pub(super) async fn check(
    config: &Config,
    predecessor: &Client,
    status: &Status,
) -> Result<(), TakeoverError> {
    let Some(me) = status.nodes.iter().find(|it| it.id == status.node) else { return Ok(()) };
    for volume in &status.volumes {
        let dropped = dropped(config, status, me, volume);
        if !dropped.is_empty() {
            check_unused(dropped, me, volume, predecessor.volume(&volume.name).await?)?;
        }
    }
    Ok(())
}

/// Only the `detailed` status of `volume` has its clients.
fn check_unused(
    dropped: Vec<Dropped>,
    me: &NodeStatus,
    volume: &VolumeStatus,
    detailed: VolumeStatus,
) -> Result<(), TakeoverError> {
    let (mut clients, local) = (detailed.clients, ClientHost::Local.to_string());
    let engine = volume.attached.as_ref().map(|it| &it.node);
    clients.retain(|it| it.through.as_ref().or(engine) == Some(&me.name));
    for Dropped { description, is_local } in dropped {
        if clients.iter().any(|it| (it.machine == local) == is_local) {
            let volume = volume.name.clone();
            return Err(TakeoverError::Listener { listener: description, volume });
        }
    }
    Ok(())
}

fn dropped(
    config: &Config,
    status: &Status,
    me: &NodeStatus,
    volume: &VolumeStatus,
) -> Vec<Dropped> {
    let is_served_here = |it: &Attachment| it.node == me.name || volume.relays.contains(&me.name);
    if !volume.attached.as_ref().is_some_and(is_served_here) {
        return Vec::new();
    }
    let (iscsi, nvme) = (&config.iscsi, &config.nvme);
    let mut all = Vec::new();
    // Local NBD clients are taken to use the Unix socket, which the other protocols lack.
    let nbd = split(&me.nbd).filter(|(host, _)| !is_loopback(host));
    for (protocol, addresses, listen, advertise) in [
        ("NBD (--nbd)", Vec::from_iter(nbd), config.nbd, &config.nbd_advertise),
        ("iSCSI (--iscsi)", Vec::from_iter(split(&me.iscsi)), iscsi.listen, &iscsi.advertise),
        ("NVMe (--nvme)", nvme_paths(status, me, volume), nvme.listen, &nvme.advertise),
    ] {
        let next = advertised_port(listen, advertise.as_deref());
        if let Some((host, port)) = addresses.first()
            && addresses.iter().all(|(_, port)| Some(*port) != next)
        {
            let description = format!("{protocol} on port {port}");
            all.push(Dropped { description, is_local: is_loopback(host) });
        }
    }
    let is_kept = |socket: &str| match &config.nbd_socket {
        Some(path) => {
            socket == uri::TlsPolicy::default().nbd_listener(&Address::Unix(path.clone()))
        }
        // The predecessor may know the data directory by another path.
        None => config.data_dir.join("nbd.sock").exists(),
    };
    for socket in status.listeners.iter().filter(|it| it.starts_with("nbd+unix:") && !is_kept(it)) {
        all.push(Dropped { description: format!("{socket} (--nbd-socket)"), is_local: true });
    }
    all
}

/// The NVMe paths of a volume that may lead to `me`. A path does not name its node.
fn nvme_paths<'a>(
    status: &Status,
    me: &NodeStatus,
    volume: &'a VolumeStatus,
) -> Vec<(&'a str, u16)> {
    let is_at = |node: &NodeStatus, host: &str| {
        [&node.peer, &node.api].into_iter().any(|it| split(it).is_some_and(|(own, _)| own == host))
    };
    let subsystem = volume.attached.iter().filter_map(|it| it.nvme.as_ref());
    let may_be_here = |host| is_at(me, host) || !status.nodes.iter().any(|it| is_at(it, host));
    let paths = subsystem.flat_map(|it| &it.paths).map(|path| (path.host.as_str(), path.port));
    paths.filter(|path| may_be_here(path.0)).collect()
}

fn advertised_port(listen: Option<SocketAddr>, advertise: Option<&str>) -> Option<u16> {
    let bound = listen?.port();
    Some(advertise.and_then(split).map_or(bound, |(_, port)| port))
}

fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

fn is_loopback(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
