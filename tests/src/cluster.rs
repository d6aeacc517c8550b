//! Clusters of real node processes, each started by hand, so that a test can kill,
//! stop, cut off and start again any of them.
//!
//! Each cluster has addresses of its own within 127.0.0.0/8, derived from the
//! test's process id, so that tests run beside each other. With
//! [`Setup::in_namespaces`] each node has a network namespace of its own instead;
//! clients then reach it through its unix sockets, which namespaces do not divide.

pub(crate) mod api;
mod commands;
mod secure;
mod volume;

pub use secure::wrapping_key;

use crate::daemon::{Daemon, binary};
use crate::netns::Network;
use crate::released::FileReleaseGuard;
use crate::{Error, Result};
use rustix::process::Signal;
use serde_json::Value;
use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Where nodes listen for each other.
pub const PEER_PORT: u16 = 7600;
/// Where the API is on TCP.
pub const API_PORT: u16 = 7610;
/// Where NBD is on TCP.
pub const NBD_PORT: u16 = 10809;
/// A cluster that has not formed, or a volume that is not served, by then never will be.
pub const COME_UP_MAX: Duration = Duration::from_secs(60);
/// The volume of [`Cluster::with_volume`].
pub const VOLUME: &str = "demo";

/// How to set a cluster up.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The number of nodes.
    pub nodes: usize,
    /// Further arguments of every node.
    pub args: Vec<OsString>,
    /// A network namespace for each node.
    pub in_namespaces: bool,
    /// Number of the first node among this process's loopback addresses, so that clusters
    /// of one process run beside each other.
    pub first_address: usize,
    /// The first node founds a secure cluster, the others join with a token, and the volume is encrypted.
    pub secure: bool,
}

impl Setup {
    /// Three nodes with a log so small that a second of load wraps it.
    #[must_use]
    pub fn three() -> Setup {
        let small = ["--wal-segment-mib", "2", "--wal-segments", "16", "--unapplied-mib", "8"];
        Setup::with_defaults().with(small)
    }

    /// Three nodes as they come.
    #[must_use]
    pub fn with_defaults() -> Setup {
        Setup { nodes: 3, args: Vec::new(), in_namespaces: false, first_address: 0, secure: false }
    }

    /// Five such nodes, where what is lost is replaced after seconds.
    #[must_use]
    pub fn five_that_heal_soon() -> Setup {
        let soon = ["--replace-after", "2s", "--shrink-after-ms", "1000", "--rebalance", "asked"];
        Setup { nodes: 5, ..Setup::three().with(soon) }
    }

