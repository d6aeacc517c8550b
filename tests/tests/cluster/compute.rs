//! Compute nodes use volumes, store nothing, and come and go without an operator.

use super::volume::{read, write};
use holdfast_testkit::Wait;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup};
use rustix::process::Signal;
use serde_json::Value;

/// The first compute node of a cluster with three storage nodes.
const COMPUTE: usize = 3;

pub(super) fn start_compute(cluster: &Cluster, index: usize) {
    cluster.start_as(index, |command| command.args(["--role", "compute"])).unwrap();
}

pub(super) fn await_log(cluster: &Cluster, index: usize, text: &str) {
    Wait::new(COME_UP_MAX, 50).until_or(|| cluster.log(index).contains(text), || cluster.logs());
}

fn node<'a>(nodes: &'a Value, name: &str) -> &'a Value {
    nodes.as_array().unwrap().iter().find(|it| it["name"] == name).unwrap_or(&Value::Null)
}

/// Starts a secure cluster with a detached volume.
fn started(storage: usize, compute: usize) -> Cluster {
    let setup = Setup::three().with(["--forget-after", "5s"]);
    let cluster = Cluster::temporary(Setup { nodes: storage + compute, secure: true, ..setup });
    cluster.found(|first| cluster.start(first)).unwrap();
    (1..storage).for_each(|index| cluster.start(index).unwrap());
    (storage..cluster.len()).for_each(|index| start_compute(&cluster, index));
    (0..cluster.len()).for_each(|index| await_log(&cluster, index, "ready node"));
    cluster.run_at(storage, "volume create demo --size 8MiB");
    cluster
}

#[test]
fn a_volume_moves_between_compute_nodes_and_an_idle_one_is_forgotten_until_it_returns() {
    let cluster = &started(3, 2);
    cluster.run_at(0, "volume attach demo --node node4");
    write(cluster, COMPUTE, 0..4, 1);
    cluster.run_at(0, "volume move demo --node node5");
    write(cluster, COMPUTE, 0..2, 2);
    cluster.run_at(0, "volume attach demo --node node4");
    assert_eq!(cluster.show_at(COMPUTE, "disk list").as_array().unwrap().len(), 3);
    assert!(!cluster.dir(COMPUTE).join("disk").exists());

    // Only the idle node is forgotten, although both are silent.
    cluster.freeze(COMPUTE).unwrap();
    cluster.freeze(COMPUTE + 1).unwrap();
    let nodes = cluster.until_at(1, "node list", |nodes| {
        node(nodes, "node5").is_null() && node(nodes, "node4")["silent_ms"].as_u64() > Some(6000)
    });
    assert_eq!(node(&nodes, "node4")["role"], "none");
    cluster.signal(COMPUTE + 1, Signal::CONT).unwrap();
    cluster.until_at(0, "node list", |nodes| node(nodes, "node5")["online"] == true);
    cluster.run_at(0, "volume attach demo --node node5");
    cluster.kill(COMPUTE).unwrap();

    // The volume and the compute node's view of the catalogue survive the leader.
    let leader = cluster.show_at(0, "status")["cluster"]["leader"].clone();
    cluster.kill((0..COMPUTE).find(|index| leader == cluster.name(*index)).unwrap()).unwrap();
    write(cluster, COMPUTE + 1, 0..1, 3);
    assert_eq!(read(cluster, COMPUTE + 1, 0..5), [3, 2, 1, 1, 0]);
    cluster.until_at(COMPUTE + 1, "node list", |nodes| node(nodes, "node4").is_null());
}

#[test]
fn a_compute_node_serves_and_restarts_after_a_key_rotation() {
    let cluster = &started(1, 1);
    cluster.run_at(0, "volume attach demo --node node2");
    write(cluster, 1, 0..2, 1);
    cluster.run_at(0, "cluster rotate-keys");
    write(cluster, 1, 0..1, 2);
    cluster.kill(1).unwrap();
    start_compute(cluster, 1);
    await_log(cluster, 1, "ready node");
    cluster.until_volume(1, |volume| volume["state"] == "serving");
    assert_eq!(cluster.show_at(1, "status")["security"]["generation"], 2);
    assert_eq!(read(cluster, 1, 0..3), [2, 1, 0]);
}

#[test]
fn a_compute_node_follows_a_recovered_metadata_group() {
    let cluster = &started(2, 1);
    cluster.until_at(0, "node list", |nodes| {
        ["node1", "node2"].iter().all(|name| node(nodes, name)["role"] != "learner")
    });
    cluster.run_at(0, "volume attach demo --node node3");
    write(cluster, 2, 0..2, 7);
    (0..2).for_each(|index| cluster.kill(index).unwrap());
    cluster.run_at(0, "cluster recover --majority-is-lost");
    (0..2).for_each(|index| cluster.start(index).unwrap());
    await_log(cluster, 2, "restarting as a new member");
    cluster.until_volume(2, |volume| volume["state"] == "serving");
    assert_eq!(read(cluster, 2, 0..3), [7, 7, 0]);
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_compute_node_is_reinstalled_and_promoted_but_a_storage_node_is_not_demoted() {
    let cluster = &started(1, 1);
    assert_eq!(cluster.show_at(0, "volume show demo")["replicas_wanted"], 1);
    cluster.ask(1, &format!("disk add {}/more", cluster.root().display())).exits(1, "compute node");

    cluster.kill(1).unwrap();
    std::fs::remove_dir_all(cluster.dir(1)).unwrap();
    start_compute(cluster, 1);
    await_log(cluster, 1, "ready node");
    assert_eq!(cluster.show_at(0, "node list").as_array().unwrap().len(), 2);

    // A cloned machine must not run engines under the same id.
    let copy = cluster.root().join("copy");
    cluster.stop(1).unwrap();
    let copied = std::process::Command::new("cp").arg("-a").arg(cluster.dir(1)).arg(&copy).status();
    assert!(copied.unwrap().success());
    start_compute(cluster, 1);
    await_log(cluster, 1, "ready node");
    // Each process draws a random id, which must not decide who stays.
    for _ in 0..8 {
        let mut command = std::process::Command::new(holdfast_tests::daemon::binary().unwrap());
        command
            .args(["node", "--role=compute", "--listen=127.0.0.1:0", "--api=none", "--nbd=none"])
            .args(["--seed", &cluster.at(0, holdfast_tests::cluster::PEER_PORT), "--data-dir"])
            .arg(&copy);
        let mut second = holdfast_tests::daemon::Daemon::spawn_command(command).unwrap();
        second.wait(COME_UP_MAX).unwrap();
        assert!(second.all_output().unwrap().contains("is already running"), "{}", second.log());
    }

    cluster.stop(1).unwrap();
    cluster.start(1).unwrap();
    cluster.wait_formed().unwrap();
    assert_eq!(node(&cluster.show_at(0, "node list"), "node2")["compute"], false);
    cluster.until_status_is_healthy(0);
    cluster.stop(1).unwrap();
    start_compute(cluster, 1);
    await_log(cluster, 1, "a storage node cannot become a compute node");
}
