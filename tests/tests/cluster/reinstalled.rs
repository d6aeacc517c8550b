//! A machine returns with its disk and without its data directory (ADR 0101).

use super::volume::{read, replica_ids, wait_healthy, write};
use crate::support::{demo_cluster, items, soon};
use holdfast_tests::cluster::{Cluster, Setup};
use std::{fs, path::PathBuf};

/// Stops the last node, and moves its disk and its data directory apart. Returns the disk.
fn reinstall(cluster: &Cluster) -> PathBuf {
    write(cluster, 0, 0..8, 1);
    cluster.wait_healthy(0).unwrap();
    cluster.stop(2).unwrap();
    let disk = cluster.root().join("kept");
    fs::rename(cluster.dir(2).join("disk"), &disk).unwrap();
    fs::rename(cluster.dir(2), cluster.root().join("old")).unwrap();
    cluster.exchange_disk(2, disk.clone());
    disk
}

fn until_untagged(cluster: &Cluster) {
    cluster.until_at(0, "status", |status| {
        items(&status["nodes"]).any(|it| {
            it["name"] == cluster.name(2) && !it["tags"].to_string().contains("machine-reinstalled")
        })
    });
}

#[test]
fn a_node_that_returns_with_its_data_withdraws_the_permission_to_replace_it() {
    let cluster = &Cluster::formed(Setup::three());
    cluster.stop(2).unwrap();
    cluster.run_at(0, &format!("node tag {} machine-reinstalled", cluster.name(2)));
    cluster.until_at(0, "status", |it| it["nodes"].to_string().contains("machine-reinstalled"));
    cluster.start(2).unwrap();
    until_untagged(cluster);
}

#[test]
fn a_new_node_inherits_the_replicas_and_returns_them_if_the_old_directory_turns_up() {
    let cluster = &demo_cluster(Setup::three().divided(2));
    let replicas = replica_ids(&wait_healthy(cluster, 0, 3));
    reinstall(cluster);
    cluster.run_at(0, &format!("node tag {} machine-reinstalled", cluster.name(2)));
    for (round, first_address) in [(2, 3), (3, 6)] {
        // The machine has another address each time, as a pod has.
        (0..2).for_each(|node| cluster.stop(node).unwrap());
        cluster.move_all(first_address);
        (0..3).for_each(|node| cluster.start(node).unwrap());
        soon("the takeover", || cluster.ask(2, "events").out.contains("after a reinstallation"));
        assert_eq!(replica_ids(&wait_healthy(cluster, 0, 3)), replicas);
        cluster.wait_served(0).unwrap();
        assert_eq!(read(cluster, 0, 0..8), [round - 1; 8]);
        write(cluster, 0, 0..8, round);
        cluster.identical(0).unwrap();
        until_untagged(cluster);
        if round == 2 {
            cluster.stop(2).unwrap();
            fs::remove_dir_all(cluster.dir(2)).unwrap();
            fs::rename(cluster.root().join("old"), cluster.dir(2)).unwrap();
        }
    }
    // The replaced node stays a member, and offline, until it is removed.
    let nodes = cluster.show_at(0, "node list");
    let lost =
        items(&nodes).filter_map(|it| it["name"].as_str()).find(|it| it.starts_with("lost-"));
    cluster.run_at(0, &format!("node remove --force {}", lost.unwrap()));
    cluster.until_status_is_healthy(0);
}

#[test]
fn the_disk_of_a_removed_node_waits_for_the_operator_and_is_then_used_again() {
    let cluster = &demo_cluster(Setup::three().with(["--shrink-after-ms", "1000"]));
    let disk = reinstall(cluster);
    write(cluster, 0, 0..8, 2);
    soon("the removal", || {
        cluster.ask(0, &format!("node remove {} --force", cluster.name(2))).code == 0
    });
    cluster.start(2).unwrap();
    let advice = format!("disk add {} --take-over", disk.display());
    soon("the advice", || cluster.log(2).contains(&advice));
    assert_eq!(items(&cluster.show_at(0, "volume show demo")["replicas"]).len(), 2);
    cluster.run_at(2, &advice);
    wait_healthy(cluster, 0, 3);
    cluster.identical(0).unwrap();
    cluster.until_status_is_healthy(0);
}

#[test]
fn an_unknown_volume_on_the_disk_of_a_removed_node_is_kept() {
    let cluster = &demo_cluster(Setup::three().with(["--shrink-after-ms", "1000"]));
    let disk = reinstall(cluster);
    write(cluster, 0, 0..8, 2);
    soon("the removal", || {
        cluster.ask(0, &format!("node remove {} --force", cluster.name(2))).code == 0
    });
    // The catalogue cannot tell this volume from one whose creation it has lost.
    cluster.run_at(0, "volume detach demo");
    cluster.run_at(0, "volume delete demo");
    cluster.until_at(0, "volume list", |it| items(it).len() == 0);
    cluster.start(2).unwrap();
    let advice = format!("disk add {} --take-over", disk.display());
    soon("the advice", || cluster.log(2).contains(&advice));
    cluster.run_at(2, &advice);
    // The reconciler examines an unlisted replica every second.
    std::thread::sleep(std::time::Duration::from_secs(3));
    assert_eq!(cluster.show_at(0, "volume adopt")[0]["name"], "demo");
}
