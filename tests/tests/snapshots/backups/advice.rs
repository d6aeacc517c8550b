//! A volume that comes back without its schedules says so, and advice is safe to follow later.

use super::{
    cluster_with_directory, cluster_with_store, has, is_empty, moment, second_cluster,
    standby::wait_for_standby,
};
use crate::snapshots::rig::{BYTES, CliCluster, nodes};
use holdfast_tests::tools;
use std::fs;

/// The commands that a message advises for one volume, without the program's name.
fn advised(message: &str) -> Vec<&str> {
    let all = message.split("`holdfast ").skip(1).filter_map(|it| it.split('`').next());
    all.filter(|it| it.contains("--if-")).collect()
}

/// Runs the advised commands, whose quoted words stay whole. Each must exit with `code`.
#[track_caller]
fn follow(rig: &CliCluster, message: &str, code: i32) {
    for line in advised(message) {
        let words = line.split('\'').enumerate().flat_map(|(at, part)| match at % 2 {
            0 => Vec::from_iter(part.split_whitespace()),
            _ => vec![part],
        });
        tools::run(rig.command("").args(words)).unwrap().exits(code, "");
    }
}

/// Gives `demo` a schedule of each kind, and protection.
fn schedule_and_protect(rig: &CliCluster) {
    rig.run("snapshot schedule set demo often --every 90m --keep-daily 3");
    rig.run("backup schedule set demo weekly --keep 4 --to vault");
    rig.run("backup drill schedule set demo monthly --from vault");
    rig.run("volume protect demo --keep 1h --to vault");
    rig.protection_is("current");
}

#[track_caller]
fn assert_scheduled_and_protected(rig: &CliCluster) {
    let often = &rig.show("snapshot schedule list demo")[0];
    assert!(often["interval_s"] == 5400 && often["keep_daily"] == 3, "{often}");
    assert_eq!(rig.show("backup schedule list demo")[0]["keep"], 4);
    assert_eq!(rig.show("backup drill schedule list demo")[0]["name"], "monthly");
    assert_eq!(rig.show("volume protection demo")["keep_s"], 3600);
}

#[test]
fn a_restore_names_the_settings_that_it_drops_and_the_commands_for_them() {
    let (rig, _) = cluster_with_directory();
    fs::create_dir(rig.root().join("far")).unwrap();
    rig.run(&format!("backup target add far file://{}/far --key-file key", rig.root().display()));
    rig.run("backup schedule set demo offsite --every 30d --keep 2 --to far");
    schedule_and_protect(&rig);
    rig.run("volume detach demo");
    rig.run("volume delete demo");

    let complete = rig.try_run("backup restore demo --from vault --as whole --with-schedules");
    let complete = complete.exits(0, "that it had for far").err;
    assert!(!complete.contains("come back without"), "{complete}");
    let said = rig.try_run("backup restore demo --from vault --wait").exits(0, "").err;
    has(&said, &["without its snapshot schedule often", "its continuous protection"]);
    follow(&rig, &said, 0);
    assert_scheduled_and_protected(&rig);
    // The same commands would now replace settings that may have been changed since.
    follow(&rig, &said, 1);

    rig.run("volume delete demo");
    rig.run("volume create demo --size 1MiB");
    follow(&rig, &said, 1);
    assert!(is_empty(&rig.show("backup schedule list demo")));
}

#[test]
fn a_restore_of_all_volumes_from_a_read_only_target_names_the_settings_that_it_drops() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    schedule_and_protect(&rig);
    let other = second_cluster(&store);
    let add = format!("backup target add vault {}", super::access(&store));
    other.run(&format!("{add} --read-only"));
    let said = other.try_run("backup restore --all --wait").exits(0, "add vault as a writable").err;
    other.run(&add);
    follow(&other, &said, 0);
    assert_scheduled_and_protected(&other);
}

#[test]
fn a_promotion_names_the_schedules_that_its_source_got_later() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let (other, mut model) = (second_cluster(&store), rig.fill());
    rig.protect();
    other.run("standby create demo");
    schedule_and_protect(&rig);
    rig.run("backup create demo");
    rig.change(0, "demo", &mut model, 2);
    wait_for_standby(&other, moment());
    let said = other.run("standby promote demo --accept-data-loss");
    assert_eq!(advised(&said).len(), 2, "{said}");
    follow(&other, &said, 0);
    assert_scheduled_and_protected(&other);
}

#[test]
fn an_undelete_names_the_commands_for_a_target_that_is_gone() {
    let (rig, access) = cluster_with_directory();
    schedule_and_protect(&rig);
    rig.trash("demo", "1h");
    rig.until("backup status", is_empty);
    rig.run("backup target remove vault");
    let said = rig.try_run("volume undelete demo").exits(0, "add vault as a writable").err;
    rig.run(&format!("backup target add vault {access}"));
    follow(&rig, &said, 0);
    assert_scheduled_and_protected(&rig);
}

#[test]
fn late_advice_keeps_a_complete_backup_a_running_node_and_the_replica_count() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    rig.fill();
    store.set(|faults| faults.full = true);
    let said = rig.fails("backup create demo --name one");
    store.set(|faults| faults.full = false);
    rig.until("backup status", is_empty);
    rig.refuses(advised(&said)[0], "is complete");
    assert_eq!(rig.backups(), ["demo@one"]);

    rig.refuses("node remove node1 --force --if-down", "is running");
    assert_eq!(rig.show("volume replicas demo --min-replicas 1")["replicas_wanted"], 1);
}
