//! Each test changes one thing in the evidence of a healthy, busy cluster of three nodes.

mod conditions;
mod endings;
mod paths;

use super::*;
use Cause::*;
use holdfast_api::types::{FillStatus, HealthState, ReplicaState, Severity};
use holdfast_cluster::peer::{
    CpuTime, DiskWork, IoSample, MapCacheSample, MemberTrace, ProbeReport, VolumeTrace,
};
use holdfast_types::{DriveId, NodeId, VolumeId};

const SECOND_US: u64 = 1_000_000;
const DB: VolumeId = VolumeId::from_u128(1);

fn node(number: u128) -> NodeId {
    NodeId::from_u128(number)
}

fn disk(number: u128) -> DriveId {
    DriveId::from_u128(number)
}

fn work(operations: u64, each_us: u64) -> Vec<DiskWork> {
    vec![DiskWork { operations, took_us: operations * each_us }; 4]
}

/// The volume `db` has its engine on node1, and does 8000 writes of 1 ms per second.
fn healthy() -> Evidence {
    let mut evidence = Evidence { me: node(1), ..Evidence::default() };
    let mut volume = StripeEvidence {
        id: DB.first_stripe(),
        name: "db".to_owned(),
        engine: Some(node(1)),
        is_shown: true,
        is_writable: true,
        replicas_wanted: 3,
        ..StripeEvidence::default()
    };
    let io = IoSample {
        writes: 8000,
        write_bytes: 8000 << 12,
        write_us: 8 * SECOND_US,
        ..IoSample::default()
    };
    let mut trace =
        VolumeTrace { volume: DB, io, in_flight_min: 4, sessions: 1, ..VolumeTrace::default() };
    for number in 1..=3 {
        let others = (1..=3).filter(|other| *other != number).map(node);
        let probe = ProbeReport {
            window_us: SECOND_US,
            cpu: Some(CpuTime { run_us: 300_000, wait_us: 10_000 }),
            loop_delay_us: 100,
            disks: vec![(disk(number), work(500, 400))],
            round_trips: others.clone().map(|other| (other, 200)).collect(),
            reachable: others.collect(),
            ..ProbeReport::default()
        };
        let (name, node, drive) = (format!("node{number}"), node(number), disk(number));
        let probe = Some(probe);
        evidence
            .nodes
            .insert(node, NodeEvidence { name, is_voter: true, probe, ..Default::default() });
        let (path, available_bytes) = ("/d".to_owned(), Some(1 << 40));
        evidence
            .disks
            .insert(drive, DiskEvidence { node, path, available_bytes, ..Default::default() });
        volume.replicas.push(ReplicaEvidence {
            is_part_full: false,
            node,
            drive,
            voter: true,
            state: ReplicaState::Streaming,
            last: None,
            doubt: None,
        });
        trace.members.push(MemberTrace {
            node,
            drive,
            ack_us: Some(900),
            ..MemberTrace::default()
        });
    }
    evidence.volumes.push(volume);
    probe(&mut evidence, 1).volumes.push(trace);
    evidence
}

fn probe(evidence: &mut Evidence, number: u128) -> &mut ProbeReport {
    evidence.nodes.get_mut(&node(number)).unwrap().probe.as_mut().unwrap()
}

fn trace(evidence: &mut Evidence) -> &mut VolumeTrace {
    &mut probe(evidence, 1).volumes[0]
}

fn set_replica(evidence: &mut Evidence, number: usize, state: &str) {
    evidence.volumes[0].replicas[number - 1].state = state.to_owned().into();
}

fn cut(evidence: &mut Evidence, from: u128, to: u128) {
    let probe = probe(evidence, from);
    probe.reachable.retain(|peer| *peer != node(to));
    probe.round_trips.retain(|(peer, _)| *peer != node(to));
    probe.unreachable.push((node(to), "timed out".to_owned()));
}

fn silence(evidence: &mut Evidence, number: u128) {
    let silent = evidence.nodes.get_mut(&node(number)).unwrap();
    (silent.down, silent.probe) = (Some("timed out".to_owned()), None);
}

