//! PostgreSQL on a mounted volume, or on the local disk for comparison.

use crate::busy::CpuTicks;
use crate::nodes::Nodes;
use holdfast_tests::cgroup::Cgroup;
use holdfast_tests::device::Device;
use holdfast_tests::{Error, Result, command, tools};
use rustix::fs::{major, minor};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The number of pgbench's clients in rows that do not vary it.
const CLIENTS: u32 = 8;
/// The names of what [`Postgres::costs`] counts.
pub(crate) const COSTS: [&str; 7] = [
    "WAL syncs",
    "µs in WAL writes",
    "µs in WAL syncs",
    "device reads",
    "device writes",
    "device KiB written",
    "device flushes",
];

/// A running server with pgbench's tables. Dropping it stops the server.
pub(crate) struct Postgres {
    dir: PathBuf,
}

/// A server on a volume of its own. Dropping it stops the server and removes the device.
pub(crate) struct Database<'a> {
    nodes: &'a Nodes,
    pub(crate) volume: String,
    pub(crate) server: Postgres,
    _device: Device<'a>,
    /// The mount point is a temporary directory, because the server's user may be unable to reach
    /// the benchmark's directory.
    _mount: tempfile::TempDir,
}

/// A server on the local disk.
pub(crate) struct LocalDatabase {
    pub(crate) server: Postgres,
    _mount: BindMount,
}

/// Makes a directory reachable for the server's user.
struct BindMount(tempfile::TempDir);

/// Finds one of PostgreSQL's programs in Debian's place for them, or else in the search path.
fn program(name: &str) -> PathBuf {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let programs = versions.map(|version| version.path().join("bin").join(name));
    programs.filter(|path| path.exists()).max().unwrap_or_else(|| name.into())
}

impl Postgres {
    fn start(dir: &Path, scale: u32) -> Result<Self> {
        let server = Self { dir: dir.to_owned() };
        tools::succeed(&mut command!("chown", "postgres:", dir))?;
        tools::succeed(server.command("initdb").args(["--auth=trust", "--no-sync"]))?;
        let settings = server.settings();
        tools::succeed(server.command("pg_ctl").args(["start", "-l", "log", "-o", &settings]))?;
        tools::succeed(server.command("pgbench").args(["-i", "-q", "-s", &scale.to_string()]))?;
        Ok(server)
    }

    fn settings(&self) -> String {
        format!("-c listen_addresses= -c track_wal_io_timing=on -k '{}'", self.dir.display())
    }

    /// Restarts the server in `group`, with `bytes` for its processes and its page cache together.
    pub(crate) fn confine(&self, group: &Cgroup, bytes: u64) -> Result<()> {
        tools::succeed(self.command("pg_ctl").args(["stop", "-t", "600"]))?;
        tools::succeed(&mut command!("sync", "--file-system", &self.dir))?;
        // Pages that are already cached would not count against the limit.
        let evict = "-type f -size +1M -exec dd if={} iflag=nocache count=0 status=none ;";
        tools::succeed(command!("find", &self.dir).args(evict.split(' ')))?;
        group.limit_memory(bytes)?;
        let settings = format!("{} -c shared_buffers={}kB", self.settings(), bytes / 4 / 1024);
        let mut start = self.command("pg_ctl");
        tools::succeed(group.confine(start.args(["start", "-l", "log", "-o", &settings]))).map(drop)
    }

    fn command(&self, name: &str) -> Command {
        let mut command = command!(
            "setpriv",
            "--reuid=postgres",
            "--regid=postgres",
            "--init-groups",
            program(name)
        );
        command
            .current_dir(&self.dir)
            .env("PGDATA", self.dir.join("data"))
            .env("PGHOST", &self.dir)
            .env("PGUSER", "postgres");
        command
    }

