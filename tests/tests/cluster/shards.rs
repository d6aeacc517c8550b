//! A directory that is divided between shards, and volumes on each of them.

use crate::top::api;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::{command, tools};
use serde_json::Value;

const VOLUMES: [(&str, u8); 2] = [(VOLUME, 7), ("other", 9)];

/// Runs a command of `qemu-io` on each volume, with that volume's pattern.
fn io(cluster: &Cluster, verb: &str) {
    let socket = cluster.dir(0).join("nbd.sock");
    for (volume, pattern) in VOLUMES {
        let uri = format!("nbd+unix:///{volume}?socket={}", socket.display());
        let request = format!("{verb} -P {pattern} 0 1M");
        let said = tools::succeed(&mut command!("qemu-io", "-f", "raw", "-c", request, uri));
        assert!(
            said.as_ref().is_ok_and(|it| !it.contains("failed")),
            "{said:?}\n{}",
            cluster.logs()
        );
    }
}

/// The engines and disks of each shard of the first node.
fn shards(cluster: &Cluster) -> Vec<[u64; 2]> {
    let activity = api(cluster.dir(0), "GET", "/v1/activity", "");
    let counts = |shard: &Value| ["engines", "disks"].map(|key| shard[key].as_u64().unwrap());
    activity["nodes"][0]["shards"].as_array().unwrap().iter().map(counts).collect()
}

#[test]
fn engines_follow_their_disks_and_the_number_of_shards_may_change() {
    let dir = tempfile::tempdir().unwrap();
    let cluster =
        &Cluster::prepare(dir.path(), Setup::three().with(["--disk-parts", "2"])).unwrap();
    (0..3).for_each(|node| cluster.start(node).unwrap());
    let six = |disks: &Value| disks.as_array().is_some_and(|disks| disks.len() == 6);
    cluster.wait(0, &["disk", "list"], COME_UP_MAX, "two disks on each node", six).unwrap();
    cluster.create_volume(&["--size", "64MiB"]).unwrap();
    cluster.cli(0, &["volume", "create", "other", "--size", "64MiB"]).unwrap();
    cluster.cli(0, &["volume", "attach", "other"]).unwrap();
    io(cluster, "write");
    for (count, expected) in [("1", &[[2, 2]][..]), ("3", &[[0, 0], [1, 1], [1, 1]])] {
        cluster.kill(0).unwrap();
        cluster.start_with(0, &["--shards".into(), count.into()]).unwrap();
        cluster.wait_served(0).unwrap();
        io(cluster, "read");
        assert_eq!(shards(cluster), expected);
    }
    cluster.identical(0).unwrap();
}
