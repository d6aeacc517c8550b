//! Links that drop large packets, work in one direction, or are cut between only two nodes.

use super::compute::{await_log, start_compute};
use super::volume::{admitted, read, write};
use crate::support::{block_on, demo_cluster, items, nbd, soon};
use holdfast_tests::cluster::{Cluster, PEER_PORT, Setup, VOLUME};
use holdfast_tests::tools;
use serde_json::Value;
use std::{
    thread::{scope, sleep},
    time::{Duration, Instant},
};

const LARGE: &str = "meta length > 1200";
/// The time in which new nodes open the connections of their probes, which no command shows.
const PROBES_STARTED: Duration = Duration::from_secs(5);

fn leader(cluster: &Cluster) -> usize {
    let find = |status: &Value| {
        let leader = items(&status["nodes"]).find(|node| node["role"] == "leader")?;
        (0..cluster.len()).find(|node| leader["name"] == cluster.name(*node))
    };
    find(&cluster.until_at(0, "status", |status| find(status).is_some())).unwrap()
}

/// Waits until `status` blames the network of `sick` with these `words`, and no other node, and until
/// `explain` agrees.
fn until_blamed(cluster: &Cluster, asked: usize, sick: usize, words: &str) {
    cluster.until_at(asked, "status", |status| {
        let blamed: Vec<_> = items(&status["conditions"])
            .filter(|it| it["cause"] == "network-partition" || it["cause"] == "node-down")
            .collect();
        blamed.len() == 1
            && blamed[0]["node"] == cluster.name(sick)
            && blamed[0]["summary"].to_string().contains(words)
    });
    let named = format!("Node {} is running, but the network", cluster.name(sick));
    cluster.until_at(asked, "explain", |explained| {
        let text = explained.to_string();
        text.contains(&named) && text.contains(words) && !text.contains("is down")
    });
}

fn heal(cluster: &Cluster) {
    cluster.network().heal().unwrap();
    (0..cluster.len()).for_each(|node| cluster.until_status_is_healthy(node));
}

#[test]
fn an_idle_node_that_receives_no_large_packets_is_named_by_every_node() {
    let cluster = &Cluster::formed(Setup::three().in_namespaces());
    cluster.network().drop_at(2, LARGE).unwrap();
    (0..3).for_each(|asked| until_blamed(cluster, asked, 2, "drops large packets"));
    heal(cluster);
}

#[test]
fn a_bridge_port_without_jumbo_frames_is_named() {
    let cluster = &Cluster::temporary(Setup::three().in_namespaces());
    (0..3).for_each(|node| cluster.network().set_mtu(node, 9000, 9000).unwrap());
    cluster.bootstrap(|node| cluster.start(node)).unwrap();
    cluster.network().set_mtu(2, 9000, 1500).unwrap();
    until_blamed(cluster, 0, 2, "drops large packets");
    cluster.network().set_mtu(2, 9000, 9000).unwrap();
    heal(cluster);
}

#[test]
fn a_write_does_not_wait_for_the_backoff_of_tcp_after_a_repair() {
    // TCP retransmits after about 26 s, and then not before 52 s.
    const FAULT: Duration = Duration::from_secs(30);
    const RESUME_MAX: Duration = Duration::from_secs(15);
    let cluster = &demo_cluster(Setup::three().in_namespaces());
    write(cluster, 0, 0..1, 1);
    let from_engine = format!("ip saddr {} {LARGE}", cluster.network().address(0));
    (1..3).for_each(|node| cluster.network().drop_at(node, &from_engine).unwrap());
    let began = Instant::now();
    let repaired = scope(|scope| {
        let writer = scope.spawn(|| write(cluster, 0, 0..1, 2));
        until_blamed(cluster, 0, 0, "drops large packets");
        let explained = cluster.ask(0, "explain demo").out;
        assert!(explained.contains("MTU"), "{explained}");
        cluster.until_volume(0, |volume| volume["health"]["state"] != "healthy");
        sleep(FAULT.saturating_sub(began.elapsed()));
        assert!(!writer.is_finished());
        cluster.network().heal().unwrap();
        Instant::now()
    });
    let waited = repaired.elapsed();
    println!("resumed after {waited:?}");
    assert!(waited < RESUME_MAX);
    assert_eq!(read(cluster, 0, 0..1), [2]);
    heal(cluster);
}

#[test]
fn a_leader_behind_a_firewall_gives_way_to_the_majority() {
    let cluster = &demo_cluster(Setup::three().in_namespaces());
    write(cluster, 0, 0..1, 7);
    cluster.run_at(0, "volume detach demo");
    let old = leader(cluster);
    let other = (old + 1) % 3;
    cluster.network().drop_at(old, &format!("tcp dport {PEER_PORT}")).unwrap();
    cluster.until_at(other, "status", |status| {
        items(&status["nodes"]).any(|it| it["role"] == "leader" && it["name"] != cluster.name(old))
    });
    cluster.run_at(other, &format!("volume attach demo --node {}", cluster.name(other)));
    assert_eq!(read(cluster, other, 0..1), [7]);
    (0..3).for_each(|asked| until_blamed(cluster, asked, old, "is cut"));
    heal(cluster);
}

