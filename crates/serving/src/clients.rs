//! Tracks which hosts are connected to each volume, for status reports and for a warning when two
//! hosts use the same writable volume.
//!
//! NBD does not identify clients, and one client may open many connections. Connections are
//! therefore grouped by host: either a remote IP address or this node's own machine.

use holdfast_io::net::{Address, Stream};
use holdfast_types::{StripeId, VolumeId};
use parking_lot::Mutex;
use std::{collections::BTreeMap, fmt, net::IpAddr, sync::Arc, time::Instant};

/// Where a client runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientHost {
    /// The same machine as this node.
    Local,
    /// A remote address, which several machines may share.
    At(IpAddr),
}

impl ClientHost {
    /// Determines the host at the other end of `stream`.
    pub(crate) fn of(stream: &Stream, peer: &Address) -> Self {
        let Address::Tcp(peer) = peer else { return Self::Local };
        let peer = peer.ip().to_canonical();
        // A connection to one of the machine's own addresses has that address as its source.
        let own = stream.local_ip().is_some_and(|own| own.to_canonical() == peer);
        if own || peer.is_loopback() { Self::Local } else { Self::At(peer) }
    }
}

impl fmt::Display for ClientHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local => f.write_str("this machine"),
            Self::At(address) => address.fmt(f),
        }
    }
}

/// One host's connections to a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostConnections {
    pub machine: ClientHost,
    /// The time since which the host has been connected continuously.
    pub since: Instant,
    pub connections: usize,
}

/// The clients of all volumes served here. Cloned handles share the same state.
#[derive(Clone, Debug, Default)]
pub struct ClientRegistry(Arc<Mutex<BTreeMap<VolumeId, VolumeClients>>>);

#[derive(Debug, Default)]
struct VolumeClients {
    hosts: Vec<HostConnections>,
    /// The number of connections that each stripe has been given.
    by_stripe: BTreeMap<StripeId, usize>,
}

/// Keeps a connection registered until the guard is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionGuard {
    clients: ClientRegistry,
    /// The stripe that had the fewest connections when this one arrived.
    pub(crate) stripe: StripeId,
    machine: ClientHost,
}

impl ClientRegistry {
    /// The hosts that are connected to the volume.
    pub fn of(&self, volume: VolumeId) -> Vec<HostConnections> {
        self.0.lock().get(&volume).map(|it| it.hosts.clone()).unwrap_or_default()
    }

    /// Registers a connection. If it is the first from its host and other hosts are connected, this
    /// also returns all hosts, so that the caller can warn once.
    pub(crate) fn enter(
        &self,
        volume: VolumeId,
        machine: ClientHost,
    ) -> (ConnectionGuard, Option<Vec<ClientHost>>) {
        let mut volumes = self.0.lock();
        let VolumeClients { hosts: present, by_stripe } = volumes.entry(volume).or_default();
        let least_used = volume.stripes().min_by_key(|it| by_stripe.get(it).unwrap_or(&0));
        let stripe = least_used.unwrap_or(volume.first_stripe());
        *by_stripe.entry(stripe).or_default() += 1;
        let presence = ConnectionGuard { clients: self.clone(), stripe, machine };
        if let Some(client) = present.iter_mut().find(|client| client.machine == machine) {
            client.connections += 1;
            return (presence, None);
        }
        present.push(HostConnections { machine, since: Instant::now(), connections: 1 });
        let several = present.len() > 1;
        (presence, several.then(|| present.iter().map(|client| client.machine).collect()))
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let (mut volumes, volume) = (self.clients.0.lock(), self.stripe.volume());
        let Some(VolumeClients { hosts, by_stripe }) = volumes.get_mut(&volume) else { return };
        by_stripe.entry(self.stripe).and_modify(|count| *count -= 1);
        hosts.retain_mut(|client| {
            client.connections -= usize::from(client.machine == self.machine);
            client.connections > 0
        });
        if hosts.is_empty() {
            volumes.remove(&volume);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_machine_is_noticed_once() {
        const VOLUME: VolumeId = VolumeId::from_u128(1);
        let clients = ClientRegistry::default();
        let there = ClientHost::At([10, 0, 0, 1].into());
        let first = [there, there].map(|machine| {
            let (presence, others) = clients.enter(VOLUME, machine);
            assert_eq!(others, None);
            presence
        });
        let (second, others) = clients.enter(VOLUME, ClientHost::Local);
        assert_eq!(others, Some(vec![there, ClientHost::Local]));
        assert_eq!(clients.enter(VOLUME, ClientHost::Local).1, None);
        assert_eq!(clients.of(VOLUME)[0].connections, 2);
        drop((first, second));
        assert!(clients.0.lock().is_empty());
    }
}
