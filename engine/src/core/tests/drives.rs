//! The engine decides on hedges, overflow and demotion by what the drives report (ADR 0136).

use super::rig::{PLENTY, TestEngine};
use crate::core::{EngineCommand, EngineEvent, MemberId, MemberSet};
use holdfast_block::Op;
use holdfast_wire::{DiskShare, DriveReport, Throughput};
use std::time::Duration;

const CAP: Throughput = Throughput { requests_per_s: 3000, bytes_per_s: 25_000_000 };

fn drive(service_us: u32, read_delay_ms: u32) -> DriveReport {
    let read_delay_us = read_delay_ms * 1000;
    DriveReport { service_us, read_delay_us, paced_percent: 0, volumes: 8, recent: CAP, peak: CAP }
}

fn report(rig: &mut TestEngine, drives: [DriveReport; 3]) {
    for (member, drive) in (0..).map(MemberId).zip(drives) {
        let share = DiskShare { drive: Some(drive), ..DiskShare::default() };
        rig.core.handle(EngineEvent::DiskShare { member, share });
    }
}

/// Returns after how many milliseconds an unanswered read is hedged, if that happens within 5 s.
fn hedged_after_ms(drives: impl Fn(u64) -> Option<[DriveReport; 3]>) -> Option<u64> {
    let mut rig = TestEngine::serving(3);
    rig.request(1, 1, Op::Read { offset: 0, len: 4096 });
    let hedged_ms = (0..5000).step_by(50).find(|ms| {
        drives(*ms).into_iter().for_each(|drives| report(&mut rig, drives));
        rig.turn();
        rig.tick(Duration::from_millis(50));
        rig.calls.len() > 1
    });
    assert_eq!(rig.core.counters().hedged_reads, u64::from(hedged_ms.is_some()));
    hedged_ms
}

#[test]
fn equal_drives_are_not_told_apart_however_long_their_queues_are() {
    for service_us in [300, 5000, 50_000, 400_000] {
        assert_eq!(hedged_after_ms(|_| Some([drive(service_us, 3000); 3])), None);
    }
}

#[test]
fn a_read_is_hedged_unless_a_queue_that_moves_explains_its_wait() {
    let beside_idle = |own| hedged_after_ms(|_| Some([own, drive(300, 0), drive(300, 0)]));
    assert_eq!(beside_idle(drive(300, 0)), Some(200), "one request is stuck");
    assert_eq!(beside_idle(drive(300, 300)), Some(800));
    assert_eq!(beside_idle(drive(300, 3000)), Some(2000));
    assert_eq!(beside_idle(drive(50_000, 3000)), Some(200), "the drive is sick");
    let falls_silent = |ms| (ms <= 500).then_some([drive(300, 3000); 3]);
    assert_eq!(hedged_after_ms(falls_silent), Some(750));
}

#[test]
fn the_volumes_of_a_busy_drive_share_one_budget_for_hedges() {
    let hedges = |others_ms| {
        let mut rig = TestEngine::serving(3);
        (0..400).for_each(|tag| rig.request(1 + tag % 16, tag, Op::Read { offset: 0, len: 4096 }));
        for _ in 0..5 {
            report(&mut rig, [drive(400_000, 400), drive(300, others_ms), drive(300, others_ms)]);
            rig.run_for(100);
        }
        rig.core.counters().hedged_reads
    };
    assert_eq!([hedges(0), hedges(100)], [129, 17]);
}

#[test]
fn reads_overflow_from_a_queue_that_answers_less_than_once_a_second() {
    let mut rig = TestEngine::serving(3);
    rig.core.set_read_zones(MemberSet::EMPTY, false);
    for tag in 0..4 {
        while rig.core.in_flight() < 8 {
            rig.request(1, tag, Op::Read { offset: 0, len: 4096 });
        }
        for _ in 0..15 {
            report(&mut rig, [drive(1500, 12_000); 3]);
            rig.run_for(100);
        }
        rig.read_done(1, 7);
    }
    assert!(rig.core.counters().overflowed_reads > 0);
}

