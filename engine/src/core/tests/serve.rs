//! Tests of client requests to a serving engine.

use super::rig::{PLENTY, TestEngine};
use crate::core::replicate::COMMIT_NOTICE_AFTER;
use crate::core::{
    EngineEvent, EngineMemory, MemberId, SESSION_OPS_MAX, STATUS_BYTES_MAX, UNCOMMITTED_BYTES_MAX,
};
use holdfast_block::{Op, SessionId};
use holdfast_replica::{MemoryShare, ReadError};
use holdfast_types::{DISCARD_SLOTS_MAX, Epoch};
use holdfast_wire::Refusal;
use std::time::Duration;

#[test]
fn a_write_is_answered_when_a_quorum_has_it() {
    let mut rig = TestEngine::serving(5);
    rig.write(9, 8192, 4096, 7);
    let commands = rig.turn();
    assert_eq!(commands.len(), 5);
    assert_eq!(commands[0], "append 0 after 5/11 commit 11: 12 write 2+1 7*4096");
    rig.acks([4, 2], 12);
    assert_eq!(rig.turn(), [""; 0]);
    rig.ack(3, 12);
    let commands = rig.turn();
    assert_eq!(commands[0], "reply 1 9 done");
    assert_eq!(commands.len(), 6, "every member gets a commit notice: {commands:?}");
}

#[test]
fn the_commit_lsn_is_sent_with_the_next_append_or_after_a_delay() {
    let mut rig = TestEngine::serving(3);
    rig.tick(Duration::from_secs(1));
    rig.write(1, 0, 4096, 1);
    assert_eq!(rig.turn_at_once().len(), 3);
    rig.acks([1, 2], 12);
    let commands = rig.turn_at_once();
    assert_eq!(
        commands,
        ["reply 1 1 done", "commit 0 12"],
        "only the local member is notified at once"
    );
    rig.write(2, 0, 4096, 2);
    let commands = rig.turn_at_once();
    assert!(commands.iter().all(|line| line.contains("commit 12")), "{commands:?}");
    rig.acks([1, 2], 13);
    assert_eq!(rig.turn_at_once(), ["reply 1 2 done", "commit 0 13"]);
    assert_eq!(rig.turn_at_once(), [""; 0]);
    rig.tick(COMMIT_NOTICE_AFTER);
    assert_eq!(rig.turn_at_once(), ["commit 1 13", "commit 2 13"]);
    assert_eq!(rig.turn(), [""; 0], "the commit notice is sent only once");
}

#[test]
fn writes_of_one_turn_travel_together_and_commit_together() {
    let mut rig = TestEngine::serving(1);
    rig.write(1, 0, 4096, 1);
    rig.write(2, 0, 4096, 2);
    assert_eq!(
        rig.turn(),
        ["append 0 after 5/11 commit 11: 12 write 0+1 1*4096, 13 write 0+1 2*4096"]
    );
    rig.write(3, 0, 4096, 3);
    rig.ack(0, 13);
    assert_eq!(
        rig.turn(),
        ["reply 1 1 done", "reply 1 2 done", "append 0 after 5/13 commit 13: 14 write 0+1 3*4096"]
    );
}

#[test]
fn a_large_write_is_split_and_answered_when_all_of_it_is_committed() {
    let mut rig = TestEngine::serving(1);
    rig.write(1, 60 * 4096, 81 * 4096, 7);
    assert_eq!(
        rig.turn(),
        ["append 0 after 5/11 commit 11: 12 write 60+4 7*16384, 13 write 64+64 7*262144, \
          14 write 128+13 7*53248"]
    );
    rig.ack(0, 13);
    assert_eq!(rig.turn(), ["commit 0 13"]);
    rig.ack(0, 14);
    assert_eq!(rig.turn(), ["reply 1 1 done", "commit 0 14"]);
}