#[test]
fn a_follower_without_a_link_to_the_leader_stays_current_and_stops_campaigning() {
    let cluster = &Cluster::formed(Setup::three().in_namespaces());
    let first = leader(cluster);
    let follower = (first + 1) % 3;
    cluster.network().cut(first, follower).unwrap();
    until_blamed(cluster, first, follower, "is cut");
    soon("both ends of the link", || cluster.ask(first, "status").out.contains("between it and"));
    for (from, to) in [(first, follower), (follower, first)] {
        cluster.run_at(from, &format!("volume create from{from} --size 8MiB --replicas 1"));
        cluster.until_at(to, "volume list", |all| all.to_string().contains(&format!("from{from}")));
    }
    let term = |status: &Value| status["cluster"]["term"].as_u64().unwrap();
    cluster.until_at(follower, "status", |before| {
        // A node without a leader campaigns several times in this span.
        sleep(Duration::from_secs(5));
        (0..3).all(|node| term(&cluster.show_at(node, "status")) == term(before))
    });
    heal(cluster);
}

#[test]
fn the_far_end_of_a_cut_link_is_never_called_down() {
    let cluster = &Cluster::formed(Setup::three().in_namespaces());
    sleep(PROBES_STARTED);
    cluster.network().cut(0, 1).unwrap();
    cluster.until_at(0, "status", |status| {
        assert!(items(&status["conditions"]).all(|it| it["cause"] != "node-down"), "{status}");
        items(&status["conditions"]).any(|it| it["cause"] == "network-partition")
    });
    heal(cluster);
}

#[test]
fn a_node_that_cannot_connect_lists_the_volumes_of_others_as_unknown() {
    let cluster = &demo_cluster(Setup::three().in_namespaces());
    write(cluster, 0, 0..1, 1);
    cluster.network().drop_at(2, &format!("tcp sport {PEER_PORT}")).unwrap();
    cluster.until_at(2, "volume show demo", |volume| volume["health"]["state"] == "unknown");
    cluster.until_at(2, "volume list", |all| all.to_string().contains("health is unknown"));
    heal(cluster);
}

#[test]
fn a_request_that_waits_at_a_relay_makes_its_volume_unhealthy() {
    let cluster = &demo_cluster(Setup::three().in_namespaces());
    cluster.run_at(0, "volume relay demo node3");
    block_on(async { drop(admitted(cluster, 2, VOLUME).await) });
    let mut client = nbd(cluster, 2, VOLUME);
    cluster.run_at(0, "volume qos demo --max-iops 1000");
    let from_relay = format!("ip saddr {} {LARGE}", cluster.network().address(2));
    (0..2).for_each(|node| cluster.network().drop_at(node, &from_relay).unwrap());
    let began = Instant::now();
    scope(|scope| {
        scope.spawn(|| assert_eq!(client.write(0, &[3; 4096]), 0));
        cluster.until_volume(1, |volume| volume["health"].to_string().contains("unanswered"));
        let reported = began.elapsed();
        heal(cluster);
        assert!(reported < Duration::from_secs(30), "the limit does not explain the wait");
    });
    assert_eq!(read(cluster, 0, 0..1), [3]);
}

#[test]
fn writes_and_changes_resume_soon_after_an_outage_of_all_links() {
    // Keepalive closes the idle connections after 35 s. TCP retransmits after 52 s and 105 s.
    const FAULT: Duration = Duration::from_secs(60);
    const RESUME_MAX: Duration = Duration::from_secs(15);
    let cluster = &demo_cluster(Setup::three().in_namespaces());
    write(cluster, 0, 0..1, 1);
    let mut client = nbd(cluster, 0, VOLUME);
    client.set_timeouts(Some(FAULT * 2), Some(FAULT * 2));
    (0..3).for_each(|node| cluster.network().cut(node, (node + 1) % 3).unwrap());
    let repaired = scope(|scope| {
        let writer = scope.spawn(|| assert_eq!(client.write(0, &[2; 4096]), 0));
        sleep(FAULT);
        assert!(!writer.is_finished());
        cluster.network().heal().unwrap();
        Instant::now()
    });
    println!("the write resumed after {:?}", repaired.elapsed());
    cluster.run_at(1, "node tag node2 repaired");
    assert!(repaired.elapsed() < RESUME_MAX);
    heal(cluster);
}

