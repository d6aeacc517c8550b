//! Tests of members that lack records older than the window.

use super::rig::{PLENTY, TestEngine};
use crate::core::{EngineEvent, LinkState, MemberId, StateName, WINDOW_RECORDS_MAX};
use holdfast_block::Op;
use holdfast_types::{Epoch, Lsn};
use holdfast_wire::{Promise, Refusal, StreamSession, catchup::CatchUpError};
use std::time::Duration;

/// Writes one block and has members 0 and 1 acknowledge it.
fn commit_one(rig: &mut TestEngine, lsn: u64) {
    rig.send_write(lsn, 0, 4096, 1);
    rig.acks_now([0, 1], lsn);
    rig.turn();
}

/// Returns an engine whose member 2 disconnected at LSN 11, returned at LSN 13, and is catching up.
fn behind() -> TestEngine {
    let mut rig = TestEngine::serving(3);
    rig.member_down(2);
    commit_one(&mut rig, 12);
    commit_one(&mut rig, 13);
    rig.up(2);
    assert_eq!(rig.turn(), ["fence 2 epoch 5"]);
    rig.promise(2, &[(4, 1), (5, 11)], 11);
    assert_eq!(
        rig.turn(),
        ["append 2 after 5/11 commit 13: ", "catch up 2/4 settle 13 from 0 1"],
        "the member first settles the records that it has"
    );
    rig
}

#[test]
fn streaming_resumes_from_the_window_after_a_catch_up() {
    let mut rig = behind();
    commit_one(&mut rig, 14);
    rig.caught_up(2, 4, 13);
    assert_eq!(
        rig.turn(),
        ["append 2 after 5/13 commit 14: 14 write 0+1 1*4096"],
        "the window kept the record during the catch-up"
    );
    assert_eq!(rig.link(2), LinkState::Streaming);
    rig.send_write(15, 0, 4096, 1);
    rig.ack_now(0, 15);
    rig.ack_now(2, 14);
    assert_eq!(rig.turn(), [""; 0]);
    rig.ack_now(2, 15);
    assert_eq!(rig.turn()[0], "reply 1 15 done", "the member is part of the quorum again");
}

#[test]
fn a_member_that_catches_up_neither_votes_nor_serves_reads() {
    let mut rig = behind();
    rig.send_write(14, 0, 4096, 1);
    rig.acks_now([0, 2], 14);
    assert_eq!(rig.turn(), [""; 0]);
    rig.member_down(0);
    rig.member_down(1);
    rig.request(2, 20, Op::Read { offset: 0, len: 4096 });
    assert_eq!(rig.turn(), [""; 0]);
}

#[test]
fn records_that_left_the_window_need_another_pass() {
    let mut rig = behind();
    commit_one(&mut rig, 14);
    rig.caught_up(2, 4, 12);
    assert_eq!(
        rig.turn(),
        ["append 2 after 5/12 commit 14: ", "catch up 2/4 settle 14 from 0 1"],
        "a shorter pass starts where the last one ended"
    );
    rig.caught_up(2, 4, 12);
    assert_eq!(rig.turn(), [""; 0], "a pass without progress is not retried immediately");
    rig.tick(Duration::from_millis(100));
    assert_eq!(rig.turn().len(), 2);
    rig.caught_up(2, 4, 14);
    assert_eq!(rig.turn(), ["append 2 after 5/14 commit 14: "]);
    assert_eq!(rig.link(2), LinkState::Streaming);
}

#[test]
fn the_window_stays_bounded_during_a_catch_up() {
    let mut rig = behind();
    let mut lsn = 13;
    while lsn < 13 + WINDOW_RECORDS_MAX as u64 + 100 {
        for _ in 0..1000 {
            lsn += 1;
            rig.write(lsn, 0, 4096, 1);
        }
        (0..2).for_each(|member| rig.credits(member, PLENTY));
        rig.turn();
        rig.acks_now([0, 1], lsn);
        rig.turn();
        assert!(rig.core.log.window().len() <= WINDOW_RECORDS_MAX + 1000);
    }
    assert!(rig.core.log.window().first() > Lsn::new(14));
    rig.caught_up(2, 4, 13);
    assert_eq!(rig.turn().len(), 2, "the member starts another catch-up");
}

