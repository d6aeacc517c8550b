//! The memory of a node whose peer is behind a slow link (ADR 0138).

use super::divided::fio;
use crate::support::qemu_io;
use holdfast_tests::{
    cgroup::Cgroup,
    cluster::{Cluster, Setup},
    loop_device::LoopDevice,
};
use std::{fs, path::Path, thread, time::Duration};

const LIMIT_MIB: u64 = 512;
const VOLUMES: usize = 12;

/// Starts three nodes, of which only the first has a memory limit.
fn start(setup: Setup, group: &Cgroup, last_disk: Option<&Path>) -> Cluster {
    group.limit_memory(LIMIT_MIB << 20).unwrap();
    let cluster = Cluster::temporary(setup.in_namespaces());
    last_disk.into_iter().for_each(|disk| cluster.exchange_disk(2, disk.to_owned()));
    let start = |index| match index {
        0 => cluster.start_as(0, |node| group.confine(node)),
        _ => cluster.start(index),
    };
    cluster.bootstrap(start).unwrap();
    cluster
}

fn serve(cluster: &Cluster, node: usize, flags: &str) -> Vec<String> {
    let serve = |nth| {
        cluster.run_at(0, &format!("volume create v{nth} {flags}"));
        cluster.run_at(node, &format!("volume attach v{nth} --node {}", cluster.name(node)));
        cluster.unix(node, &format!("v{nth}"))
    };
    (0..VOLUMES).map(serve).collect()
}

/// The rest of the limit is for the kernel, whose socket buffers count too.
#[track_caller]
fn assert_small_peak(cluster: &Cluster) {
    assert!(!cluster.has_ended(0).unwrap(), "the node was killed");
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.pids().unwrap()[0]));
    let status = status.unwrap();
    let kib = status.split_whitespace().skip_while(|it| *it != "VmHWM:").nth(1).unwrap();
    let mib = kib.parse::<u64>().unwrap() / 1024;
    println!("the peak was {mib} MiB");
    assert!(mib < LIMIT_MIB * 3 / 4, "{mib} MiB");
}

fn writes_leave_a_slow_replica_behind(setup: Setup) {
    let (dir, group) = (tempfile::tempdir().unwrap(), Cgroup::new().unwrap());
    // A device has a large log from the start, so its credits do not limit what is queued for it.
    let device = LoopDevice::new(&dir.path().join("device"), 64 << 30).unwrap();
    let cluster = start(setup, &group, Some(device.path()));
    let uris = serve(&cluster, 0, "--size 8MiB");
    cluster.until_status_is_healthy(0);
    cluster.network().limit_towards(2, "10mbit").unwrap();
    for uri in &uris {
        qemu_io(uri, &["write -P 7 0 8M"; 6]);
    }
    assert_small_peak(&cluster);
    cluster.network().limit_towards(2, "10gbit").unwrap();
    cluster.until_status_is_healthy(0);
}

#[test]
fn writes_do_not_pile_up_for_a_slow_link() {
    writes_leave_a_slow_replica_behind(Setup::with_defaults());
}

#[test]
fn writes_do_not_pile_up_for_a_slow_link_with_tls() {
    writes_leave_a_slow_replica_behind(Setup { secure: true, ..Setup::with_defaults() });
}

#[test]
fn read_replies_do_not_pile_up_for_a_slow_link() {
    let group = Cgroup::new().unwrap();
    let cluster = start(Setup::three(), &group, None);
    cluster.run_at(0, &format!("node tag {} small", cluster.name(0)));
    let uris = serve(&cluster, 2, "--size 32MiB --replicas 1 --tags small");
    uris.iter().for_each(|uri| qemu_io(uri, &["write -P 7 0 32M"]));
    cluster.network().limit_towards(2, "50mbit").unwrap();
    thread::scope(|threads| {
        let verify = "--rw=read --bs=32M --size=32M --verify=pattern --verify_pattern=0x07";
        threads.spawn(|| fio(verify, &uris));
        // The link passes about one reply in this time.
        thread::sleep(Duration::from_secs(5));
        cluster.network().limit_towards(2, "10gbit").unwrap();
    });
    assert_small_peak(&cluster);
}
