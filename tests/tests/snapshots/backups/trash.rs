//! The trash together with backups, restores, standbys and recovered catalogues.

use super::{
    cluster_with_directory, cluster_with_store, empty_cluster, is_empty, moment,
    recover_from_export, second_cluster, standby::wait_for_standby,
};
use crate::snapshots::giving_way::{start, with_disks};
use crate::snapshots::rig::{BYTES, CliCluster, MIB, WAIT, nodes};
use holdfast_tests::tools::ToolOutput;
use std::{fs, thread::sleep, time::Duration};

#[test]
fn schedules_protection_and_a_standby_pause_in_the_trash() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let other = second_cluster(&store);
    let mut model = rig.fill();
    rig.run("backup schedule set demo weekly --keep 4");
    rig.protect();
    other.run("standby create demo");
    // An idle volume advances the time of its log only once a minute.
    rig.change(0, "demo", &mut model, 2);
    wait_for_standby(&other, moment());
    other.run("volume delete demo --trash 1h");
    rig.trash("demo", "1h");
    assert!(is_empty(&rig.show("backup schedule list")) && is_empty(&other.show("standby list")));

    rig.run("volume undelete demo");
    assert_eq!(rig.show("backup schedule list demo")[0]["keep"], 4);
    rig.run("volume attach demo");
    rig.change(0, "demo", &mut model, 1);
    other.run("volume undelete demo");
    other.refuses("volume attach demo", "promote it first");
    rig.change(0, "demo", &mut model, 3);
    wait_for_standby(&other, moment());
    other.run("standby promote demo --accept-data-loss");
    other.check_attached("demo", &model);

    other.trash("demo", "1h");
    other.until("backup status", is_empty);
    other.run("backup target remove vault");
    assert!(other.try_run("volume undelete demo").err.contains("add vault as a writable target"));
    assert!(is_empty(&other.show("backup schedule list")));
}

#[test]
fn an_unfinished_restore_continues_after_an_undelete() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let model = rig.fill();
    rig.run("backup create demo");
    store.set(|faults| faults.hold_from_bytes = Some(MIB / 2));
    rig.run("volume restore demo --as new");
    WAIT.until("the download", || store.counts().held > 0);
    rig.run("volume delete new --trash 1h");
    rig.kill(0).unwrap();
    store.set(|faults| faults.hold_from_bytes = None);
    rig.start_with(0, &[]).unwrap();
    rig.wait_formed().unwrap();
    assert!(is_empty(&rig.show("backup status")));
    let id = rig.show("backup list")[0]["id"].as_str().unwrap().to_owned();
    rig.refuses(&format!("backup purge {id} --force"), "(formerly new, in the trash)");
    rig.refuses("backup target remove vault", "in the trash");
    rig.run("volume undelete new --as back");
    rig.check_attached("back", &model);
}

#[test]
fn a_held_volume_that_was_purged_since_raises_no_condition() {
    let (rig, _) = cluster_with_directory();
    let id = rig.trash("demo", "1h");
    rig.run("cluster export export");
    rig.run("volume purge demo");
    rig.until("disk list", |disks| disks.as_array().unwrap().iter().all(|it| it["replicas"] == 0));
    rig.stop(0).unwrap();
    recover_from_export(&rig);
    assert_eq!(rig.names("volume list --deleted"), ["demo"]);
    let explained = rig.try_run("explain").out;
    assert!(!explained.is_empty() && !explained.contains(&id), "{explained}");
    rig.run("volume purge demo");
    rig.until("volume list --deleted", is_empty);
}

#[test]
fn a_recovered_catalogue_learns_of_later_deletions_and_undeletes() {
    let (rig, _) = cluster_with_directory();
    let mut model = rig.fill();
    for name in ["held", "later"] {
        rig.run(&format!("volume clone demo {name}"));
    }
    let cloned = model.clone();
    let held = rig.trash("held", "1h");
    rig.trash("demo", "1h");
    rig.run("cluster export export");
    rig.trash("later", "1h");
    rig.run("volume undelete demo --as back");
    rig.run("volume attach back");
    rig.change(0, "back", &mut model, 1);
    rig.stop(0).unwrap();
    recover_from_export(&rig);
    let deleted = rig.until("volume list --deleted", |all| all[1]["name"] == "later");
    assert!(deleted[0]["expires_ms"].is_null() && deleted[1]["expires_ms"].is_null(), "{deleted}");
    rig.check_attached("back", &model);
    rig.run("volume undelete later");
    rig.check_attached("later", &cloned);
    rig.run(&format!("volume delete {held} --trash 1s"));
    rig.until("volume list --deleted", is_empty);
}

