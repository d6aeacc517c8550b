//! The layouts of striped volumes after a creation, a drain and a rebalance.

use crate::support::{items, qemu_io};
use holdfast_tests::cluster::{Cluster, Setup, VOLUME};
use serde_json::Value;
use std::{collections::BTreeSet, ffi::OsString};

/// The distinct nodes or disks of a volume's replicas.
fn distinct(volume: &Value, field: &str) -> BTreeSet<String> {
    items(&volume["replicas"]).map(|it| it[field].as_str().unwrap().to_owned()).collect()
}

fn used(cluster: &Cluster, field: &str) -> BTreeSet<String> {
    distinct(&cluster.show_at(0, "volume show demo"), field)
}

/// Without automatic rebalancing, no later move hides a bad choice.
fn setup(nodes: usize) -> Setup {
    Setup { nodes, ..Setup::three().with(["--capacity", "128MiB", "--rebalance", "manual"]) }
}

fn create(cluster: &Cluster, mib: u64, stripes: u8) {
    cluster
        .run_at(0, &format!("volume create demo --size {mib}MiB --stripes {stripes} --replicas 1"));
    cluster.attach(0).unwrap();
}

fn io(cluster: &Cluster, verb: &str, mib: u64) {
    for at in (0..mib).step_by(23) {
        qemu_io(&cluster.unix(0, VOLUME), &[&format!("{verb} -P 7 {at}M 23M")]);
    }
}

#[test]
fn a_drain_keeps_stripes_on_one_node() {
    let cluster = &Cluster::formed(setup(4));
    create(cluster, 46, 8);
    io(cluster, "write", 46);
    let old = used(cluster, "node").pop_first().unwrap();
    let preview = cluster.show_at(0, &format!("node drain {old} --dry-run"));
    let targets: BTreeSet<_> = items(&preview["moves"]).map(|it| it["to"].as_str()).collect();
    assert_eq!(targets.len(), 1, "{preview}");
    cluster.run_at(0, &format!("node drain {old}"));
    let volume = cluster.until_volume(0, |it| !distinct(it, "node").contains(&old));
    assert_eq!(distinct(&volume, "node").len(), 1, "{volume}");
    io(cluster, "read", 46);
    cluster.run_at(0, &format!("node uncordon {old}"));
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_drain_gives_each_stripe_a_disk() {
    let cluster = &Cluster::temporary(setup(2));
    for node in 0..2 {
        let path = |disk| cluster.root().join(format!("disk-{node}-{disk}")).into_os_string();
        let args: Vec<_> = (0..4).flat_map(|disk| [OsString::from("--disk"), path(disk)]).collect();
        cluster.start_with(node, &args).unwrap();
    }
    cluster.until_at(0, "disk list", |disks| disks.as_array().is_some_and(|it| it.len() == 8));
    create(cluster, 322, 4);
    io(cluster, "write", 23);
    let old = used(cluster, "node").pop_first().unwrap();
    cluster.run_at(0, &format!("node drain {old}"));
    let volume = cluster.until_volume(0, |it| !distinct(it, "node").contains(&old));
    assert_eq!(distinct(&volume, "disk").len(), 4, "{volume}");
    cluster.run_at(0, &format!("node uncordon {old}"));
    cluster.until_status_is_healthy(0);
    io(cluster, "write", 322);
}

#[test]
fn a_volume_that_exceeds_a_node_fits_into_an_overcommitted_cluster() {
    let cluster = &Cluster::formed(setup(3));
    cluster.run_at(0, "volume create thin --size 1GiB");
    create(cluster, 184, 8);
    assert!(used(cluster, "node").len() > 1);
    io(cluster, "write", 184);
}

#[test]
fn a_rebalance_gathers_scattered_stripes() {
    let cluster = &Cluster::formed(setup(3));
    // The thin volume leaves room for three stripes on each disk.
    let capacity = cluster.show_at(0, "disk list")[0]["capacity_bytes"].as_u64().unwrap();
    cluster.run_at(0, &format!("volume create thin --size {}MiB", (capacity >> 20) - 20));
    create(cluster, 46, 8);
    assert_eq!(used(cluster, "node").len(), 3);
    io(cluster, "write", 46);
    cluster.run_at(0, "volume delete thin");
    cluster.until_at(0, "disk list", |disks| {
        items(disks).filter_map(|it| it["replicas"].as_u64()).sum::<u64>() <= 8
    });
    let plan = cluster.run_at(0, "volume rebalance");
    assert!(plan.contains("fewer nodes"), "{plan}");
    cluster.until_volume(0, |it| distinct(it, "node").len() == 1);
    io(cluster, "read", 46);
    cluster.until_status_is_healthy(0);
}
