//! Clusters of real node processes. Each node is started separately, so that a test can kill, stop,
//! partition and restart any of them.
//!
//! Each cluster has its own addresses within 127.0.0.0/8, derived from the test's process id, so
//! tests can run in parallel. With [`Setup::in_namespaces`], each node has its own network
//! namespace instead. Clients then use its Unix sockets, which work across network namespaces.

mod alerts;
pub mod api;
pub(crate) mod clocks;
mod commands;
mod guests;
pub mod image;
mod nvme;
mod script;
mod secure;
mod volume;

pub use secure::wrapping_key;

use crate::daemon::{Daemon, binary};
use crate::machine::{Host, Machine};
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

/// The TCP port of the peer protocol.
pub const PEER_PORT: u16 = 7600;
/// The TCP port of the management API.
pub const API_PORT: u16 = 7610;
/// The TCP port of the NBD server.
pub const NBD_PORT: u16 = 10809;
/// The timeout for a cluster to form, or for a volume to be served.
pub const COME_UP_MAX: Duration = Duration::from_secs(60);
/// The volume of [`Cluster::with_volume`].
pub const VOLUME: &str = "demo";

/// How to set a cluster up.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The number of nodes.
    pub nodes: usize,
    /// The cluster has room for a compute node and, if it is secure, for a restricted node.
    pub guests: bool,
    /// Further arguments of every node.
    pub args: Vec<OsString>,
    /// A network namespace for each node.
    pub in_namespaces: bool,
    /// The index of the first node among this process's loopback addresses. Different values let
    /// one process run several clusters.
    pub first_address: usize,
    /// The first node founds a secure cluster, the others join with a token, and the volume is encrypted.
    pub secure: bool,
    /// Nodes of the binary under test admit [`crate::nvme::HOST`] at [`Cluster::dial_nvme`].
    pub nvme: bool,
    /// The nodes run under libfaketime, so that their wall clocks can jump.
    pub jumping_clocks: bool,
    /// The stripes of the volume that [`Cluster::create_volume`] creates.
    pub stripes: Option<usize>,
    /// The shards of each new disk. `None` is the product's default.
    pub disk_shards: Option<usize>,
    /// The machine that each node runs on, instead of this one.
    pub machine: Option<Machine>,
}

impl Setup {
    /// Three nodes with a log so small that a second of load wraps it.
    #[must_use]
    pub fn three() -> Setup {
        let small = ["--wal-segment-mib", "2", "--wal-segments", "16", "--unapplied-mib", "8"];
        Setup::with_defaults().with(small)
    }

    /// Three nodes with the default settings.
    #[must_use]
    pub fn with_defaults() -> Setup {
        Setup {
            nodes: 3,
            guests: false,
            args: Vec::new(),
            in_namespaces: false,
            first_address: 0,
            secure: false,
            nvme: false,
            jumping_clocks: false,
            stripes: None,
            disk_shards: None,
            machine: None,
        }
    }

    /// Three nodes with the default settings, each on a `machine` of its own.
    #[must_use]
    pub fn on(machine: Machine) -> Setup {
        Setup { machine: Some(machine), ..Setup::with_defaults() }
    }

    /// Five nodes with small logs, which replace a lost replica after two seconds.
    #[must_use]
    pub fn five_that_heal_soon() -> Setup {
        let soon = ["--replace-after", "2s", "--shrink-after-ms", "1000", "--rebalance", "asked"];
        Setup { nodes: 5, ..Setup::three().with(soon) }
    }