#[test]
fn every_restore_names_the_volume_in_the_trash() {
    let (rig, _) = cluster_with_directory();
    let record = r#"{"namespace":"shop","claim":"data","volume":"demo"}"#;
    rig.run(&format!("volume label demo kubernetes-claim=data kubernetes-objects={record}"));
    rig.run("backup create demo");
    let id = rig.trash("demo", "1h");
    rig.try_run("kubernetes restore --dry-run").exits(0, &format!("undelete --volume {id}"));
    for line in ["backup restore --all --dry-run", "backup restore demo --wait"] {
        rig.try_run(line).exits(0, &format!("volume undelete {id}"));
    }

    let objects = rig.root().join("objects");
    fs::write(&objects, r#"{"items":[]}"#).unwrap();
    let mut undelete = rig.command(&format!("kubernetes undelete --volume {id} --dry-run"));
    let output: ToolOutput =
        undelete.stdin(fs::File::open(objects).unwrap()).output().unwrap().into();
    assert!(output.code == 1 && output.out.contains("another volume has its name"), "{output:?}");
}

#[test]
fn the_last_writes_of_a_volume_in_the_trash_are_shipped_after_an_outage() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    let mut model = rig.fill();
    rig.protect();
    store.set(|faults| faults.full = true);
    rig.write("demo", &mut model, 0, MIB);
    let written_ms = moment().as_millisecond();
    rig.protection_is("behind");
    rig.run("volume detach demo");
    rig.try_run("volume delete demo --trash 1h").exits(0, "may lack the last writes");
    // A failing shipper decides every five seconds whether to drop its backlog.
    sleep(Duration::from_secs(7));
    store.set(|faults| faults.full = false);
    rig.until("backup list", |all| {
        let spans = all[0]["restorable"].as_array().unwrap();
        spans.iter().any(|it| it["until_ms"].as_i64() >= Some(written_ms))
    });
    rig.check_restore("demo", &model);
}

#[test]
fn a_stalled_base_backup_does_not_keep_the_space_of_a_purged_volume() {
    let (rig, store) = cluster_with_store(nodes(1).with(["--capacity", "128MiB"]), MIB);
    rig.create_with_sevens("old", 60, "");
    store.set(|faults| faults.hold_from_bytes = Some(1));
    rig.run("volume protect old --keep 1h");
    WAIT.until("the upload", || store.counts().held > 0);
    rig.trash("old", "1h");
    rig.create_with_sevens("live", 90, "");
    assert!(is_empty(&rig.show("backup status")));
}

/// A node with a disk of 128 MiB, which has backed up `mib` MiB of each of the attached volumes.
fn backed_up(volumes: &[&str], mib: usize) -> CliCluster {
    backed_up_on(empty_cluster(nodes(1).with(["--capacity", "128MiB"])), volumes, mib)
}

fn backed_up_on(rig: CliCluster, volumes: &[&str], mib: usize) -> CliCluster {
    fs::write(rig.root().join("key"), format!("{}\n", super::KEY)).unwrap();
    fs::create_dir(rig.root().join("vault")).unwrap();
    rig.run(&format!(
        "backup target add vault file://{}/vault --key-file key",
        rig.root().display()
    ));
    for name in volumes {
        rig.create_with_sevens(name, mib, "");
        rig.run(&format!("backup create {name}"));
    }
    rig
}

#[test]
fn a_restore_costs_the_last_copy_of_later_changes_only_with_consent() {
    let rig = backed_up(&["db"], 72);
    rig.write_sevens("db", 72..73);
    let id = rig.trash("db", "1h");
    for line in [
        "backup restore db",
        "backup restore db --dry-run",
        "backup restore --all",
        "backup restore --all --dry-run",
    ] {
        rig.try_run(line).exits(1, &format!("volume undelete {id}"));
    }
    let preview = rig.show("backup restore db --dry-run --accept-data-loss");
    assert_eq!(preview["displaced"][0]["is_last_copy"], true, "{preview}");
    assert!(is_empty(&rig.show("volume list")));
    rig.check_trash(&[("db", 1)]);
    rig.run("backup restore db --accept-data-loss --wait");
    rig.check_trash(&[]);
}

#[test]
fn a_restore_displaces_a_volume_without_later_changes_unasked() {
    let rig = backed_up(&["db"], 72);
    rig.trash("db", "1h");
    rig.run("backup restore db --wait");
    rig.check_trash(&[]);
}

