//! Tests of the views and the history of the condition list.

use super::*;
use crate::diagnostics::history::{Tasks, advance};
use HealthState::{Degraded, Healthy, InDanger, Rebuilding};
use holdfast_api::types::DiskFullness;
use holdfast_cluster::peer::{Subject, Task, TaskKind, Topic, Vitals};
use std::time::Duration;

/// Evidence without probes, as `holdfast status` collects it.
pub(super) fn unprobed() -> Evidence {
    let mut evidence = Evidence { focus: Focus::Cluster(1), ..healthy() };
    evidence.nodes.values_mut().for_each(|node| node.probe = None);
    evidence
}

#[test]
fn a_volumes_health_follows_from_its_conditions() {
    for (states, full_disks, health, reason) in [
        (["streaming", "idle", "streaming"], 0, Healthy, ""),
        (["streaming", "streaming", "down"], 0, Degraded, "on node3 is unavailable"),
        (["streaming", "streaming", "slow"], 0, Degraded, "on node3 cannot keep up"),
        (["streaming", "streaming", "lost"], 0, Degraded, "add a disk to node3"),
        (["catching-up", "streaming", "streaming"], 0, Rebuilding, "on node1 is being rebuilt"),
        (["catching-up", "streaming", "streaming"], 1, Degraded, "on node1 is on a full disk"),
        (["streaming"; 3], 1, Healthy, ""),
        (["streaming"; 3], 2, InDanger, "no space"),
        (["streaming", "unreachable", "lost"], 0, InDanger, "holdfast volume recover db"),
        (["creating"; 3], 0, InDanger, "No action is needed"),
    ] {
        let mut evidence = unprobed();
        (1..).zip(states).for_each(|(number, state)| set_replica(&mut evidence, number, state));
        evidence.disks.values_mut().take(full_disks).for_each(|it| it.available_bytes = Some(0));
        let found = Conditions::of(&evidence).health(DB);
        assert!(found.state == health && found.reason.contains(reason), "{states:?}: {found:?}");
    }
    let mut evidence = unprobed();
    evidence.volumes[0].not_serving = Some("attaching".to_owned());
    assert_eq!(Conditions::of(&evidence).state(DB), InDanger);
}

#[test]
fn one_copy_is_critical_until_a_second_replica_votes() {
    for (minimum, reason) in [(1, "only one current copy"), (2, "--min-replicas 1")] {
        let mut evidence = unprobed();
        evidence.volumes[0].min_replicas = minimum;
        evidence.volumes[0].replicas[1..].iter_mut().for_each(|it| it.voter = false);
        let found = Conditions::of(&evidence).health(DB);
        assert!(found.state == InDanger && found.reason.contains(reason), "{found:?}");
        assert!(Conditions::of(&evidence).iter().all(|it| !it.remedy.contains("No action")));
        evidence.volumes[0].replicas[1].voter = true;
        assert_eq!(Conditions::of(&evidence).state(DB), Rebuilding);
    }
}

#[test]
fn an_engine_that_waits_for_the_minimum_is_a_symptom() {
    for (minimum, is_symptom) in [(2, false), (3, true)] {
        let mut evidence = unprobed();
        set_replica(&mut evidence, 3, "down");
        evidence.volumes[0].min_replicas = minimum;
        evidence.volumes[0].not_serving = Some("attaching".to_owned());
        let conditions = Conditions::of(&evidence);
        let found = conditions.iter().find(|it| it.cause == NotServing).unwrap();
        assert_eq!(found.symptom, is_symptom);
    }
}

#[test]
fn thousands_of_volumes_are_counted_but_not_listed() {
    let mut evidence = unprobed();
    silence(&mut evidence, 3);
    set_replica(&mut evidence, 3, "down");
    let db = evidence.volumes.remove(0);
    let copy = |id| StripeEvidence { id: VolumeId::from_u128(id).first_stripe(), ..db.clone() };
    evidence.volumes = (1..=5000).map(copy).collect();
    let conditions = Conditions::of(&evidence);
    assert_eq!((conditions.counts(5000).degraded, conditions.listed().len()), (5000, 101));
    assert_problems(&evidence, &[(NodeDown, "node3")]);
}

