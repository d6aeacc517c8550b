//! An image of a cluster is booted while the original lives, and both use one target.

use super::{cluster_with_directory, empty_cluster, has, is_empty, moment};
use crate::snapshots::rig::{BYTES, CliCluster, MIB, nodes};
use holdfast_tests::cluster::Setup;
use holdfast_tests::{command, tools};
use rustix::process::Signal;
use serde_json::Value;

/// Starts the original. Returns it with the flags that open its target.
fn original() -> (CliCluster, String) {
    let (rig, access) = cluster_with_directory();
    rig.until("status", |it| it["feature_level"]["current"] == it["feature_level"]["newest"]);
    (rig, access)
}

/// Takes an image of a running machine. The result is not started.
fn image(rig: &CliCluster) -> CliCluster {
    let copy = CliCluster::prepare(Setup { first_address: 16, ..nodes(1) });
    rig.freeze(0).unwrap();
    tools::succeed(command!("cp", "-aT").args([rig.dir(0), copy.dir(0)])).unwrap();
    rig.signal(0, Signal::CONT).unwrap();
    copy
}

fn boot(rig: &CliCluster) {
    rig.start_with(0, &[]).unwrap();
    rig.wait_served(0).unwrap();
}

/// Boots `copy` while the original cannot answer, because a copy that reaches it exits.
fn boot_beside(copy: &CliCluster, original: &CliCluster) {
    original.freeze(0).unwrap();
    boot(copy);
    original.signal(0, Signal::CONT).unwrap();
}

fn new_cluster(access: &str) -> CliCluster {
    let rig = empty_cluster(Setup { first_address: 8, ..nodes(1) });
    rig.run(&format!("backup target add vault {access}"));
    rig
}

fn has_diverged(status: &Value) -> bool {
    status["conditions"].as_array().unwrap().iter().any(|it| it["cause"] == "backup-diverged")
}

/// Waits until `status` reports the other copy, and returns the id of its line.
#[track_caller]
fn other_line(rig: &CliCluster) -> String {
    rig.until("status", has_diverged);
    rig.show("volume show demo")["backups"]["other_lines"]["vault"][0].as_str().unwrap().to_owned()
}

#[test]
fn a_booted_image_does_not_replace_the_newest_backup() {
    let (rig, access) = original();
    let old = rig.fill();
    rig.run("backup create demo --name monday");
    let copy = image(&rig);
    let own = rig.fill();
    rig.run("backup create demo --name tuesday");
    boot_beside(&copy, &rig);
    copy.run("backup create demo --name wednesday");
    rig.check_restore("demo", &own);
    let (theirs, ours) = (other_line(&rig), other_line(&copy));
    copy.check_restore("demo", &old);

    has(&rig.fails("backup delete demo@wednesday"), &[&theirs]);
    has(&copy.fails("backup delete demo@tuesday"), &[&ours]);

    // Both go on, even under one name.
    let (own, copied) = (rig.fill(), copy.fill());
    for cluster in [&copy, &rig] {
        cluster.run("backup create demo --name thursday");
        cluster.run("backup collect --grace 0s");
    }
    rig.check_restore("demo@thursday", &own);
    copy.check_restore("demo", &copied);
    copy.check_restore("demo@wednesday", &old);
    copy.stop(0).unwrap();

    let new = new_cluster(&access);
    assert_eq!(new.show("backup list").as_array().unwrap().len(), 2);
    let export = format!("backup export demo image --url {access}");
    for line in ["backup restore demo", "backup restore --all", "standby create demo", &export] {
        has(&new.fails(line), &[&ours, &theirs]);
    }
    new.check_restore(&ours, &own);
    new.check_restore(&theirs, &copied);
    new.check_restore(&format!("{ours}@wednesday"), &old);
    new.check_export(&format!("{theirs}@wednesday"), &access, &old);

    rig.run(&format!("backup purge {theirs} --force"));
    rig.until("status", |it| !has_diverged(it));
    rig.run("backup collect --grace 0s");
    assert_eq!(new.backups(), ["demo@monday", "demo@tuesday", "demo@thursday"]);
    new.check_restore("demo", &own);
}

