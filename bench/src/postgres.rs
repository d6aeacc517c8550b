//! PostgreSQL on a mounted volume.

use crate::rig::Rig;
use holdfast_tests::device::Device;
use holdfast_tests::{Error, Result, command, tools};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

const CLIENTS: &str = "8";

/// A running server. Dropping it stops the server and removes the device.
pub(crate) struct Database<'a> {
    rig: &'a Rig,
    pub(crate) volume: String,
    _device: Device<'a>,
    /// The mount point. The server's user may be unable to reach the benchmark's directory.
    mount: tempfile::TempDir,
}

/// Finds one of PostgreSQL's programs in Debian's place for them, or else in the search path.
fn program(name: &str) -> PathBuf {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let programs = versions.map(|version| version.path().join("bin").join(name));
    programs.filter(|path| path.exists()).max().unwrap_or_else(|| name.into())
}

impl<'a> Database<'a> {
    pub(crate) fn start(rig: &'a Rig, scale: u32) -> Result<Self> {
        let volume = format!("pgbench-{}", std::process::id());
        let size = format!("{}MiB", 4096 + 64 * u64::from(scale));
        rig.cluster.cli(0, &["volume", "create", &volume, "--size", &size])?;
        let mount = tempfile::tempdir().map_err(Error::io("make a mount point"))?;
        let dir = mount.path().display().to_string();
        let device = Device::attach(&rig.cluster, 0, &volume, &["--mount", &dir])?;
        let database = Self { rig, volume, _device: device, mount };
        tools::succeed(&mut command!("chown", "postgres:", &dir))?;
        tools::succeed(database.as_postgres("initdb").args(["--auth=trust", "--no-sync"]))?;
        let settings = format!("-c listen_addresses= -k '{dir}'");
        tools::succeed(
            database.as_postgres("pg_ctl").args(["start", "-l", "log", "-o", &settings]),
        )?;
        let scale = scale.to_string();
        tools::succeed(database.as_postgres("pgbench").args(["-i", "-q", "-s", &scale]))?;
        Ok(database)
    }

    fn as_postgres(&self, name: &str) -> Command {
        let mut command = command!(
            "setpriv",
            "--reuid=postgres",
            "--regid=postgres",
            "--init-groups",
            program(name)
        );
        let dir = self.mount.path();
        command
            .current_dir(dir)
            .env("PGDATA", dir.join("data"))
            .env("PGHOST", dir)
            .env("PGUSER", "postgres");
        command
    }

    /// Runs pgbench for `length` and `work` beside it, and returns the transactions per second.
    pub(crate) fn pgbench(
        &self,
        length: Duration,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<f64> {
        let mut pgbench = self.as_postgres("pgbench");
        pgbench.args(["-n", "-c", CLIENTS, "-T", &length.as_secs().to_string()]);
        let pgbench = pgbench.stdout(Stdio::piped()).spawn().map_err(Error::io("run pgbench"))?;
        let worked = work();
        let report = pgbench.wait_with_output().map_err(Error::io("wait for pgbench"))?;
        worked?;
        let text = String::from_utf8_lossy(&report.stdout);
        let tps = text
            .lines()
            .find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
        tps.filter(|_| report.status.success())
            .ok_or_else(|| Error::Tool(format!("pgbench failed:\n{text}")))
    }

    /// Lets the next run start with full-page writes, and without background work.
    pub(crate) fn checkpoint(&self) -> Result<()> {
        tools::succeed(self.as_postgres("psql").args(["-X", "-c", "checkpoint"]))?;
        self.rig.settle()
    }

    /// Stops the server and deletes its volume, which would otherwise be part of later rows.
    pub(crate) fn remove(self) -> Result<()> {
        let (rig, volume) = (self.rig, self.volume.clone());
        drop(self);
        rig.remove(&volume)
    }
}

impl Drop for Database<'_> {
    fn drop(&mut self) {
        // The server may never have started.
        let _ = tools::run(self.as_postgres("pg_ctl").args(["stop", "-m", "immediate"]));
    }
}
