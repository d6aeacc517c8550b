//! The trash gives way only to a demand that exists, and only on the drive that has it.

use super::rig::{CliCluster, MIB, WAIT};
use holdfast_tests::cluster::Setup;
use serde_json::Value;
use std::{thread::sleep, time::Duration};

/// Longer than a drive takes to notice a demand, and to meet it.
const QUIET: Duration = Duration::from_secs(4);

/// A cluster whose nodes have disks of these sizes in MiB. No replica moves by itself.
pub(super) fn with_disks(sizes: &[usize]) -> CliCluster {
    let setup = Setup { nodes: sizes.len(), ..Setup::three() };
    let rig = CliCluster::prepare(setup.with(["--rebalance", "asked"]));
    rig.bootstrap(|node| start(&rig, node, sizes[node])).unwrap();
    rig
}

pub(super) fn start(rig: &CliCluster, node: usize, mib: usize) -> holdfast_tests::Result<()> {
    rig.start_with(node, &["--capacity".into(), format!("{mib}MiB").into()])
}

impl CliCluster {
    /// Requires that the trash has these volumes, with this many replicas each.
    #[track_caller]
    pub(super) fn check_trash(&self, expected: &[(&str, u64)]) {
        let trash = self.show("volume list --deleted");
        let found = trash.as_array().unwrap().iter();
        let found =
            found.map(|it| (it["name"].as_str().unwrap(), it["replicas"].as_u64().unwrap_or(0)));
        assert_eq!(found.collect::<Vec<_>>(), expected, "{}", self.run("events"));
    }

    pub(super) fn await_healthy(&self, name: &str) {
        self.until(&format!("volume show {name}"), |it| it["health"]["state"] == "healthy");
    }

    /// Creates a volume of sevens on all nodes, and deletes it into the trash.
    fn trash_sevens(&self, name: &str, mib: usize) {
        self.create_with_sevens(name, mib, "");
        self.await_healthy(name);
        self.trash(name, "1h");
    }
}

#[test]
fn the_claim_of_an_undelete_displaces_neither_its_volume_nor_another() {
    let rig = with_disks(&[256, 256, 256]);
    rig.run(&format!("node tag {} third", rig.name(2)));
    rig.run("volume create db --size 100MiB --reserve");
    rig.run("volume attach db");
    rig.write_sevens("db", 0..4);
    rig.trash("db", "1h");
    rig.trash_sevens("later", 1);
    rig.create_with_sevens("other", 116, "");
    rig.create_with_sevens("small", 36, "--replicas 1 --tags third");
    sleep(QUIET);
    rig.undelete_sevens("db", 4);
    assert!(rig.show("volume show db")["placement"]["reserve"].is_null());
    rig.check_trash(&[("later", 3)]);
}

#[test]
fn writes_that_fit_displace_nothing_however_full_they_leave_the_disk() {
    let rig = with_disks(&[128]);
    rig.trash_sevens("old", 40);
    rig.create_with_sevens("live", 1, "");
    let disk = rig.show("disk list")[0]["id"].as_str().unwrap().to_owned();
    rig.run(&format!("disk limits {disk} --nearly-full 40 --full 50"));
    rig.write_sevens("live", 1..60);
    rig.until("disk list", |it| it[0]["fullness"] == "full");
    sleep(QUIET);
    rig.undelete_sevens("old", 40);
}

#[test]
fn a_catch_up_takes_one_replica_which_returns_only_after_the_undelete() {
    let rig = with_disks(&[512, 512, 128]);
    rig.trash_sevens("old", 56);
    rig.create_with_sevens("live", 1, "");
    rig.stop(2).unwrap();
    rig.write_sevens("live", 1..88);
    start(&rig, 2, 128).unwrap();
    rig.await_event("volume old: gave up a replica in the trash, because the catch-up of live");
    rig.await_healthy("live");
    rig.run("volume detach live");
    rig.run("volume delete live");
    sleep(QUIET);
    rig.check_trash(&[("old", 2)]);
    rig.until_status_is_healthy(0);
    rig.try_run("volume undelete old").exits(0, "has kept 2 of 3 replicas");
    rig.run("volume attach old");
    rig.check(0, "old", &vec![7; 56 * MIB]);
    rig.await_healthy("old");
}

#[test]
fn a_catch_up_that_cannot_fit_displaces_nothing() {
    let rig = with_disks(&[512, 512, 128]);
    rig.trash_sevens("old", 24);
    rig.create_with_sevens("live", 1, "");
    rig.stop(2).unwrap();
    rig.write_sevens("live", 1..200);
    start(&rig, 2, 128).unwrap();
    let is_full = |disk: &Value| disk["fullness"] == "full";
    rig.until("disk list", |disks| disks.as_array().unwrap().iter().any(is_full));
    sleep(QUIET);
    rig.check_trash(&[("old", 3)]);
}

#[test]
fn the_last_whole_copy_is_undeleted_and_served() {
    let rig = with_disks(&[128, 128, 512]);
    rig.trash_sevens("old", 56);
    rig.create_with_sevens("live", 100, "");
    WAIT.until("both drives", || rig.show("volume list --deleted")[0]["replicas"] == 1);
    rig.try_run("volume undelete old").exits(0, "writes wait until it has 2");
    rig.run("volume attach old");
    rig.check(0, "old", &vec![7; 56 * MIB]);
    rig.run("volume detach live");
    rig.run("volume delete live");
    rig.write_sevens("old", 56..57);
    rig.await_healthy("old");
}

