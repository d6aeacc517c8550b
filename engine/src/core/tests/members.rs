//! Tests of members that connect, disconnect and refuse requests, in every engine state.

use super::rig::{BLOCKS, PLENTY, TestEngine};
use crate::core::{EngineEvent, LinkState, MemberId, StateName};
use holdfast_block::Op;
use holdfast_replica::ReadError;
use holdfast_types::{Epoch, Lsn};
use holdfast_wire::{Credits, Promise, Refusal};
use std::time::Duration;

#[test]
fn a_member_is_fenced_once_when_it_connects() {
    let mut rig = TestEngine::down(3, 3, |_| {});
    assert_eq!(rig.turn(), [""; 0]);
    rig.up(1);
    rig.up(1);
    assert_eq!(rig.turn(), ["fence 1 epoch 5"], "the fence is sent only once");
}

#[test]
fn a_commit_does_not_wait_for_the_slowest_of_three() {
    let mut rig = TestEngine::serving(3);
    for lsn in 12..40 {
        rig.send_write(lsn, 0, 4096, 1);
        rig.ack(lsn as u8 % 2, lsn);
        assert_eq!(rig.turn(), [""; 0]);
        rig.ack(2, lsn);
        assert_eq!(rig.turn()[0], format!("reply 1 {lsn} done"));
        // The remaining member acknowledges after the commit.
        rig.ack(1 - lsn as u8 % 2, lsn);
        rig.turn();
    }
}

#[test]
fn a_member_that_refuses_is_retried_with_exponential_backoff() {
    for refusal in [Refusal::Unknown, Refusal::Full, Refusal::Fenced { promised: Epoch::new(3) }] {
        let mut rig = TestEngine::fencing(3);
        let mut waited = vec![];
        for _ in 0..8 {
            let result = Err(refusal);
            rig.core.handle(EngineEvent::Promised { member: MemberId(2), result });
            assert_eq!((rig.turn().len(), rig.link(2)), (0, LinkState::Down), "{refusal}");
            let mut ms = 0;
            while rig.turn().is_empty() {
                rig.tick(Duration::from_millis(50));
                ms += 50;
            }
            waited.push(ms);
        }
        assert_eq!(waited, [100, 200, 400, 800, 1600, 2000, 2000, 2000]);
    }
}

#[test]
fn a_member_whose_disk_failed_is_asked_again_when_its_node_comes_back() {
    let mut rig = TestEngine::serving(3);
    rig.refused(2, 3, Refusal::DiskFailed);
    rig.tick(Duration::from_secs(4));
    assert!(!rig.turn().contains(&"fence 2 epoch 5".to_owned()));
    assert_eq!(rig.link(2), LinkState::Lost);
    rig.member_down(2);
    rig.up(2);
    assert_eq!(rig.turn(), ["fence 2 epoch 5"]);
    rig.refused(2, 4, Refusal::Unknown);
    // A member of another history is never fenced again.
    let history = holdfast_types::HistoryId::from_u128(9);
    let result = Err(Refusal::History { held: history });
    rig.core.handle(EngineEvent::Promised { member: MemberId(2), result });
    rig.member_down(2);
    rig.up(2);
    assert!(!rig.turn().contains(&"fence 2 epoch 5".to_owned()));
}

#[test]
fn an_unreachable_member_is_not_fenced() {
    let mut rig = TestEngine::serving(3);
    rig.refused(2, 3, Refusal::Full);
    rig.member_down(2);
    rig.tick(Duration::from_secs(4));
    assert_eq!(rig.turn(), [""; 0]);
    rig.up(2);
    assert_eq!(rig.turn(), ["fence 2 epoch 5"]);
}

#[test]
fn a_truncation_is_sent_again_until_it_is_confirmed() {
    let mut rig = TestEngine::fencing(3);
    rig.promise(0, &[(4, 1)], 10);
    rig.promise(1, &[(3, 1)], 12);
    assert!(rig.turn().contains(&"truncate 1 to 0".to_owned()));
    for _ in 0..3 {
        rig.member_down(1);
        rig.truncated(1);
        rig.up(1);
        assert_eq!(rig.turn(), ["fence 1 epoch 5"]);
        rig.promise(1, &[(3, 1)], 12);
        assert_eq!(rig.turn(), ["truncate 1 to 0"]);
    }
    rig.truncated(1);
    assert_eq!(rig.turn(), ["append 1 after 0/0 commit 0: ", "catch up 1/6 settle 0 from 0"]);
}

