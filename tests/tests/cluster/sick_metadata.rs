//! A node starts with a damaged metadata store (ADR 0108).

use super::volume::{read, replica_ids, wait_healthy, write};
use crate::support::{demo_cluster, soon};
use holdfast_tests::cluster::{Cluster, Setup};
use std::fs;

/// Changes the store of a stopped node.
fn damage(cluster: &Cluster, node: usize, change: fn(&mut Vec<u8>)) {
    let path = cluster.dir(node).join("meta/meta.redb");
    let mut bytes = fs::read(&path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn kept_files(cluster: &Cluster, node: usize) -> usize {
    let files = fs::read_dir(cluster.dir(node).join("meta")).unwrap().flatten();
    files.filter(|it| it.file_name().to_string_lossy().contains(".damaged-")).count()
}

#[test]
fn a_damaged_store_is_kept_aside_and_fetched_again() {
    let cluster = &demo_cluster(Setup::three());
    write(cluster, 0, 0..8, 1);
    let replicas = replica_ids(&wait_healthy(cluster, 0, 3));
    let changes: [fn(&mut Vec<u8>); 3] =
        [|it| it.truncate(20_000), Vec::clear, |it| it[..4096].fill(0)];
    for (node, change) in changes.into_iter().enumerate() {
        cluster.kill(node).unwrap();
        damage(cluster, node, change);
        cluster.start(node).unwrap();
        cluster.until_status_is_healthy(node);
        assert_eq!(kept_files(cluster, node), 1);
    }
    assert_eq!(replica_ids(&wait_healthy(cluster, 0, 3)), replicas);
    assert_eq!(read(cluster, 0, 0..8), [1; 8]);
}

#[test]
fn a_voter_with_a_damaged_store_elects_no_stale_leader() {
    let cluster = &Cluster::formed(Setup::three());
    cluster.stop(1).unwrap();
    cluster.run_at(0, "node tag node1 acknowledged");
    cluster.kill(0).unwrap();
    cluster.kill(2).unwrap();
    damage(cluster, 2, Vec::clear);
    cluster.start(1).unwrap();
    cluster.until_at(1, "status", |_| true);
    cluster.start(2).unwrap();
    soon("the remedy", || cluster.log(2).contains("start the other voters"));
    assert_ne!(cluster.ask(1, "node tag node2 forked").code, 0);
    assert_eq!(kept_files(cluster, 2), 0);
    cluster.start(0).unwrap();
    cluster.until_status_is_healthy(2);
    assert!(cluster.show_at(2, "status")["nodes"].to_string().contains("acknowledged"));
}

#[test]
fn a_lone_node_with_a_damaged_store_names_a_remedy_that_works() {
    let cluster = &demo_cluster(Setup { nodes: 1, ..Setup::three() });
    write(cluster, 0, 0..8, 1);
    let copy = cluster.dir(0).join("catalogue/latest.json");
    soon("a copy", || fs::read_to_string(&copy).is_ok_and(|it| it.contains("demo")));
    cluster.stop(0).unwrap();
    damage(cluster, 0, |it| it.truncate(20_000));
    cluster.start(0).unwrap();
    soon("the remedy", || {
        cluster.has_ended(0).unwrap() && cluster.log(0).contains("holdfast cluster recover")
    });
    let recover = ["cluster", "recover", "--majority-is-lost"].map(std::ffi::OsString::from);
    cluster.offline(0, &recover).unwrap().exits(0, "");
    cluster.start(0).unwrap();
    soon("the attachment", || cluster.attach(0).is_ok());
    assert_eq!(read(cluster, 0, 0..8), [1; 8]);
    cluster.until_status_is_healthy(0);
}
