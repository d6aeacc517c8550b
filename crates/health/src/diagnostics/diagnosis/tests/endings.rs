//! Every condition can end. Each case raises conditions, lets them last, and then applies a remedy,
//! after which neither a condition nor its history may be left. Every place in the rules that
//! drafts a condition needs a case.

use super::{conditions::unprobed, *};
use crate::diagnostics::history::{Tasks, advance};
use holdfast_api::types::{DiskFullness, Transfer, TransferKind, VolumeBackups};
use holdfast_cluster::peer::{Subject, Task, TaskKind, Vitals};
use std::{collections::BTreeSet, fs, path::Path, time::Duration};

type Change = fn(&mut Evidence);
/// The name of a file of rules, and a line in it.
type Place = (String, usize);

fn db(evidence: &mut Evidence) -> &mut StripeEvidence {
    &mut evidence.volumes[0]
}

fn node2(evidence: &mut Evidence) -> &mut NodeEvidence {
    evidence.nodes.get_mut(&node(2)).unwrap()
}

fn disk2(evidence: &mut Evidence) -> &mut DiskEvidence {
    evidence.disks.get_mut(&disk(2)).unwrap()
}

fn backups(evidence: &mut Evidence) -> &mut VolumeBackups {
    if evidence.backups.is_empty() {
        evidence.backups.push(BackupEvidence { id: DB, name: "db".into(), ..Default::default() });
    }
    &mut evidence.backups[0].backups
}

fn add_transfer(evidence: &mut Evidence, kind: TransferKind, lag_ms: u64, error: Option<&str>) {
    backups(evidence);
    evidence.backups[0].transfers.push(Transfer {
        kind,
        volume: "db".into(),
        target: "s3".into(),
        backup: None,
        node: None,
        done_bytes: 0,
        total_bytes: None,
        lag_ms: Some(lag_ms),
        until_ms: None,
        error: error.map(str::to_owned),
    });
}

fn drain(evidence: &mut Evidence, obstacle: Option<String>) {
    let drain = DrainEvidence { replicas: 1, engines: 0, obstacle };
    evidence.drains.insert(Subject::Node(node(2)), drain);
}

fn add_change(evidence: &mut Evidence) {
    let change = UpgradeChange::NvmeIdentifiers { awaits_level: false };
    evidence.changes.push(ChangeEvidence { id: DB, name: "db".into(), change });
}

fn stall_log(evidence: &mut Evidence) {
    use holdfast_types::waits::{Dependency, OverdueWait};
    let wait =
        OverdueWait { dependency: Dependency::LogReader, subject: String::new(), waited_ms: 9000 };
    node2(evidence).vitals = Some(Vitals { overdue: vec![wait], ..Vitals::default() });
}

fn heal_replicas(evidence: &mut Evidence) {
    db(evidence).replicas = healthy().volumes.remove(0).replicas;
}

fn remove_node2(evidence: &mut Evidence) {
    evidence.nodes.remove(&node(2));
    evidence.disks.remove(&disk(2));
    db(evidence).replicas.remove(1);
    db(evidence).replicas_wanted = 2;
}

fn text() -> Option<String> {
    Some("an error".to_owned())
}

