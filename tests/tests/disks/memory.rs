//! The memory of a node with a large, divided drive (ADR 0112).

use super::divided::{fio, serve, start_on};
use crate::support::qemu_io;
use holdfast_tests::{daemon::binary, loop_device::LoopDevice};
use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

/// A cgroup with a memory limit. Its processes must end before it is dropped.
struct MemoryGroup(PathBuf);

impl MemoryGroup {
    fn new(limit: &str) -> Self {
        let own = fs::read_to_string("/proc/self/cgroup").unwrap();
        let (parent, file) = match own.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, path)) => (format!("/sys/fs/cgroup/memory{path}"), "memory.limit_in_bytes"),
            None => ("/sys/fs/cgroup".to_owned(), "memory.max"),
        };
        let group =
            Self(Path::new(&parent).join(format!("holdfast-memory-{}", std::process::id())));
        fs::create_dir(&group.0).unwrap();
        fs::write(group.0.join(file), limit).unwrap();
        group
    }

    /// Writes a script that runs the binary under test in this group.
    fn program(&self, dir: &Path) -> PathBuf {
        let (path, group, binary) =
            (dir.join("limited"), self.0.display(), binary().unwrap().display());
        let script =
            format!("#!/bin/sh\necho $$ >'{group}/cgroup.procs' && exec '{binary}' \"$@\"\n");
        fs::write(&path, script).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        path
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("remove {}: {error}", self.0.display());
        }
    }
}

#[test]
fn an_idle_node_with_eight_shards_stays_small() {
    let dir = tempfile::tempdir().unwrap();
    let device = LoopDevice::new(&dir.path().join("device"), 1 << 40).unwrap();
    let cluster = start_on(device.path(), Some(8), "--shards 8");
    qemu_io(&serve(&cluster, "db"), &["write 0 1M"]);
    let status =
        fs::read_to_string(format!("/proc/{}/status", cluster.pids().unwrap()[0])).unwrap();
    let kib = status.split_whitespace().skip_while(|it| *it != "RssAnon:").nth(1).unwrap();
    let mib_max = if std::thread::available_parallelism().unwrap().get() > 16 { 512 } else { 256 };
    assert!(kib.parse::<u64>().unwrap() / 1024 <= mib_max, "{status}");
    cluster.stop(0).unwrap();
}

#[test]
fn eight_busy_parts_and_their_recovery_stay_within_a_memory_limit() {
    let (dir, group) = (tempfile::tempdir().unwrap(), MemoryGroup::new("208M"));
    let limited = group.program(dir.path());
    let device =
        LoopDevice::with(&dir.path().join("device"), 4 << 40, &["--direct-io=on"]).unwrap();
    // These are the logs of 8 GiB that 0.7 gave each part.
    let args = "--shards 1 --wal-segment-mib 64 --wal-segments 1024";
    let cluster = start_on(device.path(), Some(8), args);
    let uris: Vec<_> = (0..8).map(|it| serve(&cluster, &format!("v{it}"))).collect();
    let load = |mib: u32| {
        fio(
            &format!("--rw=randwrite --iodepth=64 --norandommap --size=32M --io_size={mib}M"),
            &uris,
        );
        uris.iter().for_each(|uri| qemu_io(uri, &[&format!("write -P {} 0 4k", mib % 256)]));
        cluster.kill(0).unwrap();
        cluster.start(0).unwrap();
        cluster.wait_formed().unwrap();
        uris.iter().for_each(|uri| qemu_io(uri, &[&format!("read -P {} 0 4k", mib % 256)]));
    };
    // The limit takes effect at the restart, so the first logs come from a larger budget.
    cluster.set_program(0, Some(limited));
    load(100);
    load(460);
    cluster.stop(0).unwrap();
}
