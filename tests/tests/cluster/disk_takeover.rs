//! The disk of a lost node moves to another node, where its replicas vote again.

use super::volume::{accept_loss, read, wait_healthy, write};
use crate::support::demo_cluster;
use holdfast_testkit::Wait;
use holdfast_tests::cluster::{COME_UP_MAX, Setup, VOLUME};
use holdfast_tests::tools;
use serde_json::Value;
use std::process::Command;

/// Two of three replicas are on lost nodes. One of their disks moves to a node without a replica,
/// and the volume becomes healthy without the operator accepting data loss.
#[test]
fn the_replicas_of_a_disk_vote_again_on_another_node() {
    take_over(1);
}

#[test]
fn a_divided_disk_is_taken_over_as_one() {
    take_over(2);
}

fn take_over(shards: usize) {
    let setup =
        Setup { disk_shards: Some(shards), ..Setup::three() }.sharded().with(["--voters", "5"]);
    let cluster = &demo_cluster(Setup { nodes: 5, ..setup });
    let dir = cluster.root();
    let holders = cluster.holders(0).unwrap();
    let [kept, lost, other] = holders[..] else { panic!("{holders:?}") };
    let spare: Vec<usize> = (0..5).filter(|node| !holders.contains(node)).collect();
    cluster.attach(spare[0]).unwrap();
    write(cluster, spare[0], 0..8, 1);
    cluster.wait_healthy(spare[0]).unwrap();
    // Both nodes die at once, so that the replica set cannot shrink.
    for node in [lost, other] {
        cluster.kill(node).unwrap();
    }
    let disk = dir.join("brought");
    tools::succeed(Command::new("cp").arg("-a").arg(cluster.dir(lost).join("disk")).arg(&disk))
        .unwrap();
    let away = |recovery: &Value| recovery["needed"] == true;
    let recover = ["volume", "recover", VOLUME];
    cluster.wait(spare[0], &recover, COME_UP_MAX, "the loss of the quorum", away).unwrap();

    let here = spare[1];
    let add = ["disk", "add", disk.to_str().unwrap()];
    let output = cluster.try_cli(here, &add).unwrap();
    let owner = format!("belongs to node {}", cluster.name(lost));
    assert!(output.code != 0 && output.err.contains(&owner), "{} {}", output.out, output.err);
    let take = [&add[..], &["--take-over"]].concat();
    cluster.cli(here, &take).unwrap();
    accept_loss(cluster, here, cluster.name(kept)).exits(1, "nothing is lost");
    cluster.wait_served(spare[0]).unwrap();
    assert_eq!(read(cluster, spare[0], 0..8), [1; 8]);
    write(cluster, spare[0], 4..8, 2);

    // The disk's old node returns with a copy of the disk, which is stale by now.
    cluster.start(lost).unwrap();
    let rejected = || cluster.logs().contains("the cluster rejected a disk");
    Wait::new(COME_UP_MAX, 100).until_or(rejected, || cluster.logs());
    cluster.start(other).unwrap();
    wait_healthy(cluster, here, 3);
    let (code, report) = cluster.verify(here).unwrap();
    assert!(code == 0 && report["verdict"] == "identical", "{report:#}");
    cluster.attach(here).unwrap();
    assert_eq!(read(cluster, here, 0..8), [1, 1, 1, 1, 2, 2, 2, 2]);
    // The new node still has the disk after a restart.
    cluster.stop(here).unwrap();
    cluster.start(here).unwrap();
    cluster.wait_served(here).unwrap();
    cluster.identical(here).unwrap();
    // The old node gets an empty disk in place of its stale copy.
    cluster.stop(lost).unwrap();
    cluster.exchange_disk(lost, dir.join("empty"));
    cluster.start(lost).unwrap();
    cluster.until_status_is_healthy(here);
}
