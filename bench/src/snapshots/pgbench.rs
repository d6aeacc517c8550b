//! PostgreSQL on a mounted volume, with and without regular snapshots.

use super::rig::Rig;
use super::{SnapshotOptions, both};
use crate::heal::Round;
use holdfast_tests::device::Device;
use holdfast_tests::{Error, Result, command, tools};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

const KEEP: usize = 10;
const CLIENTS: &str = "8";
/// Before each run, pgbench warms up for this long, and the ten snapshots to keep are taken.
const WARM_UP: Duration = Duration::from_secs(2);

/// A running server. Dropping it stops the server and removes the device.
pub(super) struct Database<'a> {
    rig: &'a Rig,
    options: &'a SnapshotOptions,
    volume: String,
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
    pub(super) fn start(rig: &'a Rig, options: &'a SnapshotOptions) -> Result<Self> {
        let volume = format!("pgbench-{}", std::process::id());
        let size = format!("{}MiB", 4096 + 64 * u64::from(options.pgbench_scale));
        rig.cluster.cli(0, &["volume", "create", &volume, "--size", &size])?;
        let mount = tempfile::tempdir().map_err(Error::io("make a mount point"))?;
        let dir = mount.path().display().to_string();
        let device = Device::attach(&rig.cluster, 0, &volume, &["--mount", &dir])?;
        let database = Self { rig, options, volume, _device: device, mount };
        tools::succeed(&mut command!("chown", "postgres:", &dir))?;
        tools::succeed(database.as_postgres("initdb").args(["--auth=trust", "--no-sync"]))?;
        let settings = format!("-c listen_addresses= -k '{dir}'");
        tools::succeed(
            database.as_postgres("pg_ctl").args(["start", "-l", "log", "-o", &settings]),
        )?;
        let scale = options.pgbench_scale.to_string();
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

    /// Runs pgbench, and returns its transactions per second. With `kept`, a snapshot is taken at the
    /// start of each interval, and the oldest one beyond [`KEEP`] is deleted.
    fn run(
        &self,
        every: Duration,
        intervals: u32,
        kept: Option<&mut VecDeque<String>>,
    ) -> Result<f64> {
        let mut pgbench = self.as_postgres("pgbench");
        pgbench.args(["-n", "-c", CLIENTS, "-T", &(every * intervals).as_secs().to_string()]);
        let pgbench = pgbench.stdout(Stdio::piped()).spawn().map_err(Error::io("run pgbench"))?;
        let began = Instant::now();
        let snapshots = kept.map_or(Ok(()), |kept| {
            (0..intervals).try_for_each(|interval| {
                sleep((every * interval).saturating_sub(began.elapsed()));
                kept.push_back(self.rig.snapshot(&self.volume)?);
                let mut expired = kept.drain(..kept.len().saturating_sub(KEEP));
                expired.try_for_each(|id| self.rig.call(self.rig.api.delete_snapshot(&id)))
            })
        });
        let report = pgbench.wait_with_output().map_err(Error::io("wait for pgbench"))?;
        snapshots?;
        let text = String::from_utf8_lossy(&report.stdout);
        let tps = text
            .lines()
            .find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
        tps.filter(|_| report.status.success())
            .ok_or_else(|| Error::Tool(format!("pgbench failed:\n{text}")))
    }

    pub(super) fn round(&self, round: u32) -> Result<Round> {
        let every = Duration::from_secs(self.options.pgbench_every.into());
        let [without, with] = both(round, |with_snapshots| {
            let mut kept = with_snapshots.then(VecDeque::new);
            self.run(WARM_UP / KEEP as u32, KEEP as u32, kept.as_mut())?;
            // Both sides start with full-page writes, and without background work.
            tools::succeed(self.as_postgres("psql").args(["-X", "-c", "checkpoint"]))?;
            self.rig.settle()?;
            let tps = self.run(every, self.options.pgbench_intervals, kept.as_mut())?;
            self.rig.delete_snapshots().map(|()| tps)
        })?;
        Ok(vec![
            ("transactions/s without", without),
            ("transactions/s with", with),
            ("ratio", with / without),
        ])
    }

    /// Stops the server and deletes its volume, which would otherwise be part of later rows.
    pub(super) fn remove(self) -> Result<()> {
        let (rig, volume) = (self.rig, self.volume.clone());
        drop(self);
        rig.call(rig.api.detach_volume(&volume))?;
        rig.call(rig.api.delete_volume(&volume))
    }
}

impl Drop for Database<'_> {
    fn drop(&mut self) {
        // The server may never have started.
        let _ = tools::run(self.as_postgres("pg_ctl").args(["stop", "-m", "immediate"]));
    }
}
