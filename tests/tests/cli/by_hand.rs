//! Clusters of three nodes that are started separately with `holdfast node`.

use crate::support::{demo_cluster, soon};
use holdfast_tests::cluster::{Cluster, Setup};
use serde_json::Value;
use std::fs;

fn nodes(status: &Value) -> &Vec<Value> {
    status["nodes"].as_array().unwrap()
}

fn online(status: &Value) -> usize {
    nodes(status).iter().filter(|node| node["online"] == true).count()
}

/// Two of three seeds are a majority: they form the cluster, and the third finds it.
#[test]
fn two_seeds_form_a_cluster_in_any_order_and_the_third_joins_late() {
    for order in [[2, 0, 1], [1, 2, 0]] {
        let cluster = Cluster::temporary(Setup::three());
        cluster.start(order[0]).unwrap();
        std::thread::sleep(std::time::Duration::from_secs(1));
        let alone = cluster.show_at(order[0], "status");
        assert!(alone["cluster"]["id"].is_null(), "one of three seeds formed a cluster: {alone:#}");
        cluster.ask(order[0], "volume create x --size 1GiB").exits(1, "");
        cluster.start(order[1]).unwrap();
        let two = |status: &Value| status["cluster"]["id"].is_string() && online(status) == 2;
        let formed = cluster.until_at(order[0], "status", two);
        cluster.start(order[2]).unwrap();
        cluster.wait_formed().unwrap();
        for index in 0..3 {
            let status = cluster.show_at(index, "status");
            assert_eq!(
                status["cluster"]["id"], formed["cluster"]["id"],
                "the nodes formed different clusters"
            );
        }
        // All nodes restart at once, in any order.
        for index in 0..3 {
            cluster.kill(index).unwrap();
        }
        for index in order {
            cluster.start(index).unwrap();
        }
        cluster.wait_formed().unwrap();
        let status = cluster.show_at(0, "status");
        assert_eq!(status["cluster"]["id"], formed["cluster"]["id"], "still");
    }
}

/// A node's id is stored in its data directory.
#[test]
fn a_wiped_node_rejoins_with_a_new_id() {
    let cluster = demo_cluster(Setup::three());
    let id = |status: &Value, name: &str| {
        let node =
            nodes(status).iter().rfind(|node| node["name"] == name && node["online"] == true);
        node.map(|node| node["id"].as_str().unwrap().to_owned())
    };
    let before = id(&cluster.show_at(0, "status"), "node3").unwrap();
    cluster.kill(2).unwrap();
    cluster.start(2).unwrap();
    cluster.wait_formed().unwrap();
    assert_eq!(id(&cluster.show_at(0, "status"), "node3").unwrap(), before);
    cluster.kill(2).unwrap();
    fs::remove_dir_all(cluster.dir(2)).unwrap();
    cluster.start(2).unwrap();
    // The new node joins as a learner, and soon replaces the old one as a voter.
    let votes = |status: &Value| {
        let new = id(status, "node3").filter(|now| *now != before);
        let role = |id: &str| nodes(status).iter().find(|n| n["id"] == id).map(|n| &n["role"]);
        new.is_some_and(|new| role(&new).is_some_and(|role| *role == "voter" || *role == "leader"))
            && role(&before).is_none_or(|role| *role == "none")
    };
    let status = cluster.until_at(0, "status", votes);
    println!("{status:#}");
    cluster.wait_served(0).unwrap();
}

#[test]
fn the_advice_for_a_snapshot_on_a_lost_node_can_be_followed() {
    let cluster = Cluster::formed(Setup::three());
    cluster.run_at(0, "volume create db --size 16MiB");
    cluster.run_at(0, "volume attach db");
    cluster.run_at(0, "snapshot create db s");
    cluster.run_at(0, "snapshot attach db@s --node node3");
    cluster.ask(0, "node remove node3").exits(1, "`holdfast volume detach db@s --if-id ");
    cluster.run_at(0, "volume attach db@s --node node1");
    cluster.kill(2).unwrap();
    soon("the removal", || {
        cluster.ask(0, "volume attach db@s --node node1").code == 0
            && cluster.ask(0, "node remove node3 --force").code == 0
    });
    cluster
        .ask(0, "volume detach db@s --node node1")
        .exits(1, "`holdfast volume detach db@s --if-id ");
    cluster.run_at(0, "volume detach db@s");
}

#[test]
fn a_node_is_removed_only_once_it_holds_no_replica() {
    let cluster = demo_cluster(Setup::three());
    cluster.wait_healthy(0).unwrap();
    cluster.ask(0, "node remove node3").exits(1, "holdfast node drain");
    cluster.ask(0, "node remove nobody").exits(0, "no node nobody");
    cluster.ask(0, "volume delete demo").exits(1, "attached");
    cluster.run_at(1, "volume detach demo");
    cluster.run_at(2, "volume delete demo");
    cluster.until_at(0, "volume list", |volumes| volumes.as_array().is_some_and(Vec::is_empty));
    cluster.stop(2).unwrap();
    cluster.run_at(0, "node remove node3");
    let two = |nodes: &Value| nodes.as_array().is_some_and(|nodes| nodes.len() == 2);
    cluster.until_at(0, "node list", two);
    cluster.until_status_is_healthy(0);
}
