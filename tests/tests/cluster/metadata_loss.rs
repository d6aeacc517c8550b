//! All nodes lose their metadata and every export. The cluster is recovered from replica labels.

use crate::on_cluster;
use crate::recover::{read, wait_healthy, write};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::tools::ToolOutput;
use serde_json::Value;
use std::time::Duration;

fn recover(cluster: &Cluster, index: usize, further: &[&str]) -> ToolOutput {
    let words = ["cluster", "recover"].iter().chain(further);
    cluster.offline(index, &words.map(Into::into).collect::<Vec<_>>()).unwrap()
}

fn forget(cluster: &Cluster, index: usize) {
    for part in ["meta", "catalogue"] {
        std::fs::remove_dir_all(cluster.dir(index).join(part)).unwrap();
    }
}

#[test]
fn a_cluster_without_any_metadata_comes_back_from_its_disks() {
    on_cluster(Setup::three(), |cluster, _| {
        write(cluster, 0, 0..8, 1);
        write(cluster, 0, 4..12, 2);
        cluster.cli(0, &["volume", "create", "old", "--size", "8MiB", "--replicas", "3"]).unwrap();
        cluster.cli(0, &["volume", "delete", "old"]).unwrap();
        wait_healthy(cluster, 0, 3);
        let before = cluster.json(0, &["status"]).unwrap();
        (0..3).for_each(|node| cluster.stop(node).unwrap());
        (0..3).for_each(|node| forget(cluster, node));

        // These two nodes could form a new cluster, but must wait for their old one.
        cluster.start(1).unwrap();
        cluster.start(2).unwrap();

        let look = recover(cluster, 0, &[]);
        println!("{}", look.out);
        let parts = [
            VOLUME,
            "labels of the replicas",
            "Nothing was changed",
            "one of its 3 replicas is on this node",
        ];
        for part in parts {
            assert!(look.code == 0 && look.out.contains(part), "{part}: {look:?}");
        }
        assert!(!look.out.contains("old"), "{}", look.out);
        let done = recover(cluster, 0, &["--majority-is-lost"]);
        assert_eq!(done.code, 0, "{done:?}");
        cluster.start(0).unwrap();
        cluster.wait_formed().unwrap();
        let after = cluster.json(2, &["status"]).unwrap();
        assert_eq!(after["cluster"]["id"], before["cluster"]["id"]);

        cluster.attach(1).unwrap();
        assert_eq!(read(cluster, 1, 0..12), [1, 1, 1, 1, 2, 2, 2, 2, 2, 2, 2, 2]);
        wait_healthy(cluster, 1, 3);
        write(cluster, 1, 0..2, 3);
        cluster.identical(1).unwrap();
        let volumes = cluster.json(0, &["volume", "list"]).unwrap();
        assert_eq!(volumes.as_array().unwrap().len(), 1, "{volumes:#}");
    });
}

/// After the export, a replica was replaced and more writes were acknowledged. The export names a
/// majority that lacks those writes, so the volume must wait for a replica that has them.
#[test]
fn writes_acknowledged_after_an_old_export_are_not_lost() {
    let setup = Setup::three().with(["--replace-after", "2s", "--shrink-after-ms", "1000"]);
    on_cluster(Setup { nodes: 4, ..setup }, |cluster, dir| {
        let [left, _, gone] = cluster.holders(0).unwrap()[..] else { panic!("three replicas") };
        let spare = (0..4).find(|node| !cluster.holders(0).unwrap().contains(node)).unwrap();
        cluster.attach(left).unwrap();
        write(cluster, left, 0..8, 1);
        wait_healthy(cluster, left, 3);
        let file = dir.join("old.json");
        cluster.cli(left, &["cluster", "export", file.to_str().unwrap()]).unwrap();
        cluster.kill(gone).unwrap();
        let name = cluster.name(spare);
        let came = |volume: &Value| {
            let replicas = volume["replicas"].as_array().unwrap();
            volume["health"]["state"] == "healthy"
                && replicas.len() == 3
                && replicas.iter().any(|replica| replica["node"] == name)
        };
        let show = ["volume", "show", VOLUME];
        cluster.wait(left, &show, COME_UP_MAX, "another replica", came).unwrap();
        write(cluster, left, 4..12, 2);
        for node in (0..4).filter(|node| *node != gone) {
            cluster.stop(node).unwrap();
        }
        forget(cluster, left);
        let from = ["--from", file.to_str().unwrap(), "--majority-is-lost"];
        let done = recover(cluster, left, &from);
        assert!(done.code == 0 && done.out.contains("has a newer replica set than"), "{done:?}");

        // These hold two of the three replicas in the export, and one of them is unaware of the
        // change.
        cluster.start(left).unwrap();
        cluster.start(gone).unwrap();
        let here = |nodes: &Value| {
            let online = |node: &&Value| node["online"] == true;
            nodes.as_array().unwrap().iter().filter(online).count() == 2
        };
        cluster.wait(left, &["node", "list"], COME_UP_MAX, "two nodes", here).unwrap();
        std::thread::sleep(Duration::from_secs(3));
        let show = cluster.json(left, &show).unwrap();
        assert_ne!(show["health"]["state"], "healthy", "{show:#}");
        assert_eq!(show["commit_lsn"], 0, "no engine serves it: {show:#}");
        let events = cluster.cli(left, &["events"]).unwrap();
        assert!(events.contains("may be older than the volume"), "{events}");

        cluster.start(spare).unwrap();
        cluster.wait_served(left).unwrap();
        assert_eq!(read(cluster, left, 0..12), [1, 1, 1, 1, 2, 2, 2, 2, 2, 2, 2, 2]);
    });
}