    /// Adds arguments for every node.
    #[must_use]
    pub fn with<A: Into<OsString>>(mut self, args: impl IntoIterator<Item = A>) -> Setup {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Gives each node two shards. Its first disk is then on the second shard, away from the
    /// leases, and a further disk is on the first.
    #[must_use]
    pub fn sharded(self) -> Setup {
        self.with(["--shards", "2"])
    }

    /// Divides each node's directory into `count` disks, each with its own shard.
    #[must_use]
    pub fn divided(self, count: usize) -> Setup {
        self.with(["--disk-parts", &count.to_string(), "--shards", &count.to_string()])
    }

    /// Divides the nodes' disks, and gives the volume a stripe on each part.
    #[must_use]
    pub fn striped(self, count: usize) -> Setup {
        Setup {
            stripes: Some(count),
            disk_shards: Some(count),
            ..self.with(["--shards", &count.to_string()])
        }
    }

    fn disk_parts(&self) -> usize {
        let value = self.args.iter().skip_while(|it| *it != "--disk-parts").nth(1);
        value.and_then(|it| it.to_str()?.parse().ok()).unwrap_or(1)
    }

    /// Runs each node in its own network namespace.
    #[must_use]
    pub fn in_namespaces(mut self) -> Setup {
        self.in_namespaces = true;
        self
    }
}

#[derive(Debug)]
struct Node {
    name: String,
    dir: PathBuf,
    address: Mutex<Ipv4Addr>,
    /// A disk that replaces the one in the node's directory.
    disk: Mutex<Option<PathBuf>>,
    /// A program that replaces the binary under test.
    program: Mutex<Option<PathBuf>>,
    daemon: Mutex<Option<Daemon>>,
}

impl Node {
    fn address(&self) -> Ipv4Addr {
        *self.address.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A test cluster. Dropping it kills its processes.
#[derive(Debug)]
pub struct Cluster {
    root: PathBuf,
    nodes: Vec<Node>,
    _released: FileReleaseGuard,
    /// The machine of each node, if the setup names one.
    pub(crate) hosts: Vec<Host>,
    setup: Setup,
    network: Option<Network>,
    /// The pause between two commands of [`Cluster::wait`].
    pub(crate) poll: Duration,
    /// This field is last, so that the directory is removed after the nodes have ended.
    scratch: Option<script::Scratch>,
}

impl Cluster {
    /// Prepares a cluster in `dir` without starting any node.
    ///
    /// # Errors
    /// When namespaces cannot be made.
    pub fn prepare(dir: &Path, setup: Setup) -> Result<Cluster> {
        let count = setup.nodes + if setup.guests { 1 + usize::from(setup.secure) } else { 0 };
        let network = setup.in_namespaces.then(|| Network::new(count)).transpose()?;
        let nodes = (0..count).map(|index| Node {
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
        let (root, nodes) = (dir.to_owned(), nodes.collect::<Vec<_>>());
        let host = |node: &Node| {
            setup.machine.map(|it| Host::new(it, &node.dir.with_extension("machine")))
        };
        let hosts = nodes[..setup.nodes].iter().filter_map(host).collect::<Result<Vec<_>>>()?;
        Ok(Cluster {
            _released: FileReleaseGuard(root.clone()),
            root,
            hosts,
            nodes,
            setup,
            network,
            poll: commands::POLL,
            scratch: None,
        })
    }

    /// A formed cluster with the volume [`VOLUME`] of `bytes`, attached on the first node.
    ///
    /// # Errors
    /// The cluster or the volume does not start. The error includes the logs.
    pub fn with_volume(dir: &Path, setup: Setup, bytes: u64) -> Result<Cluster> {
        let cluster = Cluster::prepare(dir, setup)?;
        cluster.bootstrap(|index| cluster.start(index))?;
        cluster.create_volume(&["--size", &bytes.to_string()])?;
        Ok(cluster)
    }

    /// Starts each node by `start`, and waits until they are a cluster.
    ///
    /// # Errors
    /// The nodes do not form a cluster. The error includes the logs.
    pub fn bootstrap(&self, start: impl Fn(usize) -> Result<()>) -> Result<()> {
        if self.setup.secure {
            self.found(&start)?;
        } else {
            start(0)?;
        }
        (1..self.len()).try_for_each(start)?;
        self.wait_formed()?;
        // A node reports its own disk before the catalogue has it, and there may be no other node
        // to query, so this also waits for its `ready` line.
        self.wait(0, &["status"], COME_UP_MAX, "a ready node", |_| {
            self.log(0).contains("ready node")
        })
        .map(drop)
    }

    /// Returns the number of nodes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.setup.nodes
    }

    /// Returns whether the cluster has no nodes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The network, when nodes have namespaces.
    ///
    /// # Panics
    /// The cluster was set up without namespaces.
    #[must_use]
    pub fn network(&self) -> &Network {
        self.network.as_ref().unwrap_or_else(|| panic!("set up without namespaces"))
    }

    /// Returns the directory that holds all of the cluster's files.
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
        let serves_nvme = self.setup.nvme && program.is_none();
        // The default of release 0.7 depends on the machine.
        let depends_on_this_machine = program.is_some() && self.setup.machine.is_none();
        let disk_shards = self.setup.disk_shards.or(depends_on_this_machine.then_some(1));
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
        // Earlier releases ignore this variable, whereas they would refuse the flag.
        command.envs(disk_shards.map(|count| ("HOLDFAST_DISK_SHARDS", count.to_string())));
        command.arg("node").arg("--data-dir").arg(dir);
        command.args(["--name", &node.name]);
        let at = |port: u16| format!("{address}:{port}");
        if !self.is_restricted(index) {
            command.args([
                "--listen",
                &at(PEER_PORT),
                "--api",
                &at(API_PORT),
                "--nbd",
                &at(NBD_PORT),
            ]);
        }
        for seed in &self.nodes[..self.len()] {
            command.args(["--seed", &format!("{}:{PEER_PORT}", seed.address())]);
        }
        if self.guests().contains(&index) {
            self.guest_args(index, &mut command);
            return Ok(command);
        }
        for disk in self.drives(index) {
            command.arg("--disk").arg(disk);
        }
        command.args(&self.setup.args);
        if serves_nvme {
            self.nvme_args(index, &mut command)?;
        }
        if self.setup.jumping_clocks {
            self.clock_env(index, &mut command)?;
        }
        if self.setup.secure {
            self.secure_args(index, &mut command);
        }
        if let Some(host) = self.hosts.get(index) {
            host.confine(&mut command);
        }
        Ok(command)
    }

    /// The drives of a node. Without any, it keeps its data in its directory.
    fn drives(&self, index: usize) -> Vec<PathBuf> {
        let own = self.hosts.get(index).into_iter().flat_map(|host| &host.drives);
        self.disk(index).map_or_else(|| own.map(|it| it.path().to_owned()).collect(), |it| vec![it])
    }

    fn daemon(&self, index: usize) -> MutexGuard<'_, Option<Daemon>> {
        self.nodes[index].daemon.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives every node a new address from its next start on, with the others as its seeds.
    /// `first_address` takes the role of [`Setup::first_address`].
    pub fn move_all(&self, first_address: usize) {
        for index in 0..self.nodes.len() {
            self.move_to(index, loopback(first_address + index));
        }
    }

    /// Gives a node a new address from its next start on.
    pub fn move_to(&self, index: usize, address: Ipv4Addr) {
        *self.nodes[index].address.lock().unwrap_or_else(PoisonError::into_inner) = address;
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

    /// Starts a node with additional arguments that apply to this start only.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn start_with(&self, index: usize, args: &[OsString]) -> Result<()> {
        self.start_as(index, |command| command.args(args))
    }

    /// Starts a node after `change` has modified its command.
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

    /// Starts a duplicate of a node from `dir`, a copy of its data directory. `address` is an index
    /// into this process's loopback addresses.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn start_copy(&self, index: usize, dir: &Path, address: usize) -> Result<Daemon> {
        Daemon::spawn_command(self.command_at(index, dir, loopback(address))?)
    }

    /// Appends the output of the node's latest process to a file beside its directory, which
    /// collects the logs of all its processes.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn keep_log(&self, index: usize) -> Result<()> {
        let Some(log) = self.daemon(index).as_ref().map(Daemon::log) else { return Ok(()) };
        let path = self.log_path(index);
        let file = OpenOptions::new().create(true).append(true).open(path);
        let written = file.and_then(|mut file| writeln!(file, "{log}\n--- the process ended"));
        written.map_err(Error::io("keep a log"))
    }