/// The faults that every report finds, each with a remedy.
#[rustfmt::skip]
const FAULTS: &[(Change, Change)] = &[
    (|it| node2(it).down = text(), |it| node2(it).down = None),
    (|it| node2(it).down = text(), remove_node2),
    (|it| node2(it).metadata_fault = text(), |it| node2(it).metadata_fault = None),
    (stall_log, |it| node2(it).vitals = Some(Vitals::default())),
    (
        |it| node2(it).vitals = Some(Vitals { unusable_files: vec![Default::default()], ..Vitals::default() }),
        |it| node2(it).vitals = Some(Vitals::default()),
    ),
    (
        |it| node2(it).vitals = Some(Vitals { orphans: vec!["db".into()], ..Vitals::default() }),
        |it| node2(it).vitals = Some(Vitals::default()),
    ),
    (|it| super::paths::fail(it, 2, 3, true).is_lasting = true, |it| node2(it).path_faults.clear()),
    (|it| (node2(it).is_tie_breaker, disk2(it).replicas) = (true, 1), |it| disk2(it).replicas = 0),
    (|it| it.stale = text(), |it| it.stale = None),
    (|it| it.start_obstacle = text(), |it| it.start_obstacle = None),
    (
        |it| node2(it).vitals = Some(Vitals { seeds: vec!["a".into(), "b".into()], ..Vitals::default() }),
        |it| it.omitted_nodes = 1,
    ),
    (|it| disk2(it).failure = text(), |it| disk2(it).failure = None),
    (|it| it.disks.values_mut().for_each(|disk| disk.is_wiped = true), |it| it.volumes.clear()),
    (|it| it.only_ephemeral.push(EphemeralEvidence::default()), |it| it.only_ephemeral.clear()),
    (|it| (disk2(it).failure, node2(it).down) = (text(), text()), remove_node2),
    (|it| disk2(it).fullness = DiskFullness::Full, |it| disk2(it).fullness = DiskFullness::Room),
    (
        |it| it.disks.values_mut().for_each(|disk| disk.available_bytes = Some(0)),
        |it| it.disks.values_mut().for_each(|disk| disk.available_bytes = Some(1 << 30)),
    ),
    (|it| (2..=3).for_each(|number| set_replica(it, number, "down")), heal_replicas),
    (|it| db(it).replicas[1..].iter_mut().for_each(|it| it.voter = false), heal_replicas),
    (|it| set_replica(it, 2, "slow"), heal_replicas),
    (|it| set_replica(it, 2, "catching-up"), heal_replicas),
    (|it| db(it).replicas_wanted = 4, |it| db(it).replicas_wanted = 3),
    (
        |it| (db(it).replicas_wanted, db(it).waiting_maintenance) = (4, Some((node(1), "attaching".into()))),
        |it| db(it).replicas_wanted = 3,
    ),
    (
        |it| (db(it).not_serving, db(it).replicas[1].voter) = (text(), false),
        |it| (db(it).not_serving, db(it).replicas_wanted) = (None, 2),
    ),
    (|it| db(it).keys = vec![(node(1), text())], |it| db(it).keys[0].1 = None),
    (|it| _ = it.long_waits.insert(DB.first_stripe(), vec![(node(1), 15_000)]), |it| it.long_waits.clear()),
    (|it| _ = it.cut_off_users.insert((DB, node(1)), vec![(node(4), "app".into(), 15_000)]), |it| it.cut_off_users.clear()),
    (|it| db(it).missed_users = vec![(node(3), "node3".into())], |it| db(it).missed_users.clear()),
    (|it| _ = it.duplicate_nodes.insert(node(4), ("app".into(), "::1".into())), |it| it.duplicate_nodes.clear()),
    (|it| set_pace(it, 2, 20_000), |it| set_pace(it, 2, 200)),
    (|it| db(it).awaits_revert = true, |it| db(it).awaits_revert = false),
    (|it| db(it).missing_stripes = vec![1], |it| db(it).missing_stripes.clear()),
    (|it| db(it).share_error = text(), |it| db(it).share_error = None),
    (|it| db(it).replicas[1].doubt = Some(holdfast_meta::Doubt::Diverged), heal_replicas),
    (add_change, |it| it.changes.clear()),
    (|it| drain(it, None), |it| it.drains.clear()),
    (|it| drain(it, text()), |it| it.drains.clear()),
    (|it| _ = backups(it).damage.insert("s3".into(), "x".into()), |it| backups(it).damage.clear()),
    (|it| _ = backups(it).errors.insert("s3".into(), "x".into()), |it| backups(it).errors.clear()),
    (
        |it| _ = backups(it).drill_errors.insert("s3".into(), "x".into()),
        |it| backups(it).drill_errors.clear(),
    ),
    (
        |it| _ = backups(it).other_lines.insert("s3".into(), vec!["x".into()]),
        |it| backups(it).other_lines.clear(),
    ),
    (|it| backups(it).restoring = true, |it| backups(it).restoring = false),
    (|it| backups(it).standby = true, |it| backups(it).standby = false),
    (
        |it| add_transfer(it, TransferKind::Restore, 0, Some("x")),
        |it| it.backups[0].transfers[0].error = None,
    ),
    (
        |it| add_transfer(it, TransferKind::Protection, 60_000, None),
        |it| it.backups[0].transfers[0].lag_ms = Some(0),
    ),
];