    /// With further arguments.
    #[must_use]
    pub fn with<A: Into<OsString>>(mut self, args: impl IntoIterator<Item = A>) -> Setup {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// With two shards on each node. Its first disk is then on the second shard, away from the
    /// leases, and a further disk on the first.
    #[must_use]
    pub fn sharded(self) -> Setup {
        self.with(["--shards", "2"])
    }

    /// With namespaces.
    #[must_use]
    pub fn in_namespaces(mut self) -> Setup {
        self.in_namespaces = true;
        self
    }
}

/// One node.
#[derive(Debug)]
struct Node {
    name: String,
    dir: PathBuf,
    address: Mutex<Ipv4Addr>,
    /// Instead of the one in its directory.
    disk: Mutex<Option<PathBuf>>,
    /// Instead of the binary under test.
    program: Mutex<Option<PathBuf>>,
    daemon: Mutex<Option<Daemon>>,
}

impl Node {
    fn address(&self) -> Ipv4Addr {
        *self.address.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A cluster; its processes end with it.
#[derive(Debug)]
pub struct Cluster {
    root: PathBuf,
    nodes: Vec<Node>,
    _released: FileReleaseGuard,
    setup: Setup,
    network: Option<Network>,
    /// The pause between two commands of [`Cluster::wait`].
    pub(crate) poll: Duration,
}

impl Cluster {
    /// Nodes below `dir`, none started.
    ///
    /// # Errors
    /// When namespaces cannot be made.
    pub fn prepare(dir: &Path, setup: Setup) -> Result<Cluster> {
        let network = setup.in_namespaces.then(|| Network::new(setup.nodes)).transpose()?;
        let nodes = (0..setup.nodes).map(|index| Node {
            name: format!("node{}", index + 1),
            dir: dir.join(format!("node{}", index + 1)),
            address: Mutex::new(match &network {
                Some(network) => network.address(index),
                None => loopback(setup.first_address + index),
            }),
            disk: Mutex::new(None),
            program: Mutex::new(None),
            daemon: Mutex::new(None),
        });
        let (root, nodes) = (dir.to_owned(), nodes.collect());
        Ok(Cluster {
            _released: FileReleaseGuard(root.clone()),
            root,
            nodes,
            setup,
            network,
            poll: commands::POLL,
        })
    }

    /// A formed cluster with the volume [`VOLUME`] of `bytes`, attached on the first node.
    ///
    /// # Errors
    /// With the logs, when it does not come up.
    pub fn with_volume(dir: &Path, setup: Setup, bytes: u64) -> Result<Cluster> {
        let cluster = Cluster::prepare(dir, setup)?;
        cluster.bootstrap(|index| cluster.start(index))?;
        cluster.create_volume(&["--size", &bytes.to_string()])?;
        Ok(cluster)
    }

    /// Starts each node by `start`, and waits until they are a cluster.
    ///
    /// # Errors
    /// With the logs, when they do not become one.
    pub fn bootstrap(&self, start: impl Fn(usize) -> Result<()>) -> Result<()> {
        if self.setup.secure {
            self.found(&start)?;
        } else {
            start(0)?;
        }
        (1..self.len()).try_for_each(start)?;
        self.wait_formed()?;
        // A node shows its own disk before the catalogue has it, and there may be no other to ask.
        self.wait(0, &["status"], COME_UP_MAX, "a ready node", |_| {
            self.log(0).contains("ready node")
        })
        .map(drop)
    }

    /// How many nodes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The network, when nodes have namespaces.
    ///
    /// # Panics
    /// When they have not.
    #[must_use]
    pub fn network(&self) -> &Network {
        self.network.as_ref().unwrap_or_else(|| panic!("set up without namespaces"))
    }

    /// The directory that all of it is in.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// A node's data directory.
    #[must_use]
    pub fn dir(&self, index: usize) -> &Path {
        &self.nodes[index].dir
    }

    /// A node's name.
    #[must_use]
    pub fn name(&self, index: usize) -> &str {
        &self.nodes[index].name
    }

    /// A port of a node, as `HOST:PORT`.
    #[must_use]
    pub fn at(&self, index: usize, port: u16) -> String {
        format!("{}:{port}", self.nodes[index].address())
    }

    fn command(&self, index: usize) -> Result<Command> {
        let node = &self.nodes[index];
        self.command_at(index, &node.dir, node.address())
    }

    fn command_at(&self, index: usize, dir: &Path, address: Ipv4Addr) -> Result<Command> {
        let node = &self.nodes[index];
        let program = node.program.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let program = program.as_deref().unwrap_or(binary()?);
        let mut command = match &self.network {
            Some(network) => network.command(index, program),
            None => Command::new(program),
        };
        for (name, _) in std::env::vars_os() {
            let ours = name.to_str().is_some_and(|name| name.starts_with("HOLDFAST_"));
            if ours && name != "HOLDFAST_LOG" {
                command.env_remove(name);
            }
        }
        command.arg("node").arg("--data-dir").arg(dir);
        command.args(["--name", &node.name]);
        let at = |port: u16| format!("{address}:{port}");
        command.args(["--listen", &at(PEER_PORT), "--api", &at(API_PORT), "--nbd", &at(NBD_PORT)]);
        for seed in &self.nodes {
            command.args(["--seed", &format!("{}:{PEER_PORT}", seed.address())]);
        }
        if let Some(disk) = self.disk(index) {
            command.arg("--disk").arg(disk);
        }
        command.args(&self.setup.args);
        if self.setup.secure {
            self.secure_args(index, &mut command);
        }
        Ok(command)
    }

    fn daemon(&self, index: usize) -> MutexGuard<'_, Option<Daemon>> {
        self.nodes[index].daemon.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives every node a new address from its next start on, and the others as its seeds. Each takes that
    /// of `first_address` and its number, as at first that of [`Setup::first_address`].
    pub fn move_all(&self, first_address: usize) {
        for (index, node) in self.nodes.iter().enumerate() {
            let mut address = node.address.lock().unwrap_or_else(PoisonError::into_inner);
            *address = loopback(first_address + index);
        }
    }

    /// Gives a node another disk from its next start on.
    pub fn exchange_disk(&self, index: usize, disk: PathBuf) {
        *self.nodes[index].disk.lock().unwrap_or_else(PoisonError::into_inner) = Some(disk);
    }

    /// The disk that [`Cluster::exchange_disk`] gave the node last.
    pub(crate) fn disk(&self, index: usize) -> Option<PathBuf> {
        self.nodes[index].disk.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Runs a node with another binary from its next start on. `None` is the binary under test.
    pub fn set_program(&self, index: usize, program: Option<PathBuf>) {
        *self.nodes[index].program.lock().unwrap_or_else(PoisonError::into_inner) = program;
    }

    /// Starts a node and does not wait.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn start(&self, index: usize) -> Result<()> {
        self.start_with(index, &[])
    }

    /// The same with further arguments, for this life of the node alone.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn start_with(&self, index: usize, args: &[OsString]) -> Result<()> {
        self.start_as(index, |command| command.args(args))
    }

    /// The same with any change of its command.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn start_as(
        &self,
        index: usize,
        change: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Result<()> {
        let mut command = self.command(index)?;
        change(&mut command);
        self.keep_log(index)?;
        *self.daemon(index) = Some(Daemon::spawn_command(command)?);
        Ok(())
    }

    /// Starts a node a second time: `dir` is a copy of its data directory, and this process's address
    /// number `address` that of the machine.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn start_copy(&self, index: usize, dir: &Path, address: usize) -> Result<Daemon> {
        Daemon::spawn_command(self.command_at(index, dir, loopback(address))?)
    }