#[test]
fn reads_use_the_commit_lsn_and_the_nearest_member_that_was_sent_it() {
    let mut rig = TestEngine::serving(3);
    rig.send_write(1, 0, 4096, 7);
    rig.ack(1, 12);
    rig.request(1, 2, Op::Read { offset: 0, len: 4096 });
    assert_eq!(rig.turn(), ["read 0 0+1 at 11"], "12 is on one member only");
    rig.ack(2, 12);
    rig.request(1, 3, Op::Read { offset: 512, len: 8192 });
    let commands = rig.turn();
    assert!(commands.contains(&"read 0 0+3 at 12".into()), "member 0 is logging 12: {commands:?}");
    rig.read_done(1, 3);
    rig.read_done(3, 7);
    assert_eq!(rig.turn(), ["reply 1 2 4096 bytes 3*4096", "reply 1 3 8192 bytes 7*8192"]);
}

#[test]
fn a_failed_read_is_tried_on_every_member() {
    let mut rig = TestEngine::serving(3);
    rig.request(1, 1, Op::Read { offset: 0, len: 4096 });
    assert_eq!(rig.turn(), ["read 0 0+1 at 11"]);
    rig.read_fails(ReadError::Corrupt { block: 0 });
    assert_eq!(rig.turn(), ["read 1 0+1 at 11"]);
    rig.read_fails(ReadError::Refused(Refusal::DiskFailed));
    assert_eq!(rig.turn(), ["read 2 0+1 at 11"]);
    rig.read_done(2, 1);
    assert_eq!(rig.turn(), ["reply 1 1 Io"], "a reply of the wrong length counts as a failure");

    rig.request(1, 2, Op::Read { offset: 0, len: 4096 });
    rig.turn();
    rig.read_fails(ReadError::Refused(Refusal::Fenced { promised: Epoch::new(6) }));
    let commands = rig.turn();
    assert_eq!(commands[0], "reply 1 2 Stopped");
    assert!(commands[1].starts_with("stopped: epoch 6"));
}

#[test]
fn reads_fail_over_when_their_member_disconnects_and_wait_if_none_is_left() {
    let mut rig = TestEngine::serving(3);
    rig.request(1, 1, Op::Read { offset: 0, len: 4096 });
    assert_eq!(rig.turn(), ["read 0 0+1 at 11"]);
    let old = rig.calls[0];
    for member in 0..2 {
        rig.core.handle(EngineEvent::MemberDown { member: MemberId(member) });
    }
    assert_eq!(rig.turn(), ["read 1 0+1 at 11", "read 2 0+1 at 11"]);
    rig.core.handle(EngineEvent::MemberDown { member: MemberId(2) });
    assert_eq!(rig.turn(), [""; 0]);
    rig.core.handle(EngineEvent::MemberUp { member: MemberId(1) });
    rig.promise(1, &[(4, 1), (5, 11)], 11);
    assert_eq!(
        rig.turn(),
        ["fence 1 epoch 5", "append 1 after 5/11 commit 11: ", "read 1 0+1 at 11"],
        "the member serves reads once its log is known to match"
    );
    rig.calls = vec![old];
    rig.read_done(1, 9);
    assert_eq!(rig.turn(), [""; 0], "a reply from the read's previous member is ignored");
}

#[test]
fn flush_waits_for_what_is_in_flight_and_no_more() {
    let mut rig = TestEngine::serving(1);
    rig.request(1, 1, Op::Flush);
    assert_eq!(rig.turn(), ["reply 1 1 done"]);
    rig.write(2, 0, 4096, 1);
    rig.request(1, 3, Op::Flush);
    rig.send_write(4, 0, 4096, 2);
    rig.ack(0, 12);
    assert_eq!(rig.turn(), ["reply 1 2 done", "reply 1 3 done", "commit 0 12"]);
}

#[test]
fn discards_keep_partial_blocks_and_are_split() {
    let mut rig = TestEngine::serving(1);
    let discard = |offset, len| Op::Discard { offset, len };
    rig.request(1, 1, discard(512, 4096));
    assert_eq!(rig.turn(), ["reply 1 1 done"], "the range covers no whole block");
    rig.request(1, 2, discard(512, 3 * 4096));
    assert_eq!(rig.turn(), ["append 0 after 5/11 commit 11: 12 discard 1+2"]);
    let limit = DISCARD_SLOTS_MAX * 16;
    rig.request(1, 3, discard(4096, (limit + 16) * 4096));
    assert_eq!(
        rig.turn(),
        [format!(
            "append 0 after 5/12 commit 11: 13 discard 1+{}, 14 discard {limit}+17",
            limit - 1
        )]
    );
}

