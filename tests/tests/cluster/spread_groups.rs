//! The members of a spread group, and the conditions of a group or a locality that cannot be met.

use crate::support::items;
use holdfast_tests::cluster::{Cluster, Setup};
use serde_json::Value;
use std::collections::BTreeSet;

fn holders(volumes: &Value) -> BTreeSet<&str> {
    let members = items(volumes).filter(|it| it["placement"]["spread_group"] == "pg");
    members.flat_map(|it| items(&it["replicas"])).filter_map(|it| it["node"].as_str()).collect()
}

fn has(status: &Value, cause: &str, severity: &str) -> bool {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    conditions.any(|it| it["cause"] == cause && it["severity"] == severity)
}

#[test]
fn members_stay_apart_and_an_unmet_group_blocks_no_drain() {
    let cluster = &Cluster::formed(Setup::three().with(["--rebalance", "manual"]));
    // This leaves one disk as the best place for every further volume.
    cluster.run_at(0, "volume create thin --size 8TiB --replicas 2");
    for name in ["a", "b"] {
        cluster
            .run_at(0, &format!("volume create {name} --size 8MiB --replicas 1 --spread-group pg"));
    }
    assert_eq!(holders(&cluster.show_at(0, "volume list")).len(), 2);
    cluster.run_at(0, "volume create c --size 8MiB --replicas 1");
    cluster.run_at(0, "volume place c --spread-group pg");
    cluster.until_at(0, "volume list", |it| holders(it).len() == 3);

    cluster.run_at(0, "node drain node3");
    cluster.until_at(0, "volume list", |it| !holders(it).contains("node3"));
    cluster.until_at(0, "status", |it| has(it, "spread-group", "warning"));
    cluster.run_at(0, "node uncordon node3");
    cluster.until_at(0, "volume list", |it| holders(it).len() == 3);
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_missing_local_replica_is_a_note_until_it_exists() {
    let cluster = &Cluster::formed(Setup::three());
    cluster.run_at(0, "node cordon node1");
    cluster.run_at(0, "volume create demo --size 8MiB --replicas 1");
    cluster.run_at(0, "volume place demo --local true");
    cluster.attach(0).unwrap();
    cluster.until_volume(0, |it| has(it, "locality", "info"));
    cluster.run_at(0, "node uncordon node1");
    cluster.until_volume(0, |it| !has(it, "locality", "info"));
}

#[test]
fn concurrent_creations_find_the_disks_that_the_limit_leaves() {
    let cluster = &Cluster::formed(Setup::three().with(["--capacity", "256MiB"]));
    cluster.run_at(0, "cluster defaults --overcommit 100");
    std::thread::scope(|threads| {
        for node in 0..3 {
            let line =
                format!("volume create v{node} --size 150MiB --replicas 1 --spread-group pg");
            threads.spawn(move || cluster.run_at(node, &line));
        }
    });
    cluster.until_at(0, "volume list", |it| holders(it).len() == 3);
}

#[test]
fn a_group_with_more_members_than_nodes_is_only_a_note() {
    let cluster = &Cluster::formed(Setup::three());
    for name in ["a", "b", "c", "d"] {
        cluster
            .run_at(0, &format!("volume create {name} --size 8MiB --replicas 1 --spread-group pg"));
    }
    let status = cluster.until_at(0, "status", |it| has(it, "spread-group", "info"));
    assert!(!has(&status, "spread-group", "warning"), "{status}");
}