    /// Adds what the node's process said to a file beside its directory, which thus has
    /// all of the earlier ones.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn keep_log(&self, index: usize) -> Result<()> {
        let Some(log) = self.daemon(index).as_ref().map(Daemon::log) else { return Ok(()) };
        let path = self.log_path(index);
        let file = OpenOptions::new().create(true).append(true).open(path);
        let written = file.and_then(|mut file| writeln!(file, "{log}\n--- the process ended"));
        written.map_err(Error::io("keep a log"))
    }

    /// Where [`Cluster::keep_log`] keeps a node's.
    #[must_use]
    pub fn log_path(&self, index: usize) -> PathBuf {
        self.nodes[index].dir.with_extension("log")
    }

    /// Whether a node's process has ended, by itself or not.
    ///
    /// # Errors
    /// When it was never started.
    pub fn has_ended(&self, index: usize) -> Result<bool> {
        self.with_daemon(index, Daemon::has_ended)
    }

    /// Kills a node without warning; it is gone when this returns.
    ///
    /// # Errors
    /// When it had ended by itself.
    pub fn kill(&self, index: usize) -> Result<()> {
        self.with_daemon(index, Daemon::kill)
    }

    /// Stops a node the clean way.
    ///
    /// # Errors
    /// When it does not end in time, or not well.
    pub fn stop(&self, index: usize) -> Result<()> {
        self.with_daemon(index, Daemon::stop)
    }

    /// The nodes' process ids.
    ///
    /// # Errors
    /// When one was never started.
    pub fn pids(&self) -> Result<Vec<u32>> {
        (0..self.len()).map(|at| self.with_daemon(at, |daemon| Ok(daemon.id()))).collect()
    }

