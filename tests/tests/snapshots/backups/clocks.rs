//! A node's wall clock jumps by a year, and is corrected a moment later.

use super::{access, empty_cluster, has, moment, number, second_cluster};
use crate::snapshots::rig::{BYTES, CliCluster, nodes};
use holdfast_tests::s3::S3Server;
use serde_json::Value;

/// Starts a cluster of one node that serves `demo`, and whose clock [`set_clock`] moves.
fn cluster_with_jumping_clock() -> (CliCluster, S3Server) {
    let (rig, store) = (empty_cluster(nodes(1)), S3Server::start().unwrap());
    set_clock(&rig, "+0");
    rig.stop(0).unwrap();
    let file = rig.root().join("clock");
    let started = rig.start_as(0, |command| {
        command.env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1");
        command.envs([("FAKETIME_NO_CACHE", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
        command.env("FAKETIME_TIMESTAMP_FILE", &file)
    });
    started.unwrap();
    rig.wait_formed().unwrap();
    rig.create_volume(&["--size", &BYTES.to_string()]).unwrap();
    rig.run(&format!("backup target add vault {}", access(&store)));
    (rig, store)
}

fn set_clock(rig: &CliCluster, offset: &str) {
    std::fs::write(rig.root().join("clock.new"), offset).unwrap();
    std::fs::rename(rig.root().join("clock.new"), rig.root().join("clock")).unwrap();
}

#[test]
fn times_before_and_after_a_clock_jump_stay_restorable() {
    let (rig, _store) = cluster_with_jumping_clock();
    rig.protect();
    let (first, before) = (rig.fill(), moment());
    rig.check_restore(&format!("demo --at {before}"), &first);
    let reaches = |time: jiff::Timestamp, is_future: bool| {
        rig.until("volume protection demo", |status| {
            let last = status["restorable"].as_array().unwrap().last();
            let end_ms = last.map_or(0, |span| number(&span["until_ms"]) as i64);
            let ahead_ms = end_ms - time.as_millisecond();
            ahead_ms >= 0 && (ahead_ms > 86_400_000) == is_future
        })
    };
    set_clock(&rig, "+365d");
    rig.fill();
    reaches(before, true);
    rig.run("backup collect --grace 0s");
    set_clock(&rig, "+0");
    reaches(moment(), false);

    let (second, after) = (rig.fill(), moment());
    rig.fill();
    rig.check_restore(&format!("demo --at {after}"), &second);
    rig.check_restore(&format!("demo --at {before}"), &first);
}

#[test]
fn a_backup_that_is_dated_in_the_future_is_not_the_newest() {
    let (rig, store) = cluster_with_jumping_clock();
    set_clock(&rig, "+365d");
    rig.run("backup create demo --name earlier");
    set_clock(&rig, "+0");
    let is_reported = |status: &Value| {
        status["conditions"].as_array().unwrap().iter().any(|it| it["cause"] == "clock")
    };
    rig.until("status", is_reported);
    let other = second_cluster(&store);
    other.run("standby create demo");
    let model = rig.fill();
    rig.run("backup create demo --name later");

    rig.until("status", |status| !is_reported(status));
    assert_eq!(rig.backups(), ["demo@earlier", "demo@later"]);
    rig.check_restore("demo", &model);
    has(&rig.run("backup drill run demo"), &["later"]);
    let promotion = other.show("standby promote demo --accept-data-loss");
    assert!(number(&promotion["until_ms"]) as i64 <= moment().as_millisecond());
    other.check_attached("demo", &model);
}