#[test]
fn hedges_to_busy_drives_leave_the_budget_for_a_hung_drive_beside_idle_ones() {
    let mut rig = TestEngine::serving(3);
    (0..40).for_each(|tag| rig.request(1 + tag % 16, tag, Op::Read { offset: 0, len: 4096 }));
    let hedges = [100, 0].map(|others_ms| {
        for _ in 0..3 {
            report(&mut rig, [drive(400_000, 400), drive(300, others_ms), drive(300, others_ms)]);
            rig.run_for(100);
        }
        rig.core.counters().hedged_reads
    });
    assert!(hedges[0] <= 17 && hedges[1] >= 40, "{hedges:?}");
}

#[test]
fn reads_leave_the_node_for_a_busy_drive_and_not_for_a_busy_cpu() {
    for (local, overflows) in [(drive(20, 0), false), (drive(20, 5), true), (drive(1000, 0), true)]
    {
        let mut rig = TestEngine::serving(3);
        rig.core.set_read_zones(MemberSet::EMPTY, false);
        for ms in 0..500 {
            report(&mut rig, [local; 3]);
            while rig.core.in_flight() < 32 {
                rig.request(1, ms, Op::Read { offset: 0, len: 4096 });
            }
            rig.turn();
            rig.tick(Duration::from_millis(1));
            rig.read_done(1, 7);
        }
        assert_eq!(rig.core.counters().overflowed_reads > 0, overflows, "{local:?}");
    }
}

#[test]
fn a_light_reader_leaves_a_drive_only_if_other_volumes_crowd_it() {
    for (volumes, overflows) in [(1, false), (8, true)] {
        let mut rig = TestEngine::serving(3);
        rig.core.set_read_zones(MemberSet::EMPTY, false);
        for tag in 0..100 {
            report(&mut rig, [DriveReport { volumes, ..drive(1000, 8) }; 3]);
            rig.request(1, tag, Op::Read { offset: 0, len: 4096 });
            rig.turn();
            rig.tick(Duration::from_millis(8));
            rig.read_done(1, 7);
        }
        assert_eq!(rig.core.counters().overflowed_reads > 0, overflows, "{volumes} volumes");
    }
}

/// Members 0 and 1 store 4,000 records a second, and member 2 a quarter of that. Returns whether it
/// is demoted within a minute, and its backlog at the end.
fn trail_with(third: DriveReport) -> (bool, u64) {
    let mut rig = TestEngine::with(3, |config| config.target.min_replicas = 2).serve();
    let (mut last, mut commands) = (11, Vec::new());
    for _ in 0..6000 {
        rig.tick(Duration::from_millis(10));
        report(&mut rig, [drive(300, 0), drive(300, 0), third]);
        (0..3).for_each(|member| rig.credits(member, PLENTY));
        while rig.core.in_flight() < 40 {
            rig.request(1, 0, Op::Discard { offset: 0, len: 4096 });
        }
        rig.core.flush();
        let end = rig.core.last_lsn().get();
        last = end.min(last + 10);
        rig.acks(0..2, end);
        rig.ack(2, last);
        commands.clear();
        rig.core.take_commands(&mut commands);
        if commands.iter().any(|it| matches!(it, EngineCommand::ProposeSet { .. })) {
            return (true, end - last);
        }
    }
    (false, rig.core.commit_lsn().get() - last)
}

#[test]
fn a_saturated_replica_keeps_its_vote_unless_its_drive_is_slower() {
    let paced = DriveReport { paced_percent: 90, ..drive(300, 0) };
    for saturated in [DriveReport { volumes: 1, ..paced }, drive(300, 0)] {
        let (is_demoted, backlog) = trail_with(saturated);
        assert!(!is_demoted && backlog <= 600, "{backlog} records behind on {saturated:?}");
    }
    let quarter = Throughput { requests_per_s: 750, bytes_per_s: CAP.bytes_per_s / 4 };
    let half = Throughput { requests_per_s: 1500, bytes_per_s: CAP.bytes_per_s / 2 };
    for other in [
        DriveReport { recent: half, ..drive(600, 0) },
        // Neither other volumes nor a lack of time explain the lag of these two.
        DriveReport { volumes: 1, ..drive(300, 0) },
        drive(100, 0),
        DriveReport { recent: quarter, ..paced },
        DriveReport { service_us: 500_000, ..paced },
    ] {
        assert!(trail_with(other).0, "{other:?}");
    }
}
