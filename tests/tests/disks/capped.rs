//! Drives with a cap on requests, like those of a cloud (ADRs 0037 and 0099).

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

#[test]
fn weights_hold_between_the_parts_of_a_drive() {
    let dir = tempfile::tempdir().unwrap();
    let disk = ThrottledDisk::new(&dir.path().join("device"), 2 << 30).unwrap();
    let cluster = start_on(disk.path(), Some(2), "--shards 2");
    let uris = ["db", "batch"].map(|name| serve(&cluster, name));
    uris.iter().for_each(|uri| qemu_io(uri, &["write 0 64M"]));
    cluster.run_at(0, "volume qos db --weight 1000");
    // The restart empties the payload cache.
    cluster.stop(0).unwrap();
    cluster.start(0).unwrap();
    cluster.wait_formed().unwrap();
    disk.admit(cluster.pids().unwrap()[0]).unwrap();
    disk.slow_down(500, 500).unwrap();
    let load = "--rw=randread --size=64M --iodepth=32 --time_based --ramp_time=3 --runtime=6";
    let jobs = fio(load, &uris);
    disk.repair().unwrap();
    let [db, batch] = [0_usize, 1].map(|job| jobs[job]["read"]["iops"].as_f64().unwrap());
    assert!(db >= 2.0 * batch, "{db} and {batch} reads a second");
    cluster.stop(0).unwrap();
}

#[test]
fn a_clone_and_a_revert_wait_for_a_long_apply_pass() {
    let dir = tempfile::tempdir().unwrap();
    let disk = ThrottledDisk::new(&dir.path().join("device"), 4 << 30).unwrap();
    let cluster = start_on(disk.path(), None, "");
    let [busy, small] = ["db", "small"].map(|name| serve(&cluster, name));
    qemu_io(&small, &["write -P 7 0 4k"]);
    cluster.run_at(0, "volume detach small");
    cluster.run_at(0, "snapshot create small old");
    disk.admit(cluster.pids().unwrap()[0]).unwrap();
    disk.slow_down(200, 200).unwrap();
    // These scattered writes need about half a minute to be applied.
    fio("--rw=randwrite --size=1G --io_size=24M --iodepth=256", &[busy]);
    cluster.run_at(0, "snapshot create db new");
    std::thread::scope(|scope| {
        scope.spawn(|| drop(cluster.run_at(0, "snapshot diff db@new")));
        scope.spawn(|| drop(cluster.run_at(0, "volume clone db copy")));
        cluster.run_at(0, "snapshot revert small@old --accept-data-loss");
        cluster.run_at(0, "volume attach small");
        let began = std::time::Instant::now();
        qemu_io(&small, &["read -P 7 0 4k"]);
        assert!(began.elapsed().as_secs() < 10, "the read waited for the revert");
    });
    disk.repair().unwrap();
    cluster.stop(0).unwrap();
}
