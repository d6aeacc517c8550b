//! Ceph as a peer: a monitor, a manager and three BlueStore OSDs on this machine, size 3,
//! min_size 2, reached by fio's `rbd` engine.
//!
//! All files are in one directory, and the daemons are child processes of the benchmark, so any
//! other Ceph installation is unaffected. `bench/ceph/ceph.conf` explains each non-default setting.

mod cluster;
mod config;
mod daemons;
mod image;

use crate::install;
use crate::sampling::Process;
use crate::subject::{FioTarget, Layout, Subject};
use config::Config;
use daemons::Daemons;
use holdfast_tests::{Error, Result, command, tools};
use std::fs;

/// The number of OSDs, which is also the replication factor.
pub const COPIES: u32 = 3;
/// A summary of the non-default settings, for the report.
pub const SETUP: &str = "three BlueStore OSDs on written files, size 3, min_size 2; no cephx, debug log, scrubbing, \
     exclusive lock or client cache; 256 MiB of data and 768 MiB of metadata cached by each OSD";
/// The required programs. fio already includes the `rbd` engine.
pub const NEEDS: install::Prerequisites = install::CEPH;
/// BlueStore's overhead for RocksDB, its log and free space for allocation.
const OSD_BESIDES_BYTES: u64 = 1 << 30;
/// The disk space for the monitor's store and the log files.
const LOGS_BYTES: u64 = 512 << 20;

/// A running Ceph cluster, which stops when it is dropped.
#[derive(Debug)]
pub struct Ceph {
    volumes: Vec<FioTarget>,
    daemons: Daemons,
}

/// The disk space that a cluster needs for a working set of `area_bytes`.
#[must_use]
pub fn required_space_bytes(area_bytes: u64) -> u64 {
    u64::from(COPIES) * osd_bytes(area_bytes) + LOGS_BYTES
}

/// The installed Ceph version, if there is one.
#[must_use]
pub fn version() -> Option<String> {
    let said = tools::succeed(&mut command!("ceph", "--version")).ok()?;
    // The output looks like `ceph version 16.2.15 (commit) pacific (stable)`.
    said.split_whitespace().nth(2).map(str::to_owned)
}

impl Ceph {
    /// Creates and starts a cluster, and creates the images.
    ///
    /// # Errors
    /// The cluster does not start, or a Ceph command fails.
    pub fn start(layout: &Layout) -> Result<Ceph> {
        fs::create_dir_all(&layout.dir).map_err(Error::io("make Ceph's directory"))?;
        // The daemons change their working directory.
        let dir = layout.dir.canonicalize().map_err(Error::io("find Ceph's directory"))?;
        let area_bytes = u64::from(layout.volumes) * layout.volume_bytes;
        let config = Config::write(dir, osd_bytes(area_bytes))?;
        let mut ceph = Ceph { volumes: Vec::new(), daemons: Daemons::new(&config) };
        cluster::make(&config, &mut ceph.daemons)?;
        for number in 0..layout.volumes {
            ceph.volumes.push(image::make(&config, number, layout.volume_bytes)?);
        }
        Ok(ceph)
    }
}

impl Subject for Ceph {
    fn volumes(&self) -> &[FioTarget] {
        &self.volumes
    }

    fn processes(&self) -> Result<Vec<Process>> {
        self.daemons.processes()
    }

    fn settle(&self) -> Result<()> {
        self.daemons.wait_quiet()
    }
}

/// The size of an OSD: the working set, a quarter more for fragmentation, and BlueStore's overhead.
fn osd_bytes(area_bytes: u64) -> u64 {
    (area_bytes + area_bytes / 4 + OSD_BESIDES_BYTES).next_multiple_of(1 << 20)
}