fn set_round_trips(evidence: &mut Evidence, round_trip_us: impl Fn(u128, NodeId) -> u64) {
    for from in 1..=3 {
        probe(evidence, from)
            .round_trips
            .iter_mut()
            .for_each(|(to, us)| *us = round_trip_us(from, *to));
    }
}

/// Asserts the causes above `info` and their nodes, in order.
#[track_caller]
fn assert_problems(evidence: &Evidence, expected: &[(Cause, &str)]) -> Explanation {
    let explanation = diagnose(evidence);
    let problems = explanation.findings.iter().filter(|finding| finding.severity > Severity::Info);
    let found: Vec<_> = problems.map(|it| (it.cause, it.node.as_deref().unwrap_or(""))).collect();
    assert_eq!(found, expected, "{explanation:#?}");
    for finding in &explanation.findings {
        assert!(!finding.evidence.is_empty() && !finding.remedy.is_empty(), "{finding:#?}");
    }
    explanation
}

#[test]
fn a_healthy_volume_has_no_finding_whether_busy_idle_or_detached() {
    let mut evidence = healthy();
    assert_eq!(diagnose(&evidence).summary, "Volume db is healthy.");
    *trace(&mut evidence) = VolumeTrace { volume: DB, ..VolumeTrace::default() };
    assert_eq!(diagnose(&evidence).summary, "Volume db is healthy and idle.");
    evidence.volumes[0].engine = None;
    assert_eq!(diagnose(&evidence).findings, []);
}

#[test]
fn cross_zone_reads_are_suggested_only_where_they_would_help() {
    let suggests = |zone: &str, depth: u64, disk_us: u64, is_allowed: bool| {
        let mut evidence = healthy();
        zone.clone_into(&mut evidence.nodes.get_mut(&node(1)).unwrap().zone);
        evidence.volumes[0].qos.cross_zone_reads = is_allowed;
        probe(&mut evidence, 1).disks[0].1 = work(750, disk_us);
        trace(&mut evidence).io =
            IoSample { reads: 3000, read_us: depth * SECOND_US, ..IoSample::default() };
        diagnose(&evidence).findings.iter().any(|it| it.remedy.contains("--cross-zone-reads"))
    };
    assert!(suggests("a", 16, 5000, false));
    assert!(!suggests("a", 16, 5000, true) && !suggests("", 16, 5000, false));
    assert!(!suggests("a", 1, 5000, false) && !suggests("a", 16, 400, false));
}

#[test]
fn a_map_cache_is_blamed_only_if_it_is_full_too_small_and_often_missed() {
    let with = |cache: MapCacheSample| {
        let mut evidence = healthy();
        evidence.nodes.get_mut(&node(2)).unwrap().map_caches.push(cache);
        evidence
    };
    let small = MapCacheSample {
        drive: disk(2),
        limit_bytes: 64 << 20,
        used_bytes: 64 << 20,
        map_bytes: 200 << 20,
        hits: 300,
        misses: 700,
    };
    let explanation = assert_problems(&with(small), &[(Limit, "node2")]);
    let remedy = &explanation.findings[0].remedy;
    assert!(remedy.contains("--map-cache-mib") && remedy.contains("200 MiB"), "{remedy}");
    for harmless in [
        MapCacheSample { used_bytes: 8 << 20, ..small },
        MapCacheSample { map_bytes: 60 << 20, ..small },
        MapCacheSample { hits: 30_000, ..small },
        MapCacheSample { hits: 3, misses: 7, ..small },
        MapCacheSample { drive: disk(9), ..small },
    ] {
        assert_problems(&with(harmless), &[]);
    }
}

#[test]
fn a_restore_explains_slow_requests_and_a_standby_why_it_cannot_be_attached() {
    let mut evidence = healthy();
    evidence.backups.push(BackupEvidence { id: DB, name: "db".into(), ..Default::default() });
    evidence.backups[0].backups.restoring = true;
    assert!(assert_problems(&evidence, &[]).summary.contains("being restored"));
    evidence.backups[0].copies_snapshot = true;
    assert!(assert_problems(&evidence, &[]).summary.contains("its source snapshot"));
    (evidence.backups[0].backups.standby, evidence.volumes[0].engine) = (true, None);
    assert!(assert_problems(&evidence, &[]).summary.contains("cannot be attached"));
}

