//! A whole cluster is restored from an image, so that only its target knows the lost future.

use super::{cluster_with_store, moment};
use crate::snapshots::rig::{BYTES, CliCluster, MIB, nodes};

fn restart<T>(rig: &CliCluster, meanwhile: impl FnOnce() -> T) -> T {
    rig.stop(0).unwrap();
    let result = meanwhile();
    rig.start_with(0, &[]).unwrap();
    rig.wait_served(0).unwrap();
    result
}

fn protection_resumes(further_epochs: usize) {
    let (rig, _store) = cluster_with_store(nodes(1), BYTES);
    let mut model = rig.fill();
    rig.protect();
    let image = restart(&rig, || rig.image(0, true).unwrap());
    (0..further_epochs).for_each(|_| restart(&rig, || ()));
    // The gap in the log gives the lost future a base of its own.
    rig.run("volume unprotect demo");
    rig.until("backup status", super::is_empty);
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

#[test]
fn a_lost_backup_is_kept_and_is_not_the_newest() {
    let (rig, _store) = cluster_with_store(nodes(1), BYTES);
    let model = rig.fill();
    rig.run("backup create demo --name shared");
    let image = restart(&rig, || rig.image(0, true).unwrap());
    let lost = rig.fill();
    rig.run("backup create demo --name lost");
    restart(&rig, || image.restore().unwrap());
    rig.run("backup create demo --name new");
    rig.check_restore("demo", &model);
    rig.check_restore("demo@lost", &lost);
    assert!(rig.show("volume show demo")["labels"]["holdfast.io/recovered-ms"].is_string());
}