#[test]
fn large_discards_enter_the_log_a_few_at_a_time_and_let_writes_pass() {
    let mut rig = TestEngine::serving(1);
    let lengths = |rig: &mut TestEngine| -> Vec<u64> {
        rig.turn();
        rig.records.drain(..).map(|it| it.range().unwrap().bytes()).collect()
    };
    for gib in 0..3 {
        rig.request(1, gib, Op::Discard { offset: gib << 30, len: 1 << 30 });
    }
    rig.write(3, 3 << 30, 4096, 7);
    assert_eq!(lengths(&mut rig), [1 << 30, 1 << 30, 4096]);
    rig.ack(0, 12);
    assert_eq!(lengths(&mut rig), [1 << 30]);
}

#[test]
fn write_zeroes_frees_blocks_except_in_the_slots_of_partial_ones() {
    let mut rig = TestEngine::serving(1);
    let zero = |offset, len, keep_allocated| Op::WriteZeroes { offset, len, keep_allocated };
    rig.request(1, 1, zero(512, 3 * 4096, false));
    assert_eq!(rig.turn(), ["read 0 0+1 at 11", "read 0 3+1 at 11"]);
    rig.read_done(1, 7);
    rig.read_done(1, 8);
    assert_eq!(
        rig.turn(),
        ["append 0 after 5/11 commit 11: 12 write 0+4 7*512+0*12288+8*3584"],
        "the part of a slot is one record"
    );
    rig.ack(0, 12);
    rig.turn();
    rig.request(1, 4, zero(15 * 4096, 19 * 4096 + 512, false));
    assert_eq!(rig.turn(), ["read 0 34+1 at 12"]);
    rig.read_done(1, 8);
    assert_eq!(
        rig.turn(),
        ["append 0 after 5/12 commit 12: 13 discard 15+17, 14 write 32+3 0*8704+8*3584"]
    );
    rig.ack(0, 14);
    rig.turn();
    rig.request(1, 2, zero(0, 17 * 4096, true));
    assert_eq!(
        rig.turn(),
        ["append 0 after 5/14 commit 14: 15 write 0+16 0*65536, 16 write 16+1 0*4096"]
    );
    rig.request(1, 3, zero(65536, 65536, false));
    assert_eq!(rig.turn(), ["append 0 after 5/16 commit 14: 17 discard 16+16"]);
}

#[test]
fn status_is_bounded_and_clipped() {
    let mut rig = TestEngine::serving(1);
    rig.request(1, 1, Op::Status { offset: 512, len: u64::from(u32::MAX) * 512, one: false });
    assert_eq!(rig.turn(), ["reply 1 1 Invalid"]);
    rig.request(1, 2, Op::Status { offset: 512, len: STATUS_BYTES_MAX * 2, one: false });
    let blocks = STATUS_BYTES_MAX / 4096 + 1;
    assert_eq!(rig.turn(), [format!("status 0 0+{blocks} at 11")]);
    let (member, tag) = rig.calls.remove(0);
    let result = Ok(vec![(1, false), (1, true), (blocks - 2, true)]);
    rig.core.handle(EngineEvent::StatusDone { member, tag, result });
    assert_eq!(
        rig.turn(),
        [format!(
            "reply 1 2 [Extent {{ len: 3584, allocated: false }}, Extent {{ len: {}, allocated: true }}]",
            STATUS_BYTES_MAX - 3584
        )]
    );
}

