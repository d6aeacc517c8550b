//! Limits, shares and load reports, with a closed-loop client and a disk in simulated time.

use super::rig::TestEngine;
use crate::core::{
    BACKGROUND_SESSION, EngineCommand, EngineEvent, MemberId, QosConfig, StateName,
    THROTTLE_WAIT_MAX,
};
use holdfast_block::Op;
use holdfast_replica::ReadSegments;
use holdfast_types::Qos;
use holdfast_wire::{ClientLoad, DiskShare};
use std::time::Duration;

const MS: Duration = Duration::from_millis(1);
const MIB: u32 = 1 << 20;

/// A client that keeps `depth` reads in flight, with a short I/O timeout.
struct Client {
    rig: TestEngine,
    session: u64,
    depth: usize,
    len: u32,
    /// The time that the disk takes for all reads in flight.
    latency: Duration,
    /// What member 0 answers to a report.
    share: DiskShare,
    reports: Vec<(u8, ClientLoad)>,
    deepest: usize,
}

impl Client {
    fn new(qos: Qos, depth: usize, len: u32) -> Self {
        let mut rig = TestEngine::serving(3);
        rig.core.handle(EngineEvent::Qos(QosConfig {
            qos,
            reports_to_peers: true,
            ..QosConfig::default()
        }));
        rig.tick(Duration::ZERO);
        let (share, reports) = Default::default();
        Self { rig, session: 1, depth, len, latency: MS, share, reports, deepest: 0 }
    }

    /// Runs for `time`, and returns the number of replies. Like a shard, it gives a throttled
    /// engine a turn only at the time that the engine asks for.
    fn run(&mut self, time: Duration) -> u64 {
        let (end, mut replies, mut commands) = (self.rig.now + time, 0, Vec::new());
        while self.rig.now < end && self.rig.core.state() != StateName::Stopped {
            let rig = &mut self.rig;
            while rig.core.in_flight() < self.depth {
                rig.request_by(self.session, 0, Op::Read { offset: 0, len: self.len }, Some(MS));
            }
            rig.core.flush();
            rig.core.take_commands(&mut commands);
            for command in commands.drain(..) {
                match command {
                    EngineCommand::Read { member, tag, .. } => rig.calls.push((member, tag)),
                    EngineCommand::Reply { result, .. } => replies += result.map(|_| 1).unwrap(),
                    EngineCommand::Load { member, load } => {
                        self.reports.push((member.0, load));
                        let share = if member.0 == 0 { self.share } else { DiskShare::default() };
                        rig.core.handle(EngineEvent::DiskShare { member, share });
                    }
                    _ => {}
                }
            }
            self.deepest = self.deepest.max(rig.calls.len());
            let timer = rig.core.throttled_until().filter(|_| rig.calls.is_empty());
            let idle = if rig.core.in_flight() == 0 { end - rig.now } else { self.latency };
            rig.tick(timer.map_or(idle, |at| at - rig.now + MS));
            for (member, tag) in std::mem::take(&mut rig.calls) {
                let piece = (self.len as usize).min(256 << 10);
                let pieces =
                    (0..self.len as usize / piece).map(|_| holdfast_io::Buf::zeroes(piece));
                let result = Ok(pieces.collect::<ReadSegments>());
                rig.core.handle(EngineEvent::ReadDone { member, tag, result });
            }
        }
        replies
    }
}

#[track_caller]
fn assert_near(found: u64, expected: u64) {
    assert!(found.abs_diff(expected) * 50 <= expected, "{found} is not within 2 % of {expected}");
}

#[test]
fn the_tighter_limit_holds_at_any_depth_and_size_without_an_error() {
    let qos = Qos { max_iops: 500, max_bytes_per_s: 20 << 20, ..Qos::default() };
    for (depth, len, iops) in [(1, 4096, 500), (128, 4096, 500), (1, MIB, 20), (32, MIB, 20)] {
        let mut client = Client::new(qos, depth, len);
        assert_near(client.run(10_000 * MS), 10 * iops);
        let counters = client.rig.core.counters();
        assert!(counters.limited_ns > 4_000_000_000 && counters.yielded_ns == 0, "{counters:?}");
    }
}

#[test]
fn a_burst_is_limited_to_the_accumulated_credit() {
    let mut client =
        Client::new(Qos { max_iops: 100, burst_seconds: 10, ..Qos::default() }, 8, 4096);
    assert_near(client.run(1000 * MS), 1100);
    for (idle_s, saved) in [(0, 0), (3, 300), (60, 1000)] {
        client.depth = 0;
        client.run(idle_s * 1000 * MS);
        client.depth = 8;
        assert_near(client.run(5000 * MS), 500 + saved);
    }
}

#[test]
fn a_queue_that_would_outlast_a_clients_timeout_exceeds_the_limit_instead() {
    let mut client = Client::new(Qos { max_iops: 10, ..Qos::default() }, 1000, 4096);
    let early = client.run(THROTTLE_WAIT_MAX - 200 * MS);
    assert_near(early, 198);
    assert!(early + client.run(5000 * MS) >= 1000);
}

