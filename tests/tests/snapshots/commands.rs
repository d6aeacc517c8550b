//! Labels, hooks, schedules, and commands that must fail cleanly.

use super::rig::{CliCluster, WAIT, nodes};
use holdfast_tests::tools;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::fs;

#[test]
fn hooks_run_around_the_snapshot_even_if_it_fails() {
    let rig = CliCluster::start(nodes(1));
    let (log, after) = (rig.root().join("hooks"), "echo $HOLDFAST_SNAPSHOT_RESULT | tee -a hooks");
    let create = |name: &str, before: &str| {
        let mut command = rig.command(&format!("snapshot create demo {name} -o json"));
        let before = format!(
            "echo $HOLDFAST_SNAPSHOT_VOLUMES@$HOLDFAST_SNAPSHOT_NAME | tee hooks; {before}"
        );
        command.args(["--label", "note=a b=$(c)", "--before", &before, "--after", after]);
        command
    };
    let hooks = || fs::read_to_string(&log).unwrap();

    let created: Value =
        serde_json::from_str(&tools::succeed(&mut create("good", "")).unwrap()).unwrap();
    assert_eq!(created["labels"], json!({ "note": "a b=$(c)" }));
    assert_eq!(hooks(), "demo@good\ncreated\n");

    tools::run(&mut create("bad", "exit 7")).unwrap().exits(1, "--before command failed");
    assert_eq!(hooks(), "demo@bad\nfailed\n");

    let mut slow = create("slow", "exec sleep 600").spawn().unwrap();
    WAIT.until("the hook", || hooks() == "demo@slow\n");
    kill_process(Pid::from_child(&slow), Signal::TERM).unwrap();
    assert_eq!(slow.wait().unwrap().code(), Some(1));
    assert_eq!(hooks(), "demo@slow\nfailed\n");

    // The hook's own child must end before the next hook starts.
    let mut nested = create("nested", "(echo child >>hooks; sleep 1; echo end >>hooks); sleep 600");
    let mut nested = nested.spawn().unwrap();
    WAIT.until("the hook's child", || hooks().contains("child"));
    kill_process(Pid::from_child(&nested), Signal::TERM).unwrap();
    assert_eq!(nested.wait().unwrap().code(), Some(1));
    assert_eq!(hooks(), "demo@nested\nchild\nend\nfailed\n");

    rig.refuses("snapshot create demo good", "already exists");
    rig.refuses("snapshot create demo cold --freeze", "not mounted");
    rig.refuses("snapshot create demo cold --freeze-dir node1", "not a mount point");
    rig.run("snapshot create demo other --label kind=manual");
    assert_eq!(rig.names("snapshot list demo"), ["good", "other"]);
    assert_eq!(rig.names("snapshot list --label kind=manual --usage"), ["other"]);
    rig.refuses("snapshot list dmeo", "no volume");
    assert!(rig.try_run("snapshot delete demo@bad").err.contains("nothing to do"));
}

#[test]
fn a_schedule_keeps_its_newest_snapshots_and_leaves_others_alone() {
    let rig = CliCluster::start(nodes(1));
    rig.run("snapshot create demo manual");
    rig.refuses("snapshot schedule set demo often --keep 2", "--every");
    rig.run("snapshot schedule set demo often --every 1s --keep 2");
    let first = rig.until("snapshot list", |list| list[1].is_object())[1]["name"].clone();
    rig.until("snapshot list", |list| {
        let list = list.as_array().unwrap();
        list.len() == 3 && list[0]["name"] == "manual" && list.iter().all(|it| it["name"] != first)
    });
    rig.run("snapshot schedule remove demo often");
    assert_eq!(rig.show("snapshot schedule set demo daily --keep 7")["interval_s"], 86_400);
    assert_eq!(rig.names("snapshot schedule list demo"), ["daily"]);
}

#[test]
fn a_failed_mount_leaves_the_snapshot_as_it_was() {
    let rig = CliCluster::start(nodes(1));
    // Devices are named per machine, so no other test may use this name.
    let snapshot = format!("demo@empty-{}", std::process::id());
    rig.run(&format!("snapshot create {}", snapshot.replace('@', " ")));
    let is_attached_after_failure = || {
        assert_eq!(rig.try_run(&format!("snapshot attach {snapshot} --mount view")).code, 1);
        let is_attached = !rig.show(&format!("snapshot show {snapshot}"))["attached"].is_null();
        rig.run(&format!("snapshot detach {snapshot}"));
        is_attached
    };
    assert!(!is_attached_after_failure());
    rig.run(&format!("snapshot attach {snapshot}"));
    assert!(is_attached_after_failure());
}

#[test]
fn a_hook_that_takes_long_is_named_and_may_finish() {
    let rig = CliCluster::start(nodes(1));
    let mut create = rig.command("snapshot create demo late");
    let output = create.args(["--before", "sleep 35"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("the --before command has not finished"), "{said}");
}
