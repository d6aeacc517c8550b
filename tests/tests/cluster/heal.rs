//! Rebuilds of lost replicas and drains of nodes, for both attached and detached volumes.

use super::volume::{replica_ids, write_mib};
use crate::support::{demo_cluster, nbd, soon};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::daemon::Daemon;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

fn quick(nodes: usize) -> Setup {
    Setup { nodes, ..Setup::five_that_heal_soon() }
}

/// Returns whether the volume is healthy with three replicas, none of them on `node`.
fn healthy_without(volume: &Value, node: &str) -> bool {
    let all = volume["replicas"].as_array();
    let good = |replica: &Value| replica["voter"] == true && replica["node"] != node;
    volume["health"]["state"] == "healthy"
        && all.is_some_and(|all| all.len() == 3 && all.iter().all(good))
}

fn wait_without(cluster: &Cluster, asked: usize, node: &str) {
    cluster.until_volume(asked, |volume| healthy_without(volume, node));
}

/// With as many nodes as replicas, the replica is rebuilt on the node that lost its disk.
#[test]
fn a_disk_that_was_exchanged_for_an_empty_one_is_filled() {
    let cluster = &demo_cluster(quick(3));
    let dir = cluster.root();
    write_mib(cluster, VOLUME, 24);
    let empty = dir.join("another-disk");
    std::fs::create_dir(&empty).unwrap();
    cluster.stop(2).unwrap();
    let other: &Path = &empty;
    // The new disk is slow, so that the test can observe the rebuild.
    let slow = "slow-write=1/1,hold=200";
    let args = ["--disk".into(), other.into(), "--fault".into(), slow.into()];
    cluster.start_with(2, &args).unwrap();
    let old = replica_ids(&cluster.show_at(0, "volume show demo"));
    let renewed = |it: &Value| healthy_without(it, "") && (&replica_ids(it) - &old).len() == 1;
    cluster.until_volume(0, |volume| {
        let all = volume["replicas"].as_array();
        let is_partly_copied = |replica: &Value| {
            let fill = &replica["fill"];
            fill["copied_bytes"].as_u64() > Some(0) && fill["percent"].as_u64() < Some(100)
        };
        all.is_some_and(|all| all.iter().any(is_partly_copied))
    });
    cluster.until_volume(0, renewed);
    cluster.identical(0).unwrap();
    let disks = cluster.show_at(0, "disk list");
    let failed = disks.as_array().unwrap().iter().find(|it| it["failure"].is_string()).unwrap();
    cluster.run_at(0, &format!("disk remove {}", failed["id"].as_str().unwrap()));
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_node_is_drained_and_removed() {
    let cluster = &demo_cluster(quick(4));
    let leaves = cluster.holders(0).unwrap().into_iter().find(|holder| *holder != 0).unwrap();
    let name = cluster.name(leaves);
    cluster.ask(0, &format!("node drain {name}")).exits(0, "it can be removed");
    wait_without(cluster, 0, name);
    let nodes = cluster.show_at(0, "node list");
    let duty =
        nodes.as_array().unwrap().iter().find(|node| node["name"] == name).unwrap()["duty"].clone();
    assert_eq!(duty, "draining");
    cluster.identical(0).unwrap();
    // Any node reports the events of all nodes.
    let events = cluster.run_at(leaves, "events");
    for what in [
        "volume demo: building a new replica on node",
        &format!("replica on {name}, which is no longer needed"),
    ] {
        assert!(events.contains(what), "{what}: {events}");
    }
    cluster.stop(leaves).unwrap();
    cluster.run_at(0, &format!("node remove {name}"));
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_drain_moves_the_engine_and_waits_for_the_nodes_clients() {
    let cluster = &demo_cluster(quick(4));
    let name = cluster.name(0);
    let mut client = nbd(cluster, 0, VOLUME);
    assert_eq!(client.write(0, &[1; 4096]), 0);
    cluster.run_at(1, "node drain node1 --no-wait");
    cluster.until_volume(1, |it| it["state"] == "serving" && it["attached"]["node"] != name);
    let volume = cluster.show_at(1, "volume show demo");
    assert_eq!(volume["clients"][0]["through"], name, "{volume}");
    assert_eq!(client.write(4096, &[2; 4096]), 0);
    assert!(client.read(0, 8192) == [[1; 4096], [2; 4096]].concat());
    // The drain reports that the node still has clients, and waits for them.
    let command = cluster.cli_command(1, &["node", "drain", name]).unwrap();
    let mut drain = Daemon::spawn_command(command).unwrap();
    wait_without(cluster, 1, name);
    soon("the report of the clients", || drain.log().contains("clients of demo"));
    assert!(drain.wait(Duration::from_secs(2)).is_err(), "{}", drain.log());
    drop(client);
    assert!(drain.wait(COME_UP_MAX).unwrap().success());
    assert!(drain.all_output().unwrap().contains("it can be removed"));
    cluster.stop(0).unwrap();
    cluster.run_at(1, &format!("node remove {name}"));
    cluster.until_status_is_healthy(1);
}

/// A replica whose disk is much slower than the others is demoted, so that it cannot delay writes.
#[test]
fn a_replica_on_a_slow_disk_is_demoted() {
    let args = ["--shrink-after-ms", "500", "--rebalance", "asked"];
    let setup = Setup { nodes: 4, ..Setup::three().with(args) };
    let cluster = &demo_cluster(setup);
    let slow = cluster.holders(0).unwrap().into_iter().find(|holder| *holder != 0).unwrap();
    let name = cluster.name(slow);
    cluster.stop(slow).unwrap();
    // Nearly every write takes longer than a tenth of --shrink-after-ms.
    let fault = "slow-write=1/1,hold=1000";
    cluster.start_with(slow, &["--fault".into(), fault.into()]).unwrap();
    let wanted = format!("the replica on {name} is too slow to vote");
    let mut client = nbd(cluster, 0, VOLUME);
    std::thread::scope(|scope| {
        let event =
            scope.spawn(|| soon(&wanted, || cluster.ask(0, "events").out.contains(&wanted)));
        while !event.is_finished() {
            assert_eq!(client.write(0, &[1; 4096]), 0);
            // At a higher rate, the slow replica would fall behind altogether.
            std::thread::sleep(Duration::from_millis(5));
        }
    });
}

#[test]
fn a_voter_that_the_minimum_keeps_in_the_set_is_replaced() {
    let cluster = &demo_cluster(quick(4));
    cluster.run_at(0, "volume replicas demo 3 --min-replicas 3");
    write_mib(cluster, VOLUME, 1);
    let gone = cluster.holders(0).unwrap().into_iter().find(|node| *node != 0).unwrap();
    cluster.kill(gone).unwrap();
    wait_without(cluster, 0, &format!("node{}", gone + 1));
    cluster.start(gone).unwrap();
    cluster.until_status_is_healthy(0);
}

/// The volume is detached before its engine demotes the absent voter.
#[test]
fn a_voter_of_a_detached_volume_gets_the_writes_that_it_missed() {
    let cluster = &demo_cluster(Setup::three());
    cluster.wait_healthy(0).unwrap();
    cluster.stop(2).unwrap();
    write_mib(cluster, VOLUME, 1);
    cluster.run_at(0, "volume detach demo");
    cluster.start(2).unwrap();
    cluster.until_volume(0, |volume| {
        let replicas = volume["replicas"].as_array().unwrap();
        healthy_without(volume, "")
            && replicas.iter().all(|it| it["last_lsn"] == replicas[0]["last_lsn"])
    });
}
