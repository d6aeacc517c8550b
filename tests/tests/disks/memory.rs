//! The memory of a node with a large, divided drive (ADR 0099).

use super::divided::{fio, serve, start_on};
use crate::support::qemu_io;
use holdfast_tests::{cgroup::Cgroup, loop_device::LoopDevice};
use std::fs;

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
    let (dir, group) = (tempfile::tempdir().unwrap(), Cgroup::new().unwrap());
    group.limit_memory(208 << 20).unwrap();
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
        cluster.start_as(0, |node| group.confine(node)).unwrap();
        cluster.wait_formed().unwrap();
        uris.iter().for_each(|uri| qemu_io(uri, &[&format!("read -P {} 0 4k", mib % 256)]));
    };
    // The limit takes effect at the restart, so the first logs come from a larger budget.
    load(100);
    load(460);
    cluster.stop(0).unwrap();
}