#[test]
fn a_restore_that_loses_its_space_waits_instead_of_costing_later_changes() {
    let (rig, store) = cluster_with_store(nodes(1).with(["--capacity", "128MiB"]), MIB);
    rig.create_with_sevens("db", 0, "");
    // Data that compresses would arrive in objects that are too small to be held.
    let mut model = vec![0; 40 * MIB];
    rig.write("db", &mut model, 0, 40 * MIB);
    rig.run("backup create db");
    rig.write_sevens("db", 40..41);
    rig.trash("db", "1h");
    store.set(|faults| faults.hold_from_bytes = Some(MIB / 2));
    rig.run("backup restore db --as back");
    rig.create_with_sevens("other", 56, "");
    store.set(|faults| faults.hold_from_bytes = None);
    rig.await_event("volume db: keeps its last copy in the trash, although");
    rig.check_trash(&[("db", 1)]);
    rig.run("volume purge db");
    rig.until("backup status", is_empty);
    rig.check_attached("back", &model);
}

#[test]
fn the_reservation_of_a_restore_does_not_cost_later_changes() {
    let rig = backed_up(&[], 0);
    rig.run("volume create db --size 72MiB --reserve");
    rig.run("volume attach db");
    rig.write_sevens("db", 0..8);
    rig.run("backup create db");
    rig.write_sevens("db", 8..64);
    rig.trash("db", "1h");
    rig.try_run("backup restore db --wait").exits(0, "no longer reserved");
    rig.check_trash(&[("db", 1)]);
}

#[test]
fn the_reservation_of_a_restore_displaces_other_volumes() {
    let rig = backed_up(&[], 0);
    rig.run("volume create db --size 56MiB --reserve");
    rig.run("volume attach db");
    rig.run("backup create db");
    rig.write_sevens("db", 0..1);
    rig.trash("db", "1h");
    rig.create_with_sevens("junk", 72, "");
    rig.trash("junk", "1h");
    let displaced = rig.show("backup restore db --dry-run")["displaced"].take();
    assert_eq!((&displaced[0]["name"], displaced[1].is_null()), (&"junk".into(), true));
    rig.run("backup restore db --wait");
    assert_eq!(rig.show("volume show db")["placement"]["reserve"], true);
    rig.check_trash(&[("db", 1)]);
}

#[test]
fn the_last_replica_of_a_finished_restore_does_not_cost_later_changes() {
    let rig = backed_up_on(with_disks(&[128, 128, 128]), &["db"], 66);
    rig.write_sevens("db", 66..67);
    rig.await_healthy("db");
    rig.trash("db", "1h");
    rig.run(&format!("node cordon {}", rig.name(2)));
    rig.run("backup restore db --wait");
    rig.run(&format!("node uncordon {}", rig.name(2)));
    rig.await_event("volume db: keeps its last copy in the trash, although");
    rig.check_trash(&[("db", 1)]);
}

#[test]
fn a_restore_does_not_count_a_silent_replica_as_the_copy_that_remains() {
    let rig = backed_up_on(with_disks(&[128, 128, 128]), &["db"], 66);
    rig.write_sevens("db", 66..67);
    rig.await_healthy("db");
    let id = rig.trash("db", "1h");
    rig.kill(2).unwrap();
    WAIT.until("the offline node", || rig.try_run("status").out.contains("offline nodes"));
    rig.refuses("backup restore db", &format!("volume undelete {id}"));
    rig.check_trash(&[("db", 3)]);
    start(&rig, 2, 128).unwrap();
    rig.undelete_sevens("db", 67);
}

#[test]
fn a_restore_under_another_name_spares_the_deleted_volume_of_that_name() {
    let rig = backed_up(&["prod"], 66);
    rig.run("volume detach prod");
    rig.run("volume delete prod");
    rig.run("backup restore prod --as db --wait");
    rig.run("volume attach db");
    rig.write_sevens("db", 66..67);
    let id = rig.trash("db", "1h");
    rig.refuses("backup restore prod --as db", &format!("volume undelete {id}"));
    rig.undelete_sevens("db", 67);
}

#[test]
fn the_reservation_of_a_restore_takes_a_spare_copy_of_later_changes() {
    let rig = backed_up_on(with_disks(&[256, 256, 128]), &[], 0);
    rig.run("volume create db --size 72MiB --reserve");
    rig.run("volume attach db");
    rig.run("backup create db");
    rig.write_sevens("db", 0..64);
    rig.await_healthy("db");
    rig.trash("db", "1h");
    sleep(Duration::from_secs(5));
    rig.run("backup restore db --wait");
    assert_eq!(rig.show("volume show db")["placement"]["reserve"], true);
    rig.check_trash(&[("db", 2)]);
}
