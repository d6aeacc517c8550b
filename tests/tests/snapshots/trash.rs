//! Deleted volumes in the trash: undeletes, expiry, and giving way.

use super::rig::{CliCluster, MIB, WAIT, nodes};
use holdfast_testkit::nbd::ENOSPC;
use holdfast_tests::cluster::Setup;
use serde_json::{Value, json};
use std::{ops::Range, thread::sleep, time::Duration};

const DELETED: &str = "volume list --deleted";

impl CliCluster {
    /// Detaches and deletes a volume, and returns its id.
    pub(super) fn trash(&self, name: &str, time: &str) -> String {
        let id = self.show(&format!("volume detach {name}"))["id"].as_str().unwrap().to_owned();
        self.run(&format!("volume delete {name} --trash {time}"));
        id
    }

    #[track_caller]
    pub(super) fn write_sevens(&self, name: &str, mibs: Range<usize>) {
        let mut client = self.connect(0, name);
        for mib in mibs {
            assert_eq!(
                client.write((mib * MIB) as u64, &vec![7; MIB]),
                0,
                "MiB {mib}\n{}",
                self.logs()
            );
        }
    }

    pub(super) fn create_with_sevens(&self, name: &str, mib: usize, flags: &str) {
        self.run(&format!("volume create {name} --size 1GiB {flags}"));
        self.run(&format!("volume attach {name}"));
        self.write_sevens(name, 0..mib);
    }

    #[track_caller]
    pub(super) fn undelete_sevens(&self, name: &str, mib: usize) {
        self.run(&format!("volume undelete {name}"));
        self.run(&format!("volume attach {name}"));
        self.check(0, name, &vec![7; mib * MIB]);
    }

    #[track_caller]
    pub(super) fn await_event(&self, words: &str) {
        WAIT.until(words, || self.run("events").contains(words));
    }
}

fn formed(setup: Setup) -> CliCluster {
    let rig = CliCluster::prepare(setup);
    rig.bootstrap(|node| rig.start_with(node, &[])).unwrap();
    rig
}

fn with_small_disks(nodes: usize) -> CliCluster {
    formed(Setup { nodes, ..Setup::three() }.with(["--capacity", "128MiB"]))
}

#[test]
fn a_deleted_volume_returns_with_its_data_and_snapshots() {
    let rig = CliCluster::start(Setup::three().striped(2));
    let snapshot = rig.history(1).remove(0);
    let mut model = snapshot.clone();
    rig.change(0, "demo", &mut model, 1);
    rig.refuses("volume delete demo --trash 24h", "attached");
    rig.run("volume lock demo");
    rig.refuses("volume delete demo --trash 24h", "locked");
    rig.run("volume unlock demo");
    let id = rig.trash("demo", "24h");
    assert_eq!(rig.show("status")["volumes"], json!([]));
    rig.refuses(&format!("volume attach {id}"), "in the trash");
    rig.check_snapshot(1, "demo@s0", &snapshot);

    rig.run("volume create demo --size 1MiB");
    rig.refuses("volume undelete demo", "--as");
    rig.refuses("snapshot revert demo@s0 --accept-data-loss", &id);
    rig.trash("demo", "1h");
    rig.refuses("volume undelete demo", &id);
    rig.refuses("volume purge demo", &id);
    for _ in 0..2 {
        rig.run(&format!("volume undelete {id} --as back"));
    }
    rig.run("volume attach back");
    rig.check(0, "back", &model);
    rig.check_snapshot(2, "back@s0", &snapshot);
    rig.run("volume purge demo");
    rig.refuses("volume undelete demo", "no volume demo in the trash");

    // The data outlives the last snapshot.
    rig.trash("back", "1h");
    rig.run("snapshot delete back@s0");
    rig.run("volume undelete back");
    rig.run("volume attach back");
    rig.check(0, "back", &model);
}

#[test]
fn a_plain_deletion_uses_the_trash_only_once_that_is_the_default() {
    let rig = formed(nodes(1));
    for name in ["before", "kept", "bypassed", "after"] {
        rig.run(&format!("volume create {name} --size 1MiB"));
    }
    rig.run("volume delete before");
    rig.refuses("cluster defaults --trash 400d", "up to a year");
    rig.run("cluster defaults --trash 2h");
    assert_eq!(rig.show("cluster defaults --min-replicas 1")["trash_s"], 7200);
    assert_eq!(rig.show("cluster defaults")["has_trash"], true);
    rig.run("volume delete kept");
    rig.run("volume delete kept");
    rig.run("volume delete bypassed --trash none");
    rig.run("cluster defaults --trash none");
    rig.run("volume delete after");
    assert_eq!(rig.names(DELETED), ["kept"]);
}

