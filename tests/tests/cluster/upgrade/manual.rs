//! `--feature-level manual` keeps the way back open, whatever the role of the node that has it.

use super::{AUTO, NEWEST, Release, V0_8, level, start};
use crate::cluster::compute::await_log;
use holdfast_tests::cluster::{Cluster, Setup};
use std::time::Duration;

/// Exceeds the time for which the leader waits before an automatic rise.
const RISE_MAX: Duration = Duration::from_secs(14);

/// Starts or restarts the second node.
fn start_other(cluster: &Cluster, role: &str, release: Release, policy: &str) {
    if cluster.has_ended(1).is_ok_and(|has_ended| !has_ended) {
        cluster.stop(1).unwrap();
    }
    cluster.set_program(1, release.program());
    let args = ["--role", role, "--feature-level", policy];
    cluster.start_as(1, |command| command.args(args)).unwrap();
    await_log(cluster, 1, "ready node");
}

/// Starts a storage node and a node in `role`, both of release 0.8.
fn started(role: &str) -> Cluster {
    let cluster = Cluster::temporary(Setup { nodes: 2, secure: true, ..Setup::three() });
    cluster.set_program(0, V0_8.program());
    cluster.found(|first| cluster.start(first)).unwrap();
    await_log(&cluster, 0, "ready node");
    if role == "restricted" {
        let token = cluster.run_at(0, "token create --role restricted --node node2");
        std::fs::write(cluster.join_token(), token).unwrap();
    }
    start_other(&cluster, role, V0_8, "auto");
    cluster
}

fn upgrade_storage(cluster: &Cluster) {
    cluster.stop(0).unwrap();
    start(cluster, 0, AUTO);
    await_log(cluster, 0, "ready node");
}

fn assert_held(cluster: &Cluster) {
    std::thread::sleep(RISE_MAX);
    let status = cluster.show_at(0, "status")["feature_level"].take();
    assert_eq!(status["current"], 8);
    assert_eq!(status["waits_for"][0], "node2 runs with --feature-level manual");
}

#[test]
#[ignore = "needs release 0.8: run tests/upgrade"]
fn a_compute_node_holds_the_level_while_it_is_idle_and_while_it_is_down() {
    let cluster = &started("compute");
    start_other(cluster, "compute", V0_8, "manual");
    upgrade_storage(cluster);
    assert_held(cluster);
    start_other(cluster, "compute", AUTO, "manual");
    cluster.until_at(0, "node list", |nodes| nodes[1]["tags"][0] == "feature-level-manual");
    cluster.stop(1).unwrap();
    upgrade_storage(cluster);
    assert_held(cluster);
    cluster.run_at(0, "cluster raise-level");
    assert_eq!(level(cluster, 0), NEWEST);
}

#[test]
#[ignore = "needs release 0.8: run tests/upgrade"]
fn a_serving_compute_node_that_is_upgraded_last_holds_the_level() {
    let cluster = &started("compute");
    cluster.run_at(0, "volume create db --size 8MiB");
    cluster.run_at(0, "volume attach db --node node2");
    upgrade_storage(cluster);
    cluster.stop(1).unwrap();
    // The leader surveys the nodes several times during this restart.
    std::thread::sleep(RISE_MAX / 5);
    start_other(cluster, "compute", AUTO, "manual");
    assert_held(cluster);
    start_other(cluster, "compute", AUTO, "auto");
    cluster.until_at(0, "status", |status| status["feature_level"]["current"] == NEWEST);
}

#[test]
#[ignore = "needs release 0.8: run tests/upgrade"]
fn a_restricted_node_holds_the_level() {
    let cluster = &started("restricted");
    start_other(cluster, "restricted", AUTO, "manual");
    upgrade_storage(cluster);
    assert_held(cluster);
    start_other(cluster, "restricted", AUTO, "auto");
    cluster.until_at(0, "status", |status| status["feature_level"]["current"] == NEWEST);
}
