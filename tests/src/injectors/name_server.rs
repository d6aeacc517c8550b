//! A name server that can fall silent or answer with errors.

use super::wrap;
use crate::cluster::{Cluster, PEER_PORT};
use crate::netns::Network;
use crate::{Error, Result, command};
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The time within which a server's thread notices that the server was dropped.
const EXIT_MAX: Duration = Duration::from_millis(500);

/// A DNS server in the namespace of one node, which resolves `nINDEX.test` to that node's address.
#[derive(Debug)]
pub struct NameServer {
    faults: Arc<Faults>,
}

#[derive(Debug, Default)]
struct Faults {
    is_down: AtomicBool,
    response_code: AtomicU8,
}

impl NameServer {
    /// Serves `node` at the loopback address `host`.
    ///
    /// # Errors
    /// The socket cannot be opened.
    pub fn start(cluster: &Cluster, node: usize, host: &str) -> Result<Self> {
        Self::start_in(cluster.network(), cluster.len(), node, host)
    }

    /// Like [`Self::start`], in a network of `nodes` namespaces.
    ///
    /// # Errors
    /// The socket cannot be opened.
    pub fn start_in(network: &Network, nodes: usize, node: usize, host: &str) -> Result<Self> {
        let socket = network.within(node, || UdpSocket::bind((host, 53)));
        let socket = socket.map_err(Error::io("start a name server"))?;
        socket.set_read_timeout(Some(EXIT_MAX)).map_err(Error::io("set a timeout"))?;
        let addresses: Vec<_> = (0..nodes).map(|it| network.address(it)).collect();
        let faults = Arc::new(Faults::default());
        let state = Arc::downgrade(&faults);
        std::thread::spawn(move || serve(&socket, &addresses, &state));
        Ok(Self { faults })
    }

    /// Sets whether the server ignores queries.
    pub fn set_down(&self, is_down: bool) {
        self.faults.is_down.store(is_down, Ordering::Relaxed);
    }

    /// Sets the code of all answers: 0 for success, 2 for SERVFAIL, or 5 for REFUSED.
    pub fn set_response_code(&self, code: u8) {
        self.faults.response_code.store(code, Ordering::Relaxed);
    }
}

/// Starts a node that advertises its name, and uses the name servers at `hosts`.
///
/// # Errors
/// The process cannot be started.
pub fn start_by_name(cluster: &Cluster, node: usize, hosts: &[&str]) -> Result<()> {
    let config = cluster.dir(node).with_extension("resolv.conf");
    let lines: Vec<_> = hosts.iter().map(|host| format!("nameserver {host}\n")).collect();
    std::fs::write(&config, lines.concat()).map_err(Error::io("write resolv.conf"))?;
    let script = r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#;
    let outer = command!("unshare", "--mount", "sh", "-c", script, &config);
    let name = format!("--advertise=n{node}.test:{PEER_PORT}");
    cluster.start_as(node, |it| wrap(it, outer).arg(name))
}

fn serve(socket: &UdpSocket, addresses: &[Ipv4Addr], state: &Weak<Faults>) {
    let mut query = [0_u8; 512];
    loop {
        let received = socket.recv_from(&mut query);
        let Some(faults) = state.upgrade() else { return };
        let code = faults.response_code.load(Ordering::Relaxed);
        if let Ok((len, client)) = received
            && !faults.is_down.load(Ordering::Relaxed)
            && let Some(answer) = answer(&query[..len], addresses, code)
        {
            // The client repeats a query whose answer is lost.
            let _ = socket.send_to(&answer, client);
        }
    }
}

fn answer(query: &[u8], addresses: &[Ipv4Addr], code: u8) -> Option<Vec<u8>> {
    // RFC 1035, 4.1: a header of 12 bytes, the name, and two bytes each of type and class.
    let end = 12 + query.get(12..)?.iter().position(|byte| *byte == 0)? + 5;
    let mut answer = query.get(..end)?.to_vec();
    let index = usize::from(query[14].wrapping_sub(b'0'));
    let address = addresses.get(index).filter(|_| query[end - 3] == 1 && code == 0);
    let records = u8::from(address.is_some());
    answer[2..12].copy_from_slice(&[0x81, 0x80 | code, 0, 1, 0, records, 0, 0, 0, 0]);
    if let Some(address) = address {
        answer.extend_from_slice(&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4]);
        answer.extend_from_slice(&address.octets());
    }
    Some(answer)
}
