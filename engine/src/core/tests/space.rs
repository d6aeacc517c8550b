//! Tests that a commit quorum has free space before a write gets an LSN.

use super::rig::{PLENTY, SHRINK_AFTER, TestEngine};
use crate::core::{EngineEvent, MemberId, STALL_MAX};
use holdfast_block::{Op, SessionId};
use holdfast_wire::{Credits, Record, RecordOp};
use std::time::Duration;

fn credits(slots: u64, wal_bytes: u64) -> Credits {
    Credits { slots, wal_bytes }
}

#[test]
fn a_full_log_makes_writes_wait_and_reads_pass() {
    let mut rig = TestEngine::serving(1);
    rig.credits(0, credits(100, 8191));
    rig.write(1, 0, 8192, 1);
    rig.write(2, 8192, 4096, 2);
    rig.request(1, 3, Op::Read { offset: 0, len: 512 });
    assert_eq!(rig.turn(), ["read 0 0+1 at 11"], "writes start in arrival order, so both wait");
    rig.credits(0, credits(100, 12287));
    assert_eq!(rig.turn(), ["append 0 after 5/11 commit 11: 12 write 0+2 1*8192"]);
    rig.credits(0, credits(100, 4096));
    assert_eq!(rig.turn(), ["append 0 after 5/12 commit 11: 13 write 2+1 2*4096"]);
}

#[test]
fn credits_are_spent_within_a_turn() {
    let mut rig = TestEngine::serving(1);
    rig.credits(0, credits(100, 10000));
    for tag in 0..3 {
        rig.write(tag, 0, 4096, 1);
    }
    rig.turn();
    assert_eq!(rig.records.len(), 2);
}

#[test]
fn a_write_without_slot_credits_requests_a_reservation() {
    let mut rig = TestEngine::serving(1);
    rig.credits(0, credits(1, 1 << 20));
    rig.write(1, 60 * 1024, 8192, 1);
    assert_eq!(rig.turn(), ["reserve 0 15+2"]);
    rig.credits(0, credits(1, 1 << 20));
    rig.write(2, 0, 4096, 2);
    assert_eq!(
        rig.turn(),
        ["append 0 after 5/11 commit 11: 12 write 0+1 2*4096"],
        "a write with credits does not wait"
    );
    rig.credits(0, credits(0, 1 << 20));
    rig.reserved(true);
    assert_eq!(rig.turn(), ["append 0 after 5/12 commit 11: 13 write 15+2 1*8192"]);

    rig.write(3, 0, 4096, 2);
    assert_eq!(rig.turn(), ["reserve 0 0+1"]);
    rig.reserved(false);
    assert_eq!(rig.turn(), ["reply 1 3 NoSpace"]);
    rig.request(1, 4, Op::Discard { offset: 0, len: 4096 });
    assert_eq!(
        rig.turn(),
        ["append 0 after 5/13 commit 11: 14 discard 0+1"],
        "a full disk accepts discards"
    );
}

/// The append must precede the reservation. Otherwise the replica would reserve slots that the
/// append then uses.
#[test]
fn a_slot_is_not_spent_twice_in_a_turn() {
    let mut rig = TestEngine::serving(1);
    rig.credits(0, credits(1, 1 << 20));
    rig.write(1, 0, 4096, 1);
    rig.write(2, 1 << 20, 4096, 2);
    assert_eq!(
        rig.turn(),
        ["append 0 after 5/11 commit 11: 12 write 0+1 1*4096", "reserve 0 256+1"],
        "the write that credits cover is sent first"
    );
    rig.credits(0, credits(1, 1 << 20));
    rig.write(3, 2 << 20, 131072, 3);
    rig.write(4, 3 << 20, 4096, 4);
    assert_eq!(rig.turn(), ["reserve 0 512+32", "reserve 0 768+1"]);
}

#[test]
fn a_quorum_with_space_is_enough() {
    let mut rig = TestEngine::serving(3);
    rig.credits(2, credits(0, 0));
    rig.write(1, 0, 4096, 1);
    assert_eq!(rig.turn().len(), 2, "only the members with credits get the append");
    rig.credits(1, credits(0, 1 << 20));
    rig.credits(2, credits(0, 1 << 20));
    rig.write(2, 0, 4096, 1);
    assert_eq!(
        rig.turn(),
        ["append 2 after 5/11 commit 11: 12 write 0+1 1*4096", "reserve 1 0+1", "reserve 2 0+1"],
        "the deferred record is sent first"
    );
    rig.reserved(false);
    assert_eq!(rig.turn(), [""; 0]);
    rig.reserved(true);
    assert_eq!(rig.turn(), [""; 0], "member 2 may still refuse record 12");
    rig.ack(2, 12);
    assert_eq!(
        rig.turn(),
        [
            "append 0 after 5/12 commit 11: 13 write 0+1 1*4096",
            "append 1 after 5/12 commit 11: 13 write 0+1 1*4096",
            "append 2 after 5/12 commit 11: 13 write 0+1 1*4096",
        ]
    );
    rig.credits(0, credits(0, 1 << 20));
    rig.write(3, 0, 4096, 1);
    assert_eq!(rig.turn().len(), 3);
    rig.reserved(false);
    rig.reserved(false);
    assert_eq!(rig.turn(), ["unreserve 2 0+1", "reply 1 3 NoSpace"]);
}

