//! Disks and nodes that are drained or cordoned, in clusters without a spare node.

use crate::support::{block_on, demo_cluster, items};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup};
use holdfast_tests::verify::{Client, Load};
use serde_json::Value;
use std::sync::Arc;

fn first_disk(cluster: &Cluster, node: usize) -> String {
    let disks = cluster.show_at(0, "disk list");
    let disk = disks.as_array().unwrap().iter().find(|disk| disk["node"] == cluster.name(node));
    disk.unwrap()["id"].as_str().unwrap().to_owned()
}

/// Gives a node a second disk, then drains and removes the first through the first node.
fn replace_disk(cluster: &Cluster, node: usize) {
    let old = first_disk(cluster, node);
    let new = cluster.root().join(format!("after-{old}"));
    cluster.cli(node, &["disk", "add", new.to_str().unwrap()]).unwrap();
    cluster.ask(0, &format!("disk drain {old}")).exits(0, "it can be removed");
    cluster.run_at(0, &format!("disk remove {old}"));
    assert_ne!(first_disk(cluster, node), old);
}

fn replace_disks_under_load(cluster: &Arc<Cluster>, nodes: &'static [usize]) {
    block_on(async {
        let load = Load { seed: 21, connections: 1, depth: 2, area: 4 << 20, ..Load::default() };
        let client = Client::new(load);
        client.serve(cluster.target(0));
        assert!(client.answers(200, COME_UP_MAX).await);
        let operator = cluster.clone();
        let replace = move || nodes.iter().for_each(|node| replace_disk(&operator, *node));
        tokio::task::spawn_blocking(replace).await.unwrap();
        assert!(client.answers(200, COME_UP_MAX).await);
        client.pause().await;
        assert!(client.sweep(&cluster.target(0)).await);
        let report = client.report();
        assert_eq!((report.errors, report.violations, report.unanswered), (0, 0, 0), "{report}");
    });
    cluster.identical(0).unwrap();
    cluster.until_status_is_healthy(0);
}

#[test]
fn disks_are_replaced_under_load_beside_the_engine_and_elsewhere() {
    let cluster = &demo_cluster(Setup::three().sharded());
    replace_disks_under_load(cluster, &[0, 2]);
    let events = cluster.run_at(0, "events");
    let mut sets = events.lines().filter(|line| line.contains("voting replicas are now on"));
    let is_full = |set: &str| (0..3).all(|node| set.contains(cluster.name(node)));
    assert!(sets.clone().count() >= 2 && sets.all(is_full), "{events}");
}

#[test]
fn a_single_node_replaces_its_disk_and_defaults_to_one_replica() {
    let cluster = &demo_cluster(Setup { nodes: 1, ..Setup::three().sharded() });
    let output = cluster.ask(0, "volume create idle --size 8MiB");
    assert!(output.code == 0 && !output.err.contains("degraded"), "{}", output.err);
    // The replica moves away from its engine's shard, and then back.
    replace_disks_under_load(cluster, &[0, 0]);
    let idle = cluster.show_at(0, "volume show idle");
    assert!(idle["replicas_wanted"] == 1 && idle["health"]["state"] == "healthy", "{idle}");
}

#[test]
fn a_drain_that_cannot_finish_fails_and_can_be_cancelled() {
    let cluster = &demo_cluster(Setup::three());
    let disk = first_disk(cluster, 1);
    std::thread::scope(|threads| {
        for drain in [["node", "drain", "node3"], ["disk", "drain", &disk]] {
            threads.spawn(move || {
                cluster.try_cli(0, &drain).unwrap().exits(1, "cannot finish");
            });
        }
    });
    assert!(cluster.run_at(0, "disk list").contains("draining"));
    cluster.run_at(0, &format!("disk drain {disk} --cancel"));
    assert!(!cluster.run_at(0, "disk list").contains("draining"));
    assert_eq!(cluster.show_at(0, "volume show demo")["health"]["state"], "healthy");
    cluster.run_at(0, "node uncordon node3");
    cluster.until_status_is_healthy(0);
}

#[test]
fn the_default_is_three_replicas_while_nodes_are_cordoned_or_have_not_started() {
    let cluster = Cluster::temporary(Setup::three());
    (0..2).for_each(|node| cluster.start(node).unwrap());
    let two = |disks: &Value| disks.as_array().is_some_and(|disks| disks.len() == 2);
    for node in 0..2 {
        cluster.until_at(node, "disk list", two);
    }
    let create = |name: &str| {
        cluster.ask(0, &format!("volume create {name} --size 8MiB")).exits(0, "starts degraded");
        let volume = cluster.show_at(0, &format!("volume show {name}"));
        assert!(volume["replicas_wanted"] == 3 && volume["health"]["state"] != "healthy");
    };
    create("early");
    cluster.run_at(0, "node cordon node2");
    create("cordoned");
    cluster.run_at(0, "node uncordon node2");
    cluster.start(2).unwrap();
    cluster.until_at(0, "volume list", |volumes| {
        volumes.as_array().unwrap().iter().all(|volume| volume["health"]["state"] == "healthy")
    });
    // A disk drain is accepted while a node is down, because the feature level guarantees that the
    // node can decode the command when it returns.
    let disk = first_disk(&cluster, 0);
    cluster.stop(2).unwrap();
    cluster.run_at(0, &format!("disk drain {disk} --no-wait"));
}

#[test]
fn a_drained_disk_is_removed_while_its_node_is_down() {
    let cluster = Cluster::formed(Setup::three());
    let disk = first_disk(&cluster, 2);
    cluster.run_at(0, &format!("disk drain {disk}"));
    cluster.stop(2).unwrap();
    cluster.run_at(0, &format!("disk remove {disk}"));
    assert_eq!(items(&cluster.show_at(0, "disk list")).count(), 2);
}