#[test]
fn a_firewall_that_blocks_only_new_connections_is_named() {
    let cluster = &demo_cluster(Setup::three().in_namespaces());
    let sick = leader(cluster);
    sleep(PROBES_STARTED);
    cluster
        .network()
        .drop_at(sick, &format!("tcp dport {PEER_PORT} tcp flags & (syn | ack) == syn"))
        .unwrap();
    // The summary says "is cut" if a starved node has lost its established connections too.
    (0..3).for_each(|asked| until_blamed(cluster, asked, sick, "network"));
    cluster.run_at((sick + 1) % 3, "node tag node1 changed");
    write(cluster, 0, 0..1, 1);
    heal(cluster);
}

#[test]
fn a_wrong_mtu_is_named_although_it_stops_tls_handshakes() {
    let cluster = &Cluster::formed(Setup { secure: true, ..Setup::three().in_namespaces() });
    sleep(PROBES_STARTED);
    for port in ["sport", "dport"] {
        cluster.network().drop_at(2, &format!("tcp {port} {PEER_PORT} meta length > 400")).unwrap();
    }
    until_blamed(cluster, 0, 2, "drops large packets");
    heal(cluster);
}

#[test]
fn a_relay_takes_a_detour_until_its_link_is_repaired() {
    for (secure, at, from, packets) in [(false, 0, 2, LARGE), (true, 2, 0, "")] {
        let cluster = &demo_cluster(Setup { secure, ..Setup::three().in_namespaces() });
        cluster.run_at(0, "volume relay demo node3");
        block_on(async { drop(admitted(cluster, 2, VOLUME).await) });
        write(cluster, 2, 0..1, 1);
        cluster
            .network()
            .drop_at(at, &format!("ip saddr {} {packets}", cluster.network().address(from)))
            .unwrap();
        let began = Instant::now();
        write(cluster, 2, 0..1, 2);
        println!("the write took {:?}", began.elapsed());
        assert_eq!([read(cluster, 2, 0..1), read(cluster, 0, 0..1)], [[2], [2]]);
        heal(cluster);
        await_log(cluster, 2, "relays use the direct path again");
        write(cluster, 2, 0..1, 3);
        assert_eq!(read(cluster, 0, 0..1), [3]);
    }
}

/// Drops the replies on the connections over which `node` has sent far more than it has received.
/// Its probes and new connections still work.
fn forget_connections(cluster: &Cluster, node: usize) {
    let count = |line: &str, key: &str| -> u64 {
        line.split_whitespace().find_map(|it| it.strip_prefix(key)?.parse().ok()).unwrap_or(0)
    };
    let filter = format!("-HtniO state established dport = :{PEER_PORT}");
    let listed =
        tools::succeed(cluster.network().command(node, "ss").args(filter.split(' '))).unwrap();
    let ports: Vec<&str> = listed
        .lines()
        .filter(|it| count(it, "bytes_sent:") > 10 * count(it, "bytes_received:"))
        .filter_map(|it| it.split_whitespace().nth(2)?.rsplit(':').next())
        .collect();
    assert!(!ports.is_empty(), "{listed}");
    cluster.network().drop_at(node, &format!("tcp dport {{ {} }}", ports.join(", "))).unwrap();
}

#[test]
fn relays_and_engines_replace_connections_that_a_firewall_has_forgotten() {
    // The relay's own limit on silence is longer.
    const PAUSE_MAX: Duration = Duration::from_secs(10);
    let cluster = &demo_cluster(Setup::three().in_namespaces());
    cluster.run_at(0, "volume relay demo node3");
    block_on(async { drop(admitted(cluster, 2, VOLUME).await) });
    let mut client = nbd(cluster, 2, VOLUME);
    (0..64).for_each(|_| assert_eq!(client.write(0, &[1; 16384]), 0));
    for node in [2, 0] {
        forget_connections(cluster, node);
        let began = Instant::now();
        assert_eq!(client.write(0, &[2; 4096]), 0);
        assert!(began.elapsed() < PAUSE_MAX, "{:?} at node {node}", began.elapsed());
    }
    assert_eq!(read(cluster, 0, 0..1), [2]);
    heal(cluster);
}

/// Starts a secure cluster whose fourth node is a compute node, and returns its leader.
fn start_with_compute_node(cluster: &Cluster) -> usize {
    cluster.found(|first| cluster.start(first)).unwrap();
    (1..3).for_each(|node| cluster.start(node).unwrap());
    start_compute(cluster, 3);
    (0..4).for_each(|node| await_log(cluster, node, "ready node"));
    cluster.until_at(0, "status", |status| {
        items(&status["nodes"]).filter(|it| it["role"] == "voter").count() == 2
    });
    leader(cluster)
}