#[test]
fn running_nodes_are_partitioned_only_if_they_miss_each_other() {
    let mut evidence = unprobed();
    // Both ends are equally suspect, so every node that is asked names the one with the lower id.
    for (from, to, expected) in [(1, 3, &[][..]), (3, 1, &[(NetworkPartition, "node1")])] {
        let vitals =
            Vitals { unreachable: vec![(node(to), "timed out".into())], ..Vitals::default() };
        evidence.nodes.get_mut(&node(from)).unwrap().vitals = Some(vitals);
        assert_problems(&evidence, expected);
    }
}

#[test]
fn a_stalled_task_is_a_condition_dated_from_its_last_progress() {
    let mut evidence = unprobed();
    evidence.task_names.insert(Subject::Volume(DB), "db".to_owned());
    let mut before_s = 0;
    for (now_s, mark, since_s) in
        [(0, 1, None), (100, 2, None), (159, 2, None), (160, 2, Some(100)), (170, 3, None)]
    {
        evidence.now_ms = now_s * 1000;
        let task = ((Subject::Volume(DB), TaskKind::Rebuild), Task { mark, ..Task::default() });
        let elapsed = Duration::from_secs(now_s - std::mem::replace(&mut before_s, now_s));
        let (conditions, _) = advance(&mut evidence, [task].into(), elapsed);
        assert_eq!(conditions.iter().next().map(|it| it.since_ms / 1000), since_s, "at {now_s}");
    }
}

#[test]
fn a_step_of_the_clock_neither_stalls_a_task_nor_hides_its_stall() {
    const YEAR_S: u64 = 365 * 86_400;
    let mut evidence = unprobed();
    evidence.task_names.insert(Subject::Volume(DB), "db".to_owned());
    for (years, second, age_s) in [
        (2, 0, None),
        (3, 0, None),
        (1, 0, None),
        (2, 0, None),
        (2, 70, Some(70)),
        (1, 0, Some(70)),
    ] {
        evidence.now_ms = (years * YEAR_S + second) * 1000;
        let task = ((Subject::Volume(DB), TaskKind::Rebuild), Task::default());
        let (conditions, _) = advance(&mut evidence, [task].into(), Duration::from_secs(second));
        let since_ms = conditions.iter().next().map(|it| it.since_ms);
        assert_eq!(since_ms, age_s.map(|age_s| evidence.now_ms - age_s * 1000));
    }
}

#[test]
fn only_work_that_makes_progress_needs_no_action_whatever_the_wall_clock_does() {
    const YEAR_MS: u64 = 365 * 86_400_000;
    for (kind, calm) in [
        (TaskKind::Rebuild, "No action is needed"),
        (TaskKind::Snapshot, "Wait for the revert"),
        (TaskKind::Restore, "Wait for the restore"),
    ] {
        let mut evidence = unprobed();
        set_replica(&mut evidence, 3, "catching-up");
        evidence.volumes[0].awaits_revert = true;
        evidence.backups.push(BackupEvidence { id: DB, name: "db".into(), ..Default::default() });
        evidence.backups[0].backups.restoring = true;
        for (year, elapsed_s, mark, is_calm) in [
            (50, 0, 1, true),
            (51, 2, 1, true),
            (49, 300, 1, false),
            (48, 2, 1, false),
            (50, 2, 2, true),
        ] {
            evidence.now_ms = year * YEAR_MS;
            let task = ((Subject::Volume(DB), kind), Task { mark, ..Task::default() });
            let (found, _) = advance(&mut evidence, [task].into(), Duration::from_secs(elapsed_s));
            assert_eq!(found.iter().any(|it| it.remedy.contains(calm)), is_calm, "{kind:?} {year}");
            if kind == TaskKind::Rebuild {
                assert_eq!(found.state(DB), if is_calm { Rebuilding } else { Degraded });
            }
        }
    }
}

#[test]
fn a_learner_is_not_being_rebuilt_while_its_volume_is_unavailable() {
    let mut evidence = unprobed();
    evidence.volumes[0].replicas[2].voter = false;
    evidence.volumes[0].not_serving = Some("unreachable".to_owned());
    let reason = Conditions::of(&evidence).health(DB).reason;
    assert!(
        reason.contains("waits until an engine") && !reason.contains("being rebuilt"),
        "{reason}"
    );
}

