//! A client that names an attachment can use the volume through any node while that attachment
//! lasts. None of its writes takes effect afterwards.

use crate::on_cluster;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::nbd::{Connection, Request, wire};
use holdfast_tests::{Error, Result};
use rustix::process::Signal;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::LocalSet;
use tokio::time::{sleep, timeout};

const LEN: u32 = 4096;
const SHOW: [&str; 3] = ["volume", "show", VOLUME];
/// `NBD_REP_ERR_UNKNOWN` without the error bit.
const UNKNOWN: u32 = 6;

fn number(cluster: &Cluster, node: usize) -> u64 {
    cluster.json(node, &SHOW).unwrap()["attachment"].as_u64().unwrap()
}

async fn open(cluster: &Cluster, node: usize, number: u64) -> Result<Connection> {
    Connection::open(&cluster.target(node).endpoints[0], &format!("{VOLUME}@{number}")).await
}

/// Connects, and retries until the node has learned that it relays the volume.
async fn open_soon(cluster: &Cluster, node: usize, number: u64) -> Connection {
    let deadline = Instant::now() + COME_UP_MAX;
    loop {
        match open(cluster, node, number).await {
            Ok(connection) => return connection,
            Err(error) => assert!(Instant::now() < deadline, "{error}\n{}", cluster.logs()),
        }
        sleep(Duration::from_millis(20)).await;
    }
}

async fn write(connection: &Connection, fill: u8) -> Result<()> {
    let data = vec![fill; LEN as usize];
    let write = Request { command: wire::CMD_WRITE, flags: 0, offset: 0, len: LEN, data: &data };
    connection.call(write).await.map(drop)
}

async fn read(connection: &Connection) -> u8 {
    connection.read(0, LEN).await.unwrap()[0]
}

async fn refused(cluster: &Cluster, node: usize, number: u64) -> String {
    match open(cluster, node, number).await {
        Err(Error::Refused { errno: UNKNOWN, message }) => message,
        other => panic!("{other:?}\n{}", cluster.logs()),
    }
}

fn run<T>(test: impl AsyncFnOnce() -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    LocalSet::new().block_on(&runtime, test())
}

#[test]
fn an_attachment_lasts_until_the_volume_is_taken() {
    on_cluster(Setup::three(), |cluster, _| {
        let first = number(cluster, 0);
        assert!(first > 0);
        cluster.cli(0, &["volume", "relay", VOLUME, "node2"]).unwrap();
        run(async || {
            let (here, there) =
                (open(cluster, 0, first).await.unwrap(), open_soon(cluster, 1, first).await);
            write(&here, 1).await.unwrap();
            cluster.cli(0, &["volume", "move", VOLUME, "node3"]).unwrap();
            cluster.cli(0, &["volume", "attach", VOLUME, "--node", "node1"]).unwrap();
            write(&here, 2).await.unwrap();
            assert_eq!(number(cluster, 0), first, "it was given to node1 all the time");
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
            assert_eq!(read(&again).await, 2);
            drop(there);

            // Attaching to the same node again creates a new attachment.
            cluster.cli(1, &["volume", "detach", VOLUME]).unwrap();
            let over = format!("attachment {first} of volume {VOLUME} is over: ");
            let message = refused(cluster, 0, first).await;
            assert!(
                message.contains(&format!("{over}the volume is attached to no node")),
                "{message}"
            );
            cluster.cli(0, &["volume", "attach", VOLUME, "--node", "node1"]).unwrap();
            let second = number(cluster, 0);
            assert!(second > first);
            assert!(write(&again, 3).await.is_err(), "who came by the first is gone");
            for node in 0..3 {
                let message = refused(cluster, node, first).await;
                assert!(message.contains(&over) && message.contains("to node node1"), "{message}");
            }
            let now = open(cluster, 0, second).await.unwrap();
            assert_eq!(read(&now).await, 2);
            // This attachment number has never existed.
            let message = refused(cluster, 0, second + 9).await;
            assert!(message.contains(" is over: "), "{message}");
            // This node does not serve the volume.
            let message = refused(cluster, 2, second).await;
            assert!(message.contains("is served by node node1"), "{message}");
        });
    });
}

/// Detaches the volume and attaches it to the same node again, even if that node is unresponsive.
fn take_again(cluster: &Arc<Cluster>, asked: usize, before: u64) {
    let ask = |args: &'static [&'static str]| {
        let cluster = cluster.clone();
        // Both commands wait for that node, so they run in the background.
        std::thread::spawn(move || cluster.try_cli(asked, args).map(drop))
    };
    // This uses `volume list`, because `volume show` would query the paused node.
    let wait = |what: &str, test: &dyn Fn(&Value) -> bool| {
        let of_all = |all: &Value| test(&all[0]);
        cluster.wait(asked, &["volume", "list"], COME_UP_MAX, what, of_all).unwrap();
    };
    let detach = ask(&["volume", "detach", VOLUME]);
    wait("a detached volume", &|volume| volume["attached"].is_null());
    let attach = ask(&["volume", "attach", VOLUME, "--node", "node1"]);
    wait("another attachment", &|volume| volume["attachment"].as_u64() > Some(before));
    cluster.signal(0, Signal::CONT).unwrap();
    detach.join().unwrap().unwrap();
    attach.join().unwrap().unwrap();
}

#[test]
fn a_pending_write_never_takes_effect_in_the_next_attachment() {
    on_cluster(Setup::three(), |cluster, _| {
        run(async || {
            let first = number(cluster, 0);
            let old = open(cluster, 0, first).await.unwrap();
            // The engine's node is paused with a write in its socket, and misses the new
            // attachment.
            cluster.freeze(0).unwrap();
            assert!(timeout(Duration::from_millis(10), write(&old, 1)).await.is_err());
            take_again(cluster, 1, first);
            let second = number(cluster, 1);
            let now = open(cluster, 0, second).await.unwrap();
            write(&now, 2).await.unwrap();
            assert!(write(&old, 3).await.is_err(), "it is let through");

            // The test repeats with a relay, which sees itself relaying both before and after the
            // change.
            let relay = ["volume", "relay", VOLUME, "node2"];
            cluster.cli(0, &relay).unwrap();
            let old = open_soon(cluster, 1, second).await;
            assert_eq!(read(&old).await, 2);
            cluster.freeze(1).unwrap();
            assert!(timeout(Duration::from_millis(10), write(&old, 4)).await.is_err());
            take_again(cluster, 2, second);
            cluster.cli(0, &relay).unwrap();
            let third = number(cluster, 0);
            let now = open(cluster, 0, third).await.unwrap();
            write(&now, 5).await.unwrap();
            cluster.signal(1, Signal::CONT).unwrap();
            assert!(write(&old, 6).await.is_err(), "it is let through");
            let later = open_soon(cluster, 1, third).await;
            assert_eq!((read(&later).await, read(&now).await), (5, 5), "it came late");
        });
    });
}
