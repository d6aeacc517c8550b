//! A member's node announces its shutdown.

use super::rig::TestEngine;
use crate::core::{EngineEvent, MemberId};

fn announced(members: u8, minimum: u8) -> TestEngine {
    let mut rig = TestEngine::with(members, |config| config.target.min_replicas = minimum).serve();
    rig.core.handle(EngineEvent::MemberStopping { member: MemberId(1) });
    assert_eq!(rig.run_for(1000), [""; 0], "an idle volume keeps its set");
    rig
}

fn proposes(rig: &mut TestEngine, within_ms: u64) -> bool {
    rig.run_for(within_ms).iter().any(|line| line.starts_with("propose"))
}

#[test]
fn a_write_waits_only_for_the_decision() {
    let mut rig = announced(2, 1);
    rig.member_down(1);
    rig.write(1, 0, 4096, 7);
    assert_eq!(rig.run_for(0), ["propose 0 after generation 1"]);
    rig.decided(2, &[0], true);
    rig.turn();
    rig.ack(0, 12);
    assert_eq!(rig.turn()[0], "reply 1 1 done");
}

#[test]
fn a_stopping_member_votes_again_after_a_restart_or_when_the_announcement_expires() {
    for restarts in [true, false] {
        let mut rig = announced(2, 1);
        rig.write(1, 0, 4096, 7);
        assert!(proposes(&mut rig, 0));
        rig.decided(2, &[0], true);
        rig.acks(0..2, 12);
        assert!(!proposes(&mut rig, 20_000));
        if restarts {
            rig.member_down(1);
            rig.rejoin(1, &[(4, 1), (5, 11)], 12);
        }
        assert!(proposes(&mut rig, if restarts { 0 } else { 40_000 }));
    }
}

#[test]
fn the_set_stays_at_the_minimum_and_while_it_has_a_quorum() {
    for (members, minimum) in [(2, 2), (3, 3), (3, 2)] {
        let mut rig = announced(members, minimum);
        rig.member_down(1);
        rig.write(1, 0, 4096, 7);
        assert!(!proposes(&mut rig, 4000), "{members} members, minimum {minimum}");
    }
}

#[test]
fn a_slow_member_keeps_its_vote_while_the_minimum_would_rest_on_a_stopping_one() {
    let mut rig = announced(3, 2);
    rig.send_write(1, 0, 4096, 7);
    rig.acks(0..2, 12);
    assert!(!proposes(&mut rig, 50_000));
    assert!(proposes(&mut rig, 15_000), "the announcement has expired");
}
