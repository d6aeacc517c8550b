//! Tests of the minimum number of copies that a reply promises.

use super::rig::{PLENTY, SHRINK_AFTER, TestEngine, target};
use crate::core::{
    Colocated, EngineEvent, MemberId, MemberSet, MembershipUpdate, ReplicaTarget, SnapshotAction,
    StateName,
};
use holdfast_block::{ClientIdentity, Op};
use holdfast_replica::Tag;
use holdfast_types::{Epoch, Generation, NodeId, SnapshotId};
use holdfast_wire::Refusal;
use std::time::Duration;

const ID: SnapshotId = SnapshotId::from_u128(7);
const LOG: &[(u64, u64)] = &[(4, 1), (5, 11)];
const NOTHING: [&str; 0] = [];

fn serving(members: u8, minimum: u8) -> TestEngine {
    TestEngine::with(members, |config| config.target.min_replicas = minimum).serve()
}

/// Ends a turn, and returns only its replies to requests and snapshot calls.
fn replies(rig: &mut TestEngine) -> Vec<String> {
    let is_reply = |line: &String| line.starts_with("reply") || line.starts_with("snapshot");
    rig.turn().into_iter().filter(is_reply).collect()
}

fn call(rig: &mut TestEngine, action: SnapshotAction) {
    rig.core.handle(EngineEvent::Snapshot { tag: Tag(1), epoch: Epoch::new(5), action });
}

fn set_minimum(rig: &mut TestEngine, min_replicas: u8) {
    rig.core.handle(EngineEvent::MembershipUpdate(MembershipUpdate {
        generation: Generation::new(1),
        joined: Vec::new(),
        dropped: MemberSet::EMPTY,
        target: ReplicaTarget { min_replicas, ..target(3, MemberSet::EMPTY) },
    }));
}

/// Member 2 is full and member 1 stops answering while `submit`'s record, LSN 12, is in flight. The
/// set shrinks to member 0, which commits the record alone.
fn shrunk_to_one(submit: impl FnOnce(&mut TestEngine)) -> TestEngine {
    let mut rig = serving(3, 2);
    submit(&mut rig);
    rig.turn();
    rig.ack_now(0, 12);
    rig.refused(2, rig.session(2), Refusal::Full);
    rig.member_down(1);
    rig.tick(SHRINK_AFTER);
    rig.turn();
    rig.promise(2, LOG, 11);
    rig.refused(2, rig.session(2), Refusal::Full);
    assert_eq!(rig.turn(), ["propose 0 after generation 1"]);
    rig.decided(2, &[0], true);
    assert_eq!(rig.core.commit_lsn().get(), 12);
    rig
}

#[test]
fn a_record_in_flight_when_the_set_shrinks_is_answered_only_after_a_second_voter_holds_it() {
    let changes: [fn(&mut TestEngine); 5] = [
        |rig| rig.write(1, 0, 4096, 7),
        |rig| rig.request(1, 1, Op::Discard { offset: 0, len: 4096 }),
        |rig| rig.request(1, 1, Op::WriteZeroes { offset: 0, len: 4096, keep_allocated: true }),
        |rig| call(rig, SnapshotAction::Create { id: ID, label: vec![1], paused: false }),
        |rig| call(rig, SnapshotAction::Revert { id: ID, serial: 1 }),
    ];
    for change in changes {
        let mut rig = shrunk_to_one(change);
        assert_eq!(replies(&mut rig), NOTHING);
        rig.rejoin(1, LOG, 12);
        assert!(rig.turn().contains(&"propose 0 1 after generation 2".to_owned()));
        assert!(rig.replies.is_empty(), "a recovery would not count the learner's copy");
        rig.decided(3, &[0, 1], true);
        assert_eq!(replies(&mut rig).len(), 1);
    }
}

#[test]
fn a_flush_waits_behind_such_a_write_but_a_client_can_reconnect() {
    let identity = ClientIdentity { client: 1, generation: 1 };
    let mut rig = shrunk_to_one(|rig| {
        rig.write(1, 0, 4096, 7);
        rig.request(2, 2, Op::Identify(identity));
    });
    rig.request(1, 3, Op::Flush);
    rig.request(3, 4, Op::Identify(identity));
    assert_eq!(replies(&mut rig), ["reply 2 2 done", "reply 3 4 done"]);
    set_minimum(&mut rig, 1);
    assert_eq!(replies(&mut rig), ["reply 1 1 done", "reply 1 3 done"]);
}

#[test]
fn a_snapshot_is_deleted_below_the_minimum_so_that_space_can_be_freed() {
    let mut rig = shrunk_to_one(|rig| call(rig, SnapshotAction::Delete { id: ID }));
    assert_eq!(replies(&mut rig).len(), 1);
}

#[test]
fn a_write_that_waits_for_copies_fails_at_its_own_timeout() {
    let mut rig = shrunk_to_one(|rig| {
        let data = rig.data(0, 4096, 7);
        rig.request_by(1, 1, Op::Write { offset: 0, data }, Some(SHRINK_AFTER * 2));
    });
    assert_eq!(replies(&mut rig), NOTHING);
    rig.tick(SHRINK_AFTER + Duration::from_millis(1));
    assert_eq!(replies(&mut rig), ["reply 1 1 TimedOut"]);
}

#[test]
fn a_raised_minimum_applies_to_the_writes_in_flight_even_beyond_a_majority() {
    let mut rig = serving(3, 1);
    rig.send_write(1, 0, 4096, 7);
    set_minimum(&mut rig, 3);
    rig.acks_now([0, 1], 12);
    assert_eq!(replies(&mut rig), NOTHING);
    rig.ack_now(2, 12);
    assert_eq!(replies(&mut rig), ["reply 1 1 done"]);
}

#[test]
fn a_lost_member_leaves_a_set_at_its_minimum_and_the_write_in_flight_waits() {
    let mut rig = serving(2, 2);
    rig.send_write(1, 0, 4096, 7);
    rig.ack_now(0, 12);
    rig.lost(1);
    assert_eq!(rig.turn(), ["propose 0 after generation 1"]);
    rig.decided(2, &[0], true);
    assert_eq!(replies(&mut rig), NOTHING);
    assert_eq!(rig.core.state(), StateName::Serving);
}

/// The set had shrunk to members 0 and 1. Then member 1 went down, and member 2 returned.
#[test]
fn a_new_engine_replaces_an_absent_member_of_a_minimal_set_with_a_learner() {
    for learners_node in [2, 1] {
        replace_absent_member(learners_node);
    }
}

fn replace_absent_member(learners_node: u128) {
    let nodes = [(0, 0), (1, 1), (2, learners_node)];
    let nodes = nodes.into_iter().map(|(id, node)| (MemberId(id), NodeId::from_u128(node)));
    let colocated = Colocated::of(nodes);
    let mut rig = TestEngine::with_set(3, 2, |config| {
        config.target = ReplicaTarget { min_replicas: 2, colocated, ..config.target };
    });
    rig.member_down(1);
    rig.promise(0, &[(4, 1)], 10);
    rig.credits(0, PLENTY);
    rig.tick(SHRINK_AFTER);
    assert!(rig.turn().iter().all(|line| !line.starts_with("propose")), "no learner is ready");
    rig.promise(2, &[(4, 1)], 10);
    assert!(rig.turn().contains(&"propose 0 after generation 1".to_owned()));
    rig.decided(2, &[0], true);
    rig.turn();
    rig.acks_now([0, 2], 11);
    assert!(rig.turn().contains(&"propose 0 2 after generation 2".to_owned()));
}