#[test]
fn a_compute_node_without_a_link_to_the_leader_attaches_a_volume() {
    let setup = Setup { nodes: 4, secure: true, ..Setup::three().in_namespaces() };
    let cluster = &Cluster::temporary(setup);
    let leader = start_with_compute_node(cluster);
    cluster.run_at(0, "volume create demo --size 8MiB");
    cluster.network().cut(leader, 3).unwrap();
    cluster.run_at(leader, "node tag node1 after-the-cut");
    cluster.until_at(3, "node list", |nodes| nodes.to_string().contains("after-the-cut"));
    cluster.run_at(3, "volume attach demo --node node4");
    write(cluster, 3, 0..1, 5);
    assert_eq!(read(cluster, 3, 0..1), [5]);
    until_blamed(cluster, leader, 3, "is cut");
    heal(cluster);
}

#[test]
fn an_idle_compute_node_does_not_take_a_cut_link_for_a_lost_node() {
    let setup = Setup { nodes: 4, secure: true, ..Setup::three().in_namespaces() };
    let cluster = &Cluster::temporary(setup);
    let holder = (start_with_compute_node(cluster) + 1) % 3;
    let name = cluster.name(holder);
    cluster.run_at(0, &format!("node tag {name} only"));
    cluster.run_at(0, "volume create single --size 8MiB --replicas 1 --tags only");
    cluster.run_at(0, "volume detach single");
    cluster.run_at(0, "volume delete single --trash 1h");
    cluster.network().cut(holder, 3).unwrap();
    let refusal = cluster.ask(3, &format!("node remove {name} --force")).err;
    assert!(refusal.contains("formerly single"), "{refusal}");
    assert!(cluster.run_at(holder, "volume list --deleted").contains("single"));
}

#[test]
fn the_cut_link_of_an_idle_compute_node_is_named_by_the_storage_nodes() {
    let setup = Setup { nodes: 4, secure: true, ..Setup::three().in_namespaces() };
    let cluster = &Cluster::temporary(setup);
    let leader = start_with_compute_node(cluster);
    cluster.until_status_is_healthy(3);
    cluster.network().cut(leader, 3).unwrap();
    (0..3).for_each(|asked| until_blamed(cluster, asked, 3, "is cut"));
    heal(cluster);
}

#[test]
fn the_wrong_mtu_of_an_idle_compute_node_is_named() {
    let setup = Setup { nodes: 4, secure: true, ..Setup::three().in_namespaces() };
    let cluster = &Cluster::temporary(setup);
    (0..4).for_each(|node| cluster.network().set_mtu(node, 9000, 9000).unwrap());
    let leader = start_with_compute_node(cluster);
    cluster.until_status_is_healthy(3);
    cluster.network().set_mtu(3, 9000, 1500).unwrap();
    until_blamed(cluster, leader, 3, "drops large packets");
    cluster.network().set_mtu(3, 9000, 9000).unwrap();
    heal(cluster);
}

#[test]
fn an_idle_compute_node_that_reaches_no_quorum_gets_no_engine() {
    let setup = Setup { nodes: 4, secure: true, ..Setup::three().in_namespaces() };
    let cluster = &Cluster::temporary(setup);
    let leader = start_with_compute_node(cluster);
    cluster.until_status_is_healthy(3);
    cluster.run_at(leader, "volume create demo --size 8MiB --replicas 3");
    cluster.run_at(leader, &format!("volume attach demo --node {}", cluster.name(leader)));
    write(cluster, leader, 0..1, 5);
    (1..3).for_each(|step| cluster.network().cut((leader + step) % 3, 3).unwrap());
    let refusal = cluster.ask(leader, "volume move demo --node node4").err;
    assert!(refusal.contains("cannot reach a majority"), "{refusal}");
    assert_eq!(read(cluster, leader, 0..1), [5]);
    heal(cluster);
}

#[test]
fn a_partitioned_node_gets_no_engine_and_no_new_replica() {
    let cluster = &demo_cluster(Setup::three().in_namespaces());
    write(cluster, 0, 0..1, 1);
    cluster.network().drop_at(2, LARGE).unwrap();
    (0..3).for_each(|asked| until_blamed(cluster, asked, 2, "drops large packets"));
    // The first lasting fault is reported, and the node's other paths follow within a few rounds.
    sleep(Duration::from_secs(10));
    let refusal = cluster.ask(0, "volume move demo --node node3").err;
    assert!(refusal.contains("cannot reach a majority"), "{refusal}");
    assert_eq!(read(cluster, 0, 0..1), [1]);
    for name in ["a", "b"] {
        cluster.run_at(0, &format!("volume create {name} --size 8MiB --replicas 2"));
        let shown = cluster.show_at(0, &format!("volume show {name}"));
        assert_eq!(items(&shown["replicas"]).filter(|it| it["node"] != "node3").count(), 2);
    }
    heal(cluster);
}