#[test]
fn invalid_and_forbidden_requests_are_refused() {
    let mut rig = TestEngine::serving(1);
    let end = super::rig::BLOCKS * 4096;
    rig.request(1, 1, Op::Read { offset: 100, len: 512 });
    rig.request(1, 2, Op::Read { offset: 0, len: 100 });
    rig.request(1, 3, Op::Read { offset: end, len: 512 });
    rig.request(1, 4, Op::Discard { offset: u64::MAX - 511, len: 512 });
    rig.request(1, 5, Op::Read { offset: 0, len: (32 << 20) + 512 });
    rig.request(1, 6, Op::Read { offset: end - 512, len: 0 });
    rig.write(7, 0, 0, 0);
    assert_eq!(
        rig.turn(),
        [
            "reply 1 1 Invalid",
            "reply 1 2 Invalid",
            "reply 1 3 Invalid",
            "reply 1 4 Invalid",
            "reply 1 5 Invalid",
            "reply 1 6 0 bytes ",
            "reply 1 7 done"
        ]
    );
    let mut rig = TestEngine::with(1, |config| {
        config.read_only = true;
        config.logical_block_bytes = 4096;
    })
    .serve();
    rig.write(1, 0, 4096, 1);
    rig.request(1, 2, Op::Discard { offset: 0, len: 4096 });
    rig.request(1, 3, Op::Read { offset: 512, len: 512 });
    rig.request(1, 4, Op::Flush);
    assert_eq!(
        rig.turn(),
        ["reply 1 1 ReadOnly", "reply 1 2 ReadOnly", "reply 1 3 Invalid", "reply 1 4 done"]
    );
}

#[test]
fn a_closed_session_loses_what_is_not_sequenced_and_nothing_else() {
    let mut rig = TestEngine::serving(1);
    rig.send_write(1, 0, 4096, 1);
    rig.write(2, 8192, 512, 2);
    assert_eq!(rig.turn(), ["read 0 2+1 at 11"]);
    rig.request(1, 3, Op::Read { offset: 0, len: 512 });
    rig.turn();
    rig.core.handle(EngineEvent::SessionClosed { session: SessionId(1) });
    rig.read_done(1, 7);
    rig.ack(0, 12);
    assert_eq!(rig.turn(), ["commit 0 12"], "no reply, no record of the second write");
    assert_eq!(rig.core.in_flight(), 0);
}

#[test]
fn a_session_at_its_limit_does_not_block_other_sessions() {
    let mut rig = TestEngine::serving(1);
    for tag in 0..SESSION_OPS_MAX as u64 + 5 {
        rig.request(1, tag, Op::Read { offset: 0, len: 512 });
    }
    assert_eq!(rig.turn().len(), SESSION_OPS_MAX);
    rig.request(2, 7, Op::Read { offset: 4096, len: 512 });
    assert_eq!(rig.turn(), ["read 0 1+1 at 11"], "another session is not held up");
    rig.read_done(1, 0);
    assert_eq!(rig.turn(), ["reply 1 0 512 bytes 0*512", "read 0 0+1 at 11"]);
    assert_eq!(rig.core.in_flight(), SESSION_OPS_MAX + 5);
}

#[test]
fn the_window_bounds_what_is_uncommitted() {
    let mut rig = TestEngine::serving(1);
    let half = UNCOMMITTED_BYTES_MAX / 2;
    for tag in 0..3 {
        let data = rig.data(0, half, 1);
        rig.request(tag, tag, Op::Write { offset: 0, data });
    }
    rig.turn();
    let records = UNCOMMITTED_BYTES_MAX / (256 << 10);
    assert_eq!(rig.records.len(), records);
    rig.ack(0, 11 + records as u64 / 2);
    let commands = rig.turn();
    assert_eq!(commands[0], "reply 0 0 done");
    assert_eq!(rig.records.len(), records * 3 / 2);
}

#[test]
fn detaching_finishes_what_was_submitted() {
    let mut rig = TestEngine::serving(1);
    rig.write(1, 0, 4096, 1);
    let deadline = rig.now + Duration::from_secs(10);
    rig.core.handle(EngineEvent::Detach { deadline });
    rig.write(2, 0, 4096, 1);
    let commands = rig.turn();
    assert_eq!(commands[0], "reply 1 2 Stopped");
    assert!(commands[1].starts_with("append 0"));
    rig.ack(0, 12);
    assert_eq!(
        rig.turn(),
        ["reply 1 1 done", "commit 0 12", "release 0 epoch 5", "stopped: it was detached"]
    );

    let mut rig = TestEngine::serving(1);
    rig.write(1, 0, 4096, 1);
    rig.core.handle(EngineEvent::Detach { deadline });
    rig.turn();
    rig.tick(Duration::from_secs(11));
    assert_eq!(rig.turn(), ["reply 1 1 Stopped", "stopped: it was detached"]);
}

