//! A late fetch goes to another member too.

use super::rig::TestEngine;
use crate::core::{EngineEvent, MemberId, MemberSet};
use holdfast_block::Op;
use holdfast_replica::ReadError;
use holdfast_types::BlockNo;
use std::time::Duration;

fn read(rig: &mut TestEngine) {
    rig.request(1, 1, Op::Read { offset: 0, len: 4096 });
}

/// The members that owe an answer, in the order in which they were asked.
fn asked(rig: &TestEngine) -> Vec<u8> {
    rig.calls.iter().map(|(member, _)| member.0).collect()
}

/// Returns an engine whose members 0 and 1 have been asked, in less than half a second.
fn hedged(members: u8, start: fn(&mut TestEngine)) -> TestEngine {
    let mut rig = TestEngine::serving(members);
    start(&mut rig);
    rig.run_for(100);
    assert_eq!(asked(&rig), [0]);
    rig.run_for(200);
    assert_eq!(asked(&rig), [0, 1]);
    rig
}

#[test]
fn every_kind_of_fetch_is_hedged_within_half_a_second() {
    hedged(3, read);
    hedged(3, |rig| rig.write(1, 512, 512, 7));
    hedged(3, |rig| rig.request(1, 1, Op::Status { offset: 0, len: 4096, one: false }));
    hedged(3, |rig| rig.core.handle(EngineEvent::Damaged { block: BlockNo::new(3) }));
    hedged(3, |rig| {
        let compare = [rig.block(1).freeze()].into_iter().collect();
        let data = rig.data(0, 4096, 2);
        rig.request(1, 1, Op::CompareAndWrite { offset: 0, compare, data });
    });
}

#[test]
fn a_large_fetch_is_not_late_while_a_cloud_disk_transfers_it() {
    let mut rig = TestEngine::serving(3);
    rig.request(1, 1, Op::Read { offset: 0, len: 32 << 20 });
    rig.run_for(400);
    assert_eq!(asked(&rig), [0]);
    rig.run_for(200);
    assert_eq!(asked(&rig), [0, 1]);
}

#[test]
fn only_the_first_answer_counts() {
    for first in [0, 1] {
        let mut rig = hedged(3, |rig| rig.write(1, 512, 512, 7));
        rig.calls.swap(0, first);
        rig.read_done(1, 1);
        rig.read_done(1, 2);
        rig.turn();
        assert_eq!(rig.records.iter().map(super::rig::first_byte).collect::<Vec<_>>(), [1]);
    }
}

#[test]
fn reads_avoid_a_hung_member_until_it_has_recovered() {
    let mut rig = hedged(3, read);
    let hung = rig.calls.remove(0);
    for _ in 0..3 {
        rig.read_done(1, 7);
        assert_eq!(rig.run_for(20_000), ["reply 1 1 4096 bytes 7*4096"]);
        read(&mut rig);
        assert_eq!(rig.run_for(0), ["read 1 0+1 at 11"]);
    }
    rig.calls.push(hung);
    rig.read_done(1, 7);
    rig.read_done(1, 8);
    assert_eq!(rig.run_for(5100), ["reply 1 1 4096 bytes 7*4096"]);
    read(&mut rig);
    assert_eq!(rig.run_for(0), ["read 0 0+1 at 11"]);
}

#[test]
fn an_avoided_member_that_answers_again_relieves_a_long_queue() {
    for has_answered in [true, false] {
        let mut rig = hedged(2, read);
        rig.core.set_read_zones(MemberSet::EMPTY, false);
        rig.calls.swap(0, 1);
        rig.read_done(1, 7);
        if has_answered {
            rig.read_done(1, 7);
        }
        rig.calls.clear();
        for tags in [10..14, 14..18] {
            rig.run_for(100);
            for tag in tags {
                rig.request(1, tag, Op::Read { offset: 0, len: 4096 });
            }
        }
        rig.turn();
        let spare = u8::from(!has_answered);
        assert_eq!(asked(&rig), [1, 1, 1, 1, spare, spare, 1, 1]);
    }
}

#[test]
fn a_failed_hedge_neither_fails_the_read_nor_repeats_an_outstanding_tag() {
    let mut rig = hedged(2, read);
    rig.calls.swap(0, 1);
    rig.read_fails(ReadError::Corrupt { block: 0 });
    assert_eq!(rig.run_for(1000), [""; 0]);
    rig.read_done(1, 7);
    assert_eq!(rig.run_for(0), ["read 0 0+1 at 11"]);
    rig.read_done(1, 7);
    assert_eq!(rig.run_for(0)[0], "reply 1 1 4096 bytes 7*4096");
}

#[test]
fn only_hedges_that_help_are_free() {
    for others_answer in [false, true] {
        let mut rig = TestEngine::serving(3);
        for tag in 0..400 {
            rig.request(1 + tag % 16, tag, Op::Read { offset: 0, len: 4096 });
        }
        for _ in 0..10 {
            rig.run_for(100);
            rig.calls.retain(|(member, _)| *member != MemberId(0));
            if others_answer {
                (0..rig.calls.len()).for_each(|_| rig.read_done(1, 7));
            }
        }
        let expected = if others_answer { (400, 0) } else { (0, 129) };
        assert_eq!((rig.replies.len(), rig.calls.len()), expected);
    }
}

#[test]
fn a_pause_of_the_engine_makes_no_fetch_late() {
    let mut rig = TestEngine::serving(3);
    read(&mut rig);
    rig.tick(Duration::from_secs(30));
    rig.turn();
    assert_eq!(asked(&rig), [0]);
}

#[test]
fn a_member_that_blocks_a_commit_gains_no_time_by_reconnecting() {
    let mut rig = TestEngine::with(2, |config| config.target.min_replicas = 1).serve();
    rig.write(1, 0, 4096, 7);
    rig.turn();
    rig.ack(0, 12);
    rig.run_for(3000);
    rig.member_down(1);
    rig.rejoin(1, &[(4, 1), (5, 11)], 11);
    assert!(rig.run_for(3000).iter().any(|line| line.starts_with("propose")));
}
