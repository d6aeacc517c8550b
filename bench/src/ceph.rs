//! Ceph as a peer: a monitor, a manager and three BlueStore OSDs on this machine, size 3,
//! min_size 2, reached by fio's `rbd` engine.
//!
//! All files are in one directory, and the daemons are child processes of the benchmark, so any
//! other Ceph installation is unaffected. `bench/ceph/ceph.conf` explains each non-default setting.

mod cluster;
mod config;
mod daemons;
mod image;

use crate::fio::FioTarget;
use crate::sampling::Process;
use config::Config;
use daemons::Daemons;
use holdfast_tests::Result;
use std::path::Path;

/// The number of OSDs, which is also the replication factor.
pub(crate) const COPIES: u32 = 3;
/// BlueStore's overhead for RocksDB, its log and free space for allocation.
const OSD_OVERHEAD_BYTES: u64 = 1 << 30;
/// The disk space for the monitor's store and the log files.
const LOGS_BYTES: u64 = 512 << 20;

/// A running Ceph cluster, which stops when it is dropped.
#[derive(Debug)]
pub(crate) struct Ceph {
    pub(crate) volumes: Vec<FioTarget>,
    daemons: Daemons,
}

/// The disk space that a cluster needs for a working set of `area_bytes`.
pub(crate) fn required_space_bytes(area_bytes: u64) -> u64 {
    u64::from(COPIES) * osd_bytes(area_bytes) + LOGS_BYTES
}

impl Ceph {
    /// Starts a cluster in `dir`, which must be absolute, and creates the images.
    pub(crate) fn start(dir: &Path, volumes: u32, volume_bytes: u64) -> Result<Ceph> {
        let config = Config::write(dir.to_owned(), osd_bytes(u64::from(volumes) * volume_bytes))?;
        let mut ceph = Ceph { volumes: Vec::new(), daemons: Daemons::new(&config) };
        cluster::make(&config, &mut ceph.daemons)?;
        for number in 0..volumes {
            ceph.volumes.push(image::make(&config, number, volume_bytes)?);
        }
        Ok(ceph)
    }

    pub(crate) fn processes(&self) -> Result<Vec<Process>> {
        self.daemons.processes()
    }

    pub(crate) fn settle(&self) -> Result<()> {
        self.daemons.wait_quiet()
    }
}

/// The size of an OSD: the working set, a quarter more for fragmentation, and BlueStore's overhead.
fn osd_bytes(area_bytes: u64) -> u64 {
    (area_bytes + area_bytes / 4 + OSD_OVERHEAD_BYTES).next_multiple_of(1 << 20)
}
