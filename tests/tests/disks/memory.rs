//! The memory of a node with a large, divided drive, or with a backlog (ADR 0099).

use super::divided::{fio, serve, start_on};
use crate::support::qemu_io;
use holdfast_tests::{
    cgroup::Cgroup,
    cluster::{Cluster, Setup, wrapping_key},
    loop_device::LoopDevice,
    machine::Machine,
};
use std::fs;

/// Returns the anonymous resident memory of the first node.
fn anonymous_mib(cluster: &Cluster) -> u64 {
    let status =
        fs::read_to_string(format!("/proc/{}/status", cluster.pids().unwrap()[0])).unwrap();
    let kib = status.split_whitespace().skip_while(|it| *it != "RssAnon:").nth(1).unwrap();
    kib.parse::<u64>().unwrap() / 1024
}

#[test]
fn an_idle_node_with_eight_shards_stays_small() {
    let dir = tempfile::tempdir().unwrap();
    let device = LoopDevice::new(&dir.path().join("device"), 1 << 40).unwrap();
    let cluster = start_on(device.path(), Some(8), "--shards 8");
    qemu_io(&serve(&cluster, "db"), &["write 0 1M"]);
    let mib_max = if std::thread::available_parallelism().unwrap().get() > 16 { 512 } else { 256 };
    assert!(anonymous_mib(&cluster) <= mib_max, "{} MiB", anonymous_mib(&cluster));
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

#[test]
fn a_slow_replica_exhausts_neither_its_own_node_nor_that_of_the_engines() {
    let dir = tempfile::tempdir().unwrap();
    let slow = LoopDevice::with(&dir.path().join("device"), 64 << 30, &["--direct-io=on"]).unwrap();
    let groups = [(); 3].map(|()| Cgroup::new().unwrap());
    groups.iter().for_each(|group| group.limit_memory(512 << 20).unwrap());
    let cluster = Cluster::temporary(Setup::with_defaults());
    cluster.exchange_disk(2, slow.path().to_owned());
    cluster.bootstrap(|index| cluster.start_as(index, |node| groups[index].confine(node))).unwrap();
    let uris: Vec<_> = (0..8).map(|it| serve(&cluster, &format!("v{it}"))).collect();
    groups[2].limit_io(slow.path(), [None, Some(5_000_000), None, None]).unwrap();
    fio("--rw=write --bs=1M --iodepth=2 --size=32M --io_size=120M", &uris);
    groups[2].limit_io(slow.path(), [None; 4]).unwrap();
    assert!((0..3).all(|node| !cluster.has_ended(node).unwrap()));
}

#[test]
fn a_small_node_survives_protected_writes_while_the_target_is_away() {
    let cluster = Cluster::formed(Setup { nodes: 1, ..Setup::on(Machine::Small) });
    let root = cluster.root();
    fs::create_dir(root.join("store")).unwrap();
    fs::write(root.join("key"), wrapping_key()).unwrap();
    let add =
        format!("backup target add vault file://{0}/store --key-file {0}/key", root.display());
    cluster.run_at(0, &add);
    let uris = ["db", "wal"].map(|name| {
        let uri = serve(&cluster, name);
        cluster.run_at(0, &format!("volume protect {name} --keep 1d"));
        uri
    });
    fs::rename(root.join("store"), root.join("away")).unwrap();
    fio("--rw=write --bs=1M --size=32M --io_size=300M", &uris);
    assert!(!cluster.has_ended(0).unwrap());
}

#[test]
fn clones_of_a_large_volume_share_the_memory_of_their_maps() {
    let cluster = Cluster::formed(Setup { nodes: 1, ..Setup::with_defaults() });
    cluster.run_at(0, "volume create gold --size 1TiB");
    cluster.run_at(0, "volume attach gold");
    // One block in every 512 MiB gives the map all of its interior pages, which take 12 MB.
    fio(
        "--rw=write:524284k --bs=4k --iodepth=32 --size=1T --io_size=8M",
        &[cluster.unix(0, "gold")],
    );
    cluster.run_at(0, "snapshot create gold base");
    let clone = |nth: u32| drop(cluster.run_at(0, &format!("volume clone gold@base copy{nth}")));
    clone(0);
    let mib_max = anonymous_mib(&cluster) + 100;
    (1..=20).for_each(clone);
    assert!(anonymous_mib(&cluster) < mib_max, "{} MiB", anonymous_mib(&cluster));
    cluster.stop(0).unwrap();
    cluster.start(0).unwrap();
    cluster.wait_formed().unwrap();
    assert!(anonymous_mib(&cluster) < mib_max, "{} MiB after a restart", anonymous_mib(&cluster));
}