    /// Sends a node a signal.
    ///
    /// # Errors
    /// When it has ended.
    pub fn signal(&self, index: usize, signal: Signal) -> Result<()> {
        self.with_daemon(index, |daemon| daemon.signal(signal))
    }

    /// Has a node stand still, and waits until all of its threads do.
    ///
    /// # Errors
    /// When it has ended.
    pub fn freeze(&self, index: usize) -> Result<()> {
        self.signal(index, Signal::STOP)?;
        let tasks = format!("/proc/{}/task", self.with_daemon(index, |daemon| Ok(daemon.id()))?);
        loop {
            if self.has_ended(index)? {
                return Err(Error::Server(format!("{} has ended", self.name(index))));
            }
            let mut all_stopped = true;
            for task in std::fs::read_dir(&tasks).map_err(Error::io(&tasks))?.flatten() {
                let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
                // proc_pid_stat(5): the state follows the name, which may contain anything but ends in ')'.
                let state =
                    stat.rsplit(')').next().and_then(|rest| rest.trim_start().chars().next());
                all_stopped &= state.is_none_or(|state| state == 'T');
            }
            if all_stopped {
                return Ok(());
            }
            std::thread::yield_now();
        }
    }

    fn with_daemon<T>(&self, at: usize, act: impl FnOnce(&mut Daemon) -> Result<T>) -> Result<T> {
        let mut daemon = self.daemon(at);
        let daemon = daemon.as_mut().ok_or_else(|| Error::Server("not started".to_owned()))?;
        act(daemon)
    }

    /// All that a node's latest process has said.
    #[must_use]
    pub fn log(&self, index: usize) -> String {
        self.daemon(index).as_ref().map(Daemon::log).unwrap_or_default()
    }

    /// The last lines of every node's log.
    #[must_use]
    pub fn logs(&self) -> String {
        /// Enough to see what led to a failure.
        const LINES: usize = 60;
        let mut out = String::new();
        for (index, node) in self.nodes.iter().enumerate() {
            let log = self.log(index);
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(LINES)..].join("\n");
            out += &format!("--- {}\n{tail}\n", node.name);
        }
        out
    }

    /// Waits until every node is online with a disk, and as many vote as should.
    ///
    /// # Errors
    /// When that takes too long.
    pub fn wait_formed(&self) -> Result<()> {
        let all = self.nodes.len();
        let voters = all.min(self.voters());
        let formed = |status: &Value| {
            let count = |test: &dyn Fn(&Value) -> bool| {
                status["nodes"].as_array().map_or(0, |n| n.iter().filter(|node| test(node)).count())
            };
            let votes = |node: &Value| matches!(node["role"].as_str(), Some("voter" | "leader"));
            let formed = count(&|node| node["online"] == true) == all && count(&votes) == voters;
            formed && status["disks"].as_array().is_some_and(|disks| disks.len() == all)
        };
        for index in 0..all {
            self.wait(index, &["status"], COME_UP_MAX, "a formed cluster", formed)?;
        }
        Ok(())
    }

    /// How many nodes are to vote, if there are so many.
    fn voters(&self) -> usize {
        // The daemon's default.
        let default = if self.nodes.len() < 5 { 3 } else { 5 };
        let mut args = self.setup.args.iter().skip_while(|arg| *arg != "--voters").skip(1);
        args.next().and_then(|count| count.to_str()?.parse().ok()).unwrap_or(default)
    }
}

/// Addresses of this process alone: 127, two bytes of the process id, the node's number.
pub(crate) fn loopback(index: usize) -> Ipv4Addr {
    /// Process ids have 22 bits at most (proc_sys_kernel(5), pid_max); what two
    /// bytes do not hold goes into the last one, above the nodes.
    const NODES_MAX: u32 = 32;
    let pid = std::process::id();
    let last = 1 + (pid >> 16) % 7 * NODES_MAX + index as u32;
    Ipv4Addr::from(127 << 24 | (pid & 0xffff) << 8 | last)
}
