//! Replica placement by tags, zones and disk usage.

use super::volume::write_mib;
use crate::support::demo_cluster;
use holdfast_tests::cluster::{Cluster, Setup, VOLUME};
use serde_json::Value;
use std::ffi::OsString;

/// The data in each volume. Three volumes fill about half of a 128 MiB disk.
const FILLED_MIB: u64 = 20;

fn replicas(volume: &Value) -> Vec<&str> {
    let all = volume["replicas"].as_array();
    let mut nodes: Vec<&str> =
        all.into_iter().flatten().filter_map(|replica| replica["node"].as_str()).collect();
    nodes.sort_unstable();
    nodes
}

#[test]
fn placement_follows_tags_and_zones() {
    let setup = Setup { nodes: 4, ..Setup::three() };
    let cluster = Cluster::temporary(setup);
    for (index, (zone, tag)) in
        [("a", "ssd"), ("a", "ssd"), ("b", "ssd"), ("c", "hdd")].into_iter().enumerate()
    {
        let args = ["--zone", zone, "--tag", tag].map(OsString::from);
        cluster.start_with(index, &args).unwrap();
    }
    cluster.wait_formed().unwrap();
    cluster.until_at(0, "node list", |disks| {
        let nodes = disks.as_array().into_iter().flatten();
        nodes.filter(|node| node["tags"].as_array().is_some_and(|tags| !tags.is_empty())).count()
            == 4
    });
    let create = ["volume", "create", VOLUME, "--size", "64MiB", "--tags", "ssd"];
    cluster.cli(0, &create).unwrap();
    assert_eq!(replicas(&cluster.show_at(0, "volume show demo")), ["node1", "node2", "node3"]);
    cluster.ask(0, "volume place demo --zones hard").exits(1, "the cluster has 2 (a, b)");
    cluster.attach(0).unwrap();
    cluster.run_at(0, "node tag node4 ssd");
    cluster.run_at(0, "volume place demo --zones hard");
    cluster.until_volume(0, |volume| {
        let nodes = replicas(volume);
        volume["health"]["state"] == "healthy"
            && nodes.len() == 3
            && nodes[1..] == ["node3", "node4"]
    });
    assert!(cluster.identical(0).is_ok());
    cluster.run_at(0, "node untag node4 ssd");
    cluster.until_volume(0, |volume| {
        let problem = volume["placement"]["problem"].as_str();
        problem.is_some_and(|problem| problem.contains("--zone"))
    });
}

#[test]
fn rebalancing_fills_a_new_node_and_relieves_a_full_disk() {
    let setup = Setup::three().with(["--capacity", "128MiB"]);
    let cluster = &demo_cluster(Setup { nodes: 4, ..setup });
    let holds = |volume: &Value| replicas(volume).contains(&"node4");
    let all = || cluster.show_at(0, "volume list");
    cluster.run_at(0, "volume detach demo");
    cluster.run_at(0, "volume delete demo");
    cluster.run_at(0, "node cordon node4");
    for name in [VOLUME, "second", "third"] {
        cluster.run_at(0, &format!("volume create {name} --size 32MiB"));
        cluster.run_at(0, &format!("volume attach {name}"));
        write_mib(cluster, name, FILLED_MIB);
    }
    assert!(!all().as_array().unwrap().iter().any(holds));
    // The uncordoned node acts as a new one, and rebalancing starts without a request.
    cluster.run_at(0, "node uncordon node4");
    cluster.until_at(0, "volume list", |volumes| {
        let volumes = volumes.as_array().unwrap();
        let is_healthy =
            |volume: &Value| volume["health"]["state"] == "healthy" && replicas(volume).len() == 3;
        volumes.iter().all(is_healthy) && volumes.iter().any(holds)
    });
    let preview = cluster.run_at(0, "node drain node4 --preview");
    assert!(preview.contains("its node is being drained"), "{preview}");
    assert!(all().as_array().unwrap().iter().any(holds), "a preview must not move replicas");
    let disks = cluster.show_at(0, "disk list");
    let disk = disks.as_array().unwrap().iter().find(|disk| disk["node"] == "node4").unwrap();
    let disk = disk["id"].as_str().unwrap().to_owned();
    cluster.run_at(0, &format!("disk limits {disk} --nearly-full 5 --full 6"));
    cluster.until_at(0, "volume list", |volumes| {
        let volumes = volumes.as_array().unwrap();
        let healthy = |volume: &Value| volume["health"]["state"] == "healthy";
        volumes.iter().all(healthy) && !volumes.iter().any(holds)
    });
    let events = cluster.run_at(0, "events");
    assert!(events.contains("is full; its replicas move to other disks"), "{events}");
    assert!(cluster.identical(0).is_ok());
    cluster.run_at(0, &format!("disk limits {disk} --nearly-full 85 --full 95"));
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_disk_is_no_longer_full_once_the_last_volume_is_deleted() {
    let cluster = &demo_cluster(Setup::three().with(["--capacity", "128MiB"]));
    write_mib(cluster, VOLUME, 48);
    let disk = cluster.show_at(0, "disk list")[0]["id"].as_str().unwrap().to_owned();
    cluster.run_at(0, &format!("disk limits {disk} --nearly-full 20 --full 25"));
    cluster.until_at(0, "disk list", |disks| disks[0]["fullness"] == "full");
    cluster.run_at(0, "volume detach demo");
    cluster.run_at(0, "volume delete demo");
    cluster.until_at(0, "disk list", |disks| disks[0]["fullness"] == "room");
}
