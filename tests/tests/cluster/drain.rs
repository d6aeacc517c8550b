//! Disks and nodes that are drained or cordoned, in clusters without a spare node.

use crate::on_cluster;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::verify::{Client, Load};
use serde_json::Value;
use std::{sync::Arc, time::Duration};

const LOAD: Load = Load {
    seed: 21,
    connections: 1,
    depth: 2,
    discard: true,
    hang: Duration::from_secs(30),
    moves: false,
    identifies: false,
    area: 4 << 20,
    single_blocks: false,
    rest: Duration::ZERO,
};

fn first_disk(cluster: &Cluster, node: usize) -> String {
    let disks = cluster.json(0, &["disk", "list"]).unwrap();
    let disk = disks.as_array().unwrap().iter().find(|disk| disk["node"] == cluster.name(node));
    disk.unwrap()["id"].as_str().unwrap().to_owned()
}

/// Gives a node a second disk, then drains and removes the first through the first node.
fn replace_disk(cluster: &Cluster, node: usize) {
    let old = first_disk(cluster, node);
    let new = cluster.root().join(format!("after-{old}"));
    cluster.cli(node, &["disk", "add", new.to_str().unwrap()]).unwrap();
    let said = cluster.try_cli(0, &["disk", "drain", &old]).unwrap();
    assert!(
        said.code == 0 && said.err.contains("it can be removed"),
        "{}\n{}",
        said.err,
        cluster.logs()
    );
    cluster.cli(0, &["disk", "remove", &old]).unwrap();
    assert_ne!(first_disk(cluster, node), old);
}

fn replace_disks_under_load(cluster: &Arc<Cluster>, nodes: &'static [usize]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let client = Client::new(LOAD);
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
}

#[test]
fn disks_are_replaced_under_load_beside_the_engine_and_elsewhere() {
    on_cluster(Setup::three().sharded(), |cluster, _| {
        replace_disks_under_load(cluster, &[0, 2]);
        let events = cluster.cli(0, &["events"]).unwrap();
        let mut sets = events.lines().filter(|line| line.contains("voting replicas are now on"));
        let is_full = |set: &str| (0..3).all(|node| set.contains(cluster.name(node)));
        assert!(sets.clone().count() >= 2 && sets.all(is_full), "{events}");
    });
}

#[test]
fn a_single_node_replaces_its_disk_and_defaults_to_one_replica() {
    on_cluster(Setup { nodes: 1, ..Setup::three().sharded() }, |cluster, _| {
        let said = cluster.try_cli(0, &["volume", "create", "idle", "--size", "8MiB"]).unwrap();
        assert!(said.code == 0 && !said.err.contains("degraded"), "{}", said.err);
        // The replica moves away from its engine's shard, and then back.
        replace_disks_under_load(cluster, &[0, 0]);
        let idle = cluster.json(0, &["volume", "show", "idle"]).unwrap();
        assert!(idle["replicas_wanted"] == 1 && idle["health"]["state"] == "healthy", "{idle}");
    });
}

#[test]
fn a_drain_that_cannot_finish_fails_and_can_be_cancelled() {
    on_cluster(Setup::three(), |cluster, _| {
        let disk = first_disk(cluster, 1);
        std::thread::scope(|threads| {
            for drain in [["node", "drain", "node3"], ["disk", "drain", &disk]] {
                threads.spawn(move || {
                    let said = cluster.try_cli(0, &drain).unwrap();
                    assert!(said.code == 1 && said.err.contains("cannot finish"), "{}", said.err);
                });
            }
        });
        assert!(cluster.cli(0, &["disk", "list"]).unwrap().contains("draining"));
        cluster.cli(0, &["disk", "drain", &disk, "--cancel"]).unwrap();
        assert!(!cluster.cli(0, &["disk", "list"]).unwrap().contains("draining"));
        assert_eq!(
            cluster.json(0, &["volume", "show", VOLUME]).unwrap()["health"]["state"],
            "healthy"
        );
    });
}

#[test]
fn the_default_is_three_replicas_while_nodes_are_cordoned_or_have_not_started() {
    let dir = tempfile::Builder::new().prefix("holdfast-cluster-").tempdir().unwrap();
    let cluster = Cluster::prepare(dir.path(), Setup::three()).unwrap();
    (0..2).for_each(|node| cluster.start(node).unwrap());
    let two = |disks: &Value| disks.as_array().is_some_and(|disks| disks.len() == 2);
    for node in 0..2 {
        cluster.wait(node, &["disk", "list"], COME_UP_MAX, "two disks", two).unwrap();
    }
    let create = |name: &str| {
        let said = cluster.try_cli(0, &["volume", "create", name, "--size", "8MiB"]).unwrap();
        assert!(said.code == 0 && said.err.contains("starts degraded"), "{}", said.err);
        let volume = cluster.json(0, &["volume", "show", name]).unwrap();
        assert!(volume["replicas_wanted"] == 3 && volume["health"]["state"] != "healthy");
    };
    create("early");
    cluster.cli(0, &["node", "cordon", "node2"]).unwrap();
    create("cordoned");
    cluster.cli(0, &["node", "uncordon", "node2"]).unwrap();
    cluster.start(2).unwrap();
    let healed = |volumes: &Value| {
        volumes.as_array().unwrap().iter().all(|volume| volume["health"]["state"] == "healthy")
    };
    cluster.wait(0, &["volume", "list"], COME_UP_MAX, "three replicas each", healed).unwrap();
    // The feature level guarantees that a node that is down can read a disk drain.
    let disk = first_disk(&cluster, 0);
    cluster.stop(2).unwrap();
    let said = cluster.try_cli(0, &["disk", "drain", &disk, "--no-wait"]).unwrap();
    assert_eq!(said.code, 0, "{}", said.err);
}