#[test]
fn a_remaining_replica_that_lacks_writes_is_not_served() {
    let rig = with_disks(&[128, 512, 512]);
    rig.create_with_sevens("old", 8, "");
    rig.await_healthy("old");
    rig.kill(2).unwrap();
    rig.write_sevens("old", 8..56);
    rig.trash("old", "1h");
    rig.create_with_sevens("live", 100, "--replicas 2");
    rig.await_event("volume old: gave up a replica in the trash");
    start(&rig, 2, 512).unwrap();
    rig.undelete_sevens("old", 56);
}

#[test]
fn a_refused_request_displaces_nothing() {
    let rig = with_disks(&[128]);
    rig.create_with_sevens("old", 40, "");
    rig.run("volume create reserved --size 1MiB --reserve");
    rig.create_with_sevens("live", 1, "");
    rig.run("snapshot create live first");
    let mut client = rig.connect(0, "live");
    let mut errors = (16..4096u64).map(|slot| client.write(slot << 16, &vec![9; 1 << 16]));
    assert!(errors.any(|error| error != 0));
    rig.trash("old", "1h");
    rig.until("disk list", |it| it[0]["fullness"] == "full" && it[0]["trash_bytes"].is_u64());
    for line in [
        "volume create new --size 1MiB --encrypted",
        "volume create new --size 1MiB --replicas 1 --min-replicas 2",
        "volume create new --size 100MiB --reserve",
        "volume create new --size 65TiB",
        "volume resize reserved --size 16MiB --if-epoch 99",
        "snapshot revert live@first --accept-data-loss",
    ] {
        let output = rig.try_run(line);
        assert_eq!(output.code, 1, "{line}: {output:?}");
        rig.check_trash(&[("old", 1)]);
    }
    rig.run("volume create new --size 1MiB");
    rig.check_trash(&[]);
}

#[test]
fn the_rebuild_of_an_undeleted_volume_spares_the_last_copy_of_another() {
    let rig = with_disks(&[512, 512, 256]);
    rig.run(&format!("node tag {} third", rig.name(2)));
    rig.trash_sevens("first", 60);
    rig.create_with_sevens("second", 100, "--replicas 1 --tags third");
    rig.trash("second", "1h");
    rig.create_with_sevens("live", 100, "--replicas 1 --tags third");
    rig.check_trash(&[("first", 2), ("second", 1)]);
    rig.run("volume undelete first");
    rig.await_event(
        "volume second: keeps its last copy in the trash, although a new replica of first",
    );
    rig.undelete_sevens("second", 100);
}

#[test]
fn a_maintenance_engine_releases_the_replica_that_has_given_way() {
    let rig = with_disks(&[128, 128, 512]);
    rig.create_with_sevens("old", 8, "");
    rig.await_healthy("old");
    rig.kill(2).unwrap();
    rig.write_sevens("old", 8..56);
    // A volume that lacks a voter gets an engine in the trash.
    let has_learner =
        |it: &Value| it["replicas"].as_array().unwrap().iter().any(|it| it["voter"] == false);
    rig.until("volume show old", has_learner);
    rig.trash("old", "1h");
    rig.await_event("maintenance");
    let events = rig.run("events");
    let has_engine = |name: &&str| events.contains(&format!("attached to {name} for maintenance"));
    let engine = [rig.name(0), rig.name(1)].into_iter().find(has_engine).unwrap();
    rig.run(&format!("node tag {engine} engine"));
    rig.create_with_sevens("live", 100, "--replicas 1 --tags engine");
    rig.check_trash(&[("old", 1)]);
}

#[test]
fn a_volume_with_a_snapshot_does_not_expire_while_a_replica_is_unheard() {
    let rig = with_disks(&[128, 128, 128]);
    rig.create_with_sevens("old", 1, "");
    rig.run("snapshot create old kept");
    rig.await_healthy("old");
    rig.kill(2).unwrap();
    rig.trash("old", "1s");
    sleep(3 * QUIET);
    rig.check_trash(&[("old", 3)]);
    start(&rig, 2, 128).unwrap();
    rig.await_event("volume old: purged from the trash because it has expired");
}

#[test]
fn a_volume_with_a_snapshot_is_not_purged_for_space_by_nodes_that_started_without_a_replica() {
    let rig = with_disks(&[128, 128, 128]);
    rig.create_with_sevens("old", 1, "");
    rig.run("snapshot create old kept");
    rig.write_sevens("old", 1..56);
    rig.await_healthy("old");
    rig.trash("old", "1h");
    (0..3).for_each(|node| rig.kill(node).unwrap());
    (0..2).for_each(|node| start(&rig, node, 128).unwrap());
    rig.until("volume list --deleted", |it| it[0]["name"] == "old");
    rig.run("volume create live --size 100MiB --replicas 2");
    rig.run("volume attach live");
    let mut client = rig.connect(0, "live");
    assert!((0..100).any(|at| client.write((at * MIB) as u64, &vec![7; MIB]) != 0));
    rig.await_event("volume old: keeps its last copy in the trash");
    rig.check_trash(&[("old", 3)]);

    // Once the node has been heard, its absence is an ordinary failure.
    start(&rig, 2, 128).unwrap();
    rig.until("status", |it| it["nodes"].as_array().unwrap().iter().all(|it| it["online"] == true));
    sleep(3 * QUIET);
    rig.kill(2).unwrap();
    rig.write_sevens("live", 0..100);
}