#[test]
fn a_term_ends_by_elapsed_time_even_after_a_restart_with_a_wrong_clock() {
    let rig = CliCluster::prepare(Setup { jumping_clocks: true, ..nodes(1) });
    rig.bootstrap(|node| rig.start_with_clock(node)).unwrap();
    for (name, time) in [("long", "1h"), ("short", "5s")] {
        rig.create_with_sevens(name, 1, "");
        rig.trash(name, time);
    }
    rig.set_clock(0, 400 * 86_400).unwrap();
    rig.stop(0).unwrap();
    rig.start_with_clock(0).unwrap();
    rig.wait_formed().unwrap();
    rig.until(DELETED, |all| all[1].is_null());
    sleep(Duration::from_secs(3));
    assert_eq!(rig.names(DELETED), ["long"]);
    rig.undelete_sevens("long", 1);
}

#[test]
fn the_oldest_volume_gives_way_and_no_write_fails_until_the_trash_is_empty() {
    let rig = with_small_disks(3);
    for (name, time) in [("older", "2h"), ("newer", "1h")] {
        rig.create_with_sevens(name, 40, "");
        rig.trash(name, time);
    }
    rig.create_with_sevens("live", 60, "");
    rig.await_event("volume older: gave up a replica in the trash, because");
    sleep(Duration::from_secs(3));
    rig.undelete_sevens("newer", 40);
    rig.trash("newer", "1h");
    rig.write_sevens("live", 60..110);
    let mut client = rig.connect(0, "live");
    let mut errors = (110..200).map(|mib| client.write((mib * MIB) as u64, &vec![9; MIB]));
    assert_eq!(errors.find(|error| *error != 0), Some(ENOSPC));
    rig.check(0, "live", &vec![7; 110 * MIB]);
}

#[test]
fn a_volume_with_a_snapshot_gives_way_and_the_snapshot_stays() {
    let rig = with_small_disks(1);
    rig.create_with_sevens("old", 4, "");
    rig.run("snapshot create old kept");
    rig.write_sevens("old", 4..80);
    rig.trash("old", "1h");
    rig.create_with_sevens("live", 100, "");
    rig.check_snapshot(0, "old@kept", &vec![7; 4 * MIB]);
}

#[test]
fn the_trash_gives_way_to_writes_on_another_part_of_its_drive() {
    let setup = Setup { nodes: 1, disk_shards: Some(3), ..Setup::three() };
    let rig = formed(setup.with(["--shards", "3", "--capacity", "640MiB", "--rebalance", "asked"]));
    for (name, mib) in [("older", 384), ("newer", 8)] {
        rig.create_with_sevens(name, mib, "");
        rig.trash(name, "1h");
    }
    rig.create_with_sevens("live", 320, "");
    assert_eq!(rig.names(DELETED), ["newer"]);
}

#[test]
fn the_trash_gives_way_only_to_a_volume_that_then_fits() {
    let rig = with_small_disks(1);
    rig.create_with_sevens("older", 56, "");
    rig.create_with_sevens("newer", 56, "");
    rig.until("disk list", |disks| disks[0]["fullness"] != "room");
    rig.trash("older", "1h");
    rig.trash("newer", "1h");
    rig.refuses("volume create new --size 1MiB --tags absent", "tagged");
    rig.refuses("volume create new --size 1MiB --replicas 2", "2 replicas");
    sleep(Duration::from_secs(2));
    assert_eq!(rig.names(DELETED), ["older", "newer"]);
    rig.run("volume create new --size 1MiB");
    rig.await_event("volume older: purged from the trash early, because a new replica of new");
    rig.undelete_sevens("newer", 56);
}

#[test]
fn the_trash_gives_way_to_a_rebuild_and_moves_off_a_drained_node() {
    let rig = with_small_disks(2);
    // The fuller disk is filled last, while no other is open, so that balancing moves nothing off it.
    rig.run(&format!("node cordon {}", rig.name(0)));
    rig.create_with_sevens("live", 40, "--replicas 1");
    rig.create_with_sevens("small", 2, "--replicas 1");
    rig.run(&format!("node cordon {}", rig.name(1)));
    rig.run(&format!("node uncordon {}", rig.name(0)));
    for name in ["older", "newer"] {
        rig.create_with_sevens(name, 40, "--replicas 1");
        rig.trash(name, "1h");
    }
    rig.trash("small", "1h");
    rig.until("volume show live", |it| it["replicas"][0]["used_bytes"] == 40 * MIB);
    rig.run(&format!("node drain {}", rig.name(1)));
    let is_empty = |disk: &Value| disk["replicas"] == 0;
    rig.until("disk list", |disks| disks.as_array().unwrap().iter().any(is_empty));
    rig.await_event("volume older: purged from the trash early, because a new replica of live");
    assert_eq!(rig.names(DELETED), ["newer", "small"]);
    rig.undelete_sevens("small", 2);
    // The remaining disk is short of space until the trash is empty.
    rig.run("volume purge newer");
    rig.run(&format!("node uncordon {}", rig.name(1)));
    rig.until_status_is_healthy(0);
}

