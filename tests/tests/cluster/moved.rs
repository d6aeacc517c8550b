//! Nodes that change their addresses, and a node whose machine was cloned.

use crate::on_cluster;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::nbd::{Connection, Request, wire};
use holdfast_tests::tools;
use std::process::Command;
use tokio::task::LocalSet;

const LEN: usize = 4096;

/// Writes `fill` to its own block, and checks the blocks of all earlier values.
fn write_on(cluster: &Cluster, node: usize, fill: u8) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    LocalSet::new().block_on(&runtime, async {
        let target = cluster.target(node);
        let connection = Connection::open(&target.endpoints[0], VOLUME).await.unwrap();
        let data = vec![fill; LEN];
        let (command, len) = (wire::CMD_WRITE, LEN as u32);
        let offset = u64::from(fill) * LEN as u64;
        connection.call(Request { command, flags: 0, offset, len, data: &data }).await.unwrap();
        for fill in 1..=fill {
            let found = connection.read(u64::from(fill) * LEN as u64, len).await.unwrap();
            assert!(found.iter().all(|byte| *byte == fill), "block {fill}");
        }
    });
}

#[test]
fn every_node_comes_back_at_a_new_address_and_serves_its_data() {
    on_cluster(Setup::three(), |cluster, _| {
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
    });
}

#[test]
fn a_copy_of_a_running_node_ends_and_says_why() {
    on_cluster(Setup::three(), |cluster, dir| {
        write_on(cluster, 0, 1);
        cluster.stop(1).unwrap();
        let copy = dir.join("copy");
        tools::succeed(Command::new("cp").arg("-a").arg(cluster.dir(1)).arg(&copy)).unwrap();
        cluster.start(1).unwrap();
        cluster.wait_formed().unwrap();
        let mut second = cluster.start_copy(1, &copy, 20).unwrap();
        let ended = second.wait(COME_UP_MAX).unwrap();
        let said = second.log();
        assert!(!ended.success(), "{said}");
        let names_all =
            ["is already running", "copy of its data directory", copy.to_str().unwrap()];
        assert!(names_all.iter().all(|words| said.contains(words)), "{said}");
        // The original node is unaffected.
        assert!(!cluster.has_ended(1).unwrap());
        write_on(cluster, 0, 2);
        cluster.identical(0).unwrap();
    });
}
