//! What is given up, and what is waited for.

use super::rig::Rig;
use crate::core::STALL_MAX;
use holdfast_block::Op;
use std::time::Duration;

const SOON: Option<Duration> = Some(Duration::from_millis(80));
const MS: Duration = Duration::from_millis(1);

fn replies(rig: &mut Rig) -> Vec<String> {
    let mut said = rig.turn();
    said.retain(|line| line.starts_with("reply"));
    said
}

#[test]
fn what_waits_for_a_disk_that_does_nothing_is_given_up_at_last() {
    let mut rig = Rig::serving(1);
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
    assert_eq!(rig.turn(), [""; 0], "its blocks are guarded as before");
    rig.ack(0, 12);
    assert_eq!(rig.turn(), ["read 0 1+1 at 12", "commit 0 12"], "it is not answered twice");
}

#[test]
fn a_majority_that_is_away_is_waited_for_as_long_as_the_client_said() {
    let mut rig = Rig::serving(3);
    rig.member_down(1);
    let data = rig.data(4096, 4096, 1);
    rig.request_by(1, 1, Op::Write { offset: 4096, data }, SOON);
    rig.tick(Duration::from_secs(1));
    assert!(replies(&mut rig).is_empty(), "two of three are there");
    rig.member_down(2);
    rig.tick(MS * 79);
    assert!(replies(&mut rig).is_empty());
    // It is looked at four times in that time.
    rig.tick(MS * 21);
    assert_eq!(replies(&mut rig), ["reply 1 1 TimedOut"]);
    let data = rig.data(0, 4096, 1);
    rig.request_by(1, 2, Op::Write { offset: 0, data }, SOON);
    rig.tick(MS * 79);
    assert!(replies(&mut rig).is_empty(), "each has its time");
    rig.tick(MS);
    assert_eq!(replies(&mut rig), ["reply 1 2 TimedOut"]);
}

#[test]
fn reads_are_given_up_when_leases_are_over_and_writes_go_on() {
    let mut rig = Rig::serving(3);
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
fn a_large_request_that_goes_on_never_times_out() {
    let mut rig = Rig::serving(1);
    let op = Op::WriteZeroes { offset: 0, len: 1 << 30, keep_allocated: true };
    rig.request_by(1, 1, op, SOON);
    // Behind it, and in a session that waits for its turn.
    let data = rig.data(0, 4096, 1);
    rig.request_by(2, 2, Op::Write { offset: 0, data }, SOON);
    let mut said = Vec::new();
    while rig.core.in_flight() > 0 {
        said.extend(replies(&mut rig));
        rig.tick(Duration::from_secs(20));
        rig.ack(0, rig.core.last_lsn().get());
    }
    said.extend(replies(&mut rig));
    said.sort();
    assert_eq!(said, ["reply 1 1 done", "reply 2 2 done"]);
}