#[test]
fn a_full_disk_names_its_trash_and_keeps_what_would_free_nothing() {
    let rig = with_small_disks(1);
    rig.create_with_sevens("old", 112, "");
    rig.run("snapshot create old kept");
    rig.trash("old", "1h");
    rig.until("disk list", |it| it[0]["fullness"] != "room" && it[0]["trash_bytes"].is_u64());
    for line in ["status", "disk list", "explain"] {
        let out = rig.try_run(line).out;
        assert!(out.contains("trash") && out.contains("purge"), "{line}: {out}");
    }
    rig.refuses("volume create new --size 1MiB", "too full");
    rig.undelete_sevens("old", 112);
}

#[test]
fn the_trash_gives_way_to_a_clone_on_a_full_disk() {
    let rig = with_small_disks(1);
    for name in ["older", "newer"] {
        rig.create_with_sevens(name, 16, "");
        rig.run(&format!("volume detach {name}"));
    }
    rig.create_with_sevens("live", 64, "");
    let mut client = rig.connect(0, "live");
    // Single slots leave no remainder that a snapshot could use.
    let mut errors = (1024..4096u64).map(|slot| client.write(slot << 16, &vec![9; 1 << 16]));
    assert_eq!(errors.find(|error| *error != 0), Some(ENOSPC));
    rig.refuses("snapshot create live first", "free space");
    rig.trash("older", "1h");
    rig.trash("newer", "1h");
    rig.run("volume clone live copy");
    rig.await_event("volume older: purged from the trash early, because a snapshot of live");
    sleep(Duration::from_secs(3));
    rig.undelete_sevens("newer", 16);
}

#[test]
fn a_drain_does_not_wait_for_the_trash_to_displace_itself() {
    let rig = with_small_disks(2);
    let mut ids = Vec::new();
    for (name, other) in [("stays", 1), ("stuck", 0)] {
        rig.run(&format!("node cordon {}", rig.name(other)));
        rig.create_with_sevens(name, 64, "--replicas 1");
        rig.until(&format!("volume show {name}"), |it| it["replicas"][0]["used_bytes"] == 64 * MIB);
        ids.push(rig.trash(name, "1h"));
        rig.run(&format!("node uncordon {}", rig.name(other)));
    }
    let (drain, purge) =
        (format!("node drain {}", rig.name(1)), format!("volume purge {}", ids[1]));
    assert!(rig.run(&format!("{drain} --dry-run")).contains(&purge));
    rig.refuses(&drain, &purge);
    rig.run(&purge);
    rig.run(&drain);
    assert_eq!(rig.names(DELETED), ["stays"]);
    rig.until_status_is_healthy(0);
}

#[test]
fn a_volume_in_the_trash_is_not_reported_like_a_live_one() {
    let rig = formed(nodes(3));
    rig.create_with_sevens("old", 1, "--replicas 3");
    let id = rig.trash("old", "1h");
    let plan = rig.run(&format!("node drain {} --dry-run", rig.name(2)));
    assert!(plan.contains(&format!("volume purge {id}")) && !plan.contains("lower"), "{plan}");
    rig.stop(2).unwrap();
    WAIT.until("the offline node", || rig.try_run("status").out.contains("offline nodes"));
    let explained = rig.try_run("explain").out;
    assert!(explained.contains("is down") && !explained.contains(&id), "{explained}");
}

#[test]
fn a_repeated_deletion_says_what_became_of_the_volume_in_the_trash() {
    let rig = formed(nodes(1));
    rig.create_with_sevens("old", 1, "");
    let id = rig.trash("old", "1h");
    for time in ["none", "7d"] {
        let output = rig.try_run(&format!("volume delete old --trash {time}"));
        assert!(output.err.contains(&format!("volume purge {id}")), "{output:?}");
    }
    assert_eq!(rig.names(DELETED), ["old"]);
    let output = rig.try_run(&format!("volume delete {id} --if-id {id} --trash none"));
    assert!(output.code == 0 && !output.err.contains("nothing to do"), "{output:?}");
    assert_eq!(rig.show(DELETED), json!([]));
    rig.refuses(&format!("volume delete {id} --trash 7d"), "cannot get a new time");
}

#[test]
fn the_undelete_hint_has_an_id() {
    let rig = formed(nodes(1));
    for _ in 0..2 {
        let volume = rig.show("volume create db --size 1MiB");
        let hint = format!("volume undelete {}`", volume["id"].as_str().unwrap());
        rig.try_run("volume delete db --trash 1h").exits(0, &hint);
    }
}

