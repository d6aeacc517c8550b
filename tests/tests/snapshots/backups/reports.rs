//! Reports about backups follow what the target holds, and each of their conditions can end.

use super::{cluster_with_directory, empty_cluster, has, is_empty, number};
use crate::snapshots::rig::{BYTES, CliCluster, MIB, WAIT, nodes};
use holdfast_tests::cluster::Setup;
use serde_json::Value;
use std::{collections::BTreeSet, fs, path::PathBuf};

/// A cluster with a directory as `vault`, at a feature level that stores listings.
fn cluster() -> (CliCluster, String) {
    let (rig, access) = cluster_with_directory();
    wait_for_level(&rig);
    (rig, access)
}

fn other_cluster(access: &str) -> CliCluster {
    let rig = empty_cluster(Setup { first_address: 8, ..nodes(1) });
    wait_for_level(&rig);
    rig.run(&format!("backup target add vault {access}"));
    rig
}

fn wait_for_level(rig: &CliCluster) {
    rig.until("status", |it| it["feature_level"]["current"] == it["feature_level"]["newest"]);
}

fn last_ms(volume: &Value) -> &Value {
    &volume["backups"]["last_ms"]["vault"]
}

/// One field of each of the cluster's conditions.
fn conditions(rig: &CliCluster, field: &str) -> BTreeSet<String> {
    let status: Value = serde_json::from_str(&rig.try_run("status -o json").out).unwrap();
    let all = status["conditions"].as_array().into_iter().flatten();
    all.map(|it| it[field].as_str().unwrap().to_owned()).collect()
}

/// Waits until the conditions about backups have exactly these causes.
#[track_caller]
fn conditions_are(rig: &CliCluster, expected: &[&str]) {
    let is_about_backups = |cause: &String| cause.starts_with("backup-") || cause == "drill";
    let causes = || conditions(rig, "cause").into_iter().filter(is_about_backups);
    WAIT.until(&format!("the conditions {expected:?}"), || causes().eq(expected.iter().copied()));
}

fn packs(rig: &CliCluster) -> Vec<PathBuf> {
    let id = rig.show("backup list")[0]["id"].as_str().unwrap().to_owned();
    let all = fs::read_dir(rig.root().join(format!("vault/volumes/{id}/packs"))).unwrap();
    all.map(|it| it.unwrap().path()).collect()
}

#[test]
fn the_last_backup_follows_deletions_by_any_cluster_and_a_target_that_returns() {
    let (rig, access) = cluster();
    let taken = ["a", "b", "c"]
        .map(|name| rig.show(&format!("backup create demo --name {name}"))[0]["taken_ms"].clone());
    let last = || last_ms(&rig.show("volume show demo")).clone();
    assert_eq!(last(), taken[2]);
    rig.run("backup delete demo@c");
    assert_eq!(last(), taken[1]);
    rig.run("backup target remove vault");
    assert_eq!(last(), Value::Null);
    rig.run(&format!("backup target add vault {access}"));
    assert_eq!(last(), taken[1]);

    // The restart saves the wait for the leader's next visit.
    rig.stop(0).unwrap();
    other_cluster(&access).run("backup delete demo@b");
    rig.start_with(0, &[]).unwrap();
    rig.until("volume show demo", |it| *last_ms(it) == taken[0]);
    let metric = rig.metric("holdfast_backup_last_success_timestamp_seconds");
    assert_eq!(metric as usize, number(&taken[0]) / 1000);

    rig.run("backup schedule set demo monthly --keep 1");
    let id = rig.show("backup list")[0]["id"].as_str().unwrap().to_owned();
    rig.run(&format!("backup purge {id} --force"));
    assert_eq!(last(), Value::Null);
    assert_eq!(rig.show("backup schedule list")[0]["last_ms"], Value::Null);
}

#[test]
fn damage_and_a_failed_drill_end_with_their_backup_or_their_volume() {
    let (rig, _) = cluster();
    rig.run("snapshot create demo keep");
    for deletions in [&["backup delete demo@a"][..], &["volume detach demo", "volume delete demo"]]
    {
        rig.write("demo", &mut vec![0; BYTES], 0, MIB);
        rig.run("backup create demo --name a");
        packs(&rig).into_iter().for_each(|pack| fs::remove_file(pack).unwrap());
        rig.fails("backup verify demo --quick");
        rig.fails("backup drill run demo");
        conditions_are(&rig, &["backup-damage", "drill"]);
        assert_eq!(*last_ms(&rig.show("volume show demo")), Value::Null);
        deletions.iter().for_each(|line| _ = rig.run(line));
        conditions_are(&rig, &[]);
    }
}