#[test]
fn a_loaded_machine_that_delays_all_nodes_is_not_a_fault() {
    let mut evidence = healthy();
    for number in 1..=3 {
        let probe = probe(&mut evidence, number);
        probe.cpu = Some(CpuTime { run_us: 50_000, wait_us: 850_000 });
        probe.loop_delay_us = 12_000;
    }
    probe(&mut evidence, 2).disks[0].1 = work(50, 25_000);
    set_round_trips(&mut evidence, |from, _| if from == 3 { 9000 } else { 500 });
    let (volume, name) = (VolumeId::from_u128(2), "etl".to_owned());
    let bytes_per_s = 1 << 29;
    evidence.neighbours.push(Neighbour {
        volume,
        name,
        engine: node(1),
        shard: 0,
        iops: 1,
        bytes_per_s,
        ..Neighbour::default()
    });
    let summary = assert_problems(&evidence, &[]).summary;
    assert!(summary.ends_with("CPU adds latency on node1, node2 and node3."), "{summary}");
    (1..=3).for_each(|number| probe(&mut evidence, number).disks[0].1 = work(20, 18_000));
    probe(&mut evidence, 2).disks[0].1 = work(20, 55_000);
    assert_problems(&evidence, &[(SlowDisk, "node2")]);
}

#[test]
fn a_starved_node_is_not_mistaken_for_a_slow_disk_or_network() {
    let mut evidence = healthy();
    let starved = probe(&mut evidence, 3);
    starved.cpu = Some(CpuTime { run_us: 100_000, wait_us: 800_000 });
    starved.disks[0].1 = work(5, 90_000);
    set_round_trips(&mut evidence, |_, to| if to == node(3) { 60_000 } else { 200 });
    assert_problems(&evidence, &[(Cpu, "node3")]);
}

#[test]
fn a_disk_is_slow_if_it_stands_out_for_most_of_the_window() {
    let mut evidence = healthy();
    probe(&mut evidence, 2).disks[0].1[..2].copy_from_slice(&work(5, 40_000)[..2]);
    assert_problems(&evidence, &[]);
    probe(&mut evidence, 2).disks[0].1 = work(5, 40_000);
    let summary = assert_problems(&evidence, &[(SlowDisk, "node2")]).summary;
    assert_eq!(
        summary,
        "Disk /d on node2 is slow: an operation takes 40 ms, and 400 µs on other disks."
    );
    probe(&mut evidence, 2).disks[0].1 = vec![DiskWork { operations: 0, took_us: 250_000 }; 4];
    assert!(assert_problems(&evidence, &[(SlowDisk, "node2")]).summary.contains("stalled"));
}

#[test]
fn a_disk_that_queues_because_it_does_most_of_the_work_is_not_slow() {
    let mut evidence = healthy();
    probe(&mut evidence, 1).disks[0].1 = work(750, 20_000);
    assert_problems(&evidence, &[(SlowDisk, "node1")]);
    (2..=3).for_each(|number| probe(&mut evidence, number).disks[0].1 = work(30, 400));
    assert_problems(&evidence, &[]);
}

#[test]
fn a_saturated_disk_is_slow_only_if_another_is_faster() {
    use holdfast_wire::{DriveReport, Throughput};
    let rate =
        |requests_per_s: u64| Throughput { requests_per_s, bytes_per_s: requests_per_s << 12 };
    let paced = DriveReport {
        service_us: 300,
        paced_percent: 90,
        recent: rate(3000),
        ..Default::default()
    };
    let reading = DriveReport { paced_percent: 0, read_delay_us: 60_000, ..paced };
    for own in [paced, reading] {
        for (recent, peak, is_slow) in [(500, 5000, false), (500, 30_000, true), (5000, 5000, true)]
        {
            let mut evidence = healthy();
            probe(&mut evidence, 1).disks[0].1 = work(750, 60_000);
            let other =
                DriveReport { recent: rate(recent), peak: rate(peak), ..Default::default() };
            evidence.drive_reports = vec![(disk(1), own), (disk(2), other)];
            assert_problems(&evidence, if is_slow { &[(SlowDisk, "node1")] } else { &[] });
        }
    }
}