#[test]
fn the_trash_does_not_give_way_to_a_benchmark() {
    let rig = with_small_disks(1);
    rig.create_with_sevens("old", 56, "");
    rig.trash("old", "1h");
    rig.refuses("bench --size 80MiB --reserve", "omit --reserve");
    rig.run("volume undelete old");
    rig.create_with_sevens("live", 56, "");
    rig.trash("old", "1h");
    rig.until("disk list", |it| it[0]["fullness"] != "room" && it[0]["trash_bytes"].is_u64());
    rig.refuses("bench", "could purge the trash");
    rig.undelete_sevens("old", 56);
}

#[test]
fn late_advice_neither_purges_a_later_deletion_nor_replaces_a_later_minimum() {
    let rig = formed(nodes(3));
    rig.create_with_sevens("db", 1, "--min-replicas 1");
    let advised = |text: &str, start: &str| {
        let command = text.split('`').find(|it| it.starts_with(start)).expect(text);
        command.trim_start_matches("holdfast ").to_owned()
    };
    let raise = advised(&rig.try_run("doctor").out, "holdfast volume replicas");
    rig.run("volume replicas db --min-replicas 3");
    rig.refuses(&raise, "the minimum of volume db is 3, expected 1");

    rig.trash("db", "1h");
    let advice =
        || advised(&rig.try_run("volume delete db --trash none").err, "holdfast volume purge");
    let outdated = advice();
    rig.run("volume undelete db");
    rig.trash("db", "1h");
    rig.refuses(&outdated, "has been deleted again");
    rig.run(&advice());
    assert_eq!(rig.names(DELETED), [""; 0]);
}

#[test]
fn status_names_the_trash_and_a_selector_purges_only_its_volumes() {
    let rig = formed(nodes(1));
    for (name, team) in [("a", "ci"), ("b", "ci"), ("c", "shop"), ("live", "ci")] {
        rig.create_with_sevens(name, 1, &format!("--label team={team}"));
    }
    assert!(!rig.run("status").contains("trash"));
    for name in ["a", "b", "c"] {
        rig.trash(name, "1h");
    }
    let line = "The trash holds 3 volumes, with 3MiB on all disks";
    WAIT.until(line, || rig.run("status").contains(line));

    rig.try_run("volume purge --selector=").exits(2, "it is empty");
    rig.try_run("volume purge a --dry-run").exits(2, "--dry-run");
    rig.try_run("volume purge --selector team=ci,tier=gold").exits(0, "nothing to do");
    assert_eq!(rig.names("volume purge --selector team=ci --dry-run"), ["a", "b"]);
    assert_eq!(rig.names(DELETED), ["a", "b", "c"]);
    assert_eq!(rig.names("volume purge --selector team=ci"), ["a", "b"]);
    assert_eq!(rig.names(DELETED), ["c"]);
    rig.check(0, "live", &vec![7; MIB]);
}

#[test]
fn a_lost_node_leaves_with_the_trash_that_only_it_holds() {
    let rig = formed(nodes(3));
    let (lost, only_there) = (rig.name(2), "--replicas 1 --tags lost");
    rig.run(&format!("node tag {lost} lost"));
    rig.create_with_sevens("plain", 1, only_there);
    rig.create_with_sevens("striped", 1, &format!("{only_there} --stripes 2"));
    rig.create_with_sevens("spread", 1, "--replicas 3");
    for name in ["plain", "striped", "spread"] {
        rig.trash(name, "1h");
    }
    let (remove, all) = (format!("node remove {lost}"), ["plain", "striped", "spread"]);
    let force = format!("{remove} --force");
    rig.refuses(&force, "formerly plain");
    rig.stop(2).unwrap();
    rig.refuses(&remove, "formerly plain");
    assert_eq!(rig.names(DELETED), all);

    // A node that only restarts is not lost.
    rig.run(&format!("node drain {lost} --no-wait"));
    std::thread::scope(|threads| {
        let removal = threads.spawn(|| rig.refuses(&force, "formerly plain"));
        std::thread::sleep(std::time::Duration::from_secs(5));
        assert!(!removal.is_finished(), "the removal has not waited for the node");
        rig.start(2).unwrap();
    });
    assert_eq!(rig.names(DELETED), all);
    rig.stop(2).unwrap();

    // The removal waits for the volume that can go on without the node, and purges nothing until then.
    WAIT.until("the removal", || {
        assert_eq!(rig.names(DELETED), all);
        rig.try_run(&force).code == 0
    });
    assert_eq!(rig.names(DELETED), ["spread"]);
    rig.await_event("volume plain: purged from the trash because the lost node");
    rig.undelete_sevens("spread", 1);
}
