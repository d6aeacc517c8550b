//! Replica placement by tags, zones and disk usage.

use crate::on_cluster;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::nbd::{Connection, Request, wire};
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

fn fill(cluster: &Cluster, name: &str) {
    const LEN: u32 = 1 << 20;
    let target = cluster.target(0);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let connection = Connection::open(&target.endpoints[0], name).await.unwrap();
        for number in 0..FILLED_MIB {
            let data = vec![number as u8 + 1; LEN as usize];
            let (flags, offset) = (0, number * u64::from(LEN));
            let write = Request { command: wire::CMD_WRITE, flags, offset, len: LEN, data: &data };
            connection.call(write).await.unwrap();
        }
    });
}

#[test]
fn placement_follows_tags_and_zones() {
    let dir = tempfile::Builder::new().prefix("holdfast-cluster-").tempdir().unwrap();
    let setup = Setup { nodes: 4, ..Setup::three() };
    let cluster = Cluster::prepare(dir.path(), setup).unwrap();
    for (index, (zone, tag)) in
        [("a", "ssd"), ("a", "ssd"), ("b", "ssd"), ("c", "hdd")].into_iter().enumerate()
    {
        let args = ["--zone", zone, "--tag", tag].map(OsString::from);
        cluster.start_with(index, &args).unwrap();
    }
    cluster.wait_formed().unwrap();
    let tagged = |disks: &Value| {
        let nodes = disks.as_array().into_iter().flatten();
        nodes.filter(|node| node["tags"].as_array().is_some_and(|tags| !tags.is_empty())).count()
            == 4
    };
    cluster.wait(0, &["node", "list"], COME_UP_MAX, "tags", tagged).unwrap();
    let create = ["volume", "create", VOLUME, "--size", "64MiB", "--tags", "ssd"];
    cluster.cli(0, &create).unwrap();
    let show = ["volume", "show", VOLUME];
    assert_eq!(replicas(&cluster.json(0, &show).unwrap()), ["node1", "node2", "node3"]);
    let refused = cluster.try_cli(0, &["volume", "place", VOLUME, "--zones", "hard"]).unwrap();
    assert!(
        refused.code == 1 && refused.err.contains("the cluster has 2 (a, b)"),
        "{}",
        refused.err
    );
    cluster.attach(0).unwrap();
    cluster.cli(0, &["node", "tag", "node4", "ssd"]).unwrap();
    cluster.cli(0, &["volume", "place", VOLUME, "--zones", "hard"]).unwrap();
    let apart = |volume: &Value| {
        let nodes = replicas(volume);
        volume["health"]["state"] == "healthy"
            && nodes.len() == 3
            && nodes[1..] == ["node3", "node4"]
    };
    cluster.wait(0, &show, COME_UP_MAX, "a replica in each zone", apart).unwrap();
    assert!(cluster.identical(0).is_ok());
    cluster.cli(0, &["node", "untag", "node4", "ssd"]).unwrap();
    let told = |volume: &Value| {
        let problem = volume["placement"]["problem"].as_str();
        problem.is_some_and(|problem| problem.contains("--zone"))
    };
    cluster.wait(0, &show, COME_UP_MAX, "a word on what would help", told).unwrap();
}

#[test]
fn rebalancing_fills_a_new_node_and_relieves_a_full_disk() {
    let setup = Setup::three().with(["--capacity", "128MiB"]);
    on_cluster(Setup { nodes: 4, ..setup }, |cluster, _| {
        let holds = |volume: &Value| replicas(volume).contains(&"node4");
        let all = || cluster.json(0, &["volume", "list"]).unwrap();
        cluster.cli(0, &["volume", "detach", VOLUME]).unwrap();
        cluster.cli(0, &["volume", "delete", VOLUME]).unwrap();
        cluster.cli(0, &["node", "cordon", "node4"]).unwrap();
        for name in [VOLUME, "second", "third"] {
            cluster.cli(0, &["volume", "create", name, "--size", "32MiB"]).unwrap();
            cluster.cli(0, &["volume", "attach", name]).unwrap();
            fill(cluster, name);
        }
        assert!(!all().as_array().unwrap().iter().any(holds));
        // The uncordoned node acts as a new one, and rebalancing starts without a request.
        cluster.cli(0, &["node", "uncordon", "node4"]).unwrap();
        let evened = |volumes: &Value| {
            let volumes = volumes.as_array().unwrap();
            let is_healthy = |volume: &Value| {
                volume["health"]["state"] == "healthy" && replicas(volume).len() == 3
            };
            volumes.iter().all(is_healthy) && volumes.iter().any(holds)
        };
        cluster.wait(0, &["volume", "list"], COME_UP_MAX, "a replica on node4", evened).unwrap();
        let preview = cluster.cli(0, &["node", "drain", "node4", "--preview"]).unwrap();
        assert!(preview.contains("its node is being drained"), "{preview}");
        assert!(all().as_array().unwrap().iter().any(holds), "nothing moved");
        let disks = cluster.json(0, &["disk", "list"]).unwrap();
        let disk = disks.as_array().unwrap().iter().find(|disk| disk["node"] == "node4").unwrap();
        let disk = disk["id"].as_str().unwrap().to_owned();
        cluster.cli(0, &["disk", "limits", &disk, "--nearly-full", "5", "--full", "6"]).unwrap();
        let left = |volumes: &Value| {
            let volumes = volumes.as_array().unwrap();
            let healthy = |volume: &Value| volume["health"]["state"] == "healthy";
            volumes.iter().all(healthy) && !volumes.iter().any(holds)
        };
        cluster.wait(0, &["volume", "list"], COME_UP_MAX, "replicas elsewhere", left).unwrap();
        let events = cluster.cli(0, &["events"]).unwrap();
        assert!(events.contains("is full; its replicas move to other disks"), "{events}");
        assert!(cluster.identical(0).is_ok());
    });
}