#[test]
fn sources_are_complete_members() {
    let mut rig = TestEngine::serving(3);
    rig.member_down(2);
    commit_one(&mut rig, 12);
    rig.send_write(13, 0, 4096, 1);
    rig.member_down(1);
    rig.up(1);
    rig.rejoin(2, &[(4, 1), (5, 11)], 11);
    assert_eq!(
        rig.turn(),
        ["append 2 after 5/11 commit 12: ", "catch up 2/5 settle 12 from 0"],
        "member 1 has not promised again"
    );
    rig.member_down(0);
    let result = Err(CatchUpError::NoSource("gone".into()));
    let (member, session) = (MemberId(2), StreamSession(5));
    rig.core.handle(EngineEvent::CaughtUp { member, session, result });
    rig.tick(Duration::from_secs(1));
    assert_eq!(rig.turn(), [""; 0], "no source is available");
    rig.promise(1, &[(4, 1), (5, 11)], 13);
    rig.ack_now(1, 13);
    let commands = rig.turn();
    assert_eq!(commands.last().unwrap(), "catch up 2/5 settle 12 from 1");
}

#[test]
fn answers_of_other_streams_and_other_logs_do_not_count() {
    let mut rig = behind();
    rig.caught_up(2, 3, 13);
    assert_eq!((rig.turn().len(), rig.link(2)), (0, LinkState::Behind));
    rig.caught_up(2, 4, 99);
    assert_eq!(
        (rig.turn().len(), rig.link(2)),
        (0, LinkState::Down),
        "the reported LSN is beyond the engine's log"
    );
    rig.tick(Duration::from_millis(100));
    assert_eq!(rig.turn(), ["fence 2 epoch 5"]);
    rig.promise(2, &[(4, 1), (5, 11)], 11);
    rig.turn();
    rig.caught_up(2, 5, 10);
    assert_eq!(rig.link(2), LinkState::Down, "the reported LSN is below the member's previous one");
}

#[test]
fn a_failed_catch_up_is_retried_after_a_delay() {
    let mut rig = behind();
    for error in [CatchUpError::NoSource("no one".into()), CatchUpError::Full] {
        let (member, session) = (MemberId(2), StreamSession(4));
        rig.core.handle(EngineEvent::CaughtUp { member, session, result: Err(error) });
        assert_eq!(rig.turn(), [""; 0]);
        rig.tick(Duration::from_millis(200));
        assert_eq!(rig.turn().len(), 2);
    }
    let result = Err(CatchUpError::Refused(Refusal::Fenced { promised: Epoch::new(6) }));
    let (member, session) = (MemberId(2), StreamSession(4));
    rig.core.handle(EngineEvent::CaughtUp { member, session, result });
    assert!(rig.turn()[0].starts_with("stopped: epoch 6"));
}

#[test]
fn a_catch_up_that_timed_out_keeps_its_target() {
    let mut rig = behind();
    commit_one(&mut rig, 14);
    for (waited_ms, target) in [(30_000, 13), (30_000, 13), (0, 14)] {
        rig.core.time.awake_ms += waited_ms;
        let result = Err(CatchUpError::NoSource("it did not answer in time".into()));
        let (member, session) = (MemberId(2), StreamSession(4));
        rig.core.handle(EngineEvent::CaughtUp { member, session, result });
        let commands = rig.run_for(2000);
        let order = format!("catch up 2/4 settle {target} from 0 1");
        assert!(commands.contains(&order), "{commands:?}");
    }
}

/// Only one member has a complete log, so another must catch up before the epoch can start.
#[test]
fn a_volume_may_have_to_be_caught_up_before_it_is_served() {
    let mut rig = TestEngine::fencing(3);
    rig.promise(0, &[(3, 1)], 8);
    rig.promise(1, &[(3, 1), (4, 9)], 20);
    assert_eq!(
        rig.turn(),
        [
            "append 1 after 4/20 commit 0: ",
            "append 0 after 3/8 commit 0: ",
            "catch up 0/1 settle 0 from 1"
        ],
        "the source learns that its log is the engine's before it is asked"
    );
    assert_eq!(rig.core.state(), StateName::Recovering);
    rig.caught_up(0, 1, 20);
    assert_eq!(
        rig.turn(),
        [
            "append 0 after 4/20 commit 0: 21 epoch start",
            "append 1 after 4/20 commit 0: 21 epoch start"
        ]
    );
    rig.acks_now([0, 1], 21);
    assert_eq!(rig.turn().last().unwrap(), "serving");
}