/// A repeated request would get the same answer, and a local member would give it within the same
/// turn.
#[test]
fn a_member_without_slots_is_asked_once_while_another_frees_log_space() {
    let mut rig = TestEngine::serving(3);
    rig.credits(0, credits(0, 1 << 20));
    rig.credits(1, credits(100, 0));
    rig.write(1, 0, 4096, 1);
    assert_eq!(rig.turn(), ["reserve 0 0+1"]);
    rig.reserved(false);
    assert_eq!(rig.turn(), [""; 0], "a quorum has slots; it waits for the log");
    rig.credits(1, credits(100, 1 << 20));
    assert_eq!(rig.turn().len(), 3, "the append is sent to all members");

    rig.credits(0, credits(0, 1 << 20));
    rig.credits(1, credits(100, 0));
    rig.write(2, 0, 4096, 1);
    assert_eq!(rig.turn(), ["reserve 0 0+1"]);
    rig.reserved(false);
    assert_eq!(rig.turn(), [""; 0]);
    rig.credits(2, credits(0, 1 << 20));
    assert_eq!(
        rig.turn(),
        ["reserve 0 0+1", "reserve 2 0+1"],
        "no quorum has slot credits any more"
    );
    rig.reserved(false);
    rig.reserved(false);
    assert_eq!(rig.turn(), ["reply 1 2 NoSpace"]);
}

#[test]
fn a_write_waits_briefly_for_the_voter_that_would_complete_a_quorum_with_space() {
    let waiting = || {
        let mut rig = TestEngine::serving(3);
        rig.credits(1, credits(0, 1 << 20));
        rig.member_down(2);
        rig.write(1, 0, 4096, 1);
        assert_eq!(rig.turn(), ["reserve 1 0+1"]);
        rig.reserved(false);
        assert_eq!(rig.turn(), [""; 0]);
        rig
    };
    let mut rig = waiting();
    rig.rejoin(2, &[(4, 1), (5, 11)], 11);
    rig.credits(2, PLENTY);
    rig.turn();
    assert!(matches!(rig.records.last().unwrap().op, RecordOp::Write { .. }));

    let mut rig = waiting();
    rig.tick(SHRINK_AFTER);
    assert!(rig.turn().contains(&"reserve 1 0+1".to_owned()));
    rig.reserved(false);
    assert!(rig.turn().contains(&"reply 1 1 NoSpace".to_owned()));
}

#[test]
fn the_reservation_of_a_dropped_write_is_released() {
    let mut rig = TestEngine::serving(1);
    rig.credits(0, credits(0, 1 << 20));
    rig.write(1, 0, 4096, 1);
    assert_eq!(rig.turn(), ["reserve 0 0+1"]);
    rig.core.handle(EngineEvent::SessionClosed { session: SessionId(1) });
    assert_eq!(rig.turn(), ["unreserve 0 0+1"]);
    rig.reserved(true);
    assert_eq!(rig.turn(), [""; 0]);

    let data = rig.data(0, 4096, 1);
    let within = Some(Duration::from_secs(1));
    rig.request_by(2, 2, Op::Write { offset: 0, data }, within);
    assert_eq!(rig.turn(), ["reserve 0 0+1"]);
    rig.credits(0, credits(0, 0));
    rig.reserved(true);
    assert_eq!(rig.turn(), [""; 0], "a slot is available, but the log is full");
    rig.tick(STALL_MAX);
    assert_eq!(rig.turn(), ["unreserve 0 0+1", "reply 2 2 TimedOut"]);
}

#[test]
fn a_write_that_runs_out_of_space_half_way_fails_and_keeps_order() {
    let mut rig = TestEngine::serving(1);
    rig.credits(0, credits(4, 1 << 30));
    rig.write(1, 0, 512 * 1024, 1);
    let commands = rig.turn();
    assert_eq!(commands[1], "reserve 0 64+64", "the reservation follows the append");
    assert_eq!(rig.records.len(), 1);
    rig.reserved(false);
    assert_eq!(rig.turn(), [""; 0], "the write fails once its sequenced part is committed");
    rig.credits(0, PLENTY);
    rig.send_write(2, 0, 4096, 2);
    rig.ack(0, 13);
    assert_eq!(rig.turn(), ["reply 1 1 NoSpace", "reply 1 2 done", "commit 0 13"]);
}