#[test]
fn a_promise_is_forgotten_with_its_connection() {
    let mut rig = TestEngine::fencing(3);
    rig.promise(0, &[(4, 1)], 90);
    rig.member_down(0);
    rig.promise(1, &[(4, 1)], 10);
    assert_eq!(rig.core.state(), StateName::Fencing);
    rig.promise(2, &[(4, 1)], 10);
    assert_eq!(rig.core.state(), StateName::Starting, "member 0 may be lost permanently");
}

/// This is safe because the epoch has no records yet, and a record that a quorum lacks was never
/// committed.
#[test]
fn when_all_that_hold_the_best_log_are_gone_another_is_chosen() {
    let mut rig = TestEngine::fencing(3);
    rig.promise(0, &[(4, 1)], 90);
    rig.promise(1, &[(4, 1)], 10);
    rig.turn();
    assert_eq!(rig.core.state(), StateName::Recovering);
    rig.member_down(0);
    assert_eq!(rig.turn(), ["fence 1 epoch 5"]);
    assert_eq!(rig.core.state(), StateName::Fencing);
    rig.promise(2, &[(4, 1)], 10);
    rig.promise(1, &[(4, 1)], 14);
    assert_eq!(rig.turn().last().unwrap(), "catch up 2/3 settle 0 from 1");
    rig.caught_up(2, 3, 14);
    rig.turn();
    rig.rejoin(0, &[(4, 1)], 90);
    assert_eq!(rig.turn(), ["truncate 0 to 14"]);
}

#[test]
fn the_best_log_is_not_chosen_again_after_the_epoch_has_started() {
    let mut rig = TestEngine::fencing(3);
    rig.promise(0, &[(4, 1)], 10);
    rig.promise(1, &[(4, 1)], 10);
    rig.turn();
    rig.member_down(0);
    rig.member_down(1);
    rig.promise(2, &[(4, 1)], 3);
    assert_eq!((rig.turn().len(), rig.core.state()), (0, StateName::Starting));
    rig.rejoin(1, &[(4, 1)], 10);
    assert_eq!(
        rig.turn(),
        [
            "append 1 after 4/10 commit 0: 11 epoch start",
            "append 2 after 4/3 commit 0: ",
            "catch up 2/3 settle 0 from 1"
        ]
    );
}

#[test]
fn a_best_log_that_ends_below_its_fetched_lsn_is_a_contradiction() {
    let mut rig = TestEngine::fencing(1);
    let promise = Promise { fetched_lsn: Lsn::new(11), ..TestEngine::promise_of(&[(4, 1)], 10) };
    rig.core.handle(EngineEvent::Promised { member: MemberId(0), result: Ok(promise) });
    let commands = rig.turn();
    assert!(
        commands[0].contains("the most up-to-date log ends at LSN 10, but LSN 11 was committed"),
        "{commands:?}"
    );
}

#[test]
fn a_learner_is_never_the_best_log() {
    let mut rig = TestEngine::with_set(3, 2, |_| {});
    rig.turn();
    rig.promise(2, &[(4, 1)], 90);
    assert_eq!(rig.core.state(), StateName::Fencing);
    rig.promise(0, &[(4, 1)], 10);
    rig.promise(1, &[(4, 1)], 10);
    assert_eq!(rig.turn()[0], "truncate 2 to 10");
}

#[test]
fn an_inconsistent_promise_makes_the_log_suspect() {
    let spoil: [fn(&mut Promise); 6] = [
        |promise| promise.last_lsn = Lsn::new(u64::MAX),
        |promise| promise.epochs.clear(),
        |promise| promise.epochs.reverse(),
        |promise| promise.last_epoch = Epoch::new(99),
        |promise| promise.applied_lsn = Lsn::new(11),
        |promise| promise.blocks = u64::MAX,
    ];
    for spoil in spoil {
        let mut promise = TestEngine::promise_of(&[(3, 1), (4, 5)], 10);
        spoil(&mut promise);
        let mut rig = TestEngine::fencing(3);
        rig.core.handle(EngineEvent::Promised { member: MemberId(0), result: Ok(promise) });
        rig.promise(1, &[(4, 1)], 10);
        assert_eq!(rig.core.state(), StateName::Fencing);
        rig.promise(2, &[(4, 1)], 10);
        assert_eq!(rig.core.state(), StateName::Starting);
    }
}