#[test]
fn an_unfetchable_best_log_is_abandoned_once_a_quorum_lacks_it() {
    let mut rig = TestEngine::fencing(3);
    rig.promise(0, &[(4, 1)], 8);
    rig.promise(1, &[(4, 1)], 20);
    let fail = |rig: &mut TestEngine| {
        rig.tick(Duration::from_secs(2));
        rig.turn();
        let result = Err(CatchUpError::NoSource("a bad block".into()));
        let session = StreamSession(rig.session(0));
        rig.core.handle(EngineEvent::CaughtUp { member: MemberId(0), session, result });
        rig.turn()
    };
    for _ in 0..5 {
        fail(&mut rig);
        assert_eq!(
            rig.link(1),
            LinkState::Streaming,
            "the third member may hold all 20 records as committed"
        );
    }
    rig.promise(2, &[(4, 1)], 8);
    assert_eq!(fail(&mut rig), ["fence 0 epoch 5", "fence 2 epoch 5"]);
    rig.promise(0, &[(4, 1)], 8);
    rig.promise(2, &[(4, 1)], 8);
    rig.turn();
    rig.acks_now([0, 2], 9);
    assert_eq!(rig.turn().last().unwrap(), "serving");
    rig.tick(Duration::from_secs(2));
    rig.turn();
    rig.promise(1, &[(4, 1)], 20);
    assert_eq!(rig.link(1), LinkState::Truncating);
}

/// Applied records are committed, so a catch-up can use the applied LSN as its target.
#[test]
fn applied_records_are_announced_as_committed() {
    let applied_lsn = Lsn::new(15);
    let mut rig = TestEngine::fencing(3);
    rig.promise(0, &[(4, 1)], 5);
    let promise = Promise { applied_lsn, ..TestEngine::promise_of(&[(4, 1)], 20) };
    rig.core.handle(EngineEvent::Promised { member: MemberId(1), result: Ok(promise) });
    assert_eq!(
        rig.turn(),
        [
            "append 1 after 4/20 commit 15: ",
            "append 0 after 4/5 commit 15: ",
            "catch up 0/1 settle 15 from 1"
        ]
    );
}

#[test]
fn a_suspect_log_neither_fetches_nor_is_fetched_from() {
    let mut rig = TestEngine::serving(3);
    rig.member_down(2);
    commit_one(&mut rig, 12);
    rig.up(2);
    rig.turn();
    let promise = Promise { suspect: true, ..TestEngine::promise_of(&[(4, 1), (5, 11)], 12) };
    rig.core.handle(EngineEvent::Promised { member: MemberId(2), result: Ok(promise) });
    assert_eq!(rig.turn(), [""; 0]);
    let view = rig.core.status().nth(2).expect("the member exists");
    assert_eq!((view.link, view.refused), (LinkState::Behind, Some(Refusal::Suspect)));
}

#[test]
fn a_suspect_member_is_fenced_again_until_it_has_been_reset() {
    let mut rig = TestEngine::serving(3);
    rig.member_down(2);
    commit_one(&mut rig, 12);
    rig.up(2);
    rig.turn();
    // The replica refuses, because it does not know yet which epoch it has promised.
    let refused = Err(Refusal::Suspect);
    rig.core.handle(EngineEvent::Promised { member: MemberId(2), result: refused });
    let suspect = Promise { suspect: true, ..TestEngine::promise_of(&[(4, 1), (5, 11)], 12) };
    let mut commands = Vec::new();
    for asked in 0..3 {
        rig.tick(Duration::from_secs(2));
        let turn = rig.turn();
        assert_eq!(turn[0], "fence 2 epoch 5", "{asked}");
        commands.extend(turn);
        rig.core.handle(EngineEvent::Promised { member: MemberId(2), result: Ok(suspect.clone()) });
    }
    commands.extend(rig.turn());
    assert!(!commands.iter().any(|commands| commands.contains("append 2")), "{commands:?}");
    assert!(commands.iter().any(|commands| commands.starts_with("propose 0 1 ")), "{commands:?}");
    rig.tick(Duration::from_secs(2));
    rig.turn();
    rig.promise(2, &[(4, 1)], 10);
    let led = ["append 2 after 4/10 commit 12: ", "catch up 2/8 settle 12 from 0 1"];
    assert_eq!(rig.turn(), led);
    let view = rig.core.status().nth(2).expect("the member exists");
    assert_eq!((view.link, view.refused), (LinkState::Behind, None));
}

#[test]
fn a_hung_holder_of_the_best_log_is_bypassed_once_a_quorum_waits_for_it() {
    let mut rig = TestEngine::fencing(3);
    rig.promise(0, &[(4, 1)], 8);
    rig.promise(1, &[(4, 1)], 20);
    rig.run_for(6000);
    assert_eq!(rig.link(1), LinkState::Streaming, "the third member may hold all 20 records");
    rig.promise(2, &[(4, 1)], 8);
    rig.run_for(4900);
    assert_eq!(rig.core.state(), StateName::Recovering);
    rig.run_for(100);
    assert_eq!(rig.core.state(), StateName::Fencing);
    rig.promise(0, &[(4, 1)], 8);
    rig.promise(2, &[(4, 1)], 8);
    rig.turn();
    rig.acks_now([0, 2], 9);
    rig.turn();
    assert_eq!(rig.core.state(), StateName::Serving);
}