fn set_pace(evidence: &mut Evidence, number: u128, recent_us: u64) {
    let pace = holdfast_cluster::peer::DiskPace {
        recent_us: Some(recent_us),
        usual_us: Some(200),
        stays_slow: recent_us >= 5000,
        is_hung: false,
        without_read_us: 0,
    };
    let vitals = evidence.nodes.get_mut(&node(number)).unwrap().vitals.get_or_insert_default();
    vitals.disk_paces = vec![(disk(number), pace)];
}

#[test]
fn a_disk_that_stays_slow_is_named_unless_its_peers_are_slow_too() {
    let mut evidence = healthy();
    set_pace(&mut evidence, 2, 20_000);
    assert_problems(&evidence, &[(SlowDisk, "node2")]);
    set_pace(&mut evidence, 1, 300);
    assert_problems(&evidence, &[(SlowDisk, "node2")]);
    set_pace(&mut evidence, 3, 9000);
    assert_problems(&evidence, &[]);
}

#[test]
fn slow_disks_do_not_hide_each_other() {
    let mut evidence = healthy();
    set_pace(&mut evidence, 1, 300);
    (2..=3).for_each(|number| set_pace(&mut evidence, number, 250_000));
    assert_problems(&evidence, &[(SlowDisk, "node2"), (SlowDisk, "node3")]);
    (2..=3).for_each(|number| set_pace(&mut evidence, number, 20_000));
    evidence.disks.get_mut(&disk(3)).unwrap().node = node(2);
    assert_problems(&evidence, &[(SlowDisk, "node2"), (SlowDisk, "node2")]);
}

#[test]
fn disks_that_are_all_slow_are_a_fault_only_without_a_deep_queue() {
    let mut evidence = healthy();
    trace(&mut evidence).io =
        IoSample { writes: 20, write_bytes: 20 << 12, write_us: SECOND_US, ..IoSample::default() };
    (1..=3).for_each(|number| probe(&mut evidence, number).disks[0].1 = work(200, 45_000));
    assert_eq!(assert_problems(&evidence, &[]).findings[0].cause, SlowDisk);
    (1..=3).for_each(|number| probe(&mut evidence, number).disks[0].1 = work(5, 45_000));
    assert_problems(&evidence, &[(SlowDisk, "node1"), (SlowDisk, "node2"), (SlowDisk, "node3")]);
}

#[test]
fn slow_links_are_blamed_on_their_common_node() {
    let mut evidence = healthy();
    set_round_trips(&mut evidence, |from, to| if from == 2 || to == node(2) { 2000 } else { 100 });
    assert_problems(&evidence, &[]);
    set_round_trips(&mut evidence, |from, to| if from == 2 || to == node(2) { 9000 } else { 100 });
    assert_problems(&evidence, &[(SlowNetwork, "node2")]);
    set_round_trips(&mut evidence, |_, _| 30_000);
    assert_problems(&evidence, &[(SlowNetwork, "")]);
}

#[test]
fn a_slow_link_must_stand_out_from_the_delays_of_a_busy_cpu() {
    let mut evidence = healthy();
    (1..=3).for_each(|number| probe(&mut evidence, number).loop_delay_us = 4000);
    set_round_trips(&mut evidence, |_, to| if to == node(2) { 40_000 } else { 300 });
    assert_problems(&evidence, &[(SlowNetwork, "node2")]);
    set_round_trips(&mut evidence, |_, to| if to == node(2) { 20_000 } else { 300 });
    assert_problems(&evidence, &[]);
    evidence.nodes.get_mut(&node(2)).unwrap().probe = None;
    assert_problems(&evidence, &[]);
}

#[test]
fn a_round_trip_that_the_waits_for_a_cpu_can_explain_is_only_a_note() {
    let severity = |evidence: &Evidence| {
        let findings = diagnose(evidence).findings;
        findings.iter().filter(|it| it.cause == SlowNetwork).map(|it| it.severity).max()
    };
    for delay_us in (0..8).map(|doublings| 2000 << doublings) {
        let mut evidence = healthy();
        (1..=3).for_each(|number| probe(&mut evidence, number).loop_delay_us = delay_us);
        // On a starved machine, a ping over loopback takes up to five times a shard's delay.
        for is_slow in [|_| true, |to| to == node(2)] {
            set_round_trips(&mut evidence, |_, to| if is_slow(to) { 5 * delay_us } else { 300 });
            assert!(severity(&evidence) <= Some(Severity::Info), "{delay_us}");
            let far_us = 30_000 + 10 * delay_us;
            set_round_trips(&mut evidence, |_, to| if is_slow(to) { far_us } else { 300 });
            assert_eq!(severity(&evidence), Some(Severity::Warning), "{delay_us}");
        }
        evidence.nodes.get_mut(&node(2)).unwrap().probe = None;
        assert_eq!(severity(&evidence), Some(Severity::Info), "{delay_us}");
    }
}

