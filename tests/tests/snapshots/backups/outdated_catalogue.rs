//! A catalogue that has gone back in time never overwrites newer data, and never hides missing data.

use super::{
    LEAF, access, cluster_with_store, finish, is_empty, moment, number, recover_from_export,
    second_cluster, standby::wait_for_standby,
};
use crate::snapshots::rig::{BYTES, CliCluster, MIB, WAIT, nodes};
use holdfast_testkit::nbd::TRIM;
use std::fs;

fn discard(rig: &CliCluster, model: &mut [u8], offset: usize) {
    assert_eq!(rig.connect(0, "new").call(TRIM, 0, offset as u64, MIB as u64).error, 0);
    model[offset..][..MIB].fill(0);
}

#[test]
fn a_restore_neither_repeats_nor_undoes_a_discard() {
    let (rig, store) = cluster_with_store(nodes(1), 2 * LEAF);
    let mut model = vec![0; 2 * LEAF];
    rig.write("demo", &mut model, 0, MIB);
    rig.write("demo", &mut model, LEAF, 4 * MIB);
    rig.run("backup create demo");
    store.set(|faults| faults.hold_from_bytes = Some(MIB / 2));
    rig.run("volume restore demo --as new");
    rig.run("volume attach new");
    rig.run("cluster export export");
    // Hold the downloads for over two seconds, so that the restore persists its cursor with the
    // next piece that arrives.
    WAIT.until("both downloads", || store.counts().held >= 2);
    std::thread::sleep(std::time::Duration::from_millis(2100));
    store.set(|faults| faults.hold_from_bytes = Some(2 * MIB));
    rig.until("backup status new", |all| number(&all[0]["done_bytes"]) > 0);
    discard(&rig, &mut model, 0);
    rig.kill(0).unwrap();
    store.set(|faults| faults.hold_from_bytes = None);
    recover_from_export(&rig);
    rig.until("backup status", is_empty);

    discard(&rig, &mut model, LEAF);
    rig.kill(0).unwrap();
    store.set(|faults| faults.outage = true);
    recover_from_export(&rig);
    rig.until("backup status", is_empty);
    rig.check_attached("new", &model);
}

#[test]
fn a_protection_that_is_turned_off_after_a_recovery_stays_off() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    rig.run("cluster export export");
    rig.protect();
    rig.stop(0).unwrap();
    recover_from_export(&rig);
    let is_protected = || rig.command("volume protection demo").output().unwrap().status.success();
    WAIT.until("the forgotten protection", is_protected);
    let stored_keep = || rig.show("backup list demo")[0]["settings"]["protection_keep_s"].take();

    // A backup that has started earlier must not store the old setting again.
    rig.fill();
    rig.protection_is("current");
    store.set(|faults| faults.hold_from_bytes = Some(MIB));
    let backup = rig.spawn("backup create demo --full");
    WAIT.until("the upload", || store.counts().held > 0);
    assert_eq!(stored_keep(), 3600);
    rig.run("volume unprotect demo");
    store.set(|faults| faults.hold_from_bytes = None);
    assert_eq!(finish(backup).code, 0);
    assert!(stored_keep().is_null());

    // The target misses the next change, and a new leader then reads its outdated setting.
    rig.protect();
    WAIT.until("the stored protection", || stored_keep() == 3600);
    store.set(|faults| faults.outage = true);
    rig.run("volume unprotect demo");
    rig.kill(0).unwrap();
    store.set(|faults| faults.outage = false);
    rig.start_with(0, &[]).unwrap();
    rig.wait_formed().unwrap();
    WAIT.until("the end of the stored protection", || stored_keep().is_null());
    assert!(!is_protected());
}

#[test]
fn an_adopted_restore_continues_and_a_deleted_volume_can_be_forgotten() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let model = rig.fill();
    rig.run("backup create demo");
    rig.run("volume detach demo");
    let id = rig.show("volume show demo")["id"].as_str().unwrap().to_owned();
    rig.run("cluster export export");
    store.set(|faults| faults.hold_from_bytes = Some(MIB));
    rig.run("volume restore demo --as new");
    rig.run("volume delete demo");
    rig.until("status", |status| status["volumes"][1].is_null());
    rig.stop(0).unwrap();
    store.set(|faults| faults.hold_from_bytes = None);
    recover_from_export(&rig);
    rig.try_run("volume adopt new").exits(0, "`holdfast volume protect`");
    rig.check_attached("new", &model);

    rig.run("volume delete demo");
    rig.run(&format!("volume delete {id}"));
    rig.until("status", |status| status["volumes"][1].is_null());
}

#[test]
fn a_snapshot_that_was_detached_after_the_export_is_served_again() {
    let rig = CliCluster::start(nodes(1));
    let model = rig.fill();
    for name in ["kept", "deleted"] {
        rig.run(&format!("snapshot create demo {name}"));
        rig.run(&format!("snapshot attach demo@{name}"));
    }
    rig.run("cluster export export");
    rig.run("snapshot detach demo@kept");
    rig.run("snapshot detach demo@deleted");
    rig.run("snapshot delete demo@deleted");
    rig.until("disk list", |disks| disks[0]["replicas"] == 1);
    rig.stop(0).unwrap();
    recover_from_export(&rig);
    rig.until("volume list", |volumes| volumes[1].is_null());
    rig.run("snapshot attach demo@kept");
    rig.check(0, "demo@kept", &model);
}

