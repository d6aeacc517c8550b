//! The two sides of a comparison on disks that have a latency, and one cap for reads and writes.

use crate::nodes::Nodes;
use crate::scenario::Options;
use holdfast_tests::cluster::Setup;
use holdfast_tests::machine::{Cap, SharedCapDrive};
use holdfast_tests::small_disk::Mounted;
use holdfast_tests::{Error, Result, command, tools};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// The size of each disk. Its default log has 512 MiB, which a short warm-up can fill.
const DRIVE_BYTES: u64 = 16 << 30;

/// Three nodes with a disk each, and a fourth disk for the baseline.
pub(super) struct Disks {
    // The fields are in the order in which they must be dropped.
    pub(super) nodes: Nodes,
    drives: [SharedCapDrive; 3],
    pub(super) bare: SharedCapDrive,
    dir: TempDir,
}

impl Disks {
    pub(super) fn start(options: &Options, dir: &Path, setup: Setup, cap: Cap) -> Result<Self> {
        let dir = tempfile::tempdir_in(dir).map_err(Error::io("create a directory"))?;
        let latency = Duration::from_micros(options.latency_us.into());
        let drive = |name| SharedCapDrive::new(&dir.path().join(name), DRIVE_BYTES, cap, latency);
        let (bare, drives) = (drive("bare")?, [drive("a")?, drive("b")?, drive("c")?]);
        let nodes = Nodes::on_drives(dir.path(), setup, drives.iter().map(|it| it.device.path()))?;
        Ok(Self { nodes, drives, bare, dir })
    }

    /// Formats and mounts the bare disk, and returns a path on it that does not exist yet.
    pub(super) fn mount_bare(&self) -> Result<(Mounted, PathBuf)> {
        // A lazy initialisation would use the disk during the measurement. Few inodes keep it short.
        let eager = "nodiscard,lazy_itable_init=0,lazy_journal_init=0";
        let (device, mount) = (self.bare.device.path(), self.dir.path().join("local"));
        tools::succeed(&mut command!("mkfs.ext4", "-q", "-T", "largefile", "-E", eager, device))?;
        Ok((Mounted::new(device, &mount)?, mount.join("database")))
    }

    pub(super) fn traffic(&self) -> Result<[Traffic; 3]> {
        let [a, b, c] = self.drives.each_ref().map(Traffic::of);
        Ok([a?, b?, c?])
    }

    /// Returns the highest traffic of a node's disk since `before`. That disk limits the writers.
    pub(super) fn busiest_since(&self, before: [Traffic; 3]) -> Result<Traffic> {
        let pairs = self.traffic()?.into_iter().zip(before);
        Ok(pairs.fold(Traffic::default(), |most, (now, then)| Traffic {
            requests: most.requests.max(now.requests - then.requests),
            bytes: most.bytes.max(now.bytes - then.bytes),
        }))
    }
}

/// The reads and writes of a disk together.
#[derive(Clone, Copy, Default)]
pub(super) struct Traffic {
    pub(super) requests: f64,
    pub(super) bytes: f64,
}

impl Traffic {
    fn of(drive: &SharedCapDrive) -> Result<Self> {
        let name = drive.device.path().file_name().unwrap_or_default();
        let stat = std::fs::read_to_string(Path::new("/sys/block").join(name).join("stat"));
        let stat = stat.map_err(Error::io("read the statistics of a drive"))?;
        // The kernel's Documentation/block/stat.rst describes these fields.
        let fields: Vec<f64> = stat.split_whitespace().filter_map(|it| it.parse().ok()).collect();
        let sum = |of: [usize; 2]| of.iter().filter_map(|at| fields.get(*at)).sum::<f64>();
        Ok(Self { requests: sum([0, 4]), bytes: sum([2, 6]) * 512.0 })
    }
}
