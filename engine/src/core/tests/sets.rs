//! Tests of replica set changes, which add or remove one member at a time and take effect only once
//! they are decided.

use super::rig::{PLENTY, SHRINK_AFTER, TestEngine};
use crate::core::{EngineEvent, MemberId, StateName};
use holdfast_types::Epoch;
use holdfast_wire::{Promise, Refusal};
use std::time::Duration;

const ONE: Duration = Duration::from_millis(1);

/// Returns a serving engine that has removed member 2 of three after `SHRINK_AFTER` of absence.
fn shrunk() -> TestEngine {
    let mut rig = TestEngine::serving(3);
    rig.member_down(2);
    rig.tick(SHRINK_AFTER);
    assert_eq!(rig.turn(), ["propose 0 1 after generation 1"]);
    rig.decided(2, &[0, 1], true);
    assert_eq!(rig.turn(), [""; 0]);
    rig
}

fn voters(rig: &TestEngine) -> Vec<u8> {
    rig.core.status().filter(|view| view.voter).map(|view| view.member.0).collect()
}

#[test]
fn an_absent_member_is_removed_and_added_again_when_it_returns() {
    let mut rig = TestEngine::serving(3);
    rig.member_down(2);
    rig.tick(SHRINK_AFTER - ONE);
    assert_eq!(rig.turn(), [""; 0]);
    rig.tick(ONE);
    assert_eq!(rig.turn(), ["propose 0 1 after generation 1"]);
    rig.tick(SHRINK_AFTER);
    assert_eq!(rig.turn(), [""; 0], "only one set change is in progress at a time");
    rig.decided(2, &[0, 1], true);
    assert_eq!(voters(&rig), [0, 1]);

    rig.send_write(1, 0, 4096, 7);
    rig.member_down(1);
    rig.ack_now(0, 12);
    assert_eq!(rig.turn(), [""; 0], "a set of two needs both acks");
    rig.tick(SHRINK_AFTER);
    assert_eq!(rig.turn(), ["propose 0 after generation 2"]);
    assert_eq!(rig.turn(), [""; 0], "nothing commits before the decision");
    rig.decided(3, &[0], true);
    assert_eq!(rig.turn()[0], "reply 1 1 done");

    rig.rejoin(1, &[(4, 1), (5, 11)], 11);
    let commands = rig.turn();
    assert_eq!(commands[1], "catch up 1/4 settle 12 from 0");
    rig.caught_up(1, 4, 12);
    assert_eq!(rig.turn(), ["append 1 after 5/12 commit 12: ", "propose 0 1 after generation 3"]);
    rig.decided(4, &[0, 1], true);
    rig.credits(1, PLENTY);
    rig.send_write(2, 0, 4096, 7);
    rig.ack_now(0, 13);
    assert_eq!(rig.turn(), [""; 0], "a commit needs the returned member's ack");
    rig.ack_now(1, 13);
    assert_eq!(rig.turn()[0], "reply 1 2 done");
}

#[test]
fn a_commit_needs_both_quorums_while_a_proposal_is_pending() {
    let mut rig = shrunk();
    rig.rejoin(2, &[(4, 1), (5, 11)], 11);
    assert_eq!(rig.turn(), ["append 2 after 5/11 commit 11: ", "propose 0 1 2 after generation 2"]);
    rig.send_write(1, 0, 4096, 7);
    rig.acks_now([0, 2], 12);
    assert_eq!(rig.turn(), [""; 0], "the acks are a quorum of the new set only");
    rig.decided(3, &[0, 1, 2], true);
    assert_eq!(rig.turn()[0], "reply 1 1 done");
}

