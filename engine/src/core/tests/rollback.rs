//! Recovery with members that were restored from an image.

use super::rig::{SHRINK_AFTER, TestEngine};
use crate::core::{EngineEvent, MemberId, StateName};
use holdfast_types::{Epoch, Lsn, ProgressBounds, ReplicaId};
use holdfast_wire::{Promise, Refusal};

const LOG: &[(u64, u64)] = &[(4, 1)];

/// An engine whose members are each known to have reached these LSNs.
fn with_bounds(held: &[u64]) -> TestEngine {
    let mut rig = TestEngine::fencing(held.len() as u8);
    let held = held.iter().copied().map(Lsn::new);
    rig.core.volume.bounds = ProgressBounds {
        commit: (Epoch::new(4), held.clone().max().unwrap()),
        held: (0..).map(MemberId).zip(held).collect(),
        rolled_back: Vec::new(),
    };
    rig
}

fn assert_waits(rig: &mut TestEngine) {
    rig.tick(SHRINK_AFTER * 2);
    assert_eq!(rig.turn(), [""; 0]);
    assert_eq!(rig.core.state(), StateName::Fencing);
}

fn assert_stops(rig: &mut TestEngine, reason: &str) {
    let commands = rig.turn();
    assert!(commands.last().unwrap().starts_with(&format!("stopped: {reason}")), "{commands:?}");
}

#[test]
fn a_member_below_its_bound_or_on_a_rolled_back_node_is_not_counted() {
    for (last, marked) in [(9, vec![]), (10, vec![MemberId(0)])] {
        let mut rig = with_bounds(&[10, 10, 10]);
        rig.core.volume.bounds.rolled_back = marked;
        rig.promise(0, LOG, last);
        rig.promise(1, LOG, 10);
        assert_waits(&mut rig);
        rig.promise(2, LOG, 15);
        assert_eq!(rig.core.last_lsn().get(), 15);
    }
}

#[test]
fn a_member_that_merely_lags_is_counted() {
    let mut rig = with_bounds(&[4, 10, 10]);
    rig.promise(0, LOG, 4);
    rig.promise(1, LOG, 10);
    assert_eq!(rig.core.state(), StateName::Recovering);
}

#[test]
fn with_all_promises_the_recorded_commit_decides() {
    let answer = |last| {
        let mut rig = with_bounds(&[10, 10, 10]);
        (0..).zip([5, 6, last]).for_each(|(member, last)| rig.promise(member, LOG, last));
        rig
    };
    assert_eq!(answer(10).core.state(), StateName::Recovering);
    assert_stops(&mut answer(9), "its replicas were rolled back");
}

#[test]
fn the_first_of_two_promises_does_not_decide() {
    let mut rig = TestEngine::fencing(2);
    rig.promise(0, LOG, 5);
    rig.turn();
    rig.promise(1, LOG, 20);
    assert_eq!(rig.core.last_lsn().get(), 20);
}

#[test]
fn a_member_with_other_committed_records_stops_the_engine() {
    for applied in [5, 15] {
        let mut rig = TestEngine::fencing(3);
        (0..2).for_each(|member| rig.promise(member, LOG, 5));
        let member = MemberId(2);
        let promise = Promise { applied_lsn: Lsn::new(applied), ..TestEngine::promise_of(LOG, 20) };
        rig.core.handle(EngineEvent::Promised { member, result: Ok(promise) });
        let refusal = Refusal::Mismatch { last: Lsn::new(20), last_epoch: Epoch::new(4) };
        rig.core.handle(EngineEvent::Truncated { member, result: Err(refusal) });
        assert_stops(&mut rig, "member 2 contradicts the committed log: it has committed other");
    }
}

#[test]
fn a_report_has_only_committed_records() {
    let report = |rig: &TestEngine| rig.core.progress(|it| Some(ReplicaId::from_u128(it.0.into())));
    assert_eq!(report(&TestEngine::fencing(3)), None);
    let mut rig = TestEngine::serving(3);
    rig.send_write(1, 0, 4096, 7);
    rig.send_write(2, 4096, 4096, 7);
    rig.ack(0, 13);
    rig.ack(1, 12);
    let held: Vec<_> = report(&rig).unwrap().held.iter().map(|(_, lsn)| lsn.get()).collect();
    assert_eq!(held, [12, 12, 11]);
}

#[test]
fn an_abandoned_history_does_not_win_by_its_higher_epoch() {
    let mut rig = with_bounds(&[10, 10, 10]);
    rig.core.volume.bounds.commit.0 = Epoch::new(2);
    rig.promise(2, &[(1, 1), (4, 15)], 20);
    rig.promise(0, &[(1, 1), (2, 6)], 10);
    assert_eq!(rig.core.last_lsn().get(), 10);
}

#[test]
fn the_mutant_that_ignores_the_recorded_commit_is_caught() {
    use holdfast_types::mutant::{Mutant, assert_caught};
    assert_caught(Mutant::RecordedCommitIgnored, with_all_promises_the_recorded_commit_decides);
}