    /// Runs pgbench for `length` and `work` beside it, and returns the transactions per second.
    pub(crate) fn pgbench(
        &self,
        clients: u32,
        length: Duration,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<f64> {
        let (mut pgbench, seconds) = (self.command("pgbench"), length.as_secs().max(1));
        pgbench.args(["-n", "-c", &clients.to_string(), "-T", &seconds.to_string()]);
        let pgbench = pgbench.stdout(Stdio::piped()).spawn().map_err(Error::io("run pgbench"))?;
        let (cpus, worked) = (CpuTicks::now(), work());
        let report = pgbench.wait_with_output().map_err(Error::io("wait for pgbench"))?;
        cpus.end_load();
        worked?;
        let text = String::from_utf8_lossy(&report.stdout);
        let tps = text
            .lines()
            .find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
        tps.filter(|_| report.status.success())
            .ok_or_else(|| Error::Tool(format!("pgbench failed:\n{text}")))
    }

    /// Returns the totals of [`COSTS`] since the server and its block device started. The device's
    /// figures are NaN for a file system that has none.
    pub(crate) fn costs(&self) -> Result<[f64; 7]> {
        let query = "select wal_sync, wal_write_time * 1000, wal_sync_time * 1000 from pg_stat_wal";
        let wal = tools::succeed(self.command("psql").args(["-XAt", "-F", " ", "-c", query]))?;
        let id = self.dir.metadata().map_err(Error::io("find PostgreSQL's device"))?.dev();
        let stat = format!("/sys/dev/block/{}:{}/stat", major(id), minor(id));
        let stat = std::fs::read_to_string(stat).unwrap_or_default();
        let field = |text: &str, at: usize| -> f64 {
            text.split_whitespace().nth(at).and_then(|it| it.parse().ok()).unwrap_or(f64::NAN)
        };
        let [syncs, writing_us, syncing_us] = [0, 1, 2].map(|at| field(&wal, at));
        // The kernel's Documentation/block/stat.rst describes these fields.
        let [reads, writes, sectors, flushes] = [0, 4, 6, 15].map(|at| field(&stat, at));
        Ok([syncs, writing_us, syncing_us, reads, writes, sectors / 2.0, flushes])
    }

    /// Forces a checkpoint, so that the next run starts with full-page writes.
    pub(crate) fn checkpoint(&self) -> Result<()> {
        tools::succeed(self.command("psql").args(["-X", "-c", "checkpoint"])).map(drop)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // The server may never have started.
        let _ = tools::run(self.command("pg_ctl").args(["stop", "-m", "immediate"]));
    }
}

impl<'a> Database<'a> {
    pub(crate) fn start(nodes: &'a Nodes, scale: u32) -> Result<Self> {
        let volume = format!("pgbench-{}", std::process::id());
        let size = format!("{}MiB", 4096 + 64 * u64::from(scale));
        nodes.cluster.cli(0, &["volume", "create", &volume, "--size", &size])?;
        let mount = tempfile::tempdir().map_err(Error::io("make a mount point"))?;
        let dir = mount.path().display().to_string();
        let device = Device::attach(&nodes.cluster, 0, &volume, &["--mount", &dir])?;
        let server = Postgres::start(mount.path(), scale)?;
        Ok(Self { nodes, volume, server, _device: device, _mount: mount })
    }

    /// Runs [`Postgres::pgbench`] with the usual number of clients.
    pub(crate) fn pgbench(
        &self,
        length: Duration,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<f64> {
        self.server.pgbench(CLIENTS, length, work)
    }

    /// Forces a PostgreSQL checkpoint, and waits for the nodes' background work to finish.
    pub(crate) fn checkpoint(&self) -> Result<()> {
        self.server.checkpoint()?;
        self.nodes.settle()
    }

    /// Stops the server and deletes its volume, which would otherwise be part of later rows.
    pub(crate) fn remove(self) -> Result<()> {
        let (nodes, volume) = (self.nodes, self.volume.clone());
        drop(self);
        nodes.remove(&volume)
    }
}

impl LocalDatabase {
    /// Creates `dir` and starts a server in it.
    pub(crate) fn start(dir: &Path, scale: u32) -> Result<Self> {
        std::fs::create_dir(dir).map_err(Error::io("make a directory for PostgreSQL"))?;
        let mount = BindMount(tempfile::tempdir().map_err(Error::io("make a mount point"))?);
        tools::succeed(&mut command!("mount", "--bind", dir, mount.0.path()))?;
        Ok(Self { server: Postgres::start(mount.0.path(), scale)?, _mount: mount })
    }
}

impl Drop for BindMount {
    fn drop(&mut self) {
        // The directory may never have been mounted.
        let _ = tools::run(&mut command!("umount", "--lazy", self.0.path()));
    }
}