#[test]
fn an_original_that_was_stopped_meanwhile_reports_the_copy_while_it_is_idle() {
    let (rig, access) = original();
    let old = rig.fill();
    let copy = image(&rig);
    let own = rig.fill();
    rig.run("backup create demo --name own");
    rig.stop(0).unwrap();
    boot(&copy);
    copy.run("backup create demo --name copied");
    // So far, this is a rollback.
    let new = new_cluster(&access);
    assert_eq!(new.show("backup list").as_array().unwrap().len(), 1);
    new.check_restore("demo", &old);
    assert!(!has_diverged(&copy.show("status")));
    copy.stop(0).unwrap();
    boot(&rig);
    let theirs = other_line(&rig);
    rig.check_restore("demo", &own);
    new.check_restore(&theirs, &old);
}

/// The copy's schedule keeps one backup, and its settings differ from the original's.
fn scheduled_copy_displaces_nothing(is_outdated: bool) {
    let (rig, _) = original();
    let mut own = rig.fill();
    let schedule = |rig: &CliCluster| {
        let before = rig.backups();
        rig.run("backup schedule set demo often --every 2s --keep 1");
        rig.until("backup list", |_| rig.backups().iter().any(|it| !before.contains(it)));
        rig.run("backup schedule remove demo often");
        rig.until("backup status", is_empty);
    };
    schedule(&rig);
    let copy = image(&rig);
    if is_outdated {
        own = rig.fill();
        schedule(&rig);
    }
    rig.run("volume label demo site=production");
    let (kept, id) = (rig.backups(), rig.show("volume show demo")["id"].take());
    rig.freeze(0).unwrap();
    boot(&copy);
    copy.write("demo", &mut vec![0; BYTES], 0, MIB);
    schedule(&copy);
    copy.stop(0).unwrap();
    rig.signal(0, Signal::CONT).unwrap();
    other_line(&rig);
    rig.run("backup collect --grace 0s");
    rig.check_restore("demo", &own);
    let listed = rig.backups();
    assert!(kept.iter().all(|it| listed.contains(it)), "{listed:?} lacks one of {kept:?}");
    rig.check_restore(kept.last().unwrap(), &own);
    let stored = rig.show(&format!("backup list {}", id.as_str().unwrap()));
    assert_eq!(stored[0]["settings"]["labels"]["site"], "production");
}

#[test]
fn the_schedule_of_an_outdated_copy_displaces_nothing() {
    scheduled_copy_displaces_nothing(true);
}

#[test]
fn the_schedule_of_a_copy_that_lacks_no_backup_displaces_nothing() {
    scheduled_copy_displaces_nothing(false);
}

fn protected_copies_keep_their_lines(is_outdated: bool) {
    let (rig, access) = original();
    rig.protect();
    let mut own = rig.fill();
    rig.check_restore("demo", &own);
    let (mut copied, copy) = (own.clone(), image(&rig));
    if is_outdated {
        own = rig.fill();
    }
    let (before, earlier) = (format!("demo --at {}", moment()), own.clone());
    rig.check_restore(&before, &earlier);
    let standby = new_cluster(&access);
    standby.run("standby create demo");

    // The original is held up, so that the copy's writes reach the shared log.
    rig.freeze(0).unwrap();
    boot(&copy);
    copy.protection_is("current");
    copy.write("demo", &mut copied, 0, MIB);
    let (contested, their_state) = (moment(), copied.clone());
    copy.check_restore(&format!("demo --at {contested}"), &copied);
    rig.signal(0, Signal::CONT).unwrap();
    let theirs = other_line(&rig);
    rig.check_restore("demo", &own);
    has(&rig.fails(&format!("backup restore demo --at {contested} --as wrong")), &[&theirs]);

    for (cluster, model) in [(&rig, &mut own), (&copy, &mut copied)] {
        cluster.write("demo", model, MIB, MIB);
        cluster.protection_is("diverged");
        cluster.write("demo", model, 2 * MIB, MIB);
    }
    let now = format!("demo --at {}", moment());
    rig.check_restore(&now, &own);
    copy.check_restore(&now, &copied);
    rig.check_restore(&before, &earlier);
    copy.check_restore(&format!("demo --at {contested}"), &their_state);

    copy.stop(0).unwrap();
    rig.run("volume detach demo");
    rig.protection_is("idle");
    standby.run("standby promote demo");
    standby.check_attached("demo", &own);
}

#[test]
fn an_outdated_protected_copy_gets_a_line_of_its_own() {
    protected_copies_keep_their_lines(true);
}

#[test]
fn a_copy_that_continues_the_log_of_an_idle_volume_gets_a_line_of_its_own() {
    protected_copies_keep_their_lines(false);
}

