//! A whole cluster is restored from an image, so that only its target knows the lost future.

use super::{cluster_with_store, is_empty, moment, second_cluster, standby::wait_for_standby};
use crate::snapshots::rig::{BYTES, CliCluster, MIB, nodes};

fn restart<T>(rig: &CliCluster, meanwhile: impl FnOnce() -> T) -> T {
    rig.stop(0).unwrap();
    let result = meanwhile();
    rig.start_with(0, &[]).unwrap();
    rig.wait_served(0).unwrap();
    result
}

fn has_branched(rig: &CliCluster) -> bool {
    rig.show("volume show demo")["labels"]["holdfast.io/recovered-ms"].is_string()
}

fn protection_resumes(further_epochs: usize) {
    let (rig, _store) = cluster_with_store(nodes(1), BYTES);
    let mut model = rig.fill();
    rig.protect();
    let image = restart(&rig, || rig.image(0, true).unwrap());
    (0..further_epochs).for_each(|_| restart(&rig, || ()));
    // The gap in the log gives the lost future a base of its own.
    rig.run("volume unprotect demo");
    rig.until("backup status", is_empty);
    let lost = rig.fill();
    rig.protect();
    let source = format!("demo --at {}", moment());
    rig.check_restore(&source, &lost);

    restart(&rig, || image.restore().unwrap());
    rig.protection_is("current");
    // The new log passes the LSN of the lost base, without overwriting all of its data.
    (0..2 * BYTES / MIB).for_each(|_| rig.write("demo", &mut model, 0, MIB));
    rig.run("volume detach demo");
    rig.protection_is("idle");
    rig.check_restore("demo", &model);
    rig.check_restore(&source, &lost);
}

#[test]
fn the_new_log_is_not_replayed_on_a_lost_base() {
    protection_resumes(0);
}

#[test]
fn protection_resumes_below_the_epoch_of_the_target() {
    protection_resumes(3);
}

fn lost_backup_is_kept(back_up: &[&str]) {
    let (rig, _store) = cluster_with_store(nodes(1), BYTES);
    let model = rig.fill();
    rig.run("backup create demo --name shared");
    let image = restart(&rig, || rig.image(0, true).unwrap());
    let lost = rig.fill();
    rig.run("backup create demo --name lost");
    restart(&rig, || image.restore().unwrap());
    back_up.iter().for_each(|line| _ = rig.run(line));
    rig.check_restore("demo", &model);
    rig.check_restore("demo@lost", &lost);
    assert!(has_branched(&rig));
}

#[test]
fn a_lost_backup_is_kept_and_is_not_the_newest() {
    lost_backup_is_kept(&["backup create demo --name new"]);
}

#[test]
fn the_backup_of_a_users_snapshot_is_newer_than_a_lost_backup() {
    lost_backup_is_kept(&["snapshot create demo frozen", "backup create demo@frozen"]);
}

#[test]
fn a_backup_is_newer_than_the_log_of_a_lost_protection() {
    let (rig, _store) = cluster_with_store(nodes(1), BYTES);
    let mut model = rig.fill();
    let image = restart(&rig, || rig.image(0, true).unwrap());
    rig.protect();
    let lost = rig.fill();
    let source = format!("demo --at {}", moment());
    rig.check_restore(&source, &lost);
    restart(&rig, || image.restore().unwrap());
    // This write takes the volume beyond the lost base, but not beyond the lost log.
    rig.write("demo", &mut model, 0, MIB);
    rig.run("backup create demo --name new");
    rig.check_restore("demo", &model);
    rig.check_restore(&source, &lost);
}

#[test]
fn the_backup_of_an_old_snapshot_is_no_rollback() {
    let (rig, _store) = cluster_with_store(nodes(1), BYTES);
    rig.run("snapshot create demo old");
    rig.protect();
    let model = rig.fill();
    rig.run("volume unprotect demo");
    rig.until("backup status", is_empty);
    rig.run("snapshot create demo new");
    rig.run("backup create demo@new");
    rig.run("snapshot delete demo@new");
    rig.run("backup create demo@old");
    assert!(!has_branched(&rig));
    rig.check_restore("demo", &model);
}

#[test]
fn a_standby_from_before_its_promotion_regains_its_later_writes() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    let new = second_cluster(&store);
    old.protect();
    let before = moment();
    old.fill();
    new.run("standby create demo");
    wait_for_standby(&new, before);
    drop(old);
    let start = || {
        new.start_with(0, &[]).unwrap();
        new.wait_formed().unwrap();
    };
    new.stop(0).unwrap();
    let image = new.image(0, true).unwrap();
    start();
    new.run("standby promote demo --accept-data-loss");
    // Each attachment takes the target's epoch further beyond that of the image.
    for _ in 0..3 {
        new.run("volume attach demo");
        new.protection_is("current");
        new.run("volume detach demo");
    }
    new.run("volume attach demo");
    let mut model = new.fill();
    new.run("volume detach demo");
    new.protection_is("idle");
    assert!(!has_branched(&new));

    new.stop(0).unwrap();
    image.restore().unwrap();
    start();
    new.until("standby list", is_empty);
    new.check_attached("demo", &model);
    new.write("demo", &mut model, 0, MIB);
    new.run("volume detach demo");
    new.protection_is("idle");
    new.check_restore("demo", &model);
}