/// The faults that only a probe finds. They end with the next probe that does not.
#[rustfmt::skip]
const MEASURED: &[Change] = &[
    |it| cut(it, 1, 3),
    |it| probe(it, 3).cpu = Some(CpuTime { run_us: 100_000, wait_us: 800_000 }),
    |it| (1..=3).for_each(|n| probe(it, n).cpu = Some(CpuTime { run_us: 50_000, wait_us: 850_000 })),
    |it| probe(it, 2).disks[0].1 = work(5, 40_000),
    |it| set_round_trips(it, |_, _| 30_000),
    |it| trace(it).members[2].backlog_percent = 100,
    |it| trace(it).members[1].log_wait_percent = 90,
    |it| {
        trace(it).members[1].log_wait_percent = 90;
        node2(it).short_of_memory.push(disk(2));
    },
    |it| trace(it).io = IoSample::default(),
    |it| trace(it).in_flight_min = 5000,
    |it| trace(it).io.errors = 3,
    |it| trace(it).throttled.limit_us = SECOND_US,
    |it| {
        it.nodes.get_mut(&node(1)).unwrap().zone.push('a');
        probe(it, 1).disks[0].1 = work(750, 5000);
        trace(it).io.read_us = 16 * SECOND_US;
    },
    |it| probe(it, 1).connection_limit = Some((4, "raise it".to_owned())),
    |it| {
        let (limit_bytes, used_bytes, map_bytes) = (1 << 20, 1 << 20, 9 << 20);
        let cache = MapCacheSample { drive: disk(2), limit_bytes, used_bytes, map_bytes, hits: 0, misses: 700 };
        node2(it).map_caches.push(cache);
    },
    |it| it.rebuilds.push(RebuildEvidence { node: node(2), ..RebuildEvidence::default() }),
    |it| {
        it.neighbours.push(Neighbour { engine: node(1), bytes_per_s: 1 << 29, ..Neighbour::default() });
        probe(it, 1).cpu = Some(CpuTime { run_us: 980_000, wait_us: 0 });
    },
];

/// Every kind of task that is a condition by itself, with its subject.
fn tasks() -> Vec<(Subject, TaskKind)> {
    macro_rules! subjects {
        ($($($Kind:ident)|+ => $subject:expr,)+) => {{
            // A new kind does not compile until it is listed.
            let _ = |kind| match kind {
                TaskKind::Drain $($(| TaskKind::$Kind)+)+ => {}
            };
            vec![$($(($subject, TaskKind::$Kind)),+),+]
        }};
    }
    subjects! {
        DiskIo | Reservation => Subject::Disk(disk(2)),
        Rebuild | Placement | EngineMove | Deletion | Confirmation | Snapshot | Schedule | Backup
            | Restore | Standby | SharedNode | SpreadGroup | Locality => Subject::Volume(DB),
        TargetAccess | TargetCheck => Subject::Target("s3".to_owned()),
        KeyChange | Upgrade | FutureTime => Subject::Cluster,
        ClockSkew => Subject::Node(node(2)),
    }
}

/// Surveys twice, two days apart, and returns the places that drafted the conditions.
fn survey(evidence: &mut Evidence, tasks: &Tasks) -> BTreeSet<Place> {
    const TWO_DAYS: Duration = Duration::from_secs(2 * 86_400);
    evidence.now_ms += TWO_DAYS.as_millis() as u64;
    advance(evidence, tasks.clone(), TWO_DAYS);
    evidence.now_ms += TWO_DAYS.as_millis() as u64;
    let (conditions, _) = advance(evidence, tasks.clone(), TWO_DAYS);
    let places = conditions.entries().map(|entry| entry.drafted_at);
    places.map(|it| (file_name(Path::new(it.file())), it.line() as usize)).collect()
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap().to_string_lossy().into_owned()
}

