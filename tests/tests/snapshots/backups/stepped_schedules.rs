//! Schedules while the wall clock steps.

use super::{KEY, cluster_with_directory};
use crate::snapshots::rig::{CliCluster, nodes};
use holdfast_tests::{cluster::Setup, tools};
use jiff::Timestamp;
use serde_json::Value;
use std::fs;

const DAY_S: i64 = 86_400;
const KINDS: [&str; 3] = ["snapshot", "backup", "backup drill"];

/// Waits until each schedule has last succeeded about `days` from now.
#[track_caller]
fn wait_for_runs(rig: &CliCluster, kinds: &[&str], days: i64) {
    let wanted_ms = Timestamp::now().as_millisecond() + days * DAY_S * 1000;
    for kind in kinds {
        rig.until(&format!("{kind} schedule list"), |all| {
            all[0]["last_ms"].as_i64().is_some_and(|at_ms| at_ms.abs_diff(wanted_ms) < 3_600_000)
        });
    }
}

#[test]
fn schedules_resume_after_a_step_of_the_clock_and_keep_what_they_had() {
    let rig = CliCluster::prepare(Setup { jumping_clocks: true, ..nodes(1) });
    rig.bootstrap(|node| rig.start_with_clock(node)).unwrap();
    rig.until("status", |it| it["feature_level"]["current"] == it["feature_level"]["newest"]);
    fs::write(rig.root().join("key"), KEY).unwrap();
    fs::create_dir(rig.root().join("vault")).unwrap();
    rig.run(&format!(
        "backup target add vault file://{}/vault --key-file key",
        rig.root().display()
    ));
    rig.create_volume(&["--size", "8MiB"]).unwrap();
    rig.run("backup create demo --name first");

    // A schedule that is set under a wrong clock runs when the clock is corrected.
    rig.set_clock(0, 730 * DAY_S).unwrap();
    rig.run("snapshot schedule set demo monthly --keep 1");
    rig.run("backup schedule set demo rare --every 300d --keep 1");
    rig.run("backup drill schedule set demo rare --every 300d");
    rig.set_clock(0, 0).unwrap();
    wait_for_runs(&rig, &KINDS, 0);
    let made = || -> Vec<String> {
        let all = [rig.names("snapshot list"), rig.backups()].concat();
        all.into_iter().filter(|it| it.contains("monthly-") || it.contains("rare-")).collect()
    };
    let before = made();
    assert_eq!(before.len(), 2, "{before:?}");

    for days in [730, -730] {
        rig.set_clock(0, days * DAY_S).unwrap();
        wait_for_runs(&rig, &KINDS, days);
        rig.set_clock(0, 0).unwrap();
        wait_for_runs(&rig, &KINDS, 0);
        let after = made();
        assert!(before.iter().all(|it| after.contains(it)), "{before:?} became {after:?}");
        // The run from the future has expired at the correction, and the other waits for its turn.
        assert_eq!(after.len(), if days > 0 { 4 } else { 6 }, "{after:?}");
    }
    let is_well = |it: &Value| it["cause"] != "clock" && it["cause"] != "schedule";
    rig.until("status", |status| status["conditions"].as_array().unwrap().iter().all(is_well));
}

/// Retention spares only what is dated before the recovery.
#[test]
fn a_clock_that_is_behind_does_not_date_a_recovery_before_its_export() {
    let (rig, _) = cluster_with_directory();
    let exported_s = Timestamp::now().as_second();
    rig.run("cluster export export");
    rig.kill(0).unwrap();
    rig.lose_metadata(0);
    let mut recover = rig.command("cluster recover --majority-is-lost --from export");
    recover.env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1");
    recover.envs([("FAKETIME", "-730d"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
    tools::succeed(&mut recover).unwrap();
    rig.start_with(0, &[]).unwrap();
    rig.wait_formed().unwrap();
    let labels = &rig.show("volume show demo")["labels"];
    let at_ms: i64 = labels["holdfast.io/recovered-ms"].as_str().unwrap().parse().unwrap();
    assert!(at_ms / 1000 >= exported_s, "{labels}");
}