#[test]
fn a_member_that_falls_behind_the_window_is_not_waited_for() {
    let mut rig = TestEngine::serving(3);
    let mut lsn = 11;
    for round in 0..3u64 {
        rig.write(round, 0, 32 << 20, 1);
        rig.write(round, 0, 32 << 20, 1);
        for member in 0..3 {
            rig.credits(member, PLENTY);
        }
        rig.turn();
        lsn += 2 * 128;
        rig.acks([0, 1], lsn);
        let commands = rig.turn();
        let told: Vec<_> = commands.iter().filter(|line| line.starts_with("commit")).collect();
        assert_eq!(told.len(), if round < 2 { 3 } else { 2 }, "{told:?}");
    }
    assert!(rig.core.log.window().bytes() <= crate::core::WINDOW_BYTES_MAX);
    assert!(rig.core.log.window().len() <= crate::core::WINDOW_RECORDS_MAX);
}

#[test]
fn the_windows_of_a_node_share_one_limit() {
    let memory = EngineMemory { windows: MemoryShare::new(40 << 20), ..EngineMemory::default() };
    let lagging = || {
        let mut rig = TestEngine::serving(3);
        rig.core.share_memory(&memory);
        rig.write(0, 0, 32 << 20, 1);
        for member in 0..3 {
            rig.credits(member, PLENTY);
        }
        rig.turn();
        rig.acks([0, 1], 11 + 128);
        rig.turn();
        rig
    };
    let mut first = lagging();
    assert_eq!(first.core.log.window().bytes(), 32 << 20);
    let second = lagging();
    // The first volume gives way although it has no further write.
    let (now, boot_ms) = (first.core.time.now.unwrap(), first.core.time.boot_ms);
    first.core.tick(now, boot_ms + 1);
    assert!(first.core.log.window().bytes() + second.core.log.window().bytes() <= 40 << 20);
}

#[test]
fn writes_that_wait_for_a_quorum_share_one_limit_and_stall_no_other_volume() {
    let memory = EngineMemory { uncommitted: MemoryShare::new(8 << 20), ..EngineMemory::default() };
    let mut rigs = [(); 8].map(|()| {
        let mut rig = TestEngine::serving(3);
        rig.core.share_memory(&memory);
        rig.write(0, 0, 8 << 20, 1);
        (0..3).for_each(|member| rig.credits(member, PLENTY));
        rig.turn();
        rig
    });
    let bytes: usize = rigs.iter().map(|rig| rig.core.log.window().bytes()).sum();
    assert!((8 << 20..=10 << 20).contains(&bytes), "{bytes}");
    let last = &mut rigs[7];
    for lsn in 12..12 + 32 {
        assert_eq!(last.core.log.last().get(), lsn);
        last.acks([0, 1, 2], lsn);
        last.turn();
    }
    assert!(last.core.requests.are_drained());
}

#[test]
fn an_engine_is_idle_once_it_has_nothing_to_send() {
    let mut rig = TestEngine::serving(3);
    rig.tick(COMMIT_NOTICE_AFTER);
    rig.turn();
    assert!(rig.core.is_idle());
    rig.write(1, 0, 4096, 1);
    assert!(!rig.core.is_idle(), "a request waits");
    rig.turn_at_once();
    rig.acks([1, 2], 12);
    rig.turn_at_once();
    assert!(!rig.core.is_idle(), "one ack and two commit notices are outstanding");
    rig.ack(0, 12);
    rig.turn_at_once();
    assert!(!rig.core.is_idle(), "two commit notices are outstanding");
    rig.tick(COMMIT_NOTICE_AFTER);
    assert_eq!(rig.turn_at_once(), ["commit 1 12", "commit 2 12"]);
    assert!(rig.core.is_idle());
    rig.core.handle(EngineEvent::Resize { blocks: 1 << 20 });
    assert!(!rig.core.is_idle(), "a resize is pending");
}

#[test]
fn an_engine_is_not_idle_while_a_member_is_down() {
    let mut rig = TestEngine::serving(3);
    rig.turn();
    assert!(rig.core.is_idle());
    rig.member_down(2);
    rig.turn();
    assert!(!rig.core.is_idle(), "the set may have to shrink");
}
