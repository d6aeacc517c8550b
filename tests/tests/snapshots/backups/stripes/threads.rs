//! The connections of every protocol, and those of relays, spread over a node's shards (ADR 0100).

use super::{STRIPES, divided, striped_cluster};
use crate::{snapshots::rig::CliCluster, support::soon};
use holdfast_tests::{
    cluster::Setup,
    command,
    nvme::{Controller, HOST},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    process::Stdio,
};

/// The sockets of a node, each with the epoll instance that watches it. Every shard has its own.
fn sockets(rig: &CliCluster, node: usize) -> BTreeMap<String, String> {
    let pid = rig.pids().unwrap()[node];
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(format!("/proc/{pid}/fdinfo")).unwrap().flatten() {
        let info = fs::read_to_string(entry.path()).unwrap_or_default();
        for fd in
            info.lines().filter_map(|line| line.strip_prefix("tfd:")?.split_whitespace().next())
        {
            let socket = fs::read_link(format!("/proc/{pid}/fd/{fd}")).unwrap_or_default();
            found.insert(socket.display().to_string(), entry.path().display().to_string());
        }
    }
    found
}

/// Waits until the sockets that are not among those from `before` are on one thread for each stripe.
fn wait_until_spread(rig: &CliCluster, node: usize, before: &BTreeMap<String, String>) {
    soon("a connection on every shard", || {
        let new = sockets(rig, node).into_iter().filter(|(socket, _)| !before.contains_key(socket));
        BTreeSet::from_iter(new.map(|(_, thread)| thread)).len() >= STRIPES
    });
}

#[tokio::test]
async fn iscsi_sessions_and_the_queues_of_one_nvme_controller_use_all_shards() {
    let rig = striped_cluster(Setup { nvme: true, ..divided(1).with(["--iscsi", "127.0.0.1:0"]) });
    let (attached, before) = (rig.show("volume show demo")["attached"].take(), sockets(&rig, 0));
    let login = || {
        command!("qemu-io", "-f", "raw", attached["iscsi"].as_str().unwrap())
            .stdin(Stdio::piped())
            .spawn()
            .unwrap()
    };
    let initiators = [(); STRIPES].map(|()| login());
    wait_until_spread(&rig, 0, &before);

    let (nqn, before, dial) =
        (attached["nvme"]["nqn"].as_str().unwrap(), sockets(&rig, 0), || rig.dial_nvme(0));
    let mut queues = vec![Controller::connect(dial, HOST, nqn).await.unwrap()];
    for id in 2..=STRIPES as u16 {
        queues.push(queues[0].add_queue(dial, HOST, nqn, id).await.unwrap());
    }
    wait_until_spread(&rig, 0, &before);
    for round in 0..2 * STRIPES {
        queues[round % STRIPES].write(0, &[round as u8; 4096]).await.unwrap();
        assert_eq!(queues[(round + 1) % STRIPES].read(0, 4096).await.unwrap(), [round as u8; 4096]);
    }
    assert!(queues[0].add_queue(dial, HOST, nqn, 2).await.is_err(), "that queue is open");
    drop(queues.remove(0));
    let ended = async { while queues[0].read(0, 4096).await.is_ok() {} };
    tokio::time::timeout(holdfast_tests::cluster::COME_UP_MAX, ended)
        .await
        .expect("a queue outlives its admin queue");
    initiators.into_iter().for_each(|mut it| assert!(it.wait().unwrap().success()));
}

#[test]
fn a_relay_has_a_connection_for_each_stripe_and_follows_a_resize() {
    let rig = striped_cluster(divided(2));
    let mut model = rig.first_contents();
    let before = [0, 1].map(|node| sockets(&rig, node));
    rig.run("volume relay demo node2");
    (0..2).for_each(|node| wait_until_spread(&rig, node, &before[node]));
    model.resize(2 * model.len(), 0);
    rig.run(&format!("volume resize demo --size {}", model.len()));
    soon("the relay's new size", || {
        rig.connect(1, "demo").write(model.len() as u64 - 512, &[0; 512]) == 0
    });
    let _on_first_shard = rig.connect(1, "demo");
    rig.change_stripes(1, "demo", &mut model, 1);
    let flushes = || rig.show("volume show demo")["counters"]["flushes"].as_u64().unwrap();
    let before = flushes();
    assert_eq!(rig.connect(0, "demo").call(holdfast_testkit::nbd::FLUSH, 0, 0, 0).error, 0);
    assert_eq!(flushes(), before + 1);
    (0..2).for_each(|node| rig.check(node, "demo", &model));
}
