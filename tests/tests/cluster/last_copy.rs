//! A superseded replica turns out to be the last one. It is kept, and the volume is recovered from it.

use crate::on_cluster;
use crate::recover::{read, wait_healthy, write};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use serde_json::Value;
use std::path::Path;

const SHOW: [&str; 3] = ["volume", "show", VOLUME];
const RECOVER: [&str; 3] = ["volume", "recover", VOLUME];

/// Leaves the volume with one replica on the first node. The last node is stopped with a superseded
/// replica, which has blocks 0 to 7 filled with 11 to 18.
fn supersede(cluster: &Cluster, stop: impl Fn(usize)) {
    (0..8).for_each(|block| write(cluster, 0, block..block + 1, 11 + block as u8));
    cluster.wait_healthy(0).unwrap();
    stop(2);
    cluster.cli(0, &["volume", "replicas", VOLUME, "1"]).unwrap();
    wait_healthy(cluster, 0, 1);
    write(cluster, 0, 0..8, 2);
}

/// Loses the first two nodes for good, and recovers the cluster on the last one from a fresh export.
fn recover_cluster(cluster: &Cluster, dir: &Path) {
    let file = dir.join("export.json");
    cluster.cli(0, &["cluster", "export", file.to_str().unwrap()]).unwrap();
    (0..2).for_each(|node| cluster.kill(node).unwrap());
    let args = ["cluster", "recover", "--majority-is-lost", "--from", file.to_str().unwrap()];
    let said = cluster.offline(2, &args.map(Into::into)).unwrap();
    assert_eq!(said.code, 0, "{said:?}");
    cluster.start(2).unwrap();
}

/// Recovers the volume from the replica on the last node, and returns its first blocks.
fn recover_volume(cluster: &Cluster) -> Vec<u8> {
    let offered = |left: &Value| {
        let best = |it: &&Value| it["id"] == left["best"];
        let best = left["replicas"].as_array().unwrap().iter().find(best);
        left["needed"] == true && best.is_some_and(|it| it["unlisted"] == true)
    };
    cluster.wait(2, &RECOVER, COME_UP_MAX, "an unlisted replica", offered).unwrap();
    cluster.cli(2, &[&RECOVER[..], &["--accept-data-loss", "--from", "node3"]].concat()).unwrap();
    cluster.attach(2).unwrap();
    read(cluster, 2, 0..8)
}

fn wait_kept(cluster: &Cluster) {
    let kept = |_: &Value| cluster.log(2).contains("superseded replica kept");
    cluster.wait(2, &SHOW, COME_UP_MAX, "a decision to keep the replica", kept).unwrap();
}

fn setup() -> Setup {
    Setup::three().with(["--shrink-after-ms", "1000"])
}

#[test]
fn a_replica_that_the_export_lists_as_replaced_is_kept_and_recovered() {
    on_cluster(setup(), |cluster, dir| {
        supersede(cluster, |node| cluster.stop(node).unwrap());
        recover_cluster(cluster, dir);
        wait_kept(cluster);
        assert_eq!(recover_volume(cluster), [11, 12, 13, 14, 15, 16, 17, 18]);
    });
}

/// The catalogue has forgotten the replica, and its log is damaged. After the cluster's recovery the only
/// member confirms the replica set, and is lost before that replica's node returns.
#[test]
fn a_forgotten_replica_with_a_damaged_log_is_kept_after_a_cluster_recovery() {
    on_cluster(setup(), |cluster, dir| {
        let (disk, saved) = (cluster.dir(2).join("disk"), dir.join("saved"));
        supersede(cluster, |node| cluster.kill(node).unwrap());
        crate::returned_replica::copy(&disk, &saved);
        cluster.start(2).unwrap();
        let deleted = |_: &Value| cluster.log(2).contains("replica deleted");
        cluster.wait(2, &SHOW, COME_UP_MAX, "a deleted replica", deleted).unwrap();

        (0..3).for_each(|node| cluster.stop(node).unwrap());
        let said =
            cluster.offline(1, &["cluster", "recover", "--majority-is-lost"].map(Into::into));
        assert_eq!(said.unwrap().code, 0);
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
        wait_kept(cluster);
        let found = recover_volume(cluster);
        let kept = found.iter().take_while(|fill| **fill != 0).count();
        assert!(kept >= 1 && found[..kept] == [11, 12, 13, 14, 15, 16, 17][..kept], "{found:?}");
    });
}
