//! A cluster of Holdfast nodes, and the steps that scenarios take on it.

use crate::fio::{Figures, Fio, FioTarget, Job, Length, UNLIMITED_S};
use crate::logs;
use crate::options::Options;
use crate::sampling::{Process, wait, wait_quiet};
use holdfast_api::client::{Client, ClientError};
use holdfast_api::types::{CreateSnapshot, SnapshotFilter};
use holdfast_tests::cluster::{Cluster, Setup, VOLUME};
use holdfast_tests::machine::FastDrive;
use holdfast_tests::nbd::{Connection, Request, wire};
use holdfast_tests::{Error, Result};
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;

/// The log size where a scenario needs a large one. A node's own default depends on its disk.
pub(crate) const LOG_MIB: u64 = 4096;
/// With a log of this size, a load of a few seconds includes apply passes.
pub(crate) const SMALL_LOG_MIB: u64 = 256;
const BLOCK_BYTES: u32 = 4096;
/// The size of each sparse fast drive, which determines its default log.
const FAST_DRIVE_BYTES: u64 = 16 << 30;

/// A running cluster, whose nodes exit with this process however it ends. Clients connect to node
/// 0.
pub(crate) struct Nodes {
    pub(crate) cluster: Cluster,
    pub(crate) api: Client,
    runtime: Runtime,
    /// The volumes that [`Self::settle`] waits for.
    volumes: RefCell<Vec<String>>,
    /// The ids of the periodic snapshots, oldest first.
    kept: RefCell<VecDeque<String>>,
    snapshots: Cell<u64>,
    writes: Cell<u64>,
    /// This field follows the cluster, so that the drives outlive their nodes.
    _drives: Vec<FastDrive>,
}

/// Configures three nodes with the default settings.
pub(crate) fn defaults() -> Setup {
    Setup::with_defaults().with(["--parent", &std::process::id().to_string()])
}

/// Configures three nodes with `args`, and with logs of `log_mib` unless `args` set their size.
pub(crate) fn with_log(log_mib: u64, args: &[String]) -> Setup {
    let setup = defaults();
    if args.iter().any(|arg| arg.starts_with("--wal-")) {
        return setup.with(args);
    }
    let segment_mib = (log_mib / 16).min(16);
    let [mib, count] = [segment_mib, log_mib / segment_mib].map(|it| it.to_string());
    setup.with(["--wal-segment-mib", &mib, "--wal-segments", &count]).with(args)
}

/// Like [`with_log`], but nodes keep their default logs if `args` give the size of their disks.
pub(crate) fn setup(log_mib: u64, args: &[String]) -> Setup {
    match logs::default_bytes(args) {
        Some(_) => defaults().with(args),
        None => with_log(log_mib, args),
    }
}

impl Nodes {
    /// Starts a cluster, of another `program` if one is given, and waits for its logs.
    pub(crate) fn start(dir: &Path, setup: Setup, program: Option<PathBuf>) -> Result<Self> {
        let default_bytes = logs::default_bytes(&setup.args);
        let nodes = Self::bootstrap(Cluster::prepare(dir, setup)?, program)?;
        if let Some(bytes) = default_bytes {
            logs::grow(&nodes, bytes)?;
        }
        Ok(nodes)
    }

    /// Starts a cluster whose nodes have a new [`FastDrive`] each.
    pub(crate) fn on_fast_drives(dir: &Path, setup: Setup) -> Result<Self> {
        let drives = (0..setup.nodes).map(|_| FastDrive::new(FAST_DRIVE_BYTES));
        let drives = drives.collect::<Result<Vec<_>>>()?;
        let nodes = Self::on_drives(dir, setup, drives.iter().map(|it| it.device.path()))?;
        Ok(Self { _drives: drives, ..nodes })
    }