/// The joint quorum applies to writes even before the change is proposed.
#[test]
fn a_new_member_is_proposed_once_it_has_all_committed_records() {
    let mut rig = TestEngine::with_set(2, 1, |_| {}).serve();
    // The learner started in sync and was proposed immediately, so reject that proposal.
    rig.decided(2, &[0], false);
    rig.member_down(1);
    rig.send_write(1, 0, 4096, 7);
    rig.up(1);
    rig.turn();
    rig.tick(SHRINK_AFTER);
    rig.promise(1, &[(4, 1), (5, 11)], 11);
    rig.credits(1, PLENTY);
    rig.ack_now(0, 12);
    let commands = rig.turn();
    assert!(
        commands.iter().all(|line| !line.starts_with("propose")),
        "it lacks record 12: {commands:?}"
    );
    let commands = rig.turn();
    assert!(commands.is_empty(), "{commands:?}");
    rig.send_write(2, 0, 4096, 7);
    rig.ack_now(0, 13);
    assert_eq!(rig.turn(), [""; 0], "the joint quorum applies before the proposal");
    rig.ack_now(1, 12);
    assert_eq!(rig.turn(), ["propose 0 1 after generation 2"]);
    rig.ack_now(1, 13);
    assert_eq!(rig.turn()[0], "reply 1 2 done");
}

#[test]
fn a_proposed_change_is_not_abandoned_before_its_answer() {
    let mut rig = TestEngine::with_set(2, 1, |_| {}).serve();
    rig.send_write(1, 0, 4096, 7);
    rig.ack_now(0, 12);
    rig.member_down(1);
    assert_eq!(rig.turn(), [""; 0], "a submitted proposal ends only with its decision");
    rig.decided(1, &[0], false);
    assert_eq!(rig.turn()[0], "reply 1 1 done");
}

/// Writes wait for a new member only until a timeout.
#[test]
fn a_change_is_abandoned_if_the_new_member_does_not_catch_up() {
    let mut rig = TestEngine::with_set(2, 1, |_| {}).serve();
    rig.decided(1, &[0], false);
    rig.send_write(1, 0, 4096, 7);
    rig.ack_now(0, 12);
    rig.turn();
    rig.tick(SHRINK_AFTER);
    assert_eq!(rig.turn(), [""; 0], "the new member has not acknowledged record 12");
    rig.send_write(2, 0, 4096, 7);
    rig.ack_now(0, 13);
    rig.tick(Duration::from_millis(499));
    assert_eq!(rig.turn(), [""; 0]);
    rig.tick(ONE);
    assert_eq!(rig.turn()[0], "reply 1 2 done");
    rig.ack_now(1, 13);
    rig.turn();
    rig.tick(SHRINK_AFTER - ONE);
    assert_eq!(rig.turn(), [""; 0]);
    rig.tick(ONE);
    assert_eq!(rig.turn(), ["propose 0 1 after generation 1"]);
}

#[test]
fn a_refusal_leaves_the_set_as_it_is_and_another_set_stops_the_engine() {
    let mut rig = TestEngine::serving(3);
    rig.member_down(2);
    rig.tick(SHRINK_AFTER);
    assert_eq!(rig.turn(), ["propose 0 1 after generation 1"]);
    rig.decided(1, &[0, 1, 2], false);
    assert_eq!(rig.turn(), [""; 0], "a rejected proposal is not repeated immediately");
    rig.tick(SHRINK_AFTER);
    assert_eq!(rig.turn(), ["propose 0 1 after generation 1"]);
    rig.decided(7, &[1, 2], false);
    let commands = rig.turn();
    assert!(
        commands[0].starts_with("stopped: the replica set was changed to generation 7"),
        "{commands:?}"
    );
}

#[test]
fn a_decision_without_a_proposal_is_ignored() {
    let mut rig = TestEngine::serving(3);
    rig.decided(9, &[0], true);
    assert_eq!(rig.turn(), [""; 0]);
    assert_eq!(voters(&rig), [0, 1, 2]);
}

