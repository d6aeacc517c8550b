//! A replica returns after it was deleted, or with a damaged log.

use super::volume::{read, wait_healthy, write};
use crate::support::{demo_cluster, soon};
use holdfast_tests::cluster::Setup;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

pub(crate) fn copy(from: &Path, to: &Path) {
    let mut cp = Command::new("cp");
    assert!(cp.args(["-aT", "--sparse=always"]).arg(from).arg(to).status().unwrap().success());
}

#[test]
fn a_deleted_replica_that_reappears_is_replaced() {
    let cluster = &demo_cluster(Setup::three().sharded());
    write(cluster, 0, 0..40, 7);
    wait_healthy(cluster, 0, 3);
    let (disk, before) = (cluster.dir(2).join("disk"), cluster.dir(2).join("before"));
    cluster.stop(2).unwrap();
    copy(&disk, &before);
    cluster.start(2).unwrap();
    cluster.wait_formed().unwrap();
    // The replica on the engine's node is the one that stays.
    cluster.run_at(0, "volume replicas demo 1");
    let empty = |disks: &Value| {
        disks.as_array().unwrap().iter().filter(|disk| disk["replicas"] == 0).count() == 2
    };
    wait_healthy(cluster, 0, 1);
    cluster.until_at(0, "disk list", empty);
    write(cluster, 0, 0..40, 8);

    cluster.stop(2).unwrap();
    std::fs::remove_dir_all(&disk).unwrap();
    std::fs::rename(&before, &disk).unwrap();
    cluster.start(2).unwrap();
    cluster.wait_formed().unwrap();
    cluster.run_at(0, "volume replicas demo 3");
    wait_healthy(cluster, 0, 3);
    cluster.attach(2).unwrap();
    assert_eq!(read(cluster, 2, 0..40), [8; 40]);
    cluster.identical(2).unwrap();
}

#[test]
fn a_replica_that_returns_with_a_damaged_log_is_reset_and_catches_up() {
    let cluster = &demo_cluster(Setup::three());
    (0..16).for_each(|block| write(cluster, 0, block..block + 1, 11 + block as u8));
    cluster.kill(2).unwrap();
    let log = cluster.dir(2).join("disk/wal");
    let mut bytes = std::fs::read(&log).unwrap();
    let at = bytes.chunks(4096).position(|block| block == [19; 4096]).unwrap();
    bytes[at * 4096] ^= 1;
    std::fs::write(&log, bytes).unwrap();
    cluster.start(2).unwrap();
    soon("the reset", || cluster.log(2).contains("discarded its damaged log"));
    wait_healthy(cluster, 0, 3);
    cluster.identical(0).unwrap();
}
