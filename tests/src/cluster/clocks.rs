//! Nodes whose wall clocks a test can set, through libfaketime or the simulation.

use super::Cluster;
use crate::simulation::{control, is_simulated};
use crate::{Error, Result};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// A node sees a new offset within this time, because libfaketime caches it for a second.
pub(crate) const JUMP_DELAY: Duration = Duration::from_millis(2100);

impl Cluster {
    fn clock_file(&self, index: usize) -> PathBuf {
        self.dir(index).with_extension("clock")
    }

    pub(super) fn clock_env(&self, index: usize, command: &mut Command) -> Result<()> {
        if is_simulated() {
            return Ok(());
        }
        command.env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1");
        command.env("FAKETIME_TIMESTAMP_FILE", self.clock_file(index));
        command.envs([("FAKETIME_CACHE_DURATION", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
        // A killed process leaves the library's shared memory behind.
        if let Some(id) = self.daemon(index).as_ref().map(|it| it.id()) {
            for name in ["faketime_shm", "sem.faketime_sem"] {
                let _ = fs::remove_file(format!("/dev/shm/{name}_{id}"));
            }
        }
        if self.clock_file(index).exists() { Ok(()) } else { self.write_offset(index, 0) }
    }

    /// Starts a node of a cluster with `jumping_clocks` that sees each new offset at once, at the
    /// cost of reading a file whenever it reads its clock.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn start_with_clock(&self, index: usize) -> Result<()> {
        self.start_as(index, |command| command.env("FAKETIME_NO_CACHE", "1"))
    }

    /// Sets the offset of a running node's wall clock. The offset survives a restart.
    ///
    /// # Errors
    /// The node runs without libfaketime, or the offset cannot be written.
    pub fn set_clock(&self, index: usize, offset_s: i64) -> Result<()> {
        if is_simulated() {
            return control(&format!("clock {} {offset_s}", self.network().space(index)));
        }
        let id = self.with_daemon(index, |daemon| Ok(daemon.id()))?;
        if !fs::read_to_string(format!("/proc/{id}/maps")).is_ok_and(|it| it.contains("faketime")) {
            let cause = "a clock can jump only with libfaketime and a dynamically linked program";
            return Err(Error::Tool(cause.to_owned()));
        }
        self.write_offset(index, offset_s)
    }

    fn write_offset(&self, index: usize, offset_s: i64) -> Result<()> {
        let path = self.clock_file(index);
        let new = path.with_extension("clock.new");
        let written = fs::write(&new, format!("{offset_s:+}")).and_then(|()| fs::rename(new, path));
        written.map_err(Error::io("set a clock"))
    }
}