#[test]
fn a_failing_backup_and_a_lost_target_end_with_the_volume_and_the_target() {
    let (rig, _) = cluster();
    rig.run("snapshot create demo keep");
    fs::rename(rig.root().join("vault"), rig.root().join("away")).unwrap();
    rig.run("backup schedule set demo often --every 1s --keep 1");
    // The restart saves the wait for the leader's next probe.
    rig.stop(0).unwrap();
    rig.start_with(0, &[]).unwrap();
    rig.wait_formed().unwrap();
    conditions_are(&rig, &["backup-target", "backup-transfer"]);
    rig.run("backup schedule remove demo often");
    let waiting = rig.show("backup status")[0]["backup"].as_str().unwrap().to_owned();
    rig.run(&format!("backup delete demo@{waiting}"));
    has(&rig.try_run("doctor").out, &["holdfast backup create demo --to vault"]);
    rig.run("volume detach demo");
    rig.run("volume delete demo");
    conditions_are(&rig, &["backup-target"]);
    rig.run("backup target remove vault");
    conditions_are(&rig, &[]);
    WAIT.until("the schedule's end", || !conditions(&rig, "cause").contains("schedule"));
}

#[test]
fn protection_and_a_standby_can_be_given_up_without_their_target() {
    let (rig, _) = cluster();
    rig.protect();
    rig.run("standby create demo --as copy");
    fs::rename(rig.root().join("vault"), rig.root().join("away")).unwrap();
    rig.stop(0).unwrap();
    rig.start_with(0, &[]).unwrap();
    rig.wait_formed().unwrap();
    let raised = ["volumes whose protection is behind", "stalled standbys"];
    WAIT.until("both failures", || {
        raised.iter().all(|it| conditions(&rig, "category").contains(*it))
    });
    for line in ["volume unprotect demo", "volume delete copy", "backup target remove vault"] {
        rig.run(line);
    }
    conditions_are(&rig, &[]);
    assert!(!conditions(&rig, "cause").contains("restore"));
}

#[test]
fn a_promoted_volume_continues_the_schedules_of_the_previous_owner() {
    let (old, access) = cluster();
    let new = other_cluster(&access);
    old.run("backup schedule set demo often --every 1h --keep 1");
    old.run("backup schedule set demo gone --every 1h --keep 1");
    old.run("backup create demo --name first");
    new.run("standby create demo");
    for name in ["often", "gone"] {
        old.run(&format!("backup schedule set demo {name} --every 1s --keep 100"));
    }
    let made = |rig: &CliCluster, name: &str| {
        rig.backups().into_iter().filter(|it| it.contains(name)).collect::<Vec<_>>()
    };
    WAIT.until("two runs", || made(&old, "often-").len() >= 2 && !made(&old, "gone-").is_empty());
    old.run("backup schedule remove demo gone");
    old.run("backup schedule set demo added --every 8000h --keep 3");
    old.run("backup schedule set demo often --every 8000h --keep 100");
    old.until("backup status", is_empty);

    // The standby's next run is due at the time of a backup that exists.
    let kept = made(&old, "often-");
    let due = jiff::Timestamp::now();
    let (name, cron) = (due.strftime("often-%Y%m%d-%H%M%S"), due.strftime("%-S %-M %-H * * *"));
    let mut set = new.command("backup schedule set demo often --keep 1 --cron");
    holdfast_tests::tools::succeed(set.arg(cron.to_string())).unwrap();
    old.run(&format!("backup create demo --name {name}"));
    // The schedule may have made that backup already, and the settings then arrive on their own.
    old.until("backup list", |it| it[0]["settings"].to_string().contains(r#""added""#));
    new.run("standby promote demo --accept-data-loss");
    let schedules = new.show("backup schedule list");
    assert_eq!(new.names("backup schedule list"), ["added", "often"]);
    assert_eq!([&schedules[0]["keep"], &schedules[1]["keep"]], [3, 100]);
    WAIT.until("the run", || made(&new, "often-").into_iter().max() > Some(format!("demo@{name}")));
    assert!(kept.iter().all(|it| new.backups().contains(it)), "{kept:?}");
    conditions_are(&new, &[]);

    // The old cluster's backups fail until it gives them up, and do not fail after a failback.
    old.run("backup schedule set demo added --every 1s --keep 3");
    conditions_are(&old, &["backup-transfer"]);
    old.run("backup schedule set demo added --every 8000h --keep 3");
    old.run("volume detach demo");
    old.until("backup status", is_empty);
    old.run("standby create demo --overwrite");
    conditions_are(&old, &[]);
    old.run("standby promote demo --accept-data-loss");
    conditions_are(&old, &[]);
    old.until("volume show demo", |it| !last_ms(it).is_null());
}
