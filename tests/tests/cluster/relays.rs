//! Clients use a volume through nodes that its engine is not on.

use super::volume::{admitted, open_export, read_block, write_block};
use crate::support::{block_on, demo_cluster};
use holdfast_testkit::Wait;
use holdfast_tests::cluster::{COME_UP_MAX, Setup, VOLUME};
use holdfast_tests::{command, tools};
use rustix::process::Signal;
use serde_json::Value;

fn attached_to(node: &str) -> impl Fn(&Value) -> bool {
    move |volume| volume["state"] == "serving" && volume["attached"]["node"] == node
}

#[test]
fn a_relay_starts_and_ends_on_request() {
    let cluster = &demo_cluster(Setup::three());
    let info = || tools::run(&mut command!("qemu-img", "info", cluster.unix(2, VOLUME))).unwrap();
    assert_ne!(info().code, 0);
    cluster.run_at(0, "volume relay demo node3");
    cluster.until_volume(2, |volume| volume["relays"][0] == "node3");
    // The node starts to relay shortly after it learns of the change.
    let wait = Wait::new(COME_UP_MAX, 0);
    wait.until_or(|| info().code == 0, || format!("{:?}\n{}", info(), cluster.logs()));
    cluster.run_at(0, "volume relay demo node3 --end");
    wait.until_or(|| info().code != 0, || cluster.logs());
    assert!(info().err.contains("is served by node node1"), "{:?}", info());
}

/// The engine's node is paused until another takes over. After it resumes, it must return no stale
/// data, and must relay new clients to the new engine.
#[test]
fn a_node_relays_the_volume_whose_engine_was_taken_from_it() {
    let soon = ["--shrink-after-ms", "1000"];
    let cluster = &demo_cluster(Setup::three().sharded().with(soon));
    cluster.run_at(0, "volume relay demo node2");
    cluster.until_volume(1, |volume| volume["relays"][0] == "node2");
    block_on(async {
        let old = open_export(cluster, 0, VOLUME).await.unwrap();
        write_block(&old, 0, 1).await.unwrap();
        let other = admitted(cluster, 1, VOLUME).await;
        cluster.freeze(0).unwrap();
        // This write waits for the failover.
        write_block(&other, 0, 2).await.unwrap();
        let volume = cluster.show_at(1, "volume show demo");
        assert!(!attached_to("node1")(&volume), "{volume}");
        cluster.signal(0, Signal::CONT).unwrap();
        if let Ok(found) = read_block(&old, 0).await {
            assert_eq!(found, 2, "the old engine answered");
        }
        let again = admitted(cluster, 0, VOLUME).await;
        write_block(&again, 0, 3).await.unwrap();
        let found = read_block(&other, 0).await.unwrap();
        assert_eq!(found, 3);
    });
}

/// The handover leaves a multipath host with an optimized path. The new engine waits for no lease,
/// so it serves before the old engine's node has exited.
#[test]
fn a_node_that_stops_hands_its_engine_to_the_relay_first() {
    stop_beside_a_relay(Setup::three());
}

#[test]
fn a_node_that_stops_hands_all_stripes_to_the_relay_first() {
    stop_beside_a_relay(Setup::three().striped(2));
}

fn stop_beside_a_relay(setup: Setup) {
    let cluster = &demo_cluster(setup);
    cluster.run_at(0, "volume relay demo node3");
    block_on(async {
        for (fill, (from, to)) in (1..).zip([(0, 2), (2, 0), (0, 2)]) {
            cluster.wait_healthy(from).unwrap();
            let (here, there) =
                (admitted(cluster, from, VOLUME).await, admitted(cluster, to, VOLUME).await);
            write_block(&here, 0, fill).await.unwrap();
            cluster.stop(from).unwrap();
            let volume = cluster.show_at(to, "volume show demo");
            assert!(attached_to(cluster.name(to))(&volume), "{volume}\n{}", cluster.logs());
            assert_eq!(read_block(&there, 0).await.unwrap(), fill);
            cluster.start(from).unwrap();
            write_block(&admitted(cluster, from, VOLUME).await, 0, 0).await.unwrap();
        }
    });
}

#[test]
fn a_read_only_attach_never_interrupts_the_writer() {
    let cluster = &demo_cluster(Setup::three());
    let attach = |node| ["volume", "attach", VOLUME, "--read-only", "--node", node];
    block_on(async {
        let writer = admitted(cluster, 0, VOLUME).await;
        let reads_only = async |fill| {
            write_block(&writer, 0, fill).await.unwrap();
            let reader = admitted(cluster, 1, VOLUME).await;
            assert_eq!(read_block(&reader, 0).await.unwrap(), fill);
            write_block(&reader, 0, 0).await.unwrap_err();
            assert_eq!(read_block(&writer, 0).await.unwrap(), fill);
        };
        cluster.cli(2, &attach("node2")).unwrap();
        reads_only(1).await;
        cluster.try_cli(0, &attach("node1")).unwrap().exits(1, "has clients on node node1");
        // The restriction survives a restart, and holds when the engine runs on the reader's node.
        cluster.stop(1).unwrap();
        cluster.start(1).unwrap();
        reads_only(2).await;
        cluster.run_at(0, "volume move demo node2");
        reads_only(3).await;

        cluster.run_at(2, "volume detach demo --node node2");
        write_block(&writer, 0, 4).await.unwrap();
        let volume = cluster.show_at(2, "volume show demo");
        assert!(attached_to("node1")(&volume) && volume["relays"][0].is_null(), "{volume}");
        cluster.run_at(1, "volume relay demo node2");
        write_block(&admitted(cluster, 1, VOLUME).await, 0, 5).await.unwrap();
    });
}

#[test]
fn a_move_to_a_frozen_node_is_refused_and_leaves_no_request() {
    let cluster = demo_cluster(Setup::three());
    cluster.freeze(2).unwrap();
    cluster.ask(0, "volume move demo node3").exits(1, "node node3 does not answer");
    let volume = cluster.show_at(0, "volume show demo");
    assert!(volume["moves_to"].is_null() && attached_to("node1")(&volume), "{volume}");
}