#[test]
fn queued_requests_start_when_the_limit_is_removed_or_lifted_and_before_a_detach() {
    for case in 0..3 {
        let mut client = Client::new(Qos { max_iops: 10, ..Qos::default() }, 100, 4096);
        client.run(100 * MS);
        let until = client.rig.now + 1000 * MS;
        client.rig.core.handle(match case {
            0 => EngineEvent::Qos(QosConfig::default()),
            1 => EngineEvent::LiftThrottle { until },
            _ => EngineEvent::Detach { deadline: until },
        });
        client.depth = 0;
        assert!(client.run(10 * MS) >= 99, "case {case}");
    }
}

#[test]
fn a_share_bounds_the_depth_but_not_the_reported_demand_and_ends_with_its_member() {
    let mut client = Client::new(Qos { weight: 7, ..Qos::default() }, 128, 4096);
    assert_near(client.run(100 * MS), 12_700);
    client.share.depth = Some(800);
    client.run(100 * MS);
    client.deepest = 0;
    client.run(100 * MS);
    assert_eq!(client.deepest, 8);
    // Only the member that serves the reads has any load.
    assert!(client.reports.iter().all(|(member, it)| (*member, it.weight) == (0, 7)));
    assert!(client.reports.iter().all(|(_, it)| it.depth == 12_800), "{:?}", client.reports);
    assert!(client.rig.core.counters().yielded_ns >= 100_000_000);

    client.rig.core.handle(EngineEvent::MemberDown { member: MemberId(0) });
    client.run(600 * MS);
    assert_eq!(client.deepest, 128);
}

#[test]
fn a_slowdown_excludes_throttling_and_ends_with_a_new_baseline() {
    let mut client = Client::new(Qos { max_iops: 100, ..Qos::default() }, 64, 4096);
    for (latency_ms, seconds, percent) in [(1, 2, 100), (3, 12, 300), (3, 20, 100)] {
        client.latency = latency_ms * MS;
        client.run(seconds * 1000 * MS);
        let (_, load) = client.reports.last().unwrap();
        assert_eq!(load.slowdown_percent, percent);
        assert!(load.depth <= 100, "requests that wait for the limit are no demand: {load:?}");
    }
}

#[test]
fn background_reads_follow_the_disks_rate_and_not_the_volumes_limits() {
    let mut client = Client::new(Qos { max_iops: 10, ..Qos::default() }, 4, MIB / 4);
    client.session |= BACKGROUND_SESSION;
    assert_near(client.run(100 * MS), 396);
    client.share.background_bytes_per_s = Some(16 << 20);
    client.run(100 * MS);
    assert_near(client.run(5000 * MS), 5 * 64);
    assert!(client.reports.iter().all(|(_, it)| it.has_background && it.depth == 0));
}

#[test]
fn peers_of_an_older_release_get_no_reports() {
    let mut rig = TestEngine::serving(3);
    for (tag, reports_to_peers, expected) in [(1, false, 1), (2, true, 3)] {
        rig.core.handle(EngineEvent::Qos(QosConfig { reports_to_peers, ..QosConfig::default() }));
        rig.tick(MS);
        rig.write(tag, tag * 4096, 4096, 1);
        rig.tick(50 * MS);
        assert_eq!(rig.turn().iter().filter(|line| line.starts_with("load")).count(), expected);
    }
}

#[test]
fn a_wait_counts_unless_the_limits_explain_it() {
    const WAIT: Duration = Duration::from_secs(15);
    for (session, expected) in [(1, WAIT), (1 | BACKGROUND_SESSION, Duration::ZERO)] {
        let mut rig = TestEngine::serving(3);
        rig.request_by(session, 0, Op::Read { offset: 0, len: 4096 }, None);
        assert_eq!(rig.core.longest_wait(rig.now + WAIT), expected);
    }
    let mut client =
        Client::new(Qos { max_iops: 10, burst_seconds: 0, ..Qos::default() }, 180, 4096);
    client.run(WAIT);
    let rig = &client.rig;
    assert!(rig.core.longest_wait(rig.now) < Duration::from_secs(1));
    assert!(rig.core.longest_wait(rig.now + 2 * THROTTLE_WAIT_MAX) >= WAIT);
}

#[test]
fn a_large_discard_counts_as_many_requests_of_a_share() {
    for (len, started) in [(4096, 2), (1 << 30, 1)] {
        let mut rig = Client::new(Qos::default(), 0, 0).rig;
        let share = DiskShare { depth: Some(3200), ..DiskShare::default() };
        rig.core.handle(EngineEvent::DiskShare { member: MemberId(0), share });
        (0..2).for_each(|tag| rig.request(1, tag, Op::Discard { offset: 0, len }));
        rig.turn();
        assert_eq!(rig.records.len(), started);
    }
}
