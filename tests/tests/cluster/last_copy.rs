//! A superseded replica turns out to be the last one. It is kept, and the volume is recovered from it.

use super::volume::{accept_loss, read, wait_healthy, write};
use crate::support::{demo_cluster, items, soon};
use holdfast_tests::cluster::{Cluster, Setup};
use serde_json::Value;
use std::path::Path;

/// Leaves the volume with one replica on the first node. The last node is stopped with a superseded
/// replica, which has blocks 0 to 7 filled with 11 to 18.
fn supersede(cluster: &Cluster, stop: impl Fn(usize)) {
    (0..8).for_each(|block| write(cluster, 0, block..block + 1, 11 + block as u8));
    cluster.wait_healthy(0).unwrap();
    stop(2);
    cluster.run_at(0, "volume replicas demo 1");
    wait_healthy(cluster, 0, 1);
    write(cluster, 0, 0..8, 2);
}

/// Removes the first two nodes permanently, and recovers the cluster on the last one from a fresh
/// export.
fn recover_cluster(cluster: &Cluster, dir: &Path) {
    let file = dir.join("export.json");
    cluster.cli(0, &["cluster", "export", file.to_str().unwrap()]).unwrap();
    (0..2).for_each(|node| cluster.kill(node).unwrap());
    cluster.run_at(2, &format!("cluster recover --majority-is-lost --from {}", file.display()));
    cluster.start(2).unwrap();
}

/// Recovers the volume from the replica on the last node, and returns its first blocks.
fn recover_volume(cluster: &Cluster) -> Vec<u8> {
    cluster.until_at(2, "volume recover demo", |recovery| {
        let best = |it: &&Value| it["id"] == recovery["best"];
        let best = items(&recovery["replicas"]).find(best);
        recovery["needed"] == true && best.is_some_and(|it| it["unlisted"] == true)
    });
    accept_loss(cluster, 2, "node3").exits(0, "");
    cluster.attach(2).unwrap();
    read(cluster, 2, 0..8)
}

fn setup() -> Setup {
    Setup::three().with(["--shrink-after-ms", "1000"])
}

#[test]
fn a_replica_that_the_export_lists_as_replaced_is_kept_and_recovered() {
    let cluster = &demo_cluster(setup());
    let dir = cluster.root();
    supersede(cluster, |node| cluster.stop(node).unwrap());
    recover_cluster(cluster, dir);
    soon("a kept replica", || cluster.log(2).contains("superseded replica kept"));
    assert_eq!(recover_volume(cluster), [11, 12, 13, 14, 15, 16, 17, 18]);
}

/// The catalogue has forgotten the replica, and its log is damaged. After the cluster's recovery the only
/// member confirms the replica set, and is lost before that replica's node returns.
#[test]
fn a_forgotten_replica_with_a_damaged_log_is_kept_after_a_cluster_recovery() {
    let cluster = &demo_cluster(setup());
    let dir = cluster.root();
    let (disk, saved) = (cluster.dir(2).join("disk"), dir.join("saved"));
    supersede(cluster, |node| cluster.kill(node).unwrap());
    super::returned_replica::copy(&disk, &saved);
    cluster.start(2).unwrap();
    soon("a deleted replica", || cluster.log(2).contains("replica deleted"));

    (0..3).for_each(|node| cluster.stop(node).unwrap());
    cluster.run_at(1, "cluster recover --majority-is-lost");
    (0..3).for_each(|node| cluster.start(node).unwrap());
    cluster.wait_formed().unwrap();
    cluster.wait_served(0).unwrap();
    cluster.stop(2).unwrap();
    cluster.kill(0).unwrap();

    let mut log = std::fs::read(saved.join("wal")).unwrap();
    let at = log.chunks_exact(4096).position(|block| block == [17; 4096]).unwrap();
    log[at * 4096] ^= 1;
    std::fs::write(saved.join("wal"), log).unwrap();
    std::fs::remove_dir_all(&disk).unwrap();
    std::fs::rename(&saved, &disk).unwrap();
    cluster.start(2).unwrap();
    soon("a kept replica", || cluster.log(2).contains("superseded replica kept"));
    let found = recover_volume(cluster);
    let kept = found.iter().take_while(|fill| **fill != 0).count();
    assert!(kept >= 1 && found[..kept] == [11, 12, 13, 14, 15, 16, 17][..kept], "{found:?}");
}
