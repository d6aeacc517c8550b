//! A replica with a corrupt map page is rebuilt automatically, even if its volume is detached.

use crate::on_cluster;
use crate::recover::{read, wait_healthy, write};
use holdfast_tests::cluster::{COME_UP_MAX, Setup, VOLUME};
use serde_json::Value;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;

const PAGE: usize = 4096;
/// The first bytes of a map's leaf page (docs/format/store.md).
const MAP_LEAF: [u8; 8] = *b"HFPG\x01\0\x03\0";

/// Flips a bit in every map leaf of a data file, including old versions, and returns their number.
fn damage_maps(file: &Path) -> usize {
    let bytes = std::fs::read(file).unwrap();
    let pages = bytes.chunks_exact(PAGE).enumerate();
    let maps = pages.filter(|(_, page)| page[..MAP_LEAF.len()] == MAP_LEAF);
    let file = OpenOptions::new().write(true).open(file).unwrap();
    let flip = |(at, page): (usize, &[u8])| {
        file.write_all_at(&[page[100] ^ 1], (at * PAGE + 100) as u64).unwrap();
    };
    maps.map(flip).count()
}

#[test]
fn a_replica_with_a_damaged_map_is_rebuilt_while_detached() {
    on_cluster(Setup::three(), |cluster, _| {
        write(cluster, 0, 0..40, 7);
        let before = wait_healthy(cluster, 0, 3);
        cluster.cli(0, &["volume", "detach", VOLUME]).unwrap();
        // After a clean stop, the map on disk includes all writes.
        cluster.stop(1).unwrap();
        assert!(damage_maps(&cluster.dir(1).join("disk/data")) > 0, "there are no map pages");
        cluster.start(1).unwrap();
        cluster.wait_formed().unwrap();
        cluster.cli(0, &["volume", "scrub", VOLUME]).unwrap();
        let ids = |volume: &Value| -> Vec<String> {
            let replicas = volume["replicas"].as_array().unwrap();
            let mut ids: Vec<_> =
                replicas.iter().map(|replica| replica["id"].to_string()).collect();
            ids.sort();
            ids
        };
        let old = ids(&before);
        let anew = |volume: &Value| {
            let now = ids(volume);
            volume["health"]["state"] == "healthy" && now.len() == 3 && now != old
        };
        let show = ["volume", "show", VOLUME];
        cluster.wait(0, &show, COME_UP_MAX, "another replica", anew).unwrap();
        cluster.attach(1).unwrap();
        assert_eq!(read(cluster, 1, 0..40), [7; 40]);
        cluster.identical(1).unwrap();
        let events = cluster.cli(0, &["events"]).unwrap();
        assert!(events.contains("a page of the map of this node's replica is damaged"), "{events}");
    });
}
