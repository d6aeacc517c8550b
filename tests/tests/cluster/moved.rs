//! Nodes that change their addresses, and a node whose machine was cloned.

use super::volume::{read, write};
use crate::support::demo_cluster;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, PEER_PORT, Setup};
use holdfast_tests::tools;
use std::{net::Ipv4Addr, process::Command, thread::sleep, time::Duration};

/// Writes `fill` to its own block, and checks the blocks of all earlier values.
fn write_on(cluster: &Cluster, node: usize, fill: u8) {
    let block = u64::from(fill);
    write(cluster, node, block..block + 1, fill);
    assert_eq!(read(cluster, node, 1..block + 1), Vec::from_iter(1..=fill));
}

#[test]
fn every_node_comes_back_at_a_new_address_and_serves_its_data() {
    let cluster = &demo_cluster(Setup::three());
    write_on(cluster, 0, 1);
    for round in 1..=2 {
        cluster.stop(0).unwrap();
        cluster.kill(1).unwrap();
        cluster.kill(2).unwrap();
        cluster.move_all(10 * round);
        for node in 0..3 {
            cluster.start(node).unwrap();
        }
        cluster.wait_formed().unwrap();
        cluster.wait_served(0).unwrap();
        write_on(cluster, 0, 1 + round as u8);
    }
    // The streams between the engine and the replicas reconnect, wherever the engine runs.
    cluster.identical(0).unwrap();
    cluster.attach(1).unwrap();
    write_on(cluster, 1, 4);
    cluster.identical(1).unwrap();
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_node_joins_although_its_new_address_becomes_reachable_late() {
    let cluster = &Cluster::formed(Setup::three().in_namespaces());
    let (network, address) = (cluster.network(), Ipv4Addr::new(10, 77, 0, 33));
    cluster.kill(2).unwrap();
    let add = ["address", "add", &format!("{address}/24"), "dev", "eth0"];
    tools::succeed(network.command(2, "ip").args(add)).unwrap();
    network.drop_at(2, &format!("tcp dport {PEER_PORT}")).unwrap();
    cluster.move_to(2, address);
    cluster.start(2).unwrap();
    // In this time, the probes of the other nodes tell it that they cannot reach it.
    sleep(Duration::from_secs(10));
    network.heal().unwrap();
    (0..3).for_each(|node| cluster.until_status_is_healthy(node));
}

#[test]
fn a_copy_of_a_running_node_exits_with_the_reason() {
    let cluster = &demo_cluster(Setup::three());
    let dir = cluster.root();
    write_on(cluster, 0, 1);
    cluster.stop(1).unwrap();
    let copy = dir.join("copy");
    tools::succeed(Command::new("cp").arg("-a").arg(cluster.dir(1)).arg(&copy)).unwrap();
    cluster.start(1).unwrap();
    cluster.wait_formed().unwrap();
    let mut second = cluster.start_copy(1, &copy, 20).unwrap();
    let ended = second.wait(COME_UP_MAX).unwrap();
    let output = second.log();
    assert!(!ended.success(), "{output}");
    let names_all = ["is already running", "copy of its data directory", copy.to_str().unwrap()];
    assert!(names_all.iter().all(|words| output.contains(words)), "{output}");
    // The original node is unaffected.
    assert!(!cluster.has_ended(1).unwrap());
    write_on(cluster, 0, 2);
    cluster.identical(0).unwrap();
}