/// The calls of `Draft::new` in the rules, and of the `#[track_caller]` functions that wrap it.
fn places_in_source() -> BTreeSet<Place> {
    let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/diagnostics/diagnosis");
    let files = fs::read_dir(rules).unwrap().map(|it| it.unwrap().path());
    let mut places = BTreeSet::new();
    for path in files.filter(|it| it.is_file() && !it.ends_with("tests.rs")) {
        let text = fs::read_to_string(&path).unwrap();
        let (mut calls, mut in_wrapper) = (vec!["Draft::new(".to_owned()], false);
        for wrapper in text.split("\n#[track_caller]\nfn ").skip(1) {
            calls.push(format!(" {}(", wrapper.split_once('(').unwrap().0));
        }
        for (number, line) in (1..).zip(text.lines()) {
            in_wrapper = line == "#[track_caller]" || in_wrapper && line != "}";
            if !in_wrapper && calls.iter().any(|call| line.contains(call)) {
                places.insert((file_name(&path), number));
            }
        }
    }
    places
}

#[test]
fn every_condition_ends_when_its_cause_is_removed() {
    let mut covered = BTreeSet::new();
    let mut check = |mut evidence: Evidence, tasks: Tasks, end: Change, case: String| {
        let raised = survey(&mut evidence, &tasks);
        assert!(!raised.is_empty(), "{case} raises no condition");
        covered.extend(raised);
        end(&mut evidence);
        assert_eq!(survey(&mut evidence, &Tasks::new()), BTreeSet::new(), "{case} does not end");
        assert!(evidence.history.onsets.is_empty(), "{case} stays in the history");
    };
    for (number, (begin, end)) in FAULTS.iter().enumerate() {
        let mut evidence = unprobed();
        begin(&mut evidence);
        check(evidence, Tasks::new(), *end, format!("fault {number}"));
    }
    for (number, begin) in MEASURED.iter().enumerate() {
        let mut evidence = healthy();
        begin(&mut evidence);
        let end: Change = |it| *it = Evidence { history: it.history.clone(), ..healthy() };
        check(evidence, Tasks::new(), end, format!("measurement {number}"));
    }
    for (subject, kind) in tasks() {
        let mut evidence = unprobed();
        evidence.task_names.insert(Subject::Volume(DB), "db".to_owned());
        evidence.task_names.insert(Subject::Target("s3".to_owned()), "s3".to_owned());
        check(evidence, [((subject, kind), Task::default())].into(), |_| {}, format!("{kind:?}"));
    }
    assert_eq!(covered, places_in_source(), "each condition needs a case in this file");
}

#[test]
fn a_protection_alarm_outlasts_an_engine_move() {
    let (evidence, tasks) = (&mut unprobed(), &Tasks::new());
    add_transfer(evidence, TransferKind::Protection, 0, None);
    evidence.backups[0].transfers[0].node = Some("node2".into());
    for (lag_ms, until_ms, alarms) in
        [(0, None, 0), (60_000, Some(1), 1), (0, None, 1), (0, Some(2), 0)]
    {
        let transfer = &mut evidence.backups[0].transfers[0];
        (transfer.lag_ms, transfer.until_ms) = (Some(lag_ms), until_ms);
        assert_eq!(survey(evidence, tasks).len(), alarms, "{lag_ms} {until_ms:?}");
    }
}

#[test]
fn a_disk_gets_time_to_open_before_an_event_calls_it_failed() {
    let evidence = &mut unprobed();
    disk2(evidence).failure = Some("not opened".into());
    disk2(evidence).is_unopened = true;
    let events = [(); 4].map(|()| {
        evidence.now_ms += 20_000;
        advance(evidence, Tasks::new(), Duration::from_secs(20)).1.len()
    });
    assert_eq!(events, [0, 0, 1, 0]);
}
