//! An engine that was paused and replaced must neither write nor serve stale reads after it
//! resumes, on any connection.

use super::volume::{open_export, read_block, write_block};
use crate::support::{block_on, demo_cluster};
use holdfast_tests::Error;
use holdfast_tests::cluster::{Cluster, Setup, VOLUME};
use holdfast_tests::nbd::Connection;
use rustix::process::Signal;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

/// The time that a resumed engine gets to answer its queued requests.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// A round: the engine moves from `old` to `new` while `old` is stopped. Writes
/// `round` before and `round + 1` after.
async fn take_over(cluster: &Cluster, old: usize, new: usize, round: u8) {
    let before = Rc::new(open_export(cluster, old, VOLUME).await.unwrap());
    write_block(&before, 1, round).await.unwrap();
    assert_eq!(read_block(&before, 1).await.unwrap(), round);
    cluster.freeze(old).unwrap();
    // These requests arrive while the engine is paused, so it sees them first when it resumes.
    let asked: Vec<_> = (0..8)
        .map(|_| {
            let before = before.clone();
            spawn_local(async move { read_block(&before, 1).await })
        })
        .collect();
    let late = {
        let before = before.clone();
        spawn_local(async move { write_block(&before, 2, round + 100).await })
    };
    let fresh = {
        let target = cluster.target(old);
        spawn_local(async move {
            let connection = Connection::open(&target.endpoints[0], VOLUME).await?;
            read_block(&connection, 1).await
        })
    };
    sleep(Duration::from_millis(20)).await;

    cluster.attach(new).unwrap();
    let now = open_export(cluster, new, VOLUME).await.unwrap();
    write_block(&now, 1, round + 1).await.unwrap();
    write_block(&now, 2, round + 1).await.unwrap();

    cluster.signal(old, Signal::CONT).unwrap();
    for asked in asked {
        if let Ok(Ok(Ok(found))) = timeout(REPLY_TIMEOUT, asked).await {
            panic!("a replaced engine answered a read with {found}, round {round}");
        }
    }
    if let Ok(Ok(Ok(()))) = timeout(REPLY_TIMEOUT, late).await {
        panic!("a replaced engine acknowledged a write, round {round}");
    }
    if let Ok(Ok(Ok(found))) = timeout(REPLY_TIMEOUT, fresh).await {
        panic!("a replaced engine answered a new connection with {found}, round {round}");
    }
    match open_export(cluster, old, VOLUME).await {
        Err(Error::Refused { .. }) => {}
        Err(error) => assert!(error.is_loss(), "{error}"),
        Ok(connection) => {
            let found = read_block(&connection, 1).await;
            assert!(found.is_err(), "a replaced engine answered with {found:?}, round {round}");
        }
    }
    assert_eq!(read_block(&now, 1).await.unwrap(), round + 1);
    assert_eq!(read_block(&now, 2).await.unwrap(), round + 1, "the late write took effect");
}

#[test]
fn a_replaced_engine_serves_nothing_stale_after_it_resumes() {
    let cluster = &demo_cluster(Setup::three());
    block_on(async {
        for round in 0..4u8 {
            let old = round as usize % 3;
            take_over(cluster, old, (old + 1) % 3, 10 + 2 * round).await;
        }
    });
    cluster.identical(1).unwrap();
}