#[test]
fn a_disk_failure_is_one_event_even_if_its_node_restarts() {
    let (mut evidence, mut events) = (unprobed(), Vec::new());
    for (has_failed, is_down) in [(true, false), (false, true), (true, false), (false, false)] {
        evidence.disks.get_mut(&disk(2)).unwrap().failure = has_failed.then(|| "EIO".to_owned());
        evidence.nodes.get_mut(&node(2)).unwrap().down = is_down.then(String::new);
        events.extend(advance(&mut evidence, Tasks::new(), Duration::ZERO).1);
    }
    let starts = ["Disk /d on node2", "Node node2", "resolved: Node", "resolved: Disk"];
    assert_eq!(events.len(), starts.len(), "{events:?}");
    assert!(events.iter().zip(starts).all(|(event, start)| event.starts_with(start)), "{events:?}");
}

#[test]
fn a_long_wait_is_never_healthy_and_blames_no_node() {
    let mut evidence = unprobed();
    evidence.long_waits.insert(DB.first_stripe(), vec![(node(2), 15_000)]);
    assert_problems(&evidence, &[(NotServing, "")]);
    silence(&mut evidence, 3);
    assert_problems(&evidence, &[(NodeDown, "node3")]);
    assert_eq!(Conditions::of(&evidence).state(DB), InDanger);
}

#[test]
fn a_long_wait_has_a_critical_cause_beside_any_warning_about_its_disk() {
    for is_stalled in [false, true] {
        let mut evidence = unprobed();
        if is_stalled {
            let task = ((Subject::Disk(disk(2)), TaskKind::DiskIo), Task::default());
            for _ in 0..2 {
                evidence.now_ms += 20_000;
                advance(&mut evidence, [task.clone()].into(), Duration::from_secs(20));
            }
        } else {
            evidence.disks.get_mut(&disk(2)).unwrap().fullness = DiskFullness::NearlyFull;
        }
        assert_eq!(diagnose(&evidence).findings[0].severity, Severity::Warning);
        evidence.long_waits.insert(DB.first_stripe(), vec![(node(2), 15_000)]);
        let first = &diagnose(&evidence).findings[0];
        let cause = if is_stalled { Cause::SlowDisk } else { NotServing };
        assert_eq!((first.cause, first.severity), (cause, Severity::Critical));
    }
}

#[test]
fn missing_probes_count_only_at_the_current_engine() {
    for (reporter, state) in [(1, InDanger), (2, Healthy)] {
        let mut evidence = unprobed();
        let users = vec![(node(4), "app".to_owned(), 15_000)];
        evidence.cut_off_users.insert((DB, node(reporter)), users);
        assert_eq!(Conditions::of(&evidence).state(DB), state);
    }
}

#[test]
fn a_node_with_a_failed_store_does_not_judge_an_attachment_that_may_have_changed() {
    let mut evidence = Evidence { has_store_failed: true, me: node(2), ..unprobed() };
    evidence.volumes[0].not_serving = Some("is being attached".to_owned());
    assert_eq!(Conditions::of(&evidence).state(DB), HealthState::Unknown);
    evidence.me = node(1);
    assert_eq!(Conditions::of(&evidence).state(DB), HealthState::InDanger);
    (evidence.volumes[0].engine, evidence.volumes[0].not_serving) = (None, None);
    assert_eq!(Conditions::of(&evidence).state(DB), HealthState::Unknown);
}

#[test]
fn a_node_with_a_hung_store_judges_only_volumes_that_another_node_serves() {
    let mut evidence = Evidence { is_store_hung: true, me: node(1), ..unprobed() };
    assert_eq!(Conditions::of(&evidence).state(DB), HealthState::Unknown);
    evidence.me = node(2);
    assert_eq!(Conditions::of(&evidence).state(DB), Healthy);
    assert!(Conditions::of(&evidence).blind_spot.is_some());
    evidence.volumes[0].engine = None;
    let found = Conditions::of(&evidence);
    assert_eq!((found.state(DB), found.counts(1).healthy), (HealthState::Unknown, 0));
}

#[test]
fn a_partitioned_node_does_not_judge_an_engine_that_it_cannot_see() {
    let mut evidence = Evidence { me: node(3), ..unprobed() };
    for number in 1..=2 {
        super::paths::fail(&mut evidence, 3, number, false).is_lasting = true;
        silence(&mut evidence, number);
    }
    evidence.volumes[0].not_serving = Some("unreachable".to_owned());
    let found = Conditions::of(&evidence);
    assert_eq!(found.state(DB), HealthState::Unknown);
    assert!(found.blind_spot.is_some() && found.of_volume(DB).next().is_none());
    evidence.long_waits.insert(DB.first_stripe(), vec![(node(3), 15_000)]);
    assert_eq!(Conditions::of(&evidence).state(DB), InDanger);
}