#[test]
fn a_backlog_blames_the_network_only_if_the_receiver_has_time() {
    let mut evidence = healthy();
    trace(&mut evidence).members[2].backlog_percent = 100;
    // The other replica acknowledges too quickly for the probe to see a lag.
    trace(&mut evidence).members[1].ack_us = None;
    assert_problems(&evidence, &[(SlowNetwork, "node3")]);
    probe(&mut evidence, 3).cpu = Some(CpuTime { run_us: 950_000, wait_us: 0 });
    assert_problems(&evidence, &[]);
}

#[test]
fn a_stuck_start_is_reported_whether_or_not_the_node_knows_a_leader() {
    for (stale, summary) in [(None, "still starting"), (Some("no leader".to_owned()), "no quorum")]
    {
        let evidence =
            Evidence { stale, start_obstacle: Some("a firewall".to_owned()), ..healthy() };
        let finding = &assert_problems(&evidence, &[(MetadataQuorum, "")]).findings[0];
        assert!(finding.summary.contains(summary), "{finding:#?}");
        assert!(
            finding.evidence.iter().any(|it| it.value.ends_with(": a firewall")),
            "{finding:#?}"
        );
    }
}

#[test]
fn a_silent_node_is_down_unless_another_node_reaches_it() {
    let mut evidence = healthy();
    silence(&mut evidence, 3);
    cut(&mut evidence, 1, 3);
    set_replica(&mut evidence, 3, "down");
    assert_problems(&evidence, &[(NetworkPartition, "node3")]);
    let leaderless = Evidence { stale: Some("no leader".to_owned()), ..evidence.clone() };
    assert_problems(&leaderless, &[(NetworkPartition, "node3")]);
    cut(&mut evidence, 2, 3);
    assert_eq!(
        assert_problems(&evidence, &[(NodeDown, "node3")]).findings[0].severity,
        Severity::Warning
    );
    silence(&mut evidence, 2);
    cut(&mut evidence, 1, 2);
    set_replica(&mut evidence, 2, "down");
    let all = [(NodeDown, "node2"), (NodeDown, "node3"), (MetadataQuorum, ""), (ReplicaQuorum, "")];
    assert_problems(&evidence, &all);
}

#[test]
fn a_node_that_misses_leases_for_lack_of_cpu_is_not_partitioned() {
    let mut evidence = healthy();
    cut(&mut evidence, 2, 3);
    probe(&mut evidence, 3).cpu = Some(CpuTime { run_us: 2000, wait_us: 990_000 });
    assert_problems(&evidence, &[(Cpu, "node3")]);
    silence(&mut evidence, 3);
    probe(&mut evidence, 1).round_trips.retain(|(peer, _)| *peer != node(3));
    assert!(assert_problems(&evidence, &[(NodeDown, "node3")]).summary.contains("barely"));
}

#[test]
fn a_fault_that_the_volume_does_not_depend_on_concerns_only_the_cluster() {
    let mut evidence = healthy();
    evidence.volumes[0].replicas.pop();
    evidence.volumes[0].replicas_wanted = 2;
    evidence.disks.get_mut(&disk(3)).unwrap().failure = Some("EIO".to_owned());
    assert_problems(&evidence, &[]);
    evidence.focus = Focus::Cluster(2);
    assert_problems(&evidence, &[(DiskFailed, "node3")]);
}

