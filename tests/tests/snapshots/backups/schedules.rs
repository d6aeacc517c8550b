//! Calendar schedules, their restore, and their retention after a cluster recovery.

use super::{cluster_with_store, has, moment, number, recover_from_export, second_cluster};
use crate::snapshots::rig::{BYTES, CliCluster, MIB, WAIT, nodes};
use holdfast_tests::tools;
use serde_json::Value;
use std::collections::BTreeSet;

/// The snapshots and the backups of the schedules `often`.
fn made(rig: &CliCluster) -> [BTreeSet<String>; 2] {
    [rig.names("snapshot list"), rig.backups()]
        .map(|all| all.into_iter().filter(|it| it.contains("often-")).collect())
}

/// Waits until both schedules have made something that is not in `old`, and have deleted it again.
fn wait_for_expiry(rig: &CliCluster, old: &[BTreeSet<String>; 2]) {
    let mut seen = old.clone();
    WAIT.until("an expiry", || {
        let now = made(rig);
        (0..2).for_each(|kind| seen[kind].extend(now[kind].clone()));
        (0..2).all(|kind| seen[kind].difference(&now[kind]).any(|it| !old[kind].contains(it)))
    });
}

#[test]
fn typed_selectors_select_and_a_schedule_without_volumes_says_so() {
    let (rig, _store) = cluster_with_store(nodes(1), BYTES);
    let set = || {
        let mut command = rig.command("backup schedule set --keep 1");
        command.args(["tier = gold env=prod", "typed", "--cron", "25 6\t* * *"]);
        let output = tools::run(&mut command).unwrap();
        assert_eq!(output.code, 0, "{output:?}");
        output.err
    };
    let warnings =
        || [set(), rig.try_run("doctor").out].map(|it| it.contains("typed selects no volume"));
    assert!(rig.try_run("volume label demo tier=gold,env=prod").err.contains("one label"));
    assert_eq!(warnings(), [true, true]);
    rig.run("volume label demo tier=gold env=prod");
    assert_eq!(warnings(), [false, false]);
    assert_eq!(rig.show("backup schedule list demo")[0]["cron"], "25 6 * * *");
}

#[test]
fn calendar_schedules_select_expire_and_are_restored_with_the_limits() {
    let (rig, store) = cluster_with_store(nodes(1), BYTES);
    for (options, words) in [
        ("--at 25:00 --keep 1", "time of day"),
        ("--time-zone EST --keep 1", "not a time zone"),
        ("--cron often --keep 1", "not a cron expression"),
        ("--every 1h --time-zone Asia/Tokyo --keep 1", "no effect"),
        ("--keep-daily 1001", "at most 1000"),
        ("", "--keep"),
    ] {
        rig.refuses(&format!("snapshot schedule set demo daily {options}"), words);
    }
    for kind in ["snapshot", "backup"] {
        let line = format!("{kind} schedule set tier=gold often --keep-monthly 2 --cron");
        tools::succeed(rig.command(&line).arg("* * * * * *")).unwrap();
    }
    rig.refuses("backup target remove vault", "often");
    rig.refuses("backup schedule set tier=tin often --every 1h --keep 1", "other labels");
    rig.run("volume label demo tier=gold");
    wait_for_expiry(&rig, &Default::default());
    rig.refuses("backup schedule remove demo often", "by its labels");
    rig.refuses("backup schedule remove tier=tin often", "tier=gold");
    rig.run("backup schedule remove tier=gold often");
    rig.run("snapshot schedule remove tier=gold often");

    let kinds = [
        ("snapshot", "--keep-daily 7"),
        ("backup", "--keep 2 --keep-weekly 4"),
        ("backup drill", ""),
    ];
    let set = kinds.map(|(kind, keep)| {
        rig.show(&format!(
            "{kind} schedule set tier=gold monthly --at 02:30 --time-zone Asia/Kolkata {keep}"
        ))
    });
    assert_eq!(number(&set[0]["next_ms"]) % 86_400_000, 21 * 3_600_000);
    rig.run("volume qos demo --max-iops 5000 --weight 7");
    rig.run("backup create demo");
    let other = second_cluster(&store);
    other.run("volume restore demo --as plain");
    other.run("volume restore demo --as full --with-schedules");
    other.run("standby create demo");
    for name in ["plain", "full", "demo"] {
        let qos = &other.show(&format!("volume show {name}"))["qos"];
        assert!(qos["max_iops"] == 5000 && qos["weight"] == 7, "{name}: {qos}");
    }
    for ((kind, _), set) in kinds.iter().zip(set) {
        let found = other.show(&format!("{kind} schedule list"));
        assert!(
            found[0]["volume"] == "demo" && found[1]["volume"] == "full" && found[2].is_null(),
            "{found}"
        );
        for field in ["cron", "time_zone", "keep", "keep_daily", "keep_weekly", "target"] {
            assert_eq!([&found[0][field], &found[1][field]], [&set[field]; 2], "{kind} {field}");
        }
    }
}

#[test]
fn an_outdated_retention_deletes_nothing_older_than_the_recovery_until_it_is_confirmed() {
    let (rig, _store) = cluster_with_store(nodes(1), BYTES);
    let both =
        |line: &str| ["snapshot", "backup"].map(|kind| rig.run(&format!("{kind} schedule {line}")));
    let keep_s = |all: &Value| all[0]["settings"]["protection_keep_s"].clone();
    rig.run("volume protect demo --keep 1s");
    rig.protection_is("current");
    both("set demo often --every 1s --keep 1");
    rig.run("cluster export export");
    both("set demo often --every 1s --keep 100");
    rig.protect();
    let mut model = vec![0; BYTES];
    rig.write("demo", &mut model, 0, MIB);
    let (at, then) = (moment(), model.clone());
    WAIT.until("three runs", || made(&rig).iter().all(|it| it.len() >= 3));
    // List the backups before removing the schedules. A backup that runs during the removal becomes
    // a manual one, and never expires.
    let old = made(&rig);
    both("remove demo often");
    rig.run("backup create demo");
    rig.check_restore(&format!("demo --at {at}"), &then);
    rig.write("demo", &mut model, 0, MIB);
    rig.kill(0).unwrap();

    recover_from_export(&rig);
    rig.protection_is("current");
    wait_for_expiry(&rig, &old);
    assert!(made(&rig).iter().zip(&old).all(|(now, old)| now.is_superset(old)), "{old:?}");
    assert_eq!(keep_s(&rig.show("backup list")), 3600);
    rig.run("backup collect --grace 0s");
    rig.check_restore(&format!("demo --at {at}"), &then);

    has(&rig.try_run("status").err, &["demo", "confirm-settings"]);
    rig.run("volume confirm-settings --all");
    rig.until("backup list", |all| keep_s(all) == 1);
    WAIT.until("the old ones to expire", || {
        made(&rig).iter().zip(&old).all(|(now, old)| now.is_disjoint(old))
    });
}