/// Logs keep only the last part of their epoch history: here, from epoch 4 at LSN 8 on.
fn of_short_history(members: u8) -> TestEngine {
    let mut rig = TestEngine::new(members);
    for member in 0..3 {
        rig.promise(member, &[(4, 8)], 10);
        rig.credits(member, PLENTY);
    }
    rig.turn();
    (0..3).for_each(|member| rig.ack(member, 11));
    rig.turn();
    assert_eq!(rig.core.state(), StateName::Serving);
    rig
}

/// Reconnects a member with this log, and returns the commands that its promise causes.
fn returns(
    rig: &mut TestEngine,
    member: u8,
    applied: u64,
    spans: &[(u64, u64)],
    last: u64,
) -> Vec<String> {
    rig.member_down(member);
    rig.up(member);
    rig.turn();
    let applied_lsn = Lsn::new(applied);
    let promise = Promise { applied_lsn, ..TestEngine::promise_of(spans, last) };
    rig.core.handle(EngineEvent::Promised { member: MemberId(member), result: Ok(promise) });
    rig.turn()
}

#[test]
fn a_member_behind_the_epoch_history_is_truncated_to_its_applied_lsn() {
    let mut rig = of_short_history(4);
    assert_eq!(returns(&mut rig, 3, 3, &[(1, 1), (2, 3)], 5), ["truncate 3 to 3"]);
    rig.truncated(3);
    assert_eq!(rig.turn()[0], "append 3 after 2/3 commit 11: ");
}

/// The records above the member's applied LSN may be uncommitted, however often it reconnects.
#[test]
fn a_lost_truncation_to_the_applied_lsn_is_repeated() {
    let mut rig = of_short_history(4);
    for _ in 0..2 {
        assert_eq!(returns(&mut rig, 3, 3, &[(1, 1), (2, 3)], 5), ["truncate 3 to 3"]);
    }
}

#[test]
fn the_history_of_one_stale_member_does_not_validate_another() {
    let mut rig = of_short_history(5);
    assert_eq!(returns(&mut rig, 3, 3, &[(1, 1), (2, 3)], 5), ["truncate 3 to 3"]);
    assert_eq!(returns(&mut rig, 4, 2, &[(1, 1), (2, 3)], 7), ["truncate 4 to 2"]);
    rig.truncated(4);
    assert_eq!(rig.turn()[0], "append 4 after 1/2 commit 11: ");
    // This log has a tail from another epoch, which the first member's history does not include.
    assert_eq!(returns(&mut rig, 4, 6, &[(2, 3), (3, 5)], 7), ["truncate 4 to 6"]);
    rig.truncated(4);
    assert_eq!(rig.turn()[0], "append 4 after 3/6 commit 11: ");
    assert_eq!(returns(&mut rig, 3, 3, &[(1, 1), (2, 3)], 5), ["truncate 3 to 3"]);
}

#[test]
fn an_applied_lsn_just_before_the_known_history_is_no_contradiction() {
    let mut rig = of_short_history(4);
    assert_eq!(returns(&mut rig, 3, 7, &[(3, 1)], 9), ["truncate 3 to 7"]);
}

#[test]
fn a_bad_block_or_disk_is_counted_and_read_elsewhere() {
    let mut rig = TestEngine::serving(3);
    rig.request(1, 1, Op::Read { offset: 0, len: 4096 });
    rig.turn();
    rig.read_fails(ReadError::Corrupt { block: 0 });
    assert_eq!(rig.turn(), ["read 1 0+1 at 11"]);
    rig.member_down(2);
    rig.read_fails(ReadError::Corrupt { block: 0 });
    assert_eq!(rig.turn(), [""; 0], "member 2 may return");
    rig.rejoin(2, &[(4, 1), (5, 11)], 11);
    assert_eq!(rig.turn().last().unwrap(), "read 2 0+1 at 11");
    rig.read_done(1, 3);
    assert_eq!(rig.turn()[0], "reply 1 1 4096 bytes 3*4096");
    assert_eq!(rig.core.counters().failed_reads, 2);
}