#[test]
fn a_newer_epoch_stops_the_engine_during_a_set_change() {
    let mut rig = TestEngine::serving(3);
    rig.member_down(2);
    rig.tick(SHRINK_AFTER);
    rig.turn();
    let refusal = Refusal::Fenced { promised: Epoch::new(6) };
    rig.core.handle(crate::core::EngineEvent::MemberLost { member: MemberId(0), refusal });
    assert!(rig.turn()[0].starts_with("stopped: epoch 6"));
}

#[test]
fn a_set_never_shrinks_below_its_minimum_or_loses_its_quorum() {
    let mut rig = TestEngine::with(3, |config| config.target.min_replicas = 2).serve();
    rig.member_down(1);
    rig.member_down(2);
    rig.tick(SHRINK_AFTER * 2);
    assert_eq!(rig.turn(), [""; 0], "one member of two is not a quorum");
    rig.rejoin(1, &[(4, 1), (5, 11)], 11);
    assert_eq!(rig.turn(), ["append 1 after 5/11 commit 11: ", "propose 0 1 after generation 1"]);
    rig.decided(2, &[0, 1], true);
    rig.member_down(1);
    rig.tick(SHRINK_AFTER * 2);
    assert_eq!(rig.turn(), [""; 0], "the set is already at min_replicas");
}

/// Delivers a promise in which the member reports a damaged log.
fn suspect(rig: &mut TestEngine, member: u8) {
    let promise = Promise { suspect: true, ..TestEngine::promise_of(&[(4, 1)], 10) };
    rig.core.handle(EngineEvent::Promised { member: MemberId(member), result: Ok(promise) });
}

/// A damaged log counts towards no quorum, and its replica can be rebuilt only outside the set.
#[test]
fn at_the_minimum_size_a_damaged_member_is_removed_and_writes_wait_for_it() {
    let mut rig = TestEngine::with(2, |config| config.target.min_replicas = 2);
    rig.turn();
    rig.promise(0, &[(4, 1)], 10);
    rig.credits(0, PLENTY);
    suspect(&mut rig, 1);
    // In a set of two, one log intersects every commit quorum but does not form one.
    assert_eq!(rig.turn(), ["append 0 after 4/10 commit 0: "]);
    assert_eq!(rig.core.state(), StateName::Recovering);
    rig.tick(SHRINK_AFTER);
    assert_eq!(rig.turn(), ["fence 1 epoch 5", "propose 0 after generation 1"]);
    suspect(&mut rig, 1);
    rig.decided(2, &[0], true);
    assert_eq!(rig.turn(), ["append 0 after 4/10 commit 0: 11 epoch start"]);
    rig.ack_now(0, 11);
    assert_eq!(rig.turn(), ["commit 0 11", "serving"]);

    rig.write(1, 0, 4096, 7);
    assert_eq!(rig.turn(), [""; 0], "the write waits because the set is below min_replicas");
    rig.tick(Duration::from_secs(2));
    assert_eq!(rig.turn(), ["fence 1 epoch 5"]);
    rig.promise(1, &[(4, 1), (5, 11)], 11);
    rig.credits(1, PLENTY);
    assert_eq!(rig.turn(), ["append 1 after 5/11 commit 11: ", "propose 0 1 after generation 2"]);
    assert_eq!(rig.turn(), [""; 0], "nothing happens before the decision");
    rig.decided(3, &[0, 1], true);
    assert!(rig.turn().iter().any(|line| line.contains("append 1 after 5/11 commit 11: 12 write")));
    rig.ack_now(0, 12);
    assert_eq!(rig.turn(), [""; 0]);
    rig.ack_now(1, 12);
    assert_eq!(rig.turn()[0], "reply 1 1 done");
}

