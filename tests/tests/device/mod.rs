//! Tests local block devices while their nodes fail and recover.

mod atomic_pages;
mod backups;
mod client;
mod commands;
mod databases;
mod faults;
mod handover;
mod kinds;
mod late;
mod node_faults;
mod power;
mod service;
mod shares;
mod snapshots;
mod standby;
mod takeover;
mod torn_pages;

use holdfast_testkit::Wait;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup};
use std::path::Path;

/// Runs `test` on three nodes. A failed run keeps its data.
fn on_nodes(test: impl FnOnce(&Cluster)) {
    in_scratch(|dir| test(&started(Cluster::prepare(dir, Setup::three()).unwrap())));
}

/// Like `on_nodes`, for a test that starts its own nodes.
fn in_scratch(test: impl FnOnce(&Path)) {
    let dir = tempfile::Builder::new().prefix("holdfast-device-").tempdir().unwrap().keep();
    test(&dir);
    std::fs::remove_dir_all(&dir).unwrap();
}

fn started(cluster: Cluster) -> Cluster {
    (0..cluster.len()).for_each(|index| cluster.start(index).unwrap());
    cluster.wait_formed().unwrap();
    cluster
}

/// Waits for a condition, with a timeout that allows for a very busy machine.
fn until(what: &str, condition: impl FnMut() -> bool) {
    Wait::new(COME_UP_MAX, 20).until(what, condition);
}

/// A new volume, with a name that no other test's device on this machine has.
fn volume(cluster: &Cluster, name: &str, size: &str) -> String {
    striped_volume(cluster, name, size, 1)
}

fn striped_volume(cluster: &Cluster, name: &str, size: &str, stripes: usize) -> String {
    let name = format!("{name}-{}", std::process::id());
    cluster.run_at(0, &format!("volume create {name} --size {size} --stripes {stripes}"));
    name
}
