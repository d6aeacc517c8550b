//! Stored settings keep their effect, and no new format precedes its feature level (ADR 0104).

use super::{MANUAL, V0_6, V0_7, formed, raise, replace, start};
use crate::support::{items, qemu_io, soon};
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::tools;
use serde_json::Value;
use std::ffi::OsString;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

const DAY_MS: u64 = 86_400_000;

/// Waits until both `status` and `doctor` say `text`, or until neither does.
fn until_reported(cluster: &Cluster, text: &str, is_expected: bool) {
    let doctor = ["doctor".into()];
    soon(text, || {
        let reports = [cluster.run_at(0, "status"), cluster.offline(0, &doctor).unwrap().out];
        let unwrapped = reports.map(|it| Vec::from_iter(it.split_whitespace()).join(" "));
        unwrapped.iter().all(|it| it.contains(text) == is_expected)
    });
}

#[test]
#[ignore = "needs release 0.6: run tests/upgrade"]
fn a_minimum_of_three_is_announced_and_applies_only_when_the_level_rises() {
    let cluster = &formed(Setup::three(), V0_6);
    cluster.create_volume(&["--size", "8MiB", "--min-replicas", "3"]).unwrap();
    replace(cluster, 0, MANUAL);
    until_reported(cluster, "3 copies instead of 2", true);
    cluster.stop(1).unwrap();
    qemu_io(&cluster.unix(0, "demo"), &["write 0 4k"]);
    until_reported(cluster, "minimum of volume demo", true);
    start(cluster, 1, MANUAL);
    cluster.wait_healthy(0).unwrap();
    replace(cluster, 2, MANUAL);
    raise(cluster);
    until_reported(cluster, "minimum of volume demo", false);
    a_write_waits_for_the_third_node(cluster);
}

#[test]
#[ignore = "needs releases 0.6 and 0.7: run tests/upgrade"]
fn a_minimum_of_three_stays_strict_if_release_0_7_ran_at_level_6() {
    let cluster = &formed(Setup::three(), V0_6);
    cluster.create_volume(&["--size", "8MiB", "--min-replicas", "3"]).unwrap();
    for node in 0..3 {
        cluster.stop(node).unwrap();
        cluster.set_program(node, V0_7.program());
        cluster.start_with(node, &["--feature-level=manual".into()]).unwrap();
        cluster.wait_formed().unwrap();
    }
    replace(cluster, 0, MANUAL);
    until_reported(cluster, "volume demo makes each write wait for 3 copies, as in", true);
    a_write_waits_for_the_third_node(cluster);
}

fn a_write_waits_for_the_third_node(cluster: &Cluster) {
    cluster.stop(1).unwrap();
    std::thread::scope(|threads| {
        let write = threads.spawn(|| qemu_io(&cluster.unix(0, "demo"), &["write 0 4k"]));
        cluster.until_volume(0, |volume| volume["in_flight"] == 1);
        assert!(!write.is_finished());
        start(cluster, 1, MANUAL);
    });
    cluster.until_status_is_healthy(0);
}

#[test]
#[ignore = "needs releases 0.6 and 0.7: run tests/upgrade"]
fn a_cron_expression_keeps_the_meaning_of_the_release_that_stored_it() {
    #[expect(clippy::disallowed_methods, reason = "a cron expression names a weekday")]
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    // The epoch was a Thursday, so this weekday is three days away.
    let cron = format!("0 0 */1 * {}", now_ms / DAY_MS % 7);
    let set = ["snapshot", "schedule", "set", "demo", "nightly", "--keep", "7", "--cron", &cron];
    for (release, was_daily) in [(V0_6, true), (V0_7, false)] {
        let cluster = &formed(Setup { nodes: 1, ..Setup::three() }, release);
        let is_daily = || {
            let next_ms = cluster.show_at(0, "snapshot schedule list")[0]["next_ms"].as_u64();
            next_ms.unwrap() < now_ms + 2 * DAY_MS
        };
        cluster.create_volume(&["--size", "8MiB"]).unwrap();
        cluster.cli(0, &set).unwrap();
        assert_eq!(is_daily(), was_daily);
        replace(cluster, 0, MANUAL);
        raise(cluster);
        assert_eq!(is_daily(), was_daily);
        until_reported(cluster, "schedule nightly of volume demo", was_daily);
        cluster.cli(0, &set).unwrap();
        assert!(!is_daily());
        until_reported(cluster, "schedule nightly", false);
        cluster.until_status_is_healthy(0);
    }
}