    /// Returns the file to which [`Cluster::keep_log`] appends a node's log.
    #[must_use]
    pub fn log_path(&self, index: usize) -> PathBuf {
        self.nodes[index].dir.with_extension("log")
    }

    /// Whether a node's process has ended, by itself or not.
    ///
    /// # Errors
    /// The node was never started.
    pub fn has_ended(&self, index: usize) -> Result<bool> {
        self.with_daemon(index, Daemon::has_ended)
    }

    /// Sends a node SIGKILL, and waits until it has exited.
    ///
    /// # Errors
    /// The node had already exited.
    pub fn kill(&self, index: usize) -> Result<()> {
        self.with_daemon(index, Daemon::kill)
    }

    /// Cuts the power of a simulated node.
    pub(crate) fn cut_power(&self, index: usize) -> Result<()> {
        self.with_daemon(index, Daemon::cut_power)
    }

    /// Stops a node cleanly with SIGTERM.
    ///
    /// # Errors
    /// The node does not exit in time, or exits with an error.
    pub fn stop(&self, index: usize) -> Result<()> {
        self.with_daemon(index, Daemon::stop)
    }

    /// The nodes' process ids.
    ///
    /// # Errors
    /// A node was never started.
    pub fn pids(&self) -> Result<Vec<u32>> {
        (0..self.len()).map(|at| self.with_daemon(at, |daemon| Ok(daemon.id()))).collect()
    }

