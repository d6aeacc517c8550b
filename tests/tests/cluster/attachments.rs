//! A client that names an attachment can use the volume through any node while that attachment
//! lasts. None of its writes takes effect afterwards.

use super::volume::{admitted, open_export, read_block, write_block};
use crate::support::{block_on, demo_cluster};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::nbd::Connection;
use holdfast_tests::{Error, Result};
use rustix::process::Signal;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// `NBD_REP_ERR_UNKNOWN` without the error bit.
const UNKNOWN: u32 = 6;

fn number(cluster: &Cluster, node: usize) -> u64 {
    cluster.show_at(node, "volume show demo")["attachment"].as_u64().unwrap()
}

async fn open(cluster: &Cluster, node: usize, number: u64) -> Result<Connection> {
    open_export(cluster, node, &format!("{VOLUME}@{number}")).await
}

async fn refused(cluster: &Cluster, node: usize, number: u64) -> String {
    match open(cluster, node, number).await {
        Err(Error::Refused { errno: UNKNOWN, message }) => message,
        other => panic!("{other:?}\n{}", cluster.logs()),
    }
}

#[test]
fn an_attachment_lasts_until_the_volume_is_taken() {
    let cluster = &demo_cluster(Setup::three());
    let first = number(cluster, 0);
    assert!(first > 0);
    cluster.run_at(0, "volume relay demo node2");
    block_on(async {
        let (here, there) = (
            open(cluster, 0, first).await.unwrap(),
            admitted(cluster, 1, &format!("demo@{first}")).await,
        );
        write_block(&here, 0, 1).await.unwrap();
        cluster.run_at(0, "volume move demo node3");
        cluster.run_at(0, "volume attach demo --node node1");
        write_block(&here, 0, 2).await.unwrap();
        assert_eq!(number(cluster, 0), first, "a repeated attach must keep the attachment number");
        cluster.kill(0).unwrap();
        cluster.start(0).unwrap();
        let deadline = Instant::now() + COME_UP_MAX;
        // Once the node listens, it delays the handshake until the volume is served.
        let again = loop {
            match open(cluster, 0, first).await {
                Ok(again) => break again,
                Err(Error::Io { .. }) => {
                    assert!(Instant::now() < deadline, "{}", cluster.logs())
                }
                Err(other) => panic!("{other}\n{}", cluster.logs()),
            }
            sleep(Duration::from_millis(10)).await;
        };
        assert_eq!(read_block(&again, 0).await.unwrap(), 2);
        drop(there);

        // Attaching to the same node again creates a new attachment.
        cluster.run_at(1, "volume detach demo");
        let over = format!("attachment {first} of volume {VOLUME} is over: ");
        let message = refused(cluster, 0, first).await;
        assert!(message.contains(&format!("{over}the volume is attached to no node")), "{message}");
        cluster.run_at(0, "volume attach demo --node node1");
        let second = number(cluster, 0);
        assert!(second > first);
        assert!(
            write_block(&again, 0, 3).await.is_err(),
            "a client of the first attachment must be fenced"
        );
        for node in 0..3 {
            let message = refused(cluster, node, first).await;
            assert!(message.contains(&over) && message.contains("to node node1"), "{message}");
        }
        let now = open(cluster, 0, second).await.unwrap();
        assert_eq!(read_block(&now, 0).await.unwrap(), 2);
        // This attachment number has never existed.
        let message = refused(cluster, 0, second + 9).await;
        assert!(message.contains(" is over: "), "{message}");
        // This node does not serve the volume.
        let message = refused(cluster, 2, second).await;
        assert!(message.contains("is served by node node1"), "{message}");
    });
}

/// Detaches the volume and attaches it to the same node again, even if that node is unresponsive.
fn reattach(cluster: &Arc<Cluster>, asked: usize, before: u64) {
    let ask = |args: &'static [&'static str]| {
        let cluster = cluster.clone();
        // Both commands wait for that node, so they run in the background.
        std::thread::spawn(move || cluster.try_cli(asked, args).map(drop))
    };
    // This uses `volume list`, because `volume show` would query the paused node.
    let wait =
        |done: &dyn Fn(&Value) -> bool| cluster.until_at(asked, "volume list", |all| done(&all[0]));
    let detach = ask(&["volume", "detach", VOLUME]);
    wait(&|volume| volume["attached"].is_null());
    let attach = ask(&["volume", "attach", VOLUME, "--node", "node1"]);
    wait(&|volume| volume["attachment"].as_u64() > Some(before));
    cluster.signal(0, Signal::CONT).unwrap();
    detach.join().unwrap().unwrap();
    attach.join().unwrap().unwrap();
}

#[test]
fn a_pending_write_never_takes_effect_in_the_next_attachment() {
    let cluster = &demo_cluster(Setup::three());
    block_on(async {
        let first = number(cluster, 0);
        let old = open(cluster, 0, first).await.unwrap();
        // The engine's node is paused with a write in its socket, and misses the new
        // attachment.
        cluster.freeze(0).unwrap();
        assert!(timeout(Duration::from_millis(10), write_block(&old, 0, 1)).await.is_err());
        reattach(cluster, 1, first);
        let second = number(cluster, 1);
        let now = open(cluster, 0, second).await.unwrap();
        write_block(&now, 0, 2).await.unwrap();
        assert!(
            write_block(&old, 0, 3).await.is_err(),
            "a client of the old attachment must be fenced"
        );

        // The test repeats with a relay, which sees itself relaying both before and after the
        // change.
        let relay = ["volume", "relay", VOLUME, "node2"];
        cluster.cli(0, &relay).unwrap();
        let old = admitted(cluster, 1, &format!("demo@{second}")).await;
        assert_eq!(read_block(&old, 0).await.unwrap(), 2);
        cluster.freeze(1).unwrap();
        assert!(timeout(Duration::from_millis(10), write_block(&old, 0, 4)).await.is_err());
        reattach(cluster, 2, second);
        cluster.cli(0, &relay).unwrap();
        let third = number(cluster, 0);
        let now = open(cluster, 0, third).await.unwrap();
        write_block(&now, 0, 5).await.unwrap();
        cluster.signal(1, Signal::CONT).unwrap();
        assert!(
            write_block(&old, 0, 6).await.is_err(),
            "a client of the old attachment must be fenced"
        );
        let later = admitted(cluster, 1, &format!("demo@{third}")).await;
        assert_eq!(
            (read_block(&later, 0).await.unwrap(), read_block(&now, 0).await.unwrap()),
            (5, 5),
            "a late write has overwritten newer data"
        );
    });
}
