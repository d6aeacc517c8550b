//! Scrubs start automatically, read every replica, and repair every bad block.

use crate::on_cluster;
use crate::recover::{read, write};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use serde_json::Value;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;

const SHOW: [&str; 3] = ["volume", "show", VOLUME];
/// Two slots and a half.
const BLOCKS: u64 = 40;
const BLOCK: [u8; 4096] = [7; 4096];

/// Detaches the volume, stops a node, and corrupts every block of its replica. Returns that node.
fn spoil_a_replica(cluster: &Cluster) -> usize {
    write(cluster, 0, 0..BLOCKS, BLOCK[0]);
    cluster.wait_applied(0, COME_UP_MAX).unwrap();
    cluster.cli(0, &["volume", "detach", VOLUME]).unwrap();
    // The node of the first replica runs the scrub, so another one is chosen.
    let node = cluster.holders(0).unwrap().into_iter().rfind(|node| *node != 0).unwrap();
    cluster.stop(node).unwrap();
    let path = cluster.dir(node).join("disk/data");
    let bytes = std::fs::read(&path).unwrap();
    let file = OpenOptions::new().write(true).open(path).unwrap();
    let written = bytes.chunks(BLOCK.len()).enumerate().filter(|(_, block)| *block == BLOCK);
    let spoiled =
        written.map(|(at, _)| file.write_all_at(&[0], (at * BLOCK.len()) as u64).unwrap());
    assert_eq!(spoiled.count() as u64, BLOCKS);
    node
}

fn wait_for_event(cluster: &Cluster, words: &str) {
    let said = |_: &Value| cluster.cli(0, &["events"]).unwrap().contains(words);
    cluster.wait(0, &SHOW, COME_UP_MAX, words, said).unwrap();
}

#[test]
fn a_scrub_waits_for_an_offline_replica_and_repairs_all_of_it() {
    on_cluster(Setup::three(), |cluster, _| {
        let node = spoil_a_replica(cluster);
        cluster.cli(0, &["volume", "scrub", VOLUME]).unwrap();
        wait_for_event(cluster, &format!("did not finish: the replica on {}", cluster.name(node)));
        let scrub = &cluster.json(0, &SHOW).unwrap()["scrub"];
        assert!(scrub["age_s"].is_null() && scrub["percent"] == 0, "{scrub}");

        cluster.start(node).unwrap();
        cluster.wait_formed().unwrap();
        cluster.cli(0, &["volume", "scrub", VOLUME]).unwrap();
        let done = |volume: &Value| volume["scrub"]["age_s"].is_u64();
        let scrub = &cluster.wait(0, &SHOW, COME_UP_MAX, "a scrub", done).unwrap()["scrub"];
        assert!(scrub["mended"] == BLOCKS && scrub["different"] == 0, "{scrub}");
        cluster.attach(node).unwrap();
        assert_eq!(cluster.identical(0).unwrap(), BLOCKS);
        assert_eq!(read(cluster, node, 0..BLOCKS), [BLOCK[0]; BLOCKS as usize]);
    });
}

#[test]
fn one_automatic_scrub_repairs_a_detached_volume() {
    on_cluster(Setup::three().with(["--scrub-every", "2s"]), |cluster, _| {
        let node = spoil_a_replica(cluster);
        cluster.start(node).unwrap();
        wait_for_event(cluster, &format!("repaired {BLOCKS} bad copies of blocks"));
        cluster.attach(0).unwrap();
        assert_eq!(cluster.identical(0).unwrap(), BLOCKS);
    });
}

/// Otherwise a node that restarts every week would never scrub.
#[test]
fn the_time_until_the_first_scrub_outlasts_a_restart() {
    on_cluster(Setup::three().with(["--scrub-every", "2m"]), |cluster, _| {
        // A node without the engine also records the time, because the volume may move there.
        let noted = || std::fs::read_to_string(cluster.dir(1).join("scrubs")).ok();
        cluster.wait(0, &SHOW, COME_UP_MAX, "a note of the volume", |_| noted().is_some()).unwrap();
        let first = noted();
        cluster.stop(1).unwrap();
        cluster.start(1).unwrap();
        cluster.wait_formed().unwrap();
        assert_eq!(noted(), first);
    });
}
