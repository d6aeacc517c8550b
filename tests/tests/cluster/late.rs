//! A write on an abandoned connection never overwrites what the client wrote on a newer one, if the
//! client identifies its connections or the server can see that the old one is closed.

use super::volume::{open_export, read_block, write_block};
use crate::support::{block_on, demo_cluster};
use holdfast_tests::Error;
use holdfast_tests::cluster::{Setup, VOLUME};
use rustix::process::Signal;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const ESTALE: u32 = 116;
const ROUNDS: u8 = 40;

#[test]
fn a_write_of_a_closed_connection_never_overwrites_a_newer_one() {
    overtake_closed_connections(Setup::three());
}

#[test]
fn a_closed_connection_is_fenced_from_the_shards_of_other_stripes() {
    overtake_closed_connections(Setup::three().striped(2));
}

fn overtake_closed_connections(setup: Setup) {
    let cluster = &demo_cluster(setup);
    block_on(async {
        for round in 1..=ROUNDS {
            let old = open_export(cluster, 0, VOLUME).await.unwrap();
            // The node is paused while the write arrives and its connection closes.
            cluster.freeze(0).unwrap();
            let sent = timeout(Duration::from_millis(10), write_block(&old, 0, round)).await;
            assert!(sent.is_err(), "a stopped node answered: {sent:?}");
            drop(old);
            let new = open_export(cluster, 0, VOLUME);
            let resume = async {
                sleep(Duration::from_millis(u64::from(round % 4))).await;
                cluster.signal(0, Signal::CONT).unwrap();
            };
            let (new, ()) = tokio::join!(new, resume);
            let new = new.unwrap();
            write_block(&new, 0, round + 100).await.unwrap();
            for _ in 0..4 {
                let found = read_block(&new, 0).await.unwrap();
                assert_eq!(found, round + 100, "the old write came after the new one");
                sleep(Duration::from_millis(5)).await;
            }
        }
    });
    cluster.identical(0).unwrap();
}

#[test]
fn a_client_that_moves_to_another_node_fences_the_writes_left_in_its_relay() {
    overtake_relay(Setup::three(), 0);
}

#[test]
fn a_client_that_moves_fences_all_stripes() {
    const IN_SECOND_STRIPE: u64 = 1500;
    overtake_relay(Setup::three().striped(2), IN_SECOND_STRIPE);
}

fn overtake_relay(setup: Setup, block: u64) {
    let cluster = &demo_cluster(setup);
    cluster.run_at(0, "volume relay demo node2");
    let open = async |node: usize| open_export(cluster, node, VOLUME).await.unwrap();
    block_on(async {
        let old = open(1).await;
        old.identify(7, 1).await.unwrap();
        cluster.freeze(1).unwrap();
        let moved = async {
            let new = open(0).await;
            new.identify(7, 3).await.unwrap();
            write_block(&new, block, b'B').await.unwrap();
            cluster.signal(1, Signal::CONT).unwrap();
            new
        };
        let (late, new) = tokio::join!(write_block(&old, block, b'A'), moved);
        assert!(late.is_err(), "the write of the older generation was carried out");
        for node in [0, 1] {
            let refused = open(node).await.identify(7, 2).await;
            assert!(matches!(refused, Err(Error::Refused { errno: ESTALE, .. })), "{refused:?}");
        }
        assert_eq!(read_block(&new, block).await.unwrap(), b'B');
    });
}