#[test]
fn credits_exclude_records_sequenced_after_the_report() {
    let mut rig = TestEngine::serving(2);
    let some = Credits { slots: 100, wal_bytes: 3 * 4096 };
    rig.lease(1, super::rig::LONG_MS);
    rig.credits(1, some);
    for tag in 0..2 {
        rig.write(tag, 0, 4096, 1);
    }
    rig.turn();
    // This report predates the two writes, which use two of its three blocks.
    rig.credits_as_of(1, Lsn::new(11), some);
    for tag in 2..4 {
        rig.write(tag, 0, 4096, 1);
    }
    rig.turn();
    assert_eq!(rig.records.len(), 3);
    rig.credits_as_of(1, Lsn::new(13), some);
    rig.turn();
    assert_eq!(rig.records.len(), 4);
}

/// A report that predates a reservation still includes the reserved slots.
#[test]
fn slots_are_not_promised_twice_while_a_reservation_is_in_flight() {
    let mut rig = TestEngine::serving(2);
    let one = Credits { slots: 1, ..PLENTY };
    rig.credits(1, Credits { slots: 0, ..PLENTY });
    rig.write(1, 0, 4096, 1);
    assert_eq!(rig.turn(), ["reserve 1 0+1"]);
    rig.credits(1, one);
    rig.write(2, 1 << 20, 4096, 2);
    assert_eq!(rig.turn(), ["reserve 1 256+1"]);
    rig.reserved(true);
    rig.reserved(false);
    rig.turn();
    rig.credits(1, one);
    rig.write(3, 1 << 21, 4096, 3);
    assert_eq!(rig.turn().len(), 2, "the append is sent to both members");
}

#[test]
fn a_volume_grows_with_a_record() {
    let mut rig = TestEngine::serving(1);
    let beyond = Op::Read { offset: BLOCKS * 4096, len: 4096 };
    rig.core.handle(EngineEvent::Resize { blocks: BLOCKS + 5 });
    let resize = format!("append 0 after 5/11 commit 11: 12 resize {}", BLOCKS + 5);
    assert_eq!(rig.turn(), [resize]);
    rig.request(1, 1, Op::Read { offset: BLOCKS * 4096, len: 4096 });
    assert_eq!(rig.turn(), ["reply 1 1 Invalid"], "the resize is not committed yet");
    assert_eq!(rig.core.blocks(), BLOCKS);
    rig.ack(0, 12);
    assert_eq!(rig.turn(), [format!("resized {}", BLOCKS + 5), "commit 0 12".into()]);
    rig.request(1, 2, beyond);
    assert_eq!(rig.turn(), [format!("read 0 {BLOCKS}+1 at 12")]);
    rig.core.handle(EngineEvent::Resize { blocks: 3 });
    assert_eq!(rig.turn(), [format!("resized {}", BLOCKS + 5)], "a volume never shrinks");
}

#[test]
fn an_attach_grows_the_volume_to_its_configured_size() {
    let mut rig = TestEngine::with(1, |config| config.blocks = BLOCKS + 5);
    rig.turn();
    rig.promise(0, &[(4, 1)], 10);
    let start = format!("append 0 after 4/10 commit 0: 11 epoch start, 12 resize {}", BLOCKS + 5);
    assert_eq!(rig.turn(), [start]);
    rig.ack(0, 11);
    assert_eq!(rig.turn(), ["commit 0 11"]);
    rig.ack(0, 12);
    assert_eq!(
        rig.turn(),
        [format!("resized {}", BLOCKS + 5), "commit 0 12".into(), "serving".into()]
    );

    let rig = TestEngine::with(1, |config| config.blocks = 7).serve();
    assert_eq!(
        rig.core.blocks(),
        BLOCKS,
        "a smaller configured size does not override the committed one"
    );
}
