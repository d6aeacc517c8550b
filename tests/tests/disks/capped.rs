//! Drives with a cap on requests, like those of a cloud (ADRs 0112 and 0113).

use super::divided::{fio, serve, start_on};
use crate::support::qemu_io;
use holdfast_tests::injectors::ThrottledDisk;

#[test]
fn writes_slow_down_and_do_not_stop_when_the_log_fills() {
    let dir = tempfile::tempdir().unwrap();
    // The default log has 128 MiB, and a pass over half of it takes more than ten seconds.
    let disk = ThrottledDisk::new(&dir.path().join("device"), 4 << 30).unwrap();
    let cluster = start_on(disk.path(), None, "");
    let uri = serve(&cluster, "db");
    qemu_io(&uri, &["write 0 256M"]);
    disk.admit(cluster.pids().unwrap()[0]).unwrap();
    disk.slow_down(1000, 1000).unwrap();
    let load = "--rw=randwrite --size=256M --io_size=160M --norandommap --iodepth=256";
    let jobs = fio(load, &[uri]);
    disk.repair().unwrap();
    let longest_ms = jobs[0]["write"]["lat_ns"]["max"].as_u64().unwrap() / 1_000_000;
    assert!(longest_ms < 4000, "a write took {longest_ms} ms");
    cluster.stop(0).unwrap();
}
