//! Tests in which a quorum needs members that have no free log space.

use super::rig::{SHRINK_AFTER, TestEngine};
use crate::core::{EngineEvent, MemberId, StateName};
use holdfast_types::{Epoch, Lsn};
use holdfast_wire::{Refusal, StreamSession, catchup::CatchUpError};

fn cannot_catch_up(rig: &mut TestEngine, member: u8) -> Vec<String> {
    rig.turn();
    let (session, result) = (StreamSession(rig.session(member)), Err(CatchUpError::Full));
    rig.core.handle(EngineEvent::CaughtUp { member: MemberId(member), session, result });
    rig.turn()
}

/// Member 1 has no space for the end of member 0's log, and member 2 has not answered.
fn recovering() -> TestEngine {
    let mut rig = TestEngine::fencing(3);
    rig.promise(0, &[(4, 1)], 20);
    rig.promise(1, &[(4, 1)], 8);
    assert_eq!(cannot_catch_up(&mut rig, 1), [""; 0]);
    rig
}

#[test]
fn recovery_drops_records_that_a_full_majority_lacks() {
    let mut rig = recovering();
    rig.promise(2, &[(4, 1)], 8);
    assert_eq!(cannot_catch_up(&mut rig, 2), ["fence 1 epoch 5", "fence 2 epoch 5"]);
    (1..3).for_each(|member| rig.promise(member, &[(4, 1)], 8));
    rig.turn();
    (1..3).for_each(|member| rig.ack_now(member, 9));
    assert_eq!(rig.turn().last().unwrap(), "serving");
}

#[test]
fn the_set_shrinks_to_the_holders_of_records_that_may_be_committed() {
    let mut rig = recovering();
    rig.tick(SHRINK_AFTER);
    assert_eq!(cannot_catch_up(&mut rig, 1), ["propose 0 after generation 1"]);
    rig.decided(2, &[0], true);
    rig.turn();
    rig.ack_now(0, 21);
    assert_eq!(rig.turn().last().unwrap(), "serving");
}

#[test]
fn the_set_shrinks_if_its_full_members_lack_a_recorded_commit_or_were_rolled_back() {
    for (commit, rolled_back) in [(20, Vec::new()), (8, vec![MemberId(1)])] {
        let mut rig = TestEngine::fencing(2);
        rig.core.volume.bounds.commit = (Epoch::new(4), Lsn::new(commit));
        rig.core.volume.bounds.rolled_back = rolled_back;
        rig.promise(0, &[(4, 1)], 20);
        rig.promise(1, &[(4, 1)], 8);
        assert_eq!(cannot_catch_up(&mut rig, 1), [""; 0]);
        rig.tick(SHRINK_AFTER);
        assert_eq!(cannot_catch_up(&mut rig, 1), ["propose 0 after generation 1"]);
        rig.decided(2, &[0], true);
        rig.turn();
        rig.ack_now(0, 21);
        assert_eq!(rig.turn().last().unwrap(), "serving");
    }
}

#[test]
fn the_set_waits_for_a_member_that_is_catching_up() {
    let mut rig = recovering();
    rig.promise(2, &[(4, 1)], 8);
    rig.tick(SHRINK_AFTER);
    assert_eq!(cannot_catch_up(&mut rig, 1), [""; 0]);
}

#[test]
fn an_engine_stops_when_a_majority_keeps_refusing_a_record() {
    let mut rig = TestEngine::serving(3);
    rig.send_write(1, 0, 4096, 7);
    (1..3).for_each(|member| rig.refused(member, rig.session(member), Refusal::Full));
    rig.tick(SHRINK_AFTER);
    rig.turn();
    for member in 1..3 {
        rig.promise(member, &[(4, 1), (5, 11)], 11);
        rig.turn();
        assert_eq!(rig.core.state(), StateName::Serving);
        rig.refused(member, rig.session(member), Refusal::Full);
    }
    assert!(rig.turn().last().unwrap().starts_with("stopped: too few replicas have space"));
}
