//! Tests several nodes as paths to one volume, and moving the volume between them.

use crate::support::demo_cluster;
use holdfast_testkit::Wait;
use holdfast_tests::{
    cluster::{COME_UP_MAX, Cluster, Setup},
    command, tools,
};
use serde_json::Value;

/// Where a node listens for initiators.
fn portal(cluster: &Cluster, node: usize) -> String {
    let portal = |nodes: &Value| {
        let found = nodes.as_array()?.iter().find(|one| one["name"] == cluster.name(node))?;
        found["iscsi"].as_str().filter(|portal| !portal.is_empty()).map(str::to_owned)
    };
    // A node publishes its portal only after it has joined.
    portal(&cluster.until_at(0, "node list", |it| portal(it).is_some())).unwrap()
}

pub(super) fn url(cluster: &Cluster, node: usize) -> String {
    let shown = cluster.show_at(0, "volume show demo");
    let url = shown["attached"]["iscsi"].as_str().unwrap().to_owned();
    let target = url.split('/').nth(3).unwrap();
    format!("iscsi://{}/{target}/0", portal(cluster, node))
}

fn io(url: &str, what: &str) -> tools::ToolOutput {
    tools::run(&mut command!("timeout", "20", "qemu-io", "-f", "raw", "-c", what, url)).unwrap()
}

fn succeeds(cluster: &Cluster, url: &str, what: &str) {
    let output = io(url, what);
    let is_wrong = output.out.contains("verification failed") || output.out.contains("error");
    assert!(output.code == 0 && !is_wrong, "{what} at {url}: {output:?}\n{}", cluster.logs());
}

/// The disk's serial number.
fn serial(url: &str) -> String {
    tools::succeed(&mut command!("iscsi-inq", "-e", "1", "-c", "128", url)).unwrap()
}

#[test]
fn initiators_find_a_volume_on_every_node_that_serves_it() {
    let setup = Setup::three().with(["--iscsi", "127.0.0.1:0"]);
    let cluster = demo_cluster(setup);
    cluster.run_at(0, "volume relay demo node2");
    cluster.until_volume(1, |volume| volume["relays"][0] == "node2");

    // Discovery on any node lists both portals.
    let list = command!("iscsi-ls", format!("iscsi://{}", portal(&cluster, 2)));
    let list = tools::succeed(&mut { list }).unwrap();
    for node in 0..2 {
        assert!(list.contains(&format!("Portal:{},", portal(&cluster, node))), "{list}");
    }

    let (first, second) = (url(&cluster, 0), url(&cluster, 1));
    Wait::new(COME_UP_MAX, 0).until_or(|| io(&second, "read 0 512").code == 0, || cluster.logs());
    succeeds(&cluster, &first, "write -P 5 0 1M");
    succeeds(&cluster, &second, "read -P 5 0 1M");
    succeeds(&cluster, &second, "write -P 6 0 1M");
    succeeds(&cluster, &first, "read -P 6 0 1M");
    assert_eq!(serial(&first), serial(&second), "both paths must report the same serial number");

    // The old node redirects an initiator to the node where the volume is now attached.
    cluster.run_at(0, "volume attach demo --node node3");
    let is_there =
        |volume: &Value| volume["state"] == "serving" && volume["attached"]["node"] == "node3";
    cluster.until_volume(0, is_there);
    succeeds(&cluster, &first, "read -P 6 0 1M");
}
