//! Network namespaces: one for each node, joined by a bridge in a namespace of
//! the test's own, with packet filters that cut nodes off from each other.
//!
//! They are created with ip(8) and nft(8), and removed when the [`Network`] is dropped. In the
//! simulation, each is a simulated machine.

use crate::simulation::{control, is_simulated};
use crate::{Error, Result, command, tools};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::AsFd as _;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

/// The packets that a wrong MTU loses, for [`Network::drop_at`].
pub const LARGE_PACKETS: &str = "meta length > 1200";

/// The namespaces of one test.
#[derive(Debug)]
pub struct Network {
    prefix: String,
    nodes: usize,
    /// The number of active cuts for each sender and receiver. Cuts may overlap.
    cuts: Mutex<BTreeMap<(usize, usize), u32>>,
}

impl Network {
    /// A network of `nodes` namespaces that all reach each other.
    ///
    /// # Errors
    /// When the tools fail; they need root.
    pub fn new(nodes: usize) -> Result<Network> {
        static NETWORKS: AtomicU32 = AtomicU32::new(0);
        let prefix = format!(
            "{}{}",
            prefix_of(std::process::id()),
            NETWORKS.fetch_add(1, Ordering::Relaxed)
        );
        let network = Network { prefix, nodes, cuts: Mutex::default() };
        let hub = network.hub();
        if is_simulated() {
            for index in 0..nodes {
                control(&format!(
                    "machine {} {hub} {}",
                    network.space(index),
                    network.address(index)
                ))?;
            }
            return Ok(network);
        }
        ip(&["netns", "add", &hub])?;
        ip(&["-n", &hub, "link", "add", "hub", "type", "bridge"])?;
        ip(&["-n", &hub, "link", "set", "hub", "up"])?;
        for index in 0..nodes {
            let space = network.space(index);
            let port = format!("port{index}");
            ip(&["netns", "add", &space])?;
            ip(&["-n", &space, "link", "set", "lo", "up"])?;
            ip(&[
                "-n", &hub, "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns",
                &space,
            ])?;
            ip(&["-n", &hub, "link", "set", &port, "master", "hub", "up"])?;
            let address = format!("{}/24", network.address(index));
            ip(&["-n", &space, "address", "add", &address, "dev", "eth0"])?;
            ip(&["-n", &space, "link", "set", "eth0", "up"])?;
            let chain = "add chain inet cut in { type filter hook input priority 0; }";
            network.nft(index, "add table inet cut")?;
            network.nft(index, chain)?;
        }
        Ok(network)
    }

    fn hub(&self) -> String {
        format!("{}-hub", self.prefix)
    }

    pub(crate) fn space(&self, index: usize) -> String {
        format!("{}-{index}", self.prefix)
    }

