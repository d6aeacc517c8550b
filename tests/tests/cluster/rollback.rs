//! Machines and disks that are restored from images (ADR 0102).

use super::volume::{accept_loss, read, replicas, wait_healthy, write};
use crate::support::{demo_cluster, soon};
use holdfast_tests::cluster::{Cluster, Setup, image::Image};
use serde_json::Value;
use std::sync::Arc;

const OLD: u8 = 1;
const NEW: u8 = 2;

/// Returns a cluster in which only the first two nodes have the data `NEW`, and an image of the first
/// from before that. Only the second node is running.
fn with_lagging_third(setup: Setup, whole_node: bool) -> (Arc<Cluster>, Image) {
    let cluster = demo_cluster(setup);
    write(&cluster, 0, 0..8, OLD);
    cluster.identical(0).unwrap();
    cluster.stop(0).unwrap();
    let image = cluster.image(0, whole_node).unwrap();
    cluster.stop(2).unwrap();
    cluster.start(0).unwrap();
    cluster.wait_served(0).unwrap();
    write(&cluster, 0, 0..8, NEW);
    cluster.until_volume(0, |it| replicas(it).iter().any(|replica| replica["voter"] == false));
    cluster.stop(0).unwrap();
    (cluster, image)
}

fn until_event(cluster: &Cluster, words: &str) {
    soon(words, || cluster.ask(0, "events").out.contains(words));
}

fn until_recovery(cluster: &Cluster, node: &str) -> Value {
    cluster.until_at(0, "volume recover demo", |it| {
        it["needed"] == true
            && replicas(it).iter().any(|it| it["node"] == node && it["rolled_back"] == true)
    })
}

fn waits_for_the_only_other_holder(setup: Setup, whole_node: bool) {
    let (cluster, image) = &with_lagging_third(setup, whole_node);
    image.restore().unwrap();
    cluster.start(2).unwrap();
    soon("a quorum", || cluster.ask(2, "node tag node3 back").code == 0);
    cluster.stop(1).unwrap();
    cluster.start(0).unwrap();
    until_recovery(cluster, "node1");
    cluster.until_volume(0, |it| it["state"].to_string().contains("rolled back"));
    cluster.start(1).unwrap();
    cluster.wait_served(0).unwrap();
    assert_eq!(read(cluster, 0, 0..8), [NEW; 8]);
    cluster.until_volume(0, |it| it["health"]["state"] == "healthy");
    cluster.identical(0).unwrap();
    until_event(cluster, "was rolled back to an earlier state");
}

#[test]
fn a_restored_machine_waits_for_the_only_other_holder() {
    waits_for_the_only_other_holder(Setup::three(), true);
}

#[test]
fn a_restored_disk_with_stripes_waits_for_the_only_other_holder() {
    waits_for_the_only_other_holder(Setup::three().striped(2), false);
}

#[test]
fn a_detached_volume_heals_by_itself_unless_all_its_disks_went_back() {
    let cluster = &demo_cluster(Setup::three());
    write(cluster, 0, 0..8, OLD);
    cluster.identical(0).unwrap();
    let restart = |meanwhile: &mut dyn FnMut()| {
        (0..3).for_each(|node| cluster.kill(node).unwrap());
        meanwhile();
        (0..3).for_each(|node| cluster.start(node).unwrap());
        cluster.wait_formed().unwrap();
    };
    let mut images = Vec::new();
    restart(&mut || images.extend((0..3).map(|node| cluster.image(node, false).unwrap())));
    cluster.wait_served(0).unwrap();
    write(cluster, 0, 0..8, NEW);
    cluster.identical(0).unwrap();
    cluster.run_at(0, "volume detach demo");
    assert!(!cluster.run_at(0, "events").contains("rolled back"), "a crash is no rollback");

    restart(&mut || images[1].restore().unwrap());
    until_event(cluster, "maintenance attachment ended");
    wait_healthy(cluster, 0, 3);

    restart(&mut || images.iter().for_each(|image| image.restore().unwrap()));
    cluster.until_volume(0, |it| it["health"]["reason"].to_string().contains("volume recover"));
    until_recovery(cluster, "node3");
    accept_loss(cluster, 0, "node3").exits(0, "continues from the replica on node3");
    cluster.attach(0).unwrap();
    assert_eq!(read(cluster, 0, 0..8), [OLD; 8]);
    wait_healthy(cluster, 0, 3);
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_restored_disk_that_is_mounted_late_is_checked() {
    let cluster = &Cluster::temporary(Setup::three());
    let (disk, away) = (cluster.root().join("mount"), cluster.root().join("away"));
    std::fs::create_dir(&disk).unwrap();
    cluster.exchange_disk(2, disk.clone());
    cluster.bootstrap(|node| cluster.start(node)).unwrap();
    cluster.run_at(0, "volume create demo --size 64MiB");
    cluster.attach(0).unwrap();
    write(cluster, 0, 0..8, OLD);
    cluster.identical(0).unwrap();
    cluster.stop(2).unwrap();
    let image = cluster.image(2, false).unwrap();
    cluster.start(2).unwrap();
    write(cluster, 0, 0..8, NEW);
    wait_healthy(cluster, 0, 3);
    cluster.identical(0).unwrap();
    cluster.run_at(0, "volume detach demo");
    cluster.stop(2).unwrap();
    image.restore().unwrap();
    std::fs::rename(&disk, &away).unwrap();
    cluster.start(2).unwrap();
    until_event(cluster, "is out of service");
    std::fs::rename(&away, &disk).unwrap();
    until_event(cluster, "one of its disks was rolled back");
}

#[test]
fn a_history_without_writes_is_named() {
    let (cluster, image) = &with_lagging_third(Setup::three(), true);
    // These elections give the lost history a later term than the restored majority will reach.
    for _ in 0..3 {
        cluster.kill(1).unwrap();
        [0, 1].into_iter().for_each(|node| cluster.start(node).unwrap());
        soon("a quorum", || cluster.ask(1, "node tag node2 back").code == 0);
        cluster.kill(0).unwrap();
    }
    cluster.stop(1).unwrap();
    image.restore().unwrap();
    [0, 2].into_iter().for_each(|node| cluster.start(node).unwrap());
    cluster.wait_served(0).unwrap();
    cluster.start(1).unwrap();
    cluster.until_at(0, "volume recover demo", |it| {
        it["reason"].to_string().contains("the others have logged no write")
    });
}
