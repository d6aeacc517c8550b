//! Scrubs start automatically, read every replica, and repair every bad block.

use super::volume::{read, write};
use crate::support::{demo_cluster, soon};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup};
use serde_json::Value;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;

/// Two slots and a half.
const BLOCKS: u64 = 40;
const BLOCK: [u8; 4096] = [7; 4096];

/// Detaches the volume, stops a node, and corrupts every block of its replica. Returns that node.
fn corrupt_a_replica(cluster: &Cluster) -> usize {
    write(cluster, 0, 0..BLOCKS, BLOCK[0]);
    cluster.wait_applied(0, COME_UP_MAX).unwrap();
    cluster.run_at(0, "volume detach demo");
    // The node of the first replica runs the scrub, so another one is chosen.
    let node = cluster.holders(0).unwrap().into_iter().rfind(|node| *node != 0).unwrap();
    cluster.stop(node).unwrap();
    let path = cluster.dir(node).join("disk/data");
    let bytes = std::fs::read(&path).unwrap();
    let file = OpenOptions::new().write(true).open(path).unwrap();
    let written = bytes.chunks(BLOCK.len()).enumerate().filter(|(_, block)| *block == BLOCK);
    let corrupted =
        written.map(|(at, _)| file.write_all_at(&[0], (at * BLOCK.len()) as u64).unwrap());
    assert_eq!(corrupted.count() as u64, BLOCKS);
    node
}

fn wait_for_event(cluster: &Cluster, words: &str) {
    soon(words, || cluster.run_at(0, "events").contains(words));
}

#[test]
fn a_scrub_waits_for_an_offline_replica_and_repairs_all_of_it() {
    let cluster = &demo_cluster(Setup::three());
    let node = corrupt_a_replica(cluster);
    cluster.run_at(0, "volume scrub demo");
    wait_for_event(cluster, &format!("did not finish: the replica on {}", cluster.name(node)));
    let scrub = &cluster.show_at(0, "volume show demo")["scrub"];
    assert!(scrub["age_s"].is_null() && scrub["percent"] == 0, "{scrub}");

    cluster.start(node).unwrap();
    cluster.wait_formed().unwrap();
    cluster.run_at(0, "volume scrub demo");
    let done = |volume: &Value| volume["scrub"]["age_s"].is_u64();
    let scrub = &cluster.until_volume(0, done)["scrub"];
    assert!(scrub["mended"] == BLOCKS && scrub["different"] == 0, "{scrub}");
    cluster.attach(node).unwrap();
    assert_eq!(cluster.identical(0).unwrap(), BLOCKS);
    assert_eq!(read(cluster, node, 0..BLOCKS), [BLOCK[0]; BLOCKS as usize]);
}

#[test]
fn one_automatic_scrub_repairs_a_detached_volume() {
    let cluster = &demo_cluster(Setup::three().with(["--scrub-every", "2s"]));
    let node = corrupt_a_replica(cluster);
    cluster.start(node).unwrap();
    wait_for_event(cluster, &format!("repaired {BLOCKS} bad copies of blocks"));
    cluster.attach(0).unwrap();
    assert_eq!(cluster.identical(0).unwrap(), BLOCKS);
}

/// Otherwise a node that restarts every week would never scrub.
#[test]
fn the_time_until_the_first_scrub_outlasts_a_restart() {
    let cluster = &demo_cluster(Setup::three().with(["--scrub-every", "2m"]));
    // A node without the engine also records the time, because the volume may move there.
    let noted = || std::fs::read_to_string(cluster.dir(1).join("scrubs")).ok();
    soon("a note of the volume", || noted().is_some());
    let first = noted();
    cluster.stop(1).unwrap();
    cluster.start(1).unwrap();
    cluster.wait_formed().unwrap();
    assert_eq!(noted(), first);
}