/// Space that is reserved but neither used nor released would leak.
#[test]
fn write_zeroes_reserves_only_the_slots_of_its_edges() {
    let mut rig = TestEngine::serving(1);
    rig.credits(0, credits(0, 1 << 30));
    let zeroes = |keep_allocated| Op::WriteZeroes { offset: 512, len: 1 << 20, keep_allocated };
    rig.request(1, 1, zeroes(false));
    rig.turn();
    rig.read_done(1, 7);
    rig.read_done(1, 8);
    assert_eq!(rig.turn(), ["reserve 0 0+16"]);
    rig.reserved(true);
    let commands = rig.turn();
    assert_eq!(
        commands,
        [
            "append 0 after 5/11 commit 11: 12 write 0+16 7*512+0*65024, 13 discard 16+240",
            "reserve 0 256+1"
        ]
    );
    rig.reserved(true);
    rig.turn();
    rig.ack(0, 14);
    assert_eq!(rig.turn(), ["reply 1 1 done", "commit 0 14"]);
}

#[test]
fn a_reservation_ends_at_a_record_boundary() {
    let mut rig = TestEngine::serving(1);
    rig.credits(0, credits(0, 1 << 30));
    let len = 64 << 20;
    rig.request(1, 1, Op::WriteZeroes { offset: 3 * 4096, len, keep_allocated: true });
    let mut asked = rig.turn();
    while !rig.calls.is_empty() {
        rig.credits(0, credits(0, 1 << 30));
        rig.reserved(true);
        asked.extend(rig.turn());
        let last = rig.records.last().unwrap().lsn.get();
        rig.ack(0, last);
    }
    asked.retain(|commands| commands.contains("reserve"));
    assert_eq!(asked, ["reserve 0 3+8189", "reserve 0 8192+8192", "reserve 0 16384+3"]);
}

/// This also holds if the WAL accepts only a few records at a time.
#[test]
fn a_long_write_does_not_block_other_requests() {
    for (wal_bytes, ahead) in [(1 << 30, 64 + 4), (600 << 10, 4)] {
        let mut rig = TestEngine::serving(1);
        rig.credits(0, credits(1 << 20, wal_bytes));
        let all = Op::WriteZeroes { offset: 0, len: 1 << 30, keep_allocated: true };
        rig.request(1, 1, all);
        rig.request(2, 2, Op::Discard { offset: 1 << 31, len: 4096 });
        for _ in 0..10 {
            rig.turn();
            rig.ack(0, 11 + rig.records.len() as u64);
            rig.credits(0, credits(1 << 20, wal_bytes));
        }
        let is_other = |record: &Record| matches!(record.op, RecordOp::Discard { .. });
        let position = rig.records.iter().position(is_other);
        assert_eq!(
            position,
            Some(ahead * 4),
            "the discard waits for one window and one share of records"
        );
    }
}

/// A replica releases an engine's reservations when its stream ends.
#[test]
fn a_granted_reservation_ends_with_its_stream() {
    let mut rig = TestEngine::serving(3);
    rig.credits(1, credits(0, 1 << 20));
    rig.credits(2, credits(0, 1 << 20));
    rig.write(1, 0, 4096, 1);
    assert_eq!(rig.turn(), ["reserve 1 0+1", "reserve 2 0+1"]);
    rig.reserved(true);
    rig.member_down(1);
    rig.up(1);
    rig.promise(1, &[(4, 1), (5, 11)], 11);
    rig.credits(1, credits(0, 1 << 20));
    let turn = rig.turn();
    assert!(turn.iter().all(|command| !command.contains("write")), "{turn:?}");
    assert!(turn.contains(&"reserve 1 0+1".to_owned()), "{turn:?}");
}

/// A write has at most one outstanding reservation per stream. A member gets the second request
/// only after it has answered the first, and that answer counts only for the first.
#[test]
fn a_member_that_has_not_answered_is_not_asked_again() {
    let mut rig = TestEngine::serving(3);
    let none = credits(0, 1 << 30);
    (0..3).for_each(|member| rig.credits(member, none));
    let zeroes = Op::WriteZeroes { offset: 512, len: 1 << 20, keep_allocated: false };
    rig.request(1, 1, zeroes);
    rig.turn();
    rig.read_done(1, 7);
    rig.read_done(1, 8);
    assert_eq!(rig.turn(), ["reserve 0 0+16", "reserve 1 0+16", "reserve 2 0+16"]);
    rig.reserved(true);
    rig.reserved(true);
    let commands = rig.turn();
    let asked: Vec<_> =
        commands.iter().filter(|commands| commands.starts_with("reserve")).collect();
    assert_eq!(
        asked,
        ["reserve 0 256+1", "reserve 1 256+1"],
        "member 2 has not answered the first request"
    );
    let late = rig.calls[0].0;
    assert_eq!(late, MemberId(2));
    rig.reserved(true);
    assert_eq!(
        rig.turn(),
        ["reserve 2 256+1"],
        "member 2 gets the second request after it answers"
    );
    rig.reserved(true);
    rig.reserved(false);
    let commands = rig.turn();
    assert!(!commands.iter().any(|commands| commands.contains("NoSpace")), "{commands:?}");
    rig.reserved(true);
    // Member 2 had no slot for the first edge when that was sequenced.
    rig.ack(2, 13);
    let commands = rig.turn();
    assert!(commands.iter().any(|commands| commands.contains("write 256+1")), "{commands:?}");
}
