//! Who has which volume, by machine: for whoever looks, and for a warning when two machines have a
//! volume that can be written.
//!
//! NBD does not name clients, and one client may have many connections. What can be told
//! apart is the machine that a connection comes from: by its address, or as this one's own.

use holdfast_io::net::{Address, Stream};
use holdfast_types::VolumeId;
use std::{
    collections::BTreeMap,
    fmt,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

/// Where a client runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientHost {
    /// Where this node runs, too.
    Local,
    /// At this address. Several may be behind one.
    At(IpAddr),
}

impl ClientHost {
    /// That of the client at the other end.
    pub(crate) fn of(stream: &Stream, peer: &Address) -> Self {
        match peer {
            Address::Unix(_) => Self::Local,
            Address::Tcp(peer) => {
                let peer = peer.ip().to_canonical();
                // Who connects to an address of its own machine does so from that address.
                let own = stream.local_ip().is_some_and(|own| own.to_canonical() == peer);
                if own || peer.is_loopback() { Self::Local } else { Self::At(peer) }
            }
        }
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

/// What a machine has of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostConnections {
    pub(crate) machine: ClientHost,
    /// Since when without an interruption.
    pub(crate) since: Instant,
    pub(crate) connections: usize,
}

/// The clients of all volumes served here. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientRegistry(Arc<Mutex<BTreeMap<VolumeId, Vec<HostConnections>>>>);

/// A connection; counts until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionGuard {
    clients: ClientRegistry,
    volume: VolumeId,
    machine: ClientHost,
}

impl ClientRegistry {
    fn volumes(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Vec<HostConnections>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Who has the volume.
    pub(crate) fn of(&self, volume: VolumeId) -> Vec<HostConnections> {
        self.volumes().get(&volume).cloned().unwrap_or_default()
    }

    /// A connection. Where it is the first from its machine, and others have the volume: all of
    /// them. That is the moment to say so.
    pub(crate) fn enter(
        &self,
        volume: VolumeId,
        machine: ClientHost,
    ) -> (ConnectionGuard, Option<Vec<ClientHost>>) {
        let mut volumes = self.volumes();
        let present = volumes.entry(volume).or_default();
        let presence = ConnectionGuard { clients: self.clone(), volume, machine };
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
        let mut volumes = self.clients.volumes();
        if let Some(present) = volumes.get_mut(&self.volume) {
            present.retain_mut(|client| {
                client.connections -= usize::from(client.machine == self.machine);
                client.connections > 0
            });
            if present.is_empty() {
                volumes.remove(&self.volume);
            }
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
        assert!(clients.volumes().is_empty());
    }
}
