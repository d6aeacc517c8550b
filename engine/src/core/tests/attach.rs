//! Tests of fencing and recovery, from the grant of an epoch until the volume is served.

use super::rig::TestEngine;
use crate::core::{EngineEvent, MemberId, MemberSet, StateName};
use holdfast_types::{Epoch, Lsn};
use holdfast_wire::{Promise, Refusal, StreamSession};
use std::time::Duration;

fn promised(rig: &mut TestEngine, member: u8, result: Result<Promise, Refusal>) {
    rig.core.handle(EngineEvent::Promised { member: MemberId(member), result });
}

#[test]
fn a_single_member_is_fenced_and_then_the_engine_serves() {
    let mut rig = TestEngine::new(1);
    assert_eq!(rig.turn(), ["fence 0 epoch 5"]);
    rig.promise(0, &[(2, 1), (4, 7)], 10);
    assert_eq!(rig.turn(), ["append 0 after 4/10 commit 0: 11 epoch start"]);
    assert_eq!(rig.core.state(), StateName::Starting);
    rig.ack(0, 11);
    assert_eq!(rig.turn(), ["commit 0 11", "serving"]);
    assert_eq!(rig.turn(), [""; 0]);
}

#[test]
fn an_empty_replica_starts_at_one() {
    let mut rig = TestEngine::fencing(1);
    rig.promise(0, &[], 0);
    assert_eq!(rig.turn(), ["append 0 after 0/0 commit 0: 1 epoch start"]);
}

#[test]
fn two_of_three_are_enough_and_the_best_log_wins() {
    let mut rig = TestEngine::new(3);
    assert_eq!(rig.turn(), ["fence 0 epoch 5", "fence 1 epoch 5", "fence 2 epoch 5"]);
    rig.promise(1, &[(3, 1)], 12);
    assert_eq!(rig.turn(), [""; 0], "one of three members does not intersect every quorum");
    rig.promise(2, &[(3, 1), (4, 11)], 11);
    assert_eq!(rig.turn(), ["truncate 1 to 10", "append 2 after 4/11 commit 0: "]);
    assert_eq!(rig.core.state(), StateName::Recovering);
    // After the truncation, member 1 lacks record 11, which is not in the engine's window.
    rig.truncated(1);
    assert_eq!(
        rig.turn(),
        ["append 1 after 3/10 commit 0: ", "catch up 1/2 settle 0 from 2"],
        "a quorum may exist only after a member has caught up"
    );
    // The last member holds record 11 and one that was never committed.
    rig.promise(0, &[(3, 1), (4, 11)], 12);
    assert_eq!(rig.turn(), ["truncate 0 to 11"]);
    rig.truncated(0);
    assert_eq!(
        rig.turn(),
        [
            "append 0 after 4/11 commit 0: 12 epoch start",
            "append 2 after 4/11 commit 0: 12 epoch start"
        ]
    );
    rig.ack(2, 12);
    assert_eq!(rig.turn(), [""; 0]);
    rig.ack(0, 12);
    assert_eq!(rig.turn(), ["commit 0 12", "commit 2 12", "serving"]);
}

#[test]
fn a_late_member_fetches_the_records_that_it_lacks() {
    let mut rig = TestEngine::fencing(3);
    rig.promise(0, &[(4, 1)], 10);
    rig.promise(1, &[(4, 1)], 10);
    rig.turn();
    rig.acks([0, 1], 11);
    assert_eq!(rig.turn(), ["commit 0 11", "commit 1 11", "serving"]);
    rig.promise(2, &[(4, 1)], 10);
    assert_eq!(
        rig.turn(),
        ["append 2 after 4/10 commit 11: ", "catch up 2/3 settle 11 from 0 1"],
        "record 11 has left the window"
    );
}

#[test]
fn a_suspect_log_does_not_vote_but_its_promise_counts() {
    let suspect = |last| Promise { suspect: true, ..TestEngine::promise_of(&[(4, 1)], last) };
    let mut rig = TestEngine::fencing(3);
    promised(&mut rig, 0, Ok(suspect(90)));
    rig.promise(1, &[(4, 1)], 10);
    assert_eq!(rig.turn(), [""; 0], "two members promised, but only one log is intact");
    rig.promise(2, &[(4, 1)], 10);
    assert_eq!(
        rig.turn(),
        [
            "append 1 after 4/10 commit 0: 11 epoch start",
            "append 2 after 4/10 commit 0: 11 epoch start"
        ]
    );

    let mut rig = TestEngine::fencing(1);
    promised(&mut rig, 0, Ok(suspect(10)));
    let commands = rig.turn();
    assert!(
        commands.len() == 1 && commands[0].contains("damaged at or below its durable mark"),
        "{commands:?}"
    );
}

#[test]
fn a_higher_promise_stops_the_engine() {
    let mut rig = TestEngine::fencing(3);
    promised(&mut rig, 1, Err(Refusal::Fenced { promised: Epoch::new(6) }));
    assert_eq!(
        rig.turn(),
        ["stopped: epoch 6 was granted to another engine; attach again to take it back"]
    );
    rig.promise(0, &[], 0);
    rig.promise(2, &[], 0);
    assert_eq!(rig.turn(), [""; 0], "a stopped engine ignores promises");
}