#[test]
fn a_damaged_member_is_removed_before_an_absent_one() {
    let mut rig = TestEngine::with(5, |config| config.target.min_replicas = 5).serve();
    rig.member_down(1);
    rig.tick(ONE);
    rig.member_down(2);
    rig.tick(SHRINK_AFTER);
    assert_eq!(rig.turn(), [""; 0], "the set is already at min_replicas");
    rig.up(2);
    rig.turn();
    suspect(&mut rig, 2);
    assert_eq!(rig.turn(), ["propose 0 1 3 4 after generation 1"]);
    rig.decided(2, &[0, 1, 3, 4], true);
    rig.tick(SHRINK_AFTER);
    assert_eq!(rig.turn(), ["fence 2 epoch 5"], "the absent member stays in the set");
    rig.write(1, 0, 4096, 7);
    assert_eq!(rig.turn(), [""; 0], "a quorum of three is fewer copies than the minimum");
}

/// A commit needs an intact log, and both logs are damaged.
#[test]
fn the_engine_stops_if_every_log_is_damaged() {
    let mut rig = TestEngine::with(2, |config| config.target.min_replicas = 2);
    rig.turn();
    suspect(&mut rig, 0);
    suspect(&mut rig, 1);
    assert!(rig.turn()[0].starts_with("stopped: the log of its replica is damaged"));
}

#[test]
fn a_full_disk_does_not_shrink_the_set() {
    let mut rig = TestEngine::serving(3);
    rig.refused(2, 3, Refusal::Full);
    rig.tick(SHRINK_AFTER);
    assert_eq!(rig.turn(), ["fence 2 epoch 5"]);
    rig.tick(SHRINK_AFTER);
    assert_eq!(rig.turn(), [""; 0]);
    rig.member_down(2);
    rig.tick(ONE);
    assert_eq!(
        rig.turn(),
        ["propose 0 1 after generation 1"],
        "the member is removed once it is unreachable"
    );
}

#[test]
fn a_lost_member_is_removed_immediately() {
    let mut rig = TestEngine::serving(2);
    rig.send_write(1, 0, 4096, 7);
    rig.lost(1);
    assert_eq!(rig.turn(), ["propose 0 after generation 1"], "the remaining member forms the set");
    rig.ack_now(0, 12);
    assert_eq!(rig.turn(), [""; 0]);
    rig.decided(2, &[0], true);
    assert_eq!(rig.turn()[0], "reply 1 1 done");
}

/// An earlier engine may still serve reads under leases from a quorum of the old set.
#[test]
fn a_set_is_changed_before_serving_but_not_before_earlier_leases_are_over() {
    let mut rig = TestEngine::down(2, 2, |_| {});
    rig.up(0);
    rig.turn();
    let promise =
        holdfast_wire::Promise { lease_owed_ms: 9000, ..TestEngine::promise_of(&[(4, 1)], 10) };
    let result = Ok(promise);
    rig.core.handle(crate::core::EngineEvent::Promised { member: MemberId(0), result });
    rig.turn();
    assert_eq!(rig.core.state(), StateName::Fencing, "the other voter is not overdue yet");
    rig.tick(Duration::from_millis(8999));
    assert_eq!(rig.turn(), ["append 0 after 4/10 commit 0: "], "the member only joins");
    assert_eq!(rig.core.state(), StateName::Recovering);
    rig.tick(ONE);
    assert_eq!(rig.turn(), ["propose 0 after generation 1"]);
    rig.decided(2, &[0], true);
    assert_eq!(rig.turn(), ["append 0 after 4/10 commit 0: 11 epoch start"]);
}

