//! A replica with a corrupt map page is rebuilt automatically, even if its volume is detached or its
//! origin shares the page.

use super::volume::{read, replica_ids, wait_healthy, write};
use crate::support::{demo_cluster, nbd};
use holdfast_tests::cluster::Setup;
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
    let cluster = &demo_cluster(Setup::three());
    write(cluster, 0, 0..40, 7);
    let before = wait_healthy(cluster, 0, 3);
    cluster.run_at(0, "volume detach demo");
    // After a clean stop, the map on disk includes all writes.
    cluster.stop(1).unwrap();
    assert!(damage_maps(&cluster.dir(1).join("disk/data")) > 0, "there are no map pages");
    cluster.start(1).unwrap();
    cluster.wait_formed().unwrap();
    cluster.run_at(0, "volume scrub demo");
    let old = replica_ids(&before);
    cluster.until_volume(0, |volume| {
        let now = replica_ids(volume);
        volume["health"]["state"] == "healthy" && now.len() == 3 && now != old
    });
    cluster.attach(1).unwrap();
    assert_eq!(read(cluster, 1, 0..40), [7; 40]);
    cluster.identical(1).unwrap();
    let events = cluster.run_at(0, "events");
    assert!(events.contains("a page of the map of this node's replica is damaged"), "{events}");
}

/// The origin is never written, so its damaged snapshot stays on the only disk that can take the
/// clone's new replica.
#[test]
fn a_clone_is_rebuilt_beside_the_damaged_snapshot_of_its_origin() {
    let cluster = &demo_cluster(Setup::three().with(["--shrink-after-ms", "1000"]));
    write(cluster, 0, 0..40, 7);
    for line in ["snapshot create demo one", "volume clone demo@one copy"] {
        cluster.run_at(0, line);
    }
    cluster.run_at(0, "volume attach copy --node node1");
    let is_healthy = |volume: &serde_json::Value| volume["health"]["state"] == "healthy";
    let old = replica_ids(&cluster.until_at(0, "volume show copy", is_healthy));
    wait_healthy(cluster, 0, 3);
    cluster.stop(2).unwrap();
    assert!(damage_maps(&cluster.dir(2).join("disk/data")) > 0, "there are no map pages");
    cluster.start(2).unwrap();
    cluster.wait_formed().unwrap();
    assert_eq!(nbd(cluster, 0, "copy").write(0, &[8; PAGE]), 0);
    cluster.until_at(0, "volume show copy", |it| is_healthy(it) && replica_ids(it) != old);
    cluster.run_at(0, "replica verify copy");
    cluster.run_at(0, "volume detach copy");
    cluster.run_at(0, "volume attach copy --node node3");
    let data = nbd(cluster, 2, "copy").read(0, 2 * PAGE as u64);
    assert!(data == [[8; PAGE], [7; PAGE]].concat());
}