#[test]
fn an_idle_copy_does_not_take_the_stored_volume_from_the_original() {
    let (rig, access) = original();
    rig.fill();
    rig.run("backup create demo --name monday");
    let copy = image(&rig);
    boot_beside(&copy, &rig);
    // A restore compares the lines, so the copy sees the next backup arrive.
    copy.run("backup restore demo --as first --wait");
    let own = rig.fill();
    rig.run("backup create demo --name tuesday");
    copy.run("backup restore demo --as second --wait");
    let new = new_cluster(&access);
    assert_eq!(new.show("backup list").as_array().unwrap().len(), 1);
    new.check_restore("demo", &own);
}

#[test]
fn a_copy_that_lacks_no_backup_is_noticed_although_the_original_was_off() {
    let (rig, access) = original();
    let saved = rig.fill();
    rig.run("backup create demo --name monday");
    let copy = image(&rig);
    rig.fill();
    let own = rig.fill();
    rig.stop(0).unwrap();
    boot(&copy);
    let mut copied = saved.clone();
    copy.write("demo", &mut copied, 0, 4096);
    copy.run("backup create demo --name nightly");
    copy.stop(0).unwrap();
    boot(&rig);
    rig.check_restore("demo", &saved);
    let theirs = other_line(&rig);
    // The copy's backup of that name must not pass for this one.
    rig.run("backup create demo --name nightly");
    rig.check_restore("demo@nightly", &own);
    new_cluster(&access).check_restore(&format!("{theirs}@nightly"), &copied);
}

#[test]
fn a_restore_warns_of_a_backup_that_a_copy_has_made() {
    let (rig, _) = original();
    rig.fill();
    rig.run("backup create demo --name monday");
    let copy = image(&rig);
    rig.fill();
    rig.run("backup create demo --name tuesday");
    boot_beside(&copy, &rig);
    let notice = |rig: &CliCluster, source: &str| {
        rig.show(&format!("backup restore {source} --as other --dry-run"))["notice"].to_string()
    };
    has(&notice(&copy, "demo"), &["no record of the newest backup, tuesday"]);
    copy.run("backup create demo --name wednesday");
    has(&notice(&rig, "demo"), &[&other_line(&rig)]);
    has(&notice(&rig, "demo@wednesday"), &["another copy of the cluster has made backup"]);
}

#[test]
fn the_original_restates_the_settings_that_a_copy_has_changed() {
    let (rig, access) = original();
    rig.fill();
    rig.run("backup schedule set demo yearly --every 365d --keep 14");
    rig.run("backup create demo --name monday");
    rig.until("backup status", is_empty);
    let reader = new_cluster(&access);
    let await_schedules = |count: usize| {
        reader.until("backup list", |all| {
            all[0]["settings"]["backup_schedules"].as_array().is_some_and(|it| it.len() == count)
        });
    };
    // The label shows that the leader has stored the settings since the backup.
    rig.run("volume label demo site=production");
    reader.until("backup list", |all| all[0]["settings"]["labels"]["site"] == "production");
    let copy = image(&rig);
    rig.freeze(0).unwrap();
    boot(&copy);
    copy.run("backup schedule remove demo yearly");
    await_schedules(0);
    rig.signal(0, Signal::CONT).unwrap();
    await_schedules(1);
    rig.await_event("another copy of this cluster has changed its settings");
}

fn id(rig: &CliCluster) -> String {
    rig.show("volume show demo")["id"].as_str().unwrap().to_owned()
}

/// Gives the name to a new volume, and backs that up. Returns its id.
fn replace(rig: &CliCluster, command: &str) -> String {
    rig.run("volume detach demo");
    rig.run("volume delete demo");
    rig.until("volume list", is_empty);
    rig.run(command);
    rig.run("backup create demo --name tuesday");
    id(rig)
}

/// Makes backups until the stored position of `rig`'s volume has passed that of the volume `other`.
fn overtake(rig: &CliCluster, reader: &CliCluster, other: &str) {
    let index = |id: &str| {
        reader.show(&format!("backup list {id}"))[0]["settings"]["as_of"]["index"].as_u64()
    };
    while index(&id(rig)) <= index(other) {
        rig.run("backup create demo");
    }
}

const REPLACEMENTS: [&str; 2] = ["volume create demo --size 1MiB", "backup restore demo --wait"];