    /// The anonymous memory of a running node.
    pub(crate) fn memory_kib(&self, index: usize) -> Result<u64> {
        let pid = self.with_daemon(index, |daemon| Ok(daemon.id()))?;
        crate::calm::memory_kib(pid).map_err(Error::io("read a process's status"))
    }

    /// Sends a node a signal.
    ///
    /// # Errors
    /// The node has exited.
    pub fn signal(&self, index: usize, signal: Signal) -> Result<()> {
        self.with_daemon(index, |daemon| daemon.signal(signal))
    }

    /// Sends a node SIGSTOP, and waits until all its threads have stopped.
    ///
    /// # Errors
    /// The node has exited.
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

    /// Stops reading a node's standard error, and fills the pipe.
    ///
    /// # Errors
    /// The node has exited.
    pub fn stall_log(&self, index: usize) -> Result<()> {
        self.with_daemon(index, |daemon| daemon.stall_log())
    }

    /// Undoes [`Cluster::stall_log`].
    pub fn resume_log(&self, index: usize) {
        self.daemon(index).iter().for_each(Daemon::resume_log);
    }

    fn with_daemon<T>(&self, at: usize, act: impl FnOnce(&mut Daemon) -> Result<T>) -> Result<T> {
        let mut daemon = self.daemon(at);
        let daemon = daemon.as_mut().ok_or_else(|| Error::Server("not started".to_owned()))?;
        act(daemon)
    }

    /// Returns the output of a node's latest process.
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

    /// Waits until every node is online with a disk, and the metadata group has all its voters.
    ///
    /// # Errors
    /// The wait times out.
    pub fn wait_formed(&self) -> Result<()> {
        let all = self.len();
        let voters = all.min(self.voters());
        let drives: usize = (0..all).map(|node| self.drives(node).len().max(1)).sum();
        let formed = |status: &Value| {
            let count = |test: &dyn Fn(&Value) -> bool| {
                status["nodes"].as_array().map_or(0, |n| n.iter().filter(|node| test(node)).count())
            };
            let votes = |node: &Value| matches!(node["role"].as_str(), Some("voter" | "leader"));
            let is_guest = |node: &Value| self.setup.guests && node["compute"] == true;
            let formed = count(&|node| node["online"] == true && !is_guest(node)) == all
                && count(&votes) == voters;
            formed
                && status["disks"]
                    .as_array()
                    .is_some_and(|disks| disks.len() == drives * self.setup.disk_parts())
        };
        for index in 0..all {
            self.wait(index, &["status"], COME_UP_MAX, "a formed cluster", formed)?;
        }
        Ok(())
    }

    /// Returns the configured number of voters, which may exceed the number of nodes.
    fn voters(&self) -> usize {
        // The daemon's default.
        let default = if self.len() < 5 { 3 } else { 5 };
        let mut args = self.setup.args.iter().skip_while(|arg| *arg != "--voters").skip(1);
        args.next().and_then(|count| count.to_str()?.parse().ok()).unwrap_or(default)
    }
}

/// Returns a loopback address for this process: 127, two bytes of its id, and the node's number.
pub(crate) fn loopback(index: usize) -> Ipv4Addr {
    /// The addresses that each process has. A process id has at most 22 bits (`pid_max` in
    /// proc(5)), and those above the lowest 16 select a range of this size in the last byte.
    const NODES_MAX: u32 = 32;
    let pid = std::process::id();
    let last = 1 + (pid >> 16) % 7 * NODES_MAX + index as u32;
    Ipv4Addr::from(127 << 24 | (pid & 0xffff) << 8 | last)
}
