//! Logs that return from a log disk to a drive that was filled meanwhile (ADR 0020).

use super::divided::{only_disk, serve};
use crate::support::{qemu_io, soon};
use holdfast_tests::{
    cluster::{Cluster, Setup},
    command,
    loop_device::LoopDevice,
    small_disk::SmallDisk,
    tools,
};
use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

const MIB: u64 = 1 << 20;

/// One node whose logs of 64 MiB in all have moved to a log disk.
struct Away {
    cluster: Cluster,
    logs: PathBuf,
    parts: usize,
    uri: String,
}

impl Away {
    fn start(drive: &Path, parts: usize) -> Self {
        let setup = Setup { nodes: 1, disk_shards: Some(parts), ..Setup::with_defaults() };
        let log = ["--wal-segment-mib", "4", "--wal-segments", "16"];
        let cluster = Cluster::temporary(setup.with(log));
        let logs = cluster.root().join("logs");
        std::fs::create_dir(&logs).unwrap();
        cluster.exchange_disk(0, drive.to_owned());
        cluster.bootstrap(|node| cluster.start(node)).unwrap();
        let uri = serve(&cluster, "db");
        qemu_io(&uri, &["write -P 7 0 4M"]);
        let away = Self { cluster, logs, parts, uri };
        away.move_logs("--wal-disk");
        away
    }

    fn restart(&self, args: &[OsString]) {
        self.cluster.stop(0).unwrap();
        self.cluster.start_with(0, args).unwrap();
        self.cluster.wait_formed().unwrap();
    }

    /// Returns the MiB of all new logs.
    fn move_logs(&self, flag: &str) -> u64 {
        self.restart(&[flag.into(), self.logs.clone().into()]);
        let sizes = || -> Vec<u64> {
            let log = self.cluster.log(0);
            let moves = log.lines().filter(|line| line.contains("log was resized"));
            moves.map(|line| line.rsplit("mib=").next().unwrap().parse().unwrap()).collect()
        };
        soon("the moved logs", || sizes().len() == self.parts);
        sizes().iter().sum()
    }

    fn fill_volume(&self) {
        let mut write = command!("qemu-io", "-f", "raw", "-c", "write -P 8 4M 1000M", &self.uri);
        assert_ne!(tools::run(&mut write).unwrap().code, 0, "the drive is not full");
    }

    /// Returns the MiB of the logs, after it has checked that the log disk is no longer needed.
    fn come_home(&self) -> u64 {
        let mib = self.move_logs("--wal-disk-leave");
        self.cluster.stop(0).unwrap();
        std::fs::remove_dir_all(&self.logs).unwrap();
        self.cluster.start(0).unwrap();
        self.cluster.wait_formed().unwrap();
        qemu_io(&self.uri, &["read -P 7 0 4M"]);
        mib
    }
}

#[test]
fn the_logs_of_a_divided_device_return_after_it_was_filled() {
    let dir = tempfile::tempdir().unwrap();
    let device = LoopDevice::new(&dir.path().join("device"), 768 * MIB).unwrap();
    let away = Away::start(device.path(), 2);
    let free_bytes = only_disk(&away.cluster)["free_bytes"].as_u64().unwrap();
    assert!(free_bytes < (768 - 128) * MIB, "{free_bytes} bytes are reported as free");
    away.fill_volume();
    assert_eq!(away.come_home(), 64);
}

#[test]
fn the_logs_of_a_directory_return_after_its_file_system_was_filled() {
    for parts in [1, 2] {
        let dir = tempfile::tempdir().unwrap();
        let drive = SmallDisk::new(dir.path(), "drive", 640 * MIB).unwrap();
        let away = Away::start(&drive.disk(), parts);
        // A start releases the files that no log needs.
        away.restart(&["--wal-disk".into(), away.logs.clone().into()]);
        drive.fill(0).unwrap();
        assert_eq!(away.come_home(), 64, "{parts} parts");
    }
}

#[test]
fn a_log_returns_smaller_to_a_directory_that_gave_its_space_away() {
    let dir = tempfile::tempdir().unwrap();
    let drive = SmallDisk::new(dir.path(), "drive", 640 * MIB).unwrap();
    let away = Away::start(&drive.disk(), 1);
    // This is what releases up to 0.8 did.
    let punch = ["--punch-hole", "--length", "1G"];
    tools::succeed(command!("fallocate").args(punch).arg(drive.disk().join("wal"))).unwrap();
    drive.fill(60 * MIB).unwrap();
    assert!((4..64).contains(&away.come_home()));
}
