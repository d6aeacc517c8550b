//! Tests that reads are served only while the engine holds leases from a commit quorum.

use super::rig::{LONG_MS, TestEngine};
use crate::core::{EngineEvent, MemberId, StateName};
use holdfast_block::Op;
use holdfast_wire::Promise;
use std::time::Duration;

const READ: Op = Op::Read { offset: 0, len: 4096 };

/// Returns a serving engine that holds a lease only from its local member.
fn unleased() -> TestEngine {
    let mut rig = TestEngine::serving(3);
    rig.lease(1, 0);
    rig.lease(2, 0);
    rig
}

#[test]
fn a_read_waits_for_leases_of_a_quorum_and_a_write_does_not() {
    let mut rig = unleased();
    rig.request(1, 1, READ);
    rig.request(1, 2, Op::Status { offset: 0, len: 4096, one: false });
    rig.write(3, 0, 4096, 7);
    assert_eq!(rig.turn().len(), 3, "only the write's appends are sent");
    rig.request(1, 4, Op::Flush);
    rig.acks([0, 1], 12);
    let commands = rig.turn();
    assert_eq!(commands[..2], ["reply 1 3 done", "reply 1 4 done"], "a flush needs no lease");
    rig.write(5, 512, 512, 7);
    assert_eq!(rig.turn(), ["read 0 0+1 at 12"], "the read for a sub-block write needs no lease");
    rig.lease(2, LONG_MS);
    assert_eq!(rig.turn(), ["read 0 0+1 at 12", "status 0 0+1 at 12"]);
}

#[test]
fn a_lease_is_invalid_at_its_expiry_time() {
    let mut rig = unleased();
    rig.lease(1, rig.boot_ms + 10);
    rig.tick(Duration::from_millis(9));
    rig.request(1, 1, READ);
    assert_eq!(rig.turn(), ["read 0 0+1 at 11"]);
    rig.tick(Duration::from_millis(1));
    rig.request(1, 2, READ);
    assert_eq!(rig.turn(), [""; 0]);
    assert!(!rig.core.has_lease(rig.boot_ms));
}

#[test]
fn a_lease_of_a_suspect_replica_does_not_count() {
    let mut rig = unleased();
    rig.lease(2, LONG_MS);
    assert!(rig.core.has_lease(rig.boot_ms));
    rig.member_down(2);
    rig.up(2);
    rig.turn();
    let promise = Promise { suspect: true, ..TestEngine::promise_of(&[(4, 1), (5, 11)], 11) };
    rig.core.handle(EngineEvent::Promised { member: MemberId(2), result: Ok(promise) });
    assert!(!rig.core.has_lease(rig.boot_ms));
}

#[test]
fn a_lease_counts_only_from_a_member_that_has_promised_this_epoch() {
    let mut rig = TestEngine::down(3, 3, |_| {});
    (0..2).for_each(|member| rig.up(member));
    rig.turn();
    for member in 0..2 {
        rig.promise(member, &[(4, 1)], 10);
        rig.credits(member, super::rig::PLENTY);
    }
    rig.turn();
    rig.acks([0, 1], 11);
    rig.turn();
    assert_eq!(rig.core.state(), StateName::Serving);
    rig.lease(0, u64::MAX);
    rig.lease(2, LONG_MS);
    rig.request(1, 1, READ);
    assert_eq!(rig.turn(), [""; 0], "member 2 may have promised a later epoch");
    rig.rejoin(2, &[(4, 1)], 10);
    assert_eq!(
        rig.turn()[0],
        "read 0 0+1 at 11",
        "a lease counts once the member has promised, even if it lags"
    );
    rig.member_down(2);
    rig.request(1, 2, READ);
    assert_eq!(rig.turn(), ["read 0 0+1 at 11"], "the lease outlives the connection");
}

#[test]
fn a_lease_from_a_learner_does_not_count() {
    let mut rig = TestEngine::with_set(3, 2, |_| {}).serve();
    rig.turn();
    rig.lease(1, 0);
    rig.request(1, 1, READ);
    assert!(rig.turn().iter().all(|line| !line.starts_with("read")));
}

#[test]
fn a_joint_set_needs_leases_from_both_quorums() {
    let mut rig = TestEngine::with_set(3, 1, |_| {}).serve();
    rig.decided(2, &[0, 1], true);
    rig.turn();
    rig.lease(1, 0);
    rig.request(1, 1, READ);
    assert_eq!(rig.turn(), [""; 0]);
}

#[test]
fn serving_waits_only_for_leases_that_voters_granted() {
    let mut rig = TestEngine::down(2, 1, |_| {});
    (0..2).for_each(|member| rig.up(member));
    rig.turn();
    let owes = |ms| Promise { lease_owed_ms: ms, ..TestEngine::promise_of(&[(4, 1)], 10) };
    for (member, ms) in [(0, 300), (1, 900)] {
        let result = Ok(owes(ms));
        rig.core.handle(EngineEvent::Promised { member: crate::core::MemberId(member), result });
    }
    rig.turn();
    rig.ack(0, 11);
    rig.tick(Duration::from_millis(299));
    rig.turn();
    assert_eq!(rig.core.state(), StateName::Starting);
    rig.tick(Duration::from_millis(1));
    assert!(rig.turn().contains(&"serving".to_owned()));
}

#[test]
fn leases_are_released_once_everything_is_committed() {
    let mut rig = TestEngine::serving(3);
    rig.send_write(1, 0, 4096, 1);
    rig.core.handle(EngineEvent::SessionClosed { session: holdfast_block::SessionId(1) });
    let deadline = rig.now + Duration::from_secs(10);
    rig.core.handle(EngineEvent::Detach { deadline });
    rig.member_down(2);
    assert_eq!(rig.turn(), [""; 0], "the write has an LSN");
    rig.acks([0, 1], 12);
    assert_eq!(
        rig.turn(),
        [
            "commit 0 12",
            "commit 1 12",
            "release 0 epoch 5",
            "release 1 epoch 5",
            "stopped: it was detached"
        ]
    );
}

/// No client waits for a resize record, but it must still commit before the engine stops.
#[test]
fn a_detach_waits_for_an_uncommitted_resize() {
    let mut rig = TestEngine::serving(1);
    rig.core.handle(EngineEvent::Resize { blocks: super::rig::BLOCKS + 1 });
    rig.turn();
    let deadline = rig.now + Duration::from_secs(10);
    rig.core.handle(EngineEvent::Detach { deadline });
    assert_eq!(rig.turn(), [""; 0]);
    rig.ack(0, 12);
    let commands = rig.turn();
    assert_eq!(commands[1..], ["commit 0 12", "release 0 epoch 5", "stopped: it was detached"]);
}

/// An earlier engine's lease may still be valid, and a release must not shorten it.
#[test]
fn an_engine_that_never_served_releases_no_lease() {
    let mut rig = TestEngine::fencing(1);
    rig.promise(0, &[(4, 1)], 10);
    rig.core.handle(EngineEvent::Detach { deadline: rig.now });
    assert_eq!(rig.turn(), ["stopped: it was detached"]);
}