    /// A node's address.
    #[must_use]
    pub fn address(&self, index: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, index as u8 + 1)
    }

    /// Returns a command that executes `program` in a node's namespace, without a wrapper process.
    #[must_use]
    pub fn command(&self, index: usize, program: impl AsRef<OsStr>) -> Command {
        // `ip netns exec` would keep a copy of all mounts, and with it the devices of other tests.
        let mut command = command!("nsenter", format!("--net=/run/netns/{}", self.space(index)));
        command.arg(program);
        command
    }

    /// Listens on `address` in a node's namespace, so that the node reaches a server of this process.
    ///
    /// # Errors
    /// The namespace cannot be entered, or the address is in use.
    pub fn listen(&self, index: usize, address: &str) -> Result<TcpListener> {
        self.within(index, || TcpListener::bind(address))
            .map_err(Error::io("listen in a namespace"))
    }

    /// Opens a socket in a node's namespace.
    ///
    /// # Errors
    /// The namespace cannot be entered, or `open` fails.
    pub fn within<T: Send>(
        &self,
        index: usize,
        open: impl FnOnce() -> std::io::Result<T> + Send,
    ) -> std::io::Result<T> {
        let enter = || {
            let space = std::fs::File::open(format!("/run/netns/{}", self.space(index)))?;
            move_into_link_name_space(space.as_fd(), Some(LinkNameSpaceType::Network))?;
            open()
        };
        // Only the temporary thread changes its namespace.
        let opened = std::thread::scope(|threads| threads.spawn(enter).join());
        opened.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Drops all packets from `from` to `to`. The reverse direction stays open.
    ///
    /// # Errors
    /// When nft fails.
    pub fn cut_one_way(&self, from: usize, to: usize) -> Result<()> {
        self.change(to, |cuts| *cuts.entry((from, to)).or_default() += 1)
    }

    /// Drops all packets between `a` and `b`.
    ///
    /// # Errors
    /// When nft fails.
    pub fn cut(&self, a: usize, b: usize) -> Result<()> {
        self.cut_one_way(a, b)?;
        self.cut_one_way(b, a)
    }

    /// Undoes one [`Network::cut_one_way`]. Other cuts between these nodes stay active.
    ///
    /// # Errors
    /// When nft fails.
    pub fn join_one_way(&self, from: usize, to: usize) -> Result<()> {
        self.change(to, |cuts| {
            if let Some(count) = cuts.get_mut(&(from, to)) {
                *count = count.saturating_sub(1);
            }
        })
    }

    /// Undoes one [`Network::cut`].
    ///
    /// # Errors
    /// When nft fails.
    pub fn join(&self, a: usize, b: usize) -> Result<()> {
        self.join_one_way(a, b)?;
        self.join_one_way(b, a)
    }

    /// Drops the packets that arrive at `node` and match an nft(8) expression, until the network
    /// heals or the cuts to that node change.
    ///
    /// # Errors
    /// When nft fails.
    pub fn drop_at(&self, node: usize, packets: &str) -> Result<()> {
        if is_simulated() {
            return control(&format!("drop {} {packets}", self.space(node)));
        }
        self.nft(node, &format!("add rule inet cut in iifname eth0 {packets} drop"))
    }

    /// Delays the packets between two simulated nodes, for as long as [`Network::drop_at`] would drop them.
    ///
    /// # Errors
    /// The network is real.
    pub fn delay(&self, a: usize, b: usize, delay_ms: u32) -> Result<()> {
        [(a, b), (b, a)].into_iter().try_for_each(|(from, to)| {
            control(&format!("delay {} {delay_ms} ip saddr {}", self.space(to), self.address(from)))
        })
    }

    /// Sets the bandwidth and the delay of all that a simulated node sends.
    ///
    /// # Errors
    /// The network is real.
    pub fn limit(&self, node: usize, bytes_per_s: u64, delay_us: u64) -> Result<()> {
        control(&format!("link {} {bytes_per_s} {delay_us}", self.space(node)))
    }

    /// Limits all that a real node receives to a `rate` of tc(8). A later call replaces the limit.
    ///
    /// # Errors
    /// When tc fails.
    pub fn limit_towards(&self, node: usize, rate: &str) -> Result<()> {
        let shape =
            format!("qdisc replace dev port{node} root tbf rate {rate} burst 256k latency 50ms");
        tools::succeed(command!("tc", "-n", self.hub()).args(shape.split(' '))).map(drop)
    }

    /// Sets the MTU of a node's interface, and that of its port on the bridge.
    ///
    /// # Errors
    /// When ip fails.
    pub fn set_mtu(&self, node: usize, interface: u32, port: u32) -> Result<()> {
        ip(&["-n", &self.space(node), "link", "set", "eth0", "mtu", &interface.to_string()])?;
        ip(&["-n", &self.hub(), "link", "set", &format!("port{node}"), "mtu", &port.to_string()])
    }

    /// Removes all cuts.
    ///
    /// # Errors
    /// When nft fails.
    pub fn heal(&self) -> Result<()> {
        (0..self.nodes).try_for_each(|index| self.change(index, BTreeMap::clear))
    }

    /// Changes the cuts, and updates the packet filter of node `to`.
    fn change(
        &self,
        to: usize,
        change: impl FnOnce(&mut BTreeMap<(usize, usize), u32>),
    ) -> Result<()> {
        let mut cuts = self.cuts.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut cuts);
        let active = cuts.iter().filter(|((_, at), count)| *at == to && **count > 0);
        let mut dropped = active.map(|((from, _), _)| format!("ip saddr {}", self.address(*from)));
        if is_simulated() {
            control(&format!("pass {}", self.space(to)))?;
            return dropped.try_for_each(|packets| self.drop_at(to, &packets));
        }
        let rules: String = dropped.map(|it| format!("; add rule inet cut in {it} drop")).collect();
        self.nft(to, &format!("flush chain inet cut in{rules}"))
    }

    fn nft(&self, index: usize, rule: &str) -> Result<()> {
        tools::succeed(self.command(index, "nft").arg(rule)).map(drop)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if is_simulated() {
            return;
        }
        for index in 0..self.nodes {
            // This fails only if the namespace was never created.
            let _ = ip(&["netns", "delete", &self.space(index)]);
        }
        let _ = ip(&["netns", "delete", &self.hub()]);
    }
}

fn prefix_of(process: u32) -> String {
    format!("hf{process}-")
}

/// The names of the namespaces that a process has created and not removed.
#[must_use]
pub fn all_of(process: u32) -> Vec<String> {
    let entries = std::fs::read_dir("/run/netns").into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| name.starts_with(&prefix_of(process))).collect()
}

/// Removes the namespaces of a process that has died.
pub(crate) fn delete_all_of(process: u32) {
    all_of(process).iter().for_each(|name| drop(ip(&["netns", "delete", name])));
}

fn ip(args: &[&str]) -> Result<()> {
    tools::succeed(Command::new("ip").args(args)).map(drop)
}