#[test]
fn a_namesake_of_a_copy_does_not_succeed_the_volume_of_a_living_original() {
    for (is_copy_replacing, command) in [false, true].into_iter().zip(REPLACEMENTS) {
        let (rig, access) = original();
        rig.fill();
        rig.run("backup create demo --name monday");
        let (copy, reader) = (image(&rig), new_cluster(&access));
        let own = if is_copy_replacing { id(&rig) } else { replace(&rig, command) };
        rig.freeze(0).unwrap();
        boot(&copy);
        let theirs = if is_copy_replacing { replace(&copy, command) } else { id(&copy) };
        overtake(&copy, &reader, &own);
        copy.stop(0).unwrap();
        rig.signal(0, Signal::CONT).unwrap();
        rig.await_event(&format!("a volume of this name in vault, as {theirs}"));
        // The original's answer may give it the later position.
        let restored = reader.try_run("backup restore --all");
        match restored.code {
            0 => has(&restored.out, &[&own]),
            _ => has(&restored.err, &[&own, &theirs]),
        }
    }
}

#[test]
fn a_rollback_over_a_replaced_volume_needs_no_id() {
    for command in REPLACEMENTS {
        let (rig, access) = original();
        rig.fill();
        rig.run("backup create demo --name monday");
        let (restored, reader) = (image(&rig), new_cluster(&access));
        let lost = replace(&rig, command);
        rig.stop(0).unwrap();
        has(&reader.run("backup restore --all --dry-run"), &[&lost]);
        boot(&restored);
        overtake(&restored, &reader, &lost);
        has(&reader.run("backup restore --all"), &[&id(&restored)]);
    }
}

#[test]
fn a_restart_after_a_rollback_starts_no_line() {
    let (rig, access) = original();
    rig.fill();
    rig.run("backup create demo --name monday");
    let restored = image(&rig);
    rig.run("backup create demo --name tuesday");
    rig.stop(0).unwrap();
    boot(&restored);
    let own = restored.fill();
    restored.stop(0).unwrap();
    boot(&restored);
    restored.run("backup create demo --name wednesday");
    let reader = new_cluster(&access);
    assert_eq!(reader.show("backup list").as_array().unwrap().len(), 1);
    reader.check_restore("demo", &own);
}

#[test]
fn the_original_restates_the_protection_that_a_copy_has_ended() {
    let (rig, access) = original();
    rig.protect();
    rig.fill();
    rig.run("volume detach demo");
    rig.protection_is("idle");
    let reader = new_cluster(&access);
    let await_stored = |is_protected: bool| {
        reader.until("backup list", |all| {
            all[0]["settings"]["protection_keep_s"].is_u64() == is_protected
        });
    };
    rig.run("volume label demo site=production");
    reader.until("backup list", |all| all[0]["settings"]["labels"]["site"] == "production");
    let copy = image(&rig);
    rig.freeze(0).unwrap();
    copy.start_with(0, &[]).unwrap();
    copy.until("status", |it| it["cluster"]["stale"].is_null());
    copy.run("volume unprotect demo");
    copy.stop(0).unwrap();
    await_stored(false);
    rig.signal(0, Signal::CONT).unwrap();
    await_stored(true);
}

#[test]
fn a_standby_of_the_wrong_line_is_not_promoted_as_complete() {
    let (rig, access) = original();
    rig.protect();
    rig.fill();
    let standby = new_cluster(&access);
    standby.run("standby create demo");
    let copy = image(&rig);
    rig.freeze(0).unwrap();
    boot(&copy);
    copy.protection_is("current");
    rig.signal(0, Signal::CONT).unwrap();
    let theirs = other_line(&rig);
    other_line(&copy);
    // Production goes on in the line that the standby does not follow.
    rig.run("volume detach demo");
    standby
        .until("standby promote demo --dry-run", |it| it["summary"].to_string().contains(&theirs));
    rig.until("volume protection demo", |it| it["lag_ms"] == 0 || it["lag_ms"].is_null());
    rig.stop(0).unwrap();
    copy.fill();
    copy.run("backup create demo --name later");
    has(&standby.fails("standby promote demo"), &[&theirs, "--accept-data-loss"]);
    has(&standby.run("standby promote demo --accept-data-loss"), &[&theirs]);
}

#[test]
fn a_protection_that_is_ended_and_begun_at_once_stays_stored() {
    let (rig, _) = original();
    rig.protect();
    rig.run("volume label demo site=production");
    rig.until("backup list", |all| all[0]["settings"]["labels"]["site"] == "production");
    let keep_s = || rig.show("backup list")[0]["settings"]["protection_keep_s"].as_u64();
    let before = keep_s().unwrap();
    rig.run("volume unprotect demo");
    rig.run(&format!("volume protect demo --keep {before}s"));
    assert_eq!(keep_s(), Some(before));
}
