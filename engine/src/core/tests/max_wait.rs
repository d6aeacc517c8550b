//! Tests of I/O timeouts.

use super::rig::TestEngine;
use crate::core::STALL_MAX;
use holdfast_block::Op;
use std::time::Duration;

const SOON: Option<Duration> = Some(Duration::from_millis(80));
const MS: Duration = Duration::from_millis(1);

fn replies(rig: &mut TestEngine) -> Vec<String> {
    let mut commands = rig.turn();
    commands.retain(|line| line.starts_with("reply"));
    commands
}

#[test]
fn requests_to_a_hung_disk_time_out_at_the_stall_limit() {
    let mut rig = TestEngine::serving(1);
    rig.request_by(1, 1, Op::Read { offset: 0, len: 512 }, SOON);
    let data = rig.data(4096, 4096, 1);
    rig.request_by(1, 2, Op::Write { offset: 4096, data }, SOON);
    rig.turn();
    rig.tick(STALL_MAX - MS);
    assert_eq!(rig.turn(), [""; 0]);
    rig.tick(MS);
    assert_eq!(rig.turn(), ["reply 1 1 TimedOut", "reply 1 2 TimedOut"]);
    assert_eq!(rig.core.in_flight(), 1, "the write has an LSN");
    rig.write(3, 4096, 512, 2);
    assert_eq!(rig.turn(), [""; 0], "the timed-out write still locks its blocks");
    rig.ack(0, 12);
    assert_eq!(rig.turn(), ["read 0 1+1 at 12", "commit 0 12"], "the write is not answered twice");
}

#[test]
fn without_a_quorum_a_write_fails_after_its_io_timeout() {
    let mut rig = TestEngine::serving(3);
    rig.member_down(1);
    let data = rig.data(4096, 4096, 1);
    rig.request_by(1, 1, Op::Write { offset: 4096, data }, SOON);
    rig.tick(Duration::from_secs(1));
    assert!(replies(&mut rig).is_empty(), "the timeout does not run while a quorum is connected");
    rig.member_down(2);
    rig.tick(MS * 79);
    assert!(replies(&mut rig).is_empty());
    // The engine checks four times per timeout period, so the error may be a quarter late.
    rig.tick(MS * 21);
    assert_eq!(replies(&mut rig), ["reply 1 1 TimedOut"]);
    let data = rig.data(0, 4096, 1);
    rig.request_by(1, 2, Op::Write { offset: 0, data }, SOON);
    rig.tick(MS * 79);
    assert!(replies(&mut rig).is_empty(), "each request has its own timeout");
    rig.tick(MS);
    assert_eq!(replies(&mut rig), ["reply 1 2 TimedOut"]);
}

#[test]
fn without_leases_reads_time_out_but_writes_do_not() {
    let mut rig = TestEngine::serving(3);
    for member in 1..3 {
        rig.lease(member, rig.boot_ms + 10);
    }
    rig.tick(MS * 20);
    rig.request_by(1, 1, Op::Read { offset: 0, len: 512 }, SOON);
    let data = rig.data(4096, 4096, 1);
    rig.request_by(1, 2, Op::Write { offset: 4096, data }, SOON);
    rig.tick(MS * 80);
    assert_eq!(replies(&mut rig), ["reply 1 1 TimedOut"]);
}

#[test]
fn a_large_request_that_makes_progress_never_times_out() {
    let mut rig = TestEngine::serving(1);
    let op = Op::WriteZeroes { offset: 0, len: 1 << 30, keep_allocated: true };
    rig.request_by(1, 1, op, SOON);
    // Another session's write is queued behind the large request.
    let data = rig.data(0, 4096, 1);
    rig.request_by(2, 2, Op::Write { offset: 0, data }, SOON);
    let mut commands = Vec::new();
    while rig.core.in_flight() > 0 {
        commands.extend(replies(&mut rig));
        rig.tick(Duration::from_secs(20));
        rig.ack(0, rig.core.last_lsn().get());
    }
    commands.extend(replies(&mut rig));
    commands.sort();
    assert_eq!(commands, ["reply 1 1 done", "reply 2 2 done"]);
}