#[test]
fn the_engine_stops_only_when_its_quorum_is_lost_permanently() {
    let mut rig = TestEngine::serving(3);
    rig.write(1, 0, 4096, 7);
    rig.lost(2);
    assert_eq!(rig.turn().last().unwrap(), "propose 0 1 after generation 1");
    rig.acks([0, 1], 12);
    assert_eq!(rig.turn(), ["reply 1 1 done", "commit 0 12", "commit 1 12"]);
    rig.write(2, 0, 4096, 7);
    rig.lost(0);
    let commands = rig.turn();
    assert_eq!(commands[0], "reply 1 2 Io");
    assert!(
        commands[1].starts_with("stopped: member 0 is lost (the disk has failed)"),
        "{commands:?}"
    );
    rig.write(3, 0, 4096, 7);
    assert_eq!(rig.turn(), ["reply 1 3 Io"]);
}

#[test]
fn serving_waits_for_earlier_leases_to_expire() {
    let mut rig = TestEngine::fencing(1);
    promised(
        &mut rig,
        0,
        Ok(Promise { lease_owed_ms: 1000, ..TestEngine::promise_of(&[(4, 1)], 10) }),
    );
    rig.turn();
    rig.ack(0, 11);
    assert_eq!(rig.turn(), ["commit 0 11"]);
    rig.tick(Duration::from_millis(999));
    assert_eq!(rig.turn(), [""; 0]);
    rig.tick(Duration::from_millis(1));
    assert_eq!(rig.turn(), ["serving"]);
}

#[test]
fn the_engine_stops_if_a_member_has_applied_records_that_the_best_log_lacks() {
    let mut rig = TestEngine::fencing(3);
    let applied_lsn = Lsn::new(12);
    promised(&mut rig, 0, Ok(Promise { applied_lsn, ..TestEngine::promise_of(&[(3, 1)], 12) }));
    rig.promise(1, &[(3, 1), (4, 11)], 11);
    let commands = rig.turn();
    assert!(
        commands[0].starts_with("stopped: member 0 contradicts the committed log"),
        "{commands:?}"
    );
}

#[test]
fn acks_of_other_epochs_and_streams_do_not_count() {
    let mut rig = TestEngine::fencing(1);
    rig.promise(0, &[(4, 1)], 10);
    rig.turn();
    rig.ack_on(0, 4, 1, 11);
    rig.ack_on(0, 5, 0, 11);
    rig.ack_on(0, 5, 2, 11);
    assert_eq!(rig.turn(), [""; 0]);
    rig.ack_on(0, 5, 1, 11);
    assert_eq!(rig.turn(), ["commit 0 11", "serving"]);
}

#[test]
fn a_member_that_returns_gets_a_new_stream_and_the_rest_of_the_window() {
    let mut rig = TestEngine::serving(3);
    rig.send_write(1, 0, 4096, 7);
    rig.member_down(1);
    rig.up(1);
    assert_eq!(rig.turn(), ["fence 1 epoch 5"]);
    rig.promise(1, &[(4, 1), (5, 11)], 11);
    assert_eq!(rig.turn(), ["append 1 after 5/11 commit 11: 12 write 0+1 7*4096"]);
    rig.acks([0, 1], 12);
    assert_eq!(rig.turn(), [""; 0], "an ack of member 1's old stream is no quorum");
    rig.ack_on(1, 5, 4, 12);
    assert_eq!(rig.turn()[0], "reply 1 1 done");
}

#[test]
fn a_log_mismatch_fences_the_member_again() {
    let mut rig = TestEngine::serving(3);
    let refusal = Refusal::Mismatch { last: Lsn::new(9), last_epoch: Epoch::new(4) };
    let session = StreamSession(2);
    rig.core.handle(EngineEvent::Refused { member: MemberId(1), session, refusal });
    rig.tick(Duration::from_millis(99));
    assert_eq!(rig.turn(), [""; 0]);
    rig.tick(Duration::from_millis(1));
    assert_eq!(rig.turn(), ["fence 1 epoch 5"]);
    rig.core.handle(EngineEvent::Refused { member: MemberId(1), session, refusal });
    assert_eq!(rig.turn(), [""; 0], "a refusal on a closed stream is ignored");
}

#[test]
fn a_joint_set_commits_with_both_majorities() {
    let mut rig = TestEngine::with(1, |_| {});
    let ids: Vec<_> = (0..4).map(MemberId).collect();
    let set = |ids: &[u8]| ids.iter().copied().map(MemberId).collect::<MemberSet>();
    rig = TestEngine { members: 4, ..rig };
    rig.core = crate::core::EngineCore::new(super::rig::config(&rig.pool));
    rig.core.handle(EngineEvent::Attach(crate::core::Attach {
        bounds: holdfast_types::ProgressBounds::NONE,
        epoch: Epoch::new(5),
        generation: holdfast_types::Generation::new(2),
        members: ids,
        current: set(&[0, 1, 2]),
        next: Some(set(&[0, 3])),
        now: rig.now,
        boot_ms: rig.boot_ms,
    }));
    (0..4).for_each(|member| rig.up(member));
    let mut rig = rig.serve();
    rig.send_write(1, 0, 4096, 7);
    rig.acks([0, 1, 2], 12);
    assert_eq!(rig.turn(), [""; 0], "all of the old set, one of two of the new");
    rig.ack(3, 12);
    assert_eq!(rig.turn()[0], "reply 1 1 done");
}

#[test]
fn the_mutant_that_counts_a_suspect_log_is_caught() {
    use holdfast_types::mutant::{Mutant, assert_caught};
    assert_caught(Mutant::SuspectLogCounted, a_suspect_log_does_not_vote_but_its_promise_counts);
}