#[test]
#[ignore = "needs release 0.6: run tests/upgrade"]
fn nvme_identifiers_are_announced_until_they_have_changed() {
    let cluster = &formed(Setup { nodes: 1, nvme: true, ..Setup::three() }, V0_6);
    cluster.create_volume(&["--size", "8MiB"]).unwrap();
    replace(cluster, 0, MANUAL);
    until_reported(cluster, "volume demo gets a new UUID", true);
    raise(cluster);
    until_reported(cluster, "volume demo gets a new UUID", true);
    cluster.run_at(0, "volume detach demo");
    cluster.run_at(0, "volume attach demo");
    until_reported(cluster, "new UUID", false);
    cluster.until_status_is_healthy(0);
}

#[test]
#[ignore = "needs release 0.6: run tests/upgrade"]
fn new_drives_of_members_and_of_new_nodes_stay_whole_until_the_level_rises() {
    let cluster = &Cluster::temporary(Setup { disk_shards: Some(2), ..Setup::three() });
    let until_open = |count: usize| {
        let is_open = |it: &&Value| it["backend"].is_string() && it["failure"].is_null();
        cluster.until_at(0, "disk list", |all| items(all).filter(is_open).count() == count)
    };
    let restart = |node: usize, release: super::Release, disks: &[&str]| {
        let flag = |name| format!("--disk={}", cluster.dir(node).join(name).display()).into();
        cluster.stop(node).unwrap();
        cluster.set_program(node, release.program());
        let mut flags: Vec<OsString> = disks.iter().map(flag).collect();
        flags.push("--feature-level=manual".into());
        cluster.start_with(node, &flags).unwrap();
    };
    (0..2).for_each(|node| start(cluster, node, V0_6));
    until_open(2);
    start(cluster, 2, MANUAL);
    until_open(3);
    for release in [MANUAL, V0_6, MANUAL] {
        restart(2, release, &["disk", "second"]);
        until_open(4);
    }
    for node in 0..2 {
        restart(node, MANUAL, &["disk"]);
        until_open(4);
    }
    raise(cluster);
    restart(2, MANUAL, &["disk", "second", "third"]);
    assert_eq!(items(&until_open(5)).filter(|it| it["shards"] == 2).count(), 1);
    cluster.until_status_is_healthy(0);
}

#[test]
#[ignore = "needs release 0.7: run tests/upgrade"]
fn selectors_with_spaces_keep_their_meaning() {
    let cluster = &formed(Setup { nodes: 1, ..Setup::three() }, V0_7);
    let run = |words: &[&str]| drop(cluster.cli(0, words).unwrap());
    let list = || cluster.run_at(0, "snapshot schedule list db");
    let twice = "tier=gold tier=silver";
    cluster.create_volume(&["--size", "8MiB"]).unwrap();
    // The command parses a selector, so it must be that of 0.7 too.
    for (selector, name) in [(twice, "daily"), ("x = y", "weekly")] {
        let mut set = Command::new(V0_7.program().unwrap());
        set.args(["snapshot", "schedule", "set", selector, name, "--keep", "1", "--data-dir"]);
        tools::succeed(set.arg(cluster.dir(0))).unwrap();
    }
    replace(cluster, 0, MANUAL);
    raise(cluster);
    run(&["snapshot", "schedule", "set", twice, "daily", "--keep", "2"]);
    run(&["volume", "create", "db", "--size", "8MiB"]);
    run(&["volume", "label", "db", "x=y"]);
    assert!(cluster.run_at(0, "snapshot schedule list -o json").contains("misses volume db"));
    run(&["volume", "label", "db", "x = y", twice]);
    assert!(list().contains("weekly") && list().contains("daily"), "{}", list());
    run(&["volume", "label", "db", "x = z"]);
    run(&["snapshot", "schedule", "remove", twice, "daily"]);
    assert!(!list().contains("weekly") && !list().contains("daily"), "{}", list());
}