/// A persistently slow member is demoted to a learner, still receives every record, and is promoted
/// once it keeps up.
#[test]
fn a_slow_member_is_demoted_and_promoted_again_when_it_keeps_up() {
    let mut rig = TestEngine::serving(3);
    let mut lsn = 11;
    let mut write = |rig: &mut TestEngine, late: Duration| {
        lsn += 1;
        rig.send_write(lsn, 0, 4096, 7);
        rig.acks_now([0, 1], lsn);
        let mut commands = rig.turn();
        rig.tick(late);
        commands.append(&mut rig.turn());
        rig.ack_now(2, lsn);
        rig.tick(ONE);
        commands.append(&mut rig.turn());
        commands.retain(|line| line.starts_with("propose") || line.starts_with("append 2"));
        commands
    };
    let proposed = |commands: &[String]| commands.iter().any(|line| line.starts_with("propose"));
    let (slow, quick) = (SHRINK_AFTER / 5, SHRINK_AFTER / 100);
    let mut rounds = 0;
    while !proposed(&write(&mut rig, slow)) {
        rounds += 1;
        assert!(rounds < 60, "the slow member is never demoted");
    }
    assert!(slow * rounds >= 5 * SHRINK_AFTER, "demoted too early, after {rounds} rounds");
    rig.decided(2, &[0, 1], true);
    assert_eq!(voters(&rig), [0, 1]);
    assert!(
        rig.core.status().any(|view| view.slow && view.link == crate::core::LinkState::Streaming)
    );

    let mut rounds = 0;
    while !proposed(&write(&mut rig, quick)) {
        rounds += 1;
        assert!(rounds < 1000, "the member is never promoted again");
    }
    assert!(quick * rounds >= 5 * SHRINK_AFTER, "promoted too early, after {rounds} rounds");
    rig.decided(3, &[0, 1, 2], true);
    assert_eq!(voters(&rig), [0, 1, 2]);
}

#[test]
fn the_mutant_that_proposes_an_incomplete_set_is_caught() {
    use holdfast_types::mutant::{Mutant, assert_caught};
    let test = a_new_member_is_proposed_once_it_has_all_committed_records;
    assert_caught(Mutant::ProposedIncomplete, test);
}

#[test]
fn a_hung_member_of_two_is_removed_unless_the_minimum_needs_it() {
    for minimum in [1, 2] {
        let mut rig = TestEngine::with(2, |config| config.target.min_replicas = minimum).serve();
        rig.send_write(1, 0, 4096, 7);
        assert_eq!(rig.run_for(20_000), [""; 0], "neither member is ahead");
        rig.ack(1, 12);
        assert_eq!(rig.run_for(4900), [""; 0]);
        if minimum == 1 {
            assert_eq!(rig.run_for(300), ["propose 1 after generation 1"]);
            rig.decided(2, &[1], true);
            assert_eq!(rig.turn()[0], "reply 1 1 done");
        }
        assert_eq!(rig.run_for(60_000), [""; 0]);
    }
}

#[test]
fn a_member_of_two_behind_a_failing_path_leaves_and_returns_without_further_waits() {
    let mut rig = TestEngine::with(2, |config| config.target.min_replicas = 1).serve();
    rig.send_write(1, 0, 4096, 7);
    rig.ack(1, 12);
    rig.core.handle(EngineEvent::PathFails { member: MemberId(0) });
    assert_eq!(rig.run_for(400), [""; 0]);
    assert_eq!(rig.run_for(400), ["propose 1 after generation 1"]);
    rig.decided(2, &[1], true);
    rig.turn();
    rig.ack(0, 12);
    assert!(rig.run_for(3000).contains(&"propose 0 1 after generation 2".to_owned()));
}

#[test]
fn a_slow_learner_is_promoted_early_when_a_voter_hangs() {
    let mut rig = TestEngine::serving(3);
    rig.send_write(1, 0, 4096, 7);
    rig.acks_now([0, 1], 12);
    rig.turn();
    assert_eq!(rig.run_for(31_000), ["propose 0 1 after generation 1"]);
    rig.decided(2, &[0, 1], true);
    rig.ack(2, 12);
    assert_eq!(rig.run_for(5000), [""; 0], "the learner is on probation");
    rig.send_write(2, 0, 4096, 7);
    rig.acks_now([0, 2], 13);
    rig.turn();
    assert_eq!(rig.run_for(800), ["propose 0 1 2 after generation 2"]);
}
