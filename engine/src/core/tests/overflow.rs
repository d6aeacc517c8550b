//! Reads overflow from a busy member.

use super::rig::TestEngine;
use crate::core::{MemberId, MemberSet};
use holdfast_block::Op;
use holdfast_types::Lsn;
use holdfast_wire::Refusal;
use std::time::Duration;

/// The reads that each member can answer in a period, and the period in milliseconds.
type Caps = ([u64; 3], u64);

const STEADY: Caps = ([1; 3], 1);
/// A cgroup refills its allowance ten times a second.
const BURSTY: Caps = ([100; 3], 100);

/// Keeps `depth` reads in flight, and returns what each member answers in the second second.
fn served(depth: usize, (caps, period_ms): Caps, far: &[u8], may_cross: bool) -> [u64; 3] {
    let mut rig = TestEngine::serving(3);
    rig.core.set_read_zones(far.iter().copied().map(MemberId).collect(), may_cross);
    let (mut served, mut allowance, mut tag) = ([0; 3], caps, 0);
    for ms in 0..2000_u64 {
        for _ in rig.calls.len()..depth {
            tag += 1;
            rig.request(1, tag, Op::Read { offset: 0, len: 4096 });
        }
        rig.turn();
        rig.replies.clear();
        rig.tick(Duration::from_millis(1));
        if ms.is_multiple_of(period_ms) {
            allowance = caps;
        }
        while let Some(at) = rig.calls.iter().position(|(it, _)| allowance[usize::from(it.0)] > 0) {
            rig.calls[..=at].rotate_right(1);
            let member = usize::from(rig.calls[0].0.0);
            allowance[member] -= 1;
            served[member] += ms / 1000;
            rig.read_done(1, 7);
        }
    }
    served
}

#[test]
fn a_deep_queue_reaches_the_caps_of_all_members() {
    for caps in [STEADY, BURSTY] {
        let served = served(32, caps, &[], false);
        assert!(served.iter().sum::<u64>() >= 2800, "{served:?}");
    }
}

#[test]
fn a_light_load_and_a_fast_disk_keep_reads_local() {
    assert_eq!(served(2, ([1; 3], 10), &[], false), [100, 0, 0]);
    assert_eq!(served(8, ([8; 3], 1), &[], false), [8000, 0, 0]);
}

#[test]
fn reads_overflow_to_another_zone_only_if_that_is_allowed_or_unavoidable() {
    let used = |far: &[u8], may_cross| served(32, STEADY, far, may_cross).map(|it| it > 0);
    assert_eq!(used(&[1], false), [true, false, true]);
    assert_eq!(used(&[0, 1], false), [false, false, true]);
    assert_eq!(used(&[1, 2], true), [true; 3]);
    assert_eq!(used(&[0, 1, 2], false), [true; 3]);
}

/// Two reads in 8 ms, so that a read waits for 256 ms at depth 64.
const SLOW: Caps = ([2; 3], 8);

#[test]
fn a_long_queue_that_moves_stays_in_its_zone() {
    assert_eq!(served(64, SLOW, &[1, 2], false), [250, 0, 0]);
}

#[test]
fn long_queues_that_move_keep_all_members_in_use() {
    let served = served(192, SLOW, &[], false);
    assert!(served.iter().all(|it| *it >= 230), "{served:?}");
}

#[test]
fn reads_leave_the_zone_of_a_queue_that_hardly_moves() {
    assert!(served(32, ([1, 50, 50], 70), &[1, 2], false)[1] > 0);
}

/// Commits a write without the nearest member, and starts a read `after_ms` later.
fn read_after_write(far: &[u8], after_ms: u64) -> TestEngine {
    let mut rig = TestEngine::serving(3);
    rig.core.set_read_zones(far.iter().copied().map(MemberId).collect(), false);
    rig.send_write(1, 0, 4096, 7);
    rig.acks_now([1, 2], 12);
    rig.tick(Duration::from_millis(after_ms));
    rig.request(1, 2, Op::Read { offset: 0, len: 4096 });
    rig.turn();
    rig
}

#[test]
fn reads_stay_local_while_the_local_member_still_logs_a_committed_write() {
    let reader = |far: &[u8], after_ms| read_after_write(far, after_ms).calls[0].0.0;
    assert_eq!([reader(&[], 1), reader(&[], 50), reader(&[1, 2], 50)], [0, 1, 0]);
}

#[test]
fn a_member_that_lacked_a_sent_record_is_asked_again_once_it_has_it() {
    let mut rig = read_after_write(&[], 1);
    rig.read_fails(Refusal::Behind { wanted: Lsn::new(12) }.into());
    for member in [1, 2] {
        rig.turn();
        assert_eq!(rig.calls[0].0.0, member);
        rig.read_fails(Refusal::Suspect.into());
    }
    rig.turn();
    assert!(rig.calls.is_empty());
    rig.ack(0, 12);
    assert!(rig.turn().contains(&"read 0 0+1 at 12".to_owned()));
}

#[test]
fn a_hiccup_leaves_no_member_idle() {
    for paused in [&[1_u8][..], &[1, 2], &[0, 1, 2]] {
        let mut rig = TestEngine::serving(3);
        rig.core.set_read_zones(MemberSet::EMPTY, false);
        let (mut served, mut tag) = (0, 0);
        for ms in 0..2000_u64 {
            for _ in rig.calls.len()..32 {
                tag += 1;
                rig.request(1, tag, Op::Read { offset: 0, len: 4096 });
            }
            rig.turn();
            rig.replies.clear();
            rig.tick(Duration::from_millis(1));
            for member in (0..3).filter(|it| !(paused.contains(it) && (300..700).contains(&ms))) {
                if let Some(at) = rig.calls.iter().position(|(it, _)| it.0 == member) {
                    rig.calls[..=at].rotate_right(1);
                    rig.read_done(1, 7);
                    served += ms / 1000;
                }
            }
        }
        assert!(served >= 2700, "{served} reads after a pause of {paused:?}");
    }
}