#[test]
fn a_node_that_hears_nobody_raises_the_alarm_but_admits_that_it_cannot_know() {
    let mut evidence = Evidence { me: node(3), ..unprobed() };
    evidence.volumes[0].not_serving = Some("unreachable".to_owned());
    for (number, is_alone) in [(1, false), (2, true)] {
        silence(&mut evidence, number);
        let found = Conditions::of(&evidence).health(DB);
        assert_eq!((found.state, found.reason.contains("cannot know")), (InDanger, is_alone));
    }
}

#[test]
fn a_partition_explains_a_replica_that_is_not_created() {
    let mut evidence = unprobed();
    set_replica(&mut evidence, 3, "creating");
    (1..=2).for_each(|from| super::paths::fail(&mut evidence, from, 3, true).is_lasting = true);
    let found = Conditions::of(&evidence).health(DB);
    assert!(found.state == Degraded && found.reason.contains("network"), "{found:?}");
}

#[test]
fn the_remedy_for_a_tie_breaker_speaks_of_replicas_only_if_it_has_some() {
    for replicas in [0, 1] {
        let mut evidence = unprobed();
        evidence.nodes.get_mut(&node(3)).unwrap().is_tie_breaker = true;
        evidence.disks.get_mut(&disk(3)).unwrap().replicas = replicas;
        silence(&mut evidence, 3);
        let found = Conditions::of(&evidence);
        let remedy = &found.iter().find(|it| it.cause == NodeDown).unwrap().remedy;
        assert_eq!(remedy.contains("replicas"), replicas > 0, "{remedy}");
        assert_eq!(remedy.contains("--role tie-breaker"), replicas == 0, "{remedy}");
    }
}

#[test]
fn the_replicas_of_a_tie_breaker_are_reported_until_they_are_drained() {
    let mut evidence = unprobed();
    evidence.disks.get_mut(&disk(3)).unwrap().replicas = 1;
    assert_problems(&evidence, &[]);
    evidence.nodes.get_mut(&node(3)).unwrap().is_tie_breaker = true;
    let explanation = assert_problems(&evidence, &[(Placement, "node3")]);
    assert!(explanation.findings[0].remedy.contains("holdfast disk drain"));
    assert_eq!(Conditions::of(&evidence).state(DB), Healthy);
    evidence.drains.insert(Subject::Disk(disk(3)), DrainEvidence::default());
    assert_problems(&evidence, &[]);
}

#[test]
fn a_volume_is_not_called_healthy_if_that_rests_on_a_late_topic() {
    for (topic, nodes, third, state) in [
        (Topic::Waits, &[1][..], "streaming", HealthState::Unknown),
        (Topic::Waits, &[2], "streaming", Healthy),
        (Topic::Waits, &[1], "down", Degraded),
        (Topic::Spaces, &[1], "streaming", Healthy),
        (Topic::Spaces, &[1, 2], "streaming", HealthState::Unknown),
    ] {
        let mut evidence = unprobed();
        set_replica(&mut evidence, 3, third);
        evidence.late_topics.extend(nodes.iter().map(|number| (node(*number), topic)));
        assert_eq!(Conditions::of(&evidence).state(DB), state, "{topic:?} {nodes:?}");
    }
}

#[test]
fn late_vitals_neither_stall_a_disk_nor_resolve_its_condition() {
    let mut evidence = unprobed();
    for (is_late, is_busy, event) in [
        (false, true, None),
        (true, false, None),
        (false, true, Some("Disk /d on node2 has stalled")),
        (true, false, None),
        (false, false, Some("resolved")),
    ] {
        evidence.now_ms += 20_000;
        evidence.late_topics = is_late.then_some((node(2), Topic::Vitals)).into_iter().collect();
        let task = ((Subject::Disk(disk(2)), TaskKind::DiskIo), Task::default());
        let tasks = is_busy.then_some(task).into_iter().collect();
        let (_, events) = advance(&mut evidence, tasks, Duration::from_secs(20));
        assert_eq!(events.len(), usize::from(event.is_some()), "{events:?}");
        assert!(event.is_none_or(|it| events[0].starts_with(it)), "{events:?}");
    }
}