#[test]
fn a_forgotten_export_is_deleted_and_a_forgotten_clone_keeps_its_name() {
    let rig = CliCluster::start(nodes(1));
    let model = rig.fill();
    rig.run("snapshot create demo one");
    rig.run("cluster export export");
    rig.run("volume clone demo@one copy");
    rig.run("snapshot attach demo@one");
    rig.kill(0).unwrap();
    recover_from_export(&rig);
    rig.until("volume adopt", |all| all[0]["name"] == "copy" && all[1].is_null());
    let attach = || rig.command("snapshot attach demo@one").output().unwrap().status.success();
    WAIT.until("the check of the recovered snapshots", attach);
    rig.check(0, "demo@one", &model);
}

#[test]
fn a_promotion_outlasts_the_loss_of_its_stored_volume() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    let (new, before) = (second_cluster(&store), moment());
    let mut model = old.fill();
    old.run("backup create demo --name one");
    new.run("standby create demo");
    wait_for_standby(&new, before);
    old.stop(0).unwrap();
    new.run("standby promote demo --accept-data-loss");
    new.kill(0).unwrap();
    store.objects("volumes/").iter().for_each(|(key, _)| store.damage(key, None));
    old.start_with(0, &[]).unwrap();
    old.wait_served(0).unwrap();
    old.run("backup create demo --name stale");

    new.start_with(0, &[]).unwrap();
    new.wait_formed().unwrap();
    new.run("volume attach demo");
    new.write("demo", &mut model, 0, MIB);
    new.run("backup create demo --name current");
    assert!(!old.command("backup create demo --name refused").output().unwrap().status.success());
    new.run("volume restore demo@current --as restored");
    new.check_attached("restored", &model);
}

#[test]
fn a_promoted_standby_does_not_follow_again() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    let (new, before) = (second_cluster(&store), moment());
    let mut model = old.fill();
    old.run("backup create demo --name one");
    new.run(&format!("backup target add vault {} --read-only", access(&store)));
    new.run("standby create demo");
    wait_for_standby(&new, before);
    new.run("cluster export export");
    new.run("standby promote demo --accept-data-loss");
    new.run("volume attach demo");
    new.change(0, "demo", &mut model, 1);
    new.kill(0).unwrap();
    old.fill();
    old.run("backup create demo --name two");
    recover_from_export(&new);
    new.until("standby list", is_empty);
    new.check_attached("demo", &model);
}

#[test]
fn an_adopted_volume_continues_the_protection_that_it_had_taken_over() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    let new = second_cluster(&store);
    old.protect();
    new.run("cluster export export");
    new.run("standby create demo");
    new.run("standby promote demo --accept-data-loss");
    new.stop(0).unwrap();
    recover_from_export(&new);
    new.run("volume adopt demo");
    new.run("volume attach demo");
    let model = new.fill();
    new.run("volume detach demo");
    new.protection_is("idle");
    old.check_restore("demo", &model);
}

#[test]
fn a_replica_from_the_middle_of_a_restore_completes_it() {
    let (rig, store) = cluster_with_store(nodes(3), BYTES);
    let model = rig.fill();
    rig.run("backup create demo");
    store.set(|faults| faults.hold_from_bytes = Some(MIB));
    rig.run("volume restore demo --as new");
    rig.run("volume attach new");
    assert_eq!(rig.connect(0, "new").read(0, 512), model[..512]);
    rig.run("replica verify new");
    rig.stop(2).unwrap();
    store.set(|faults| faults.hold_from_bytes = None);
    rig.until("backup status", is_empty);
    for node in 0..2 {
        rig.kill(node).unwrap();
        rig.exchange_disk(node, rig.root().join(format!("blank{node}")));
    }
    (0..3).for_each(|node| rig.start_with(node, &[]).unwrap());
    let recover = "volume recover new --accept-data-loss --from node3";
    WAIT.until("the recovery", || rig.try_run(recover).code == 0);
    rig.check_attached("new", &model);
}

#[test]
#[ignore = "needs release 0.5: run tests/upgrade"]
fn copies_that_release_0_5_began_survive_an_upgrade_and_an_old_export() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    let (first, before) = (old.fill(), moment());
    old.run("backup create demo");
    let rig = CliCluster::prepare(holdfast_tests::cluster::Setup { first_address: 8, ..nodes(1) });
    rig.set_program(
        0,
        Some(std::env::var_os("HOLDFAST_0_5_BIN").expect("run tests/upgrade").into()),
    );
    rig.bootstrap(|node| rig.start_with(node, &[])).unwrap();
    rig.until("status", |status| status["feature_level"]["current"] == 5);
    for file in ["key", "secret"] {
        fs::copy(old.root().join(file), rig.root().join(file)).unwrap();
    }
    rig.run(&format!("backup target add vault {}", access(&store)));
    rig.run("standby create demo");
    wait_for_standby(&rig, before);
    store.set(|faults| faults.hold_from_bytes = Some(MIB));
    rig.run("volume restore demo --as new");
    rig.run("cluster export export");
    store.set(|faults| faults.hold_from_bytes = None);
    rig.run("volume attach new");
    rig.until("backup status new", is_empty);
    let mut model = first.clone();
    discard(&rig, &mut model, 0);
    rig.stop(0).unwrap();

    recover_from_export(&rig);
    let asks = |all: &serde_json::Value| all.to_string().matches("volume resolve").count() == 2;
    rig.until("backup status", asks);
    rig.run("volume attach new");
    assert_eq!(rig.connect(0, "new").read(MIB as u64, 512), model[MIB..][..512]);
    rig.run("volume resolve new --ended");
    rig.check(0, "new", &model);
    rig.run("volume resolve demo --resume");
    wait_for_standby(&rig, before);
    store.set(|faults| faults.outage = true);
    rig.run("standby promote demo --accept-data-loss");
    rig.check_attached("demo", &first);
}
