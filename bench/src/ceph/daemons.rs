//! Starts, monitors and stops the Ceph daemons.

use super::config::Config;
use crate::sampling::Process;
use holdfast_tests::processes::runs;
use holdfast_tests::{Error, Result};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

/// The polling interval.
const POLL: Duration = Duration::from_millis(100);
/// The time for a clean shutdown, in which an OSD closes RocksDB. A slower daemon is killed,
/// because its data is discarded anyway.
const STOP_WITHIN: Duration = Duration::from_secs(20);
/// The period over which writes are sampled to detect that the daemons are idle.
const QUIET_FOR: Duration = Duration::from_secs(1);
/// The allowance for the monitor's and the logs' writes during that period.
const QUIET_BYTES: u64 = 256 << 10;
/// The timeout for becoming idle. RocksDB compaction normally ends seconds after a job.
const QUIET_WITHIN: Duration = Duration::from_secs(60);

/// The daemons in the order in which they were started.
#[derive(Debug)]
pub(super) struct Daemons {
    config: PathBuf,
    dir: PathBuf,
    running: Vec<(String, Child)>,
}

impl Daemons {
    pub(super) fn new(config: &Config) -> Daemons {
        Daemons { config: config.file(), dir: config.dir().to_owned(), running: Vec::new() }
    }

    /// Starts `ceph-KIND` with the id `id`, in the foreground.
    pub(super) fn start(&mut self, config: &Config, kind: &str, id: &str) -> Result<()> {
        let name = format!("{kind}.{id}");
        let output = File::create(self.output(&name)).map_err(Error::io("make a log"))?;
        let errors = output.try_clone().map_err(Error::io("share a log"))?;
        let mut daemon = config.daemon(&format!("ceph-{kind}"));
        daemon.arg("-f").args(["-i", id]).arg("-c").arg(&self.config);
        let child = daemon.stdin(Stdio::null()).stdout(output).stderr(errors).spawn();
        self.running.push((name.clone(), child.map_err(Error::io(format!("start {name}")))?));
        Ok(())
    }

    /// Returns the daemons' processes, or an error if one has exited.
    pub(super) fn processes(&self) -> Result<Vec<Process>> {
        let process = |(name, child): &(String, Child)| match runs(child.id()) {
            true => Ok(Process::new(name, child.id())),
            false => Err(self.ended(name)),
        };
        self.running.iter().map(process).collect()
    }

    fn ended(&self, name: &str) -> Error {
        let printed = fs::read_to_string(self.output(name)).unwrap_or_default();
        Error::Server(format!("the Ceph daemon {name} has exited\n{printed}"))
    }

    fn output(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.out"))
    }

    /// The total bytes that the daemons have written to disk.
    fn written(&self) -> Result<u64> {
        self.processes()?.iter().map(Process::written_bytes).sum()
    }

    /// Waits until the daemons have almost stopped writing.
    pub(super) fn wait_quiet(&self) -> Result<()> {
        let deadline = Instant::now() + QUIET_WITHIN;
        let mut last = self.written()?;
        loop {
            std::thread::sleep(QUIET_FOR);
            let now = self.written()?;
            if now.saturating_sub(last) <= QUIET_BYTES {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(Error::Server("timed out waiting for Ceph to become idle".to_owned()));
            }
            last = now;
        }
    }
}

impl Drop for Daemons {
    /// Stops the daemons and waits for them to exit.
    fn drop(&mut self) {
        for (_, child) in &self.running {
            // This fails only if the process has already exited.
            let _ = kill_process(Pid::from_child(child), Signal::TERM);
        }
        let deadline = Instant::now() + STOP_WITHIN;
        for (_, child) in &mut self.running {
            while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
                std::thread::sleep(POLL);
            }
            // Both calls fail only if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