#[test]
fn a_replica_that_is_out_of_sync_is_explained_by_its_cause_if_one_is_known() {
    let mut evidence = healthy();
    set_replica(&mut evidence, 2, "lost");
    assert_problems(&evidence, &[(Replica, "node2")]);
    evidence.disks.get_mut(&disk(2)).unwrap().available_bytes = Some(0);
    assert_problems(&evidence, &[(DiskFull, "node2")]);
    evidence.disks.get_mut(&disk(2)).unwrap().failure = Some("EIO".to_owned());
    assert_problems(&evidence, &[(DiskFailed, "node2")]);
    evidence.volumes[0].replicas.remove(1);
    assert_problems(&evidence, &[(Placement, "")]);
}

#[test]
fn the_cluster_has_one_finding_for_all_rebuilds_on_a_node() {
    let mut evidence = healthy();
    set_replica(&mut evidence, 3, "catching-up");
    let progress = FillStatus { percent: 25, bytes_per_s: 3 << 19, ..FillStatus::default() };
    evidence.rebuilds.push(RebuildEvidence {
        stripe: DB.first_stripe(),
        node: node(3),
        source: None,
        progress,
    });
    let other = StripeEvidence {
        id: VolumeId::from_u128(2).first_stripe(),
        name: "web".into(),
        ..evidence.volumes[0].clone()
    };
    evidence.volumes.push(other);
    evidence.focus = Focus::Cluster(2);
    let finding = assert_problems(&evidence, &[(Rebuild, "node3")]).findings.remove(0);
    assert_eq!(finding.volumes, ["db", "web"]);
    assert!(finding.evidence.contains(&measurement("progress", "25 % at 1.5MiB/s")));
}

#[test]
fn a_missing_key_explains_why_a_volume_is_not_served() {
    let mut evidence = healthy();
    evidence.volumes[0].not_serving = Some("attaching".to_owned());
    assert_problems(&evidence, &[(NotServing, "node1")]);
    evidence.volumes[0].keys = vec![(node(1), Some("no such key".to_owned()))];
    assert_problems(&evidence, &[(KeyUnavailable, "node1")]);
}

#[test]
fn full_logs_limits_and_stuck_requests_are_named() {
    let mut evidence = healthy();
    trace(&mut evidence).members[1].log_wait_percent = 90;
    assert_problems(&evidence, &[(LogFull, "node2")]);
    evidence.nodes.get_mut(&node(2)).unwrap().short_of_memory.push(disk(2));
    assert_problems(&evidence, &[(Limit, "node2")]);
    let mut evidence = healthy();
    probe(&mut evidence, 2).connection_limit = Some((4, "raise it".to_owned()));
    assert_problems(&evidence, &[]);
    evidence.volumes[0].relays.push(node(2));
    trace(&mut evidence).in_flight_min = 5000;
    assert_problems(&evidence, &[(Limit, "node1"), (Limit, "node2")]);
    let mut evidence = healthy();
    trace(&mut evidence).io = IoSample::default();
    assert_problems(&evidence, &[(NotServing, "node1")]);
}

#[test]
fn a_neighbour_is_noisy_only_on_a_saturated_shard() {
    let mut evidence = healthy();
    let (volume, name) = (VolumeId::from_u128(2), "etl".to_owned());
    evidence.neighbours.push(Neighbour {
        volume,
        name,
        engine: node(1),
        shard: 0,
        iops: 90_000,
        bytes_per_s: 1 << 29,
        ..Neighbour::default()
    });
    assert_problems(&evidence, &[]);
    probe(&mut evidence, 1).cpu = Some(CpuTime { run_us: 980_000, wait_us: 0 });
    assert!(assert_problems(&evidence, &[(NoisyNeighbour, "node1")]).summary.contains("etl"));
    probe(&mut evidence, 1).shard = Some(1);
    let summary = assert_problems(&evidence, &[]).summary;
    assert!(summary.ends_with("its shard 1 is always busy."), "{summary}");
}

#[test]
fn the_client_is_named_if_nothing_else_limits_the_volume() {
    let mut evidence = healthy();
    trace(&mut evidence).io.write_us = SECOND_US / 2;
    assert!(assert_problems(&evidence, &[]).summary.ends_with("it keeps 0.5 requests in flight."));
    trace(&mut evidence).io.write_bytes = 8000 * 512;
    assert!(assert_problems(&evidence, &[]).summary.contains("512 bytes at a time"));
    trace(&mut evidence).io.errors = 3;
    assert_problems(&evidence, &[(Client, "")]);
}
