//! A standby can be promoted in any state of its target, and a promotion reports what it loses.

use super::{
    access, cluster_with_store, has, moment, number, second_cluster, standby::wait_for_standby,
};
use crate::snapshots::rig::{BYTES, MIB, WAIT, nodes};

#[test]
fn a_standby_that_loses_its_target_during_a_copy_returns_to_its_last_state() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    let new = second_cluster(&store);
    let (first, before) = (old.fill(), moment());
    let taken_ms = old.show("backup create demo")[0]["taken_ms"].clone();
    new.run("standby create demo");
    wait_for_standby(&new, before);
    new.stop(0).unwrap();

    // The standby applies the discard, and then waits for the data.
    assert_eq!(old.connect(0, "demo").call(holdfast_testkit::nbd::TRIM, 0, 0, MIB as u64).error, 0);
    old.write("demo", &mut first.clone(), 4 * MIB, 2 * MIB);
    old.run("backup create demo --name second");
    drop(old);
    store.set(|faults| faults.hold_from_bytes = Some(MIB));
    new.start_with(0, &[]).unwrap();
    WAIT.until("the download", || store.counts().held > 0);
    store.set(|faults| faults.expired_key = Some(super::ACCESS_KEY_ID.to_owned()));

    new.refuses("standby promote demo", "--accept-data-loss");
    let promotion = new.show("standby promote demo --accept-data-loss");
    assert!(promotion["until_ms"] == taken_ms && promotion["complete"] == false, "{promotion}");
    new.check_attached("demo", &first);
    store.set(|faults| (faults.expired_key, faults.hold_from_bytes) = (None, None));
    new.run("backup create demo --name own");
    new.check_restore("demo@own", &first);
    new.inspect();
}

#[test]
fn a_standby_has_what_it_reported_after_a_crash_and_the_loss_of_its_target() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    let new = second_cluster(&store);
    old.protect();
    let mut model = old.fill();
    new.run("standby create demo");
    for round in 1..=2 {
        old.change(0, "demo", &mut model, round);
        let before = moment();
        // A record after that moment makes the log reach it, without a change of the contents.
        old.run(&format!("snapshot create demo s{round}"));
        wait_for_standby(&new, before);
    }
    new.kill(0).unwrap();
    store.set(|faults| faults.expired_key = Some(super::ACCESS_KEY_ID.to_owned()));
    new.start_with(0, &[]).unwrap();
    new.until("standby list", |all| all[0]["error"].is_string());
    new.run("standby promote demo --accept-data-loss");
    new.check_attached("demo", &model);
}

#[test]
fn a_standby_keeps_a_deleted_backup_and_a_rehearsal_does_not_affect_the_owner() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    let new = second_cluster(&store);
    old.fill();
    old.run("backup create demo --name one");
    let (model, before) = (old.fill(), moment());
    old.run("backup create demo --name two");
    new.run(&format!("backup target add vault {} --read-only", access(&store)));
    new.run("standby create demo --as drill");
    wait_for_standby(&new, before);
    has(&new.run("standby promote drill --accept-data-loss"), &["not taken its backups over"]);
    new.check_attached("drill", &model);
    assert_eq!(old.show("backup list")[0]["local_volume"], "demo");

    new.run(&format!("backup target add vault {}", access(&store)));
    new.run("standby create demo");
    wait_for_standby(&new, before);
    new.kill(0).unwrap();
    old.run("backup delete demo@two");
    new.start_with(0, &[]).unwrap();
    WAIT.until("the event", || new.try_run("events").out.contains("so the standby keeps it"));
    let promotion = new.show("standby promote demo --accept-data-loss");
    assert!(number(&promotion["until_ms"]) as i64 >= before.as_millisecond(), "{promotion}");
    new.check_attached("demo", &model);
}

#[test]
fn a_promotion_is_lossless_only_if_no_write_can_follow_the_stop_mark() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    let new = second_cluster(&store);
    let is_complete = |promotion: &serde_json::Value| promotion["complete"] == true;
    old.protect();
    let mut model = old.fill();
    new.run("standby create demo");
    old.run("volume detach demo");
    new.until("standby promote demo --dry-run", is_complete);

    // The new owner's first base has to upload the data that only the log has so far.
    new.run(&format!("backup target add vault {} --rate 64KiB", access(&store)));
    assert!(is_complete(&new.show("standby promote demo")));
    new.run("volume attach demo");
    new.change(0, "demo", &mut model, 1);
    new.run("volume detach demo");
    old.run("standby create demo --overwrite");
    old.refuses("standby promote demo", "--accept-data-loss");
    let status = new.until("status", |status| status["internal_volumes"][0].is_object());
    assert!(status["volumes"][1].is_null() && new.names("volume list") == ["demo"], "{status}");

    new.run(&format!("backup target add vault {}", access(&store)));
    new.kill(0).unwrap();
    new.start_with(0, &[]).unwrap();
    old.until("standby promote demo --dry-run", is_complete);
    new.run("volume unprotect demo");
    old.refuses("standby promote demo", "--accept-data-loss");
    old.run("standby promote demo --accept-data-loss");
    old.check_attached("demo", &model);
}

#[test]
fn a_superseded_volume_forks_its_backups_and_its_protection() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    let new = second_cluster(&store);
    old.protect();
    let mut model = old.fill();
    new.run("standby create demo");
    new.run("standby promote demo --accept-data-loss");
    old.change(0, "demo", &mut model, 1);
    old.until("volume protection demo", |status| status["state"] == "superseded");
    // The catalogue has the failure, so it is also reported while the volume has no engine.
    old.until("volume show demo", |it| it["backups"]["errors"]["vault"].is_string());
    old.refuses("backup create demo", "--fork");

    old.run("backup create demo --fork --name own");
    old.run("backup create demo --fork --name again");
    old.until("volume protection demo", |status| status["state"] == "current");
    new.run("backup create demo --name theirs");
    assert_eq!(old.show("backup list").as_array().unwrap().len(), 2);
    old.check_restore("demo@own", &model);
}

#[test]
fn a_planned_switch_takes_nothing_over_until_the_standby_has_every_write() {
    let (old, store) = cluster_with_store(nodes(1), BYTES);
    let new = second_cluster(&store);
    let mut model = old.fill();
    old.protect();
    store.set(|faults| faults.hold_from_bytes = Some(MIB));
    new.run("standby create demo");
    WAIT.until("the download", || store.counts().held > 0);
    old.run("volume detach demo");
    old.run("volume attach demo");
    old.change(0, "demo", &mut model, 1);
    old.run("volume detach demo");
    old.protection_is("idle");
    // A running cluster could notice the loss, and repair it before the refusal.
    old.stop(0).unwrap();

    // The target loses a log object while the standby still downloads the base.
    let promotion = new.spawn("standby promote demo");
    assert_eq!(new.show("standby promote demo --dry-run")["promoted"], false);
    store.damage(&store.objects("/log/").iter().nth_back(1).unwrap().0, None);
    store.set(|faults| faults.hold_from_bytes = None);
    let refusal = super::finish(promotion);
    assert_ne!(refusal.code, 0, "{}", refusal.out);
    has(&refusal.err, &["is missing", "backup verify"]);

    // The old cluster still owns the backups, so it can replace what is lost.
    old.start_with(0, &[]).unwrap();
    old.fails("backup verify demo");
    new.until("standby promote demo --dry-run", |promotion| promotion["complete"] == true);
    assert_eq!(new.show("standby promote demo")["complete"], true);
    new.check_attached("demo", &model);
}