    /// Starts a cluster whose nodes have one of `drives` each.
    pub(crate) fn on_drives<'a>(
        dir: &Path,
        setup: Setup,
        drives: impl Iterator<Item = &'a Path>,
    ) -> Result<Self> {
        let cluster = Cluster::prepare(dir, setup)?;
        drives.enumerate().for_each(|(node, path)| cluster.exchange_disk(node, path.to_owned()));
        Self::bootstrap(cluster, None)
    }

    fn bootstrap(cluster: Cluster, program: Option<PathBuf>) -> Result<Self> {
        cluster.bootstrap(|node| {
            cluster.set_program(node, program.clone());
            cluster.start(node)
        })?;
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(Error::io("start a runtime"))?;
        let api = Client::of_dir(cluster.dir(0));
        let (volumes, kept, snapshots, writes) = Default::default();
        let nodes =
            Self { cluster, api, runtime, volumes, kept, snapshots, writes, _drives: Vec::new() };
        nodes.wait_for_logs().map(|()| nodes)
    }

    /// Waits until no disk is preparing a new log.
    pub(crate) fn wait_for_logs(&self) -> Result<()> {
        wait("formatted logs", || {
            Ok(!self.cluster.json(0, &["status"])?["disks"].to_string().contains("new log"))
        })
    }

    /// Starts three nodes with small logs, and fills [`VOLUME`]. Clusters that run at the same time
    /// need different numbers.
    pub(crate) fn filled(dir: &Path, number: usize, options: &Options) -> Result<Self> {
        let setup = Setup { first_address: 3 * number, ..setup(SMALL_LOG_MIB, &options.node_args) };
        let nodes = Self::start(&dir.join(number.to_string()), setup, None)?;
        nodes.create(VOLUME, options.area.as_u64(), 0, &[])?;
        nodes.fill(VOLUME).map(|()| nodes)
    }

    /// Creates a volume with further `flags`, and attaches it to `node`.
    pub(crate) fn create(&self, name: &str, bytes: u64, node: usize, flags: &[&str]) -> Result<()> {
        let create = ["volume", "create", name, "--size", &bytes.to_string()];
        self.cluster.cli(node, &[&create, flags].concat())?;
        self.attach(name, node)
    }

    pub(crate) fn attach(&self, name: &str, node: usize) -> Result<()> {
        self.cluster.cli(node, &["volume", "attach", name, "--node", self.cluster.name(node)])?;
        self.volumes.borrow_mut().push(name.to_owned());
        wait("a served volume", || Ok(self.show(name)?["state"] == "serving"))
    }

    pub(crate) fn remove(&self, volume: &str) -> Result<()> {
        self.volumes.borrow_mut().retain(|name| name != volume);
        self.call(self.api.detach_volume(volume))?;
        self.call(self.api.delete_volume(volume))
    }

    /// Calls the API from this process, so that a timing excludes the start of a command.
    pub(crate) fn call<T>(
        &self,
        call: impl Future<Output = std::result::Result<T, ClientError>>,
    ) -> Result<T> {
        self.runtime.block_on(call).map_err(|error| Error::Server(error.to_string()))
    }

    pub(crate) fn show(&self, volume: &str) -> Result<Value> {
        self.call(self.api.volume(volume)).map(|it| serde_json::to_value(it).unwrap_or_default())
    }

    pub(crate) fn uri(&self, volume: &str, node: usize) -> String {
        format!("nbd+unix:///{volume}?socket={}/nbd.sock", self.cluster.dir(node).display())
    }

    pub(crate) fn target(&self, volume: &str, node: usize) -> Result<[FioTarget; 1]> {
        let bytes = self.call(self.api.volume(volume))?.size_bytes;
        Ok([FioTarget::nbd(&self.uri(volume, node), bytes)])
    }

    /// Writes the whole volume, which then shares nothing with its snapshots.
    pub(crate) fn fill(&self, volume: &str) -> Result<()> {
        Fio::run(Job::large("write"), &self.target(volume, 0)?, Length::Once)?;
        self.settle()
    }

    /// The writes that a volume has received.
    pub(crate) fn writes(&self, volume: &str) -> Result<u64> {
        self.call(self.api.volume(volume)).map(|it| it.counters.writes)
    }

    /// Runs a job on a volume of `node`, from before `work` until it returns.
    pub(crate) fn under_load<T>(
        &self,
        volume: &str,
        node: usize,
        job: Job,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<(Figures, T)> {
        let before = self.writes(volume)?;
        let mut fio = Fio::start(job, &self.target(volume, node)?, Length::Seconds(UNLIMITED_S))?;
        wait("fio's first write", || Ok(self.writes(volume)? > before || fio.has_ended()?))?;
        let result = work()?;
        Ok((fio.stop()?, result))
    }

    /// Takes a snapshot, and returns its id.
    pub(crate) fn snapshot(&self, volume: &str) -> Result<String> {
        let name = format!("s{}", self.snapshots.replace(self.snapshots.get() + 1));
        let create = CreateSnapshot { name, ..CreateSnapshot::default() };
        Ok(self.call(self.api.create_snapshot(volume, &create))?.id)
    }

    /// Takes a snapshot at each of these times from now, and never has more than `keep` of them.
    pub(crate) fn snapshot_at(
        &self,
        volume: &str,
        times: impl IntoIterator<Item = Duration>,
        keep: u32,
    ) -> Result<()> {
        let (began, mut kept) = (Instant::now(), self.kept.borrow_mut());
        for time in times {
            std::thread::sleep(time.saturating_sub(began.elapsed()));
            let expired = (kept.len() + 1).saturating_sub(keep as usize);
            kept.drain(..expired).try_for_each(|id| self.call(self.api.delete_snapshot(&id)))?;
            kept.push_back(self.snapshot(volume)?);
        }
        Ok(())
    }

    /// Deletes all snapshots, and waits until the disks report that their space is reclaimed.
    pub(crate) fn delete_snapshots(&self) -> Result<()> {
        self.kept.take();
        for snapshot in self.call(self.api.all_snapshots(SnapshotFilter::default()))? {
            self.call(self.api.delete_snapshot(&snapshot.id))?;
        }
        wait("reclaimed space", || {
            Ok(self.call(self.api.disks())?.iter().all(|it| it.snapshot_bytes.unwrap_or(0) == 0))
        })
    }

    /// Writes `count` blocks at or after the offset `start`, spread evenly and differently in each
    /// call.
    pub(crate) fn scatter(&self, volume: &str, start: u64, count: u32) -> Result<()> {
        LocalSet::new().block_on(&self.runtime, async {
            let connection = Connection::open(&self.cluster.target(0).endpoints[0], volume).await?;
            let blocks = (connection.export().bytes - start) / u64::from(BLOCK_BYTES);
            for _ in 0..count {
                // Multiples of the golden ratio are equidistributed.
                let serial = self.writes.replace(self.writes.get() + 1);
                let fraction = serial.wrapping_mul(0x9e37_79b9_7f4a_7c15);
                let block = ((u128::from(fraction) * u128::from(blocks)) >> 64) as u64;
                let (offset, len) = (start + block * u64::from(BLOCK_BYTES), BLOCK_BYTES);
                let (command, data) = (wire::CMD_WRITE, &[0x5a; BLOCK_BYTES as usize]);
                connection.call(Request { command, flags: 0, offset, len, data }).await?;
            }
            Ok(())
        })
    }

    /// Connects to a volume, and reads the block at `offset`.
    pub(crate) fn read(&self, volume: &str, offset: u64) -> Result<()> {
        LocalSet::new().block_on(&self.runtime, async {
            let connection = Connection::open(&self.cluster.target(0).endpoints[0], volume).await?;
            connection.read(offset, BLOCK_BYTES).await?;
            connection.disconnect().await;
            Ok(())
        })
    }

    pub(crate) fn processes(&self) -> Result<Vec<Process>> {
        let ids = self.cluster.pids()?.into_iter().enumerate();
        Ok(ids.map(|(node, id)| Process::new(self.cluster.name(node), id)).collect())
    }

    pub(crate) fn peak_mib(&self, node: usize) -> Result<f64> {
        Ok(self.processes()?[node].sample()?.peak_mib)
    }

    /// The reads, writes and flushes that all nodes have sent to their disks.
    pub(crate) fn disk_requests(&self) -> Result<f64> {
        (0..self.cluster.len())
            .map(|node| self.metric(node, "holdfast_disk_operations_total"))
            .sum()
    }

    /// The sum of a metric's series on one node.
    pub(crate) fn metric(&self, node: usize, name: &str) -> Result<f64> {
        let page = self.call(Client::of_dir(self.cluster.dir(node)).metrics())?;
        let series = page.lines().filter(|it| it.starts_with(name));
        Ok(series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    }

    /// Waits until the logs are applied and the nodes have stopped writing.
    pub(crate) fn settle(&self) -> Result<()> {
        /// Queries are rare, because the CPU time that answers them counts as the load's.
        const PAUSE: Duration = Duration::from_millis(700);
        for name in self.volumes.borrow().iter() {
            wait("an applied log", || {
                let volume = self.show(name)?;
                let done = count(&volume, |it| it["applied_lsn"] != volume["commit_lsn"]) == 0;
                std::thread::sleep(if done { Duration::ZERO } else { PAUSE });
                Ok(done)
            })?;
        }
        wait_quiet(&self.processes()?)
    }
}

/// Counts the replicas that pass `test` in the result of [`Nodes::show`].
pub(crate) fn count(volume: &Value, test: impl Fn(&Value) -> bool) -> usize {
    volume["replicas"].as_array().into_iter().flatten().filter(|replica| test(replica)).count()
}
