//! A target loses objects: the cluster reports and repairs that, and each remedy works.

use super::{cluster_with_directory, empty_cluster, has, moment, number, recover_from_export};
use crate::snapshots::rig::{CliCluster, MIB, nodes};
use holdfast_tests::cluster::Setup;
use std::fs;
use std::path::PathBuf;

/// The last object, by name, of one kind.
fn last(rig: &CliCluster, kind: &str) -> PathBuf {
    let last = |dir: PathBuf| {
        let paths = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
        paths.filter(|it| !it.to_string_lossy().contains('#')).max().unwrap()
    };
    last(last(rig.root().join("vault/volumes")).join(kind))
}

#[track_caller]
fn is_reported(rig: &CliCluster, is_damaged: bool) {
    rig.until("volume show demo", |it| it["backups"]["damage"]["vault"].is_string() == is_damaged);
    assert_eq!(rig.run("status").contains("volumes with damaged backups: demo"), is_damaged);
    assert_eq!(rig.metric("holdfast_backup_damaged"), f64::from(is_damaged));
}

/// Runs the last command that `error` names.
#[track_caller]
fn follow(rig: &CliCluster, error: &str) {
    rig.run(error.rsplit("`holdfast ").next().unwrap().split('`').next().unwrap());
}

#[test]
fn a_corrupt_pack_is_reported_and_the_next_backup_uploads_only_its_data() {
    let (rig, access) = cluster_with_directory();
    let model = rig.fill();
    rig.run("backup create demo --name one");
    has(&rig.run("backup verify"), &["volume demo", "is intact; 8MiB verified"]);
    assert!(rig.metric("holdfast_backup_last_read_timestamp_seconds") > 0.0);
    rig.refuses("backup verify other", "has no volume other");
    assert_eq!(rig.try_run("backup verify demo@one --accept-data-loss").code, 2);

    let pack = last(&rig, "packs");
    let mut bytes = fs::read(&pack).unwrap();
    let mut flip = || {
        bytes[MIB] ^= 1;
        fs::write(&pack, &bytes).unwrap();
    };
    flip();
    rig.run("backup verify demo --quick");
    has(&rig.fails("backup verify demo"), &["is damaged", "put it back"]);
    is_reported(&rig, true);
    has(&rig.run("backup list"), &["DAMAGED"]);
    has(&rig.run("explain"), &["backups of volume demo in target vault are damaged"]);
    let uploaded = number(&rig.show("backup create demo --name two")[0]["uploaded_bytes"]);
    assert!(uploaded < MIB / 8, "{uploaded}");
    rig.check_export("demo@two", &access, &model);

    flip();
    rig.run("backup verify demo --quick");
    is_reported(&rig, false);
    flip();
    rig.fails("backup verify demo@one");
    is_reported(&rig, true);
    rig.run("backup delete demo@one");
    is_reported(&rig, false);
}

#[test]
fn recorded_damage_is_reported_again_after_a_recovery_from_an_older_export() {
    let (rig, _) = cluster_with_directory();
    rig.fill();
    rig.run("backup create demo --name one");
    rig.until("backup status", super::is_empty);
    rig.run("cluster export export");
    fs::remove_file(last(&rig, "packs")).unwrap();
    rig.fails("backup verify demo");
    is_reported(&rig, true);
    rig.kill(0).unwrap();
    recover_from_export(&rig);
    is_reported(&rig, true);
}

#[test]
fn a_lost_root_is_noticed_after_a_restart_and_blocks_only_the_collector() {
    let (rig, access) = cluster_with_directory();
    let first = rig.fill();
    rig.run("backup create demo --name one");
    let second = rig.fill();
    rig.run("backup create demo --name two");
    rig.run("backup verify --quick");
    rig.stop(0).unwrap();
    fs::remove_file(last(&rig, "roots")).unwrap();
    rig.start_with(0, &[]).unwrap();
    rig.wait_served(0).unwrap();

    has(
        &rig.try_run("volume restore demo --as old").err,
        &["may have had a newer state", "is missing"],
    );
    rig.check_attached("old", &first);
    is_reported(&rig, true);
    has(&rig.try_run(&format!("backup export demo image --url {access}")).err, &["newer state"]);
    rig.run("backup create demo --name three");
    rig.until("backup status", super::is_empty);
    rig.run("backup delete demo@one");
    let other = empty_cluster(Setup { first_address: 8, ..nodes(1) });
    other.run(&format!("backup target add vault {access}"));
    other.run("standby create demo");
    other.until("backup status", |all| all[0]["until_ms"].is_u64());
    drop(other);
    follow(&rig, &rig.fails("backup collect --grace 0s"));
    is_reported(&rig, false);
    rig.run("backup collect --grace 0s");
    rig.check_export("demo", &access, &second);

    fs::remove_dir_all(rig.root().join("vault/volumes")).unwrap();
    let error = rig.fails("backup list");
    is_reported(&rig, true);
    rig.run("backup create demo --name four");
    rig.check_export("demo@four", &access, &second);
    follow(&rig, &error);
    is_reported(&rig, false);
}

#[test]
fn protection_makes_a_new_base_after_it_loses_its_last_object_or_its_base() {
    let (rig, access) = cluster_with_directory();
    let mut model = rig.fill();
    rig.protect();
    let base = last(&rig, "packs");
    rig.write("demo", &mut model, 0, MIB);
    let lost = moment();
    rig.run("volume detach demo");
    let end = |status: &serde_json::Value| {
        status["restorable"].as_array().unwrap().last().and_then(|it| it["until_ms"].as_i64())
    };
    rig.until("volume protection demo", |it| end(it) >= Some(lost.as_millisecond()));
    // Delete log objects back to the one with the write, because on a slow machine an empty object
    // can follow it.
    loop {
        let path = last(&rig, "log");
        let bytes = fs::metadata(&path).unwrap().len();
        fs::remove_file(path).unwrap();
        if bytes > 4096 {
            break;
        }
    }
    rig.refuses(&format!("volume restore demo --as no --at {lost}"), "nearest restorable times");
    is_reported(&rig, true);
    rig.until("volume protection demo", |it| end(it) > Some(lost.as_millisecond()));
    rig.check_export("demo", &access, &model);
    rig.run("backup verify demo --accept-data-loss");
    is_reported(&rig, false);

    rig.attach(0).unwrap();
    rig.protection_is("current");
    fs::remove_file(base).unwrap();
    has(&rig.fails("backup verify --quick"), &["/packs/", "is missing"]);
    rig.protection_is("current");
    rig.check_export("demo", &access, &model);

    fs::rename(rig.root().join("vault"), rig.root().join("unmounted")).unwrap();
    fs::write(rig.root().join("vault"), "").unwrap();
    rig.write("demo", &mut model, 0, MIB);
    rig.protection_is("behind");
    has(&rig.run("explain demo"), &["protection of volume demo in backup target vault is behind"]);
}
