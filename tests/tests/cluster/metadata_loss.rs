//! All nodes lose their metadata and every export. The cluster is recovered from replica labels.

use super::volume::{read, wait_healthy, write};
use crate::support::demo_cluster;
use holdfast_tests::cluster::{Setup, VOLUME};
use serde_json::Value;
use std::time::Duration;

#[test]
fn a_cluster_without_any_metadata_is_recovered_from_its_disks() {
    let cluster = &demo_cluster(Setup::three());
    write(cluster, 0, 0..8, 1);
    write(cluster, 0, 4..12, 2);
    cluster.run_at(0, "volume create old --size 8MiB --replicas 3");
    cluster.run_at(0, "volume delete old");
    wait_healthy(cluster, 0, 3);
    let before = cluster.show_at(0, "status");
    (0..3).for_each(|node| cluster.stop(node).unwrap());
    (0..3).for_each(|node| cluster.lose_metadata(node));

    // These two nodes could form a new cluster, but must wait for their old one.
    cluster.start(1).unwrap();
    cluster.start(2).unwrap();

    let preview = cluster.ask(0, "cluster recover");
    println!("{}", preview.out);
    let parts = [
        VOLUME,
        "labels of the replicas",
        "Nothing was changed",
        "one of its 3 replicas is on this node",
    ];
    for part in parts {
        assert!(preview.code == 0 && preview.out.contains(part), "{part}: {preview:?}");
    }
    assert!(!preview.out.contains("old"), "{}", preview.out);
    cluster.run_at(0, "cluster recover --majority-is-lost");
    cluster.start(0).unwrap();
    cluster.wait_formed().unwrap();
    let after = cluster.show_at(2, "status");
    assert_eq!(after["cluster"]["id"], before["cluster"]["id"]);

    cluster.attach(1).unwrap();
    assert_eq!(read(cluster, 1, 0..12), [1, 1, 1, 1, 2, 2, 2, 2, 2, 2, 2, 2]);
    wait_healthy(cluster, 1, 3);
    write(cluster, 1, 0..2, 3);
    cluster.identical(1).unwrap();
    let volumes = cluster.show_at(0, "volume list");
    assert_eq!(volumes.as_array().unwrap().len(), 1, "{volumes:#}");
    cluster.until_status_is_healthy(0);
}

/// After the export, a replica was replaced and more writes were acknowledged. The export names a
/// majority that lacks those writes, so the volume must wait for a replica that has them.
#[test]
fn writes_acknowledged_after_an_old_export_are_not_lost() {
    let setup = Setup::three().with(["--replace-after", "2s", "--shrink-after-ms", "1000"]);
    let cluster = &demo_cluster(Setup { nodes: 4, ..setup });
    let dir = cluster.root();
    let [survivor, _, gone] = cluster.holders(0).unwrap()[..] else { panic!("three replicas") };
    let spare = (0..4).find(|node| !cluster.holders(0).unwrap().contains(node)).unwrap();
    cluster.attach(survivor).unwrap();
    write(cluster, survivor, 0..8, 1);
    wait_healthy(cluster, survivor, 3);
    let file = dir.join("old.json");
    cluster.cli(survivor, &["cluster", "export", file.to_str().unwrap()]).unwrap();
    cluster.kill(gone).unwrap();
    let name = cluster.name(spare);
    cluster.until_volume(survivor, |volume| {
        let replicas = volume["replicas"].as_array().unwrap();
        volume["health"]["state"] == "healthy"
            && replicas.len() == 3
            && replicas.iter().any(|replica| replica["node"] == name)
    });
    write(cluster, survivor, 4..12, 2);
    for node in (0..4).filter(|node| *node != gone) {
        cluster.stop(node).unwrap();
    }
    cluster.lose_metadata(survivor);
    let from = format!("cluster recover --majority-is-lost --from {}", file.display());
    let done = cluster.ask(survivor, &from);
    assert!(done.code == 0 && done.out.contains("has a newer replica set than"), "{done:?}");

    // These nodes hold two of the three replicas in the export, and one of them is unaware of the
    // change.
    cluster.start(survivor).unwrap();
    cluster.start(gone).unwrap();
    cluster.until_at(survivor, "node list", |nodes| {
        let online = |node: &&Value| node["online"] == true;
        nodes.as_array().unwrap().iter().filter(online).count() == 2
    });
    std::thread::sleep(Duration::from_secs(3));
    let show = cluster.show_at(survivor, "volume show demo");
    assert_ne!(show["health"]["state"], "healthy", "{show:#}");
    assert_eq!(show["commit_lsn"], 0, "no engine may serve the volume: {show:#}");
    let events = cluster.run_at(survivor, "events");
    assert!(events.contains("may be older than the volume"), "{events}");

    cluster.start(spare).unwrap();
    cluster.wait_served(survivor).unwrap();
    assert_eq!(read(cluster, survivor, 0..12), [1, 1, 1, 1, 2, 2, 2, 2, 2, 2, 2, 2]);
}
