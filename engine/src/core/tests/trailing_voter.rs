//! A voter trails the quorum while a client writes continuously.

use super::rig::{PLENTY, TestEngine};
use crate::core::{EngineCommand, EngineEvent, MemberId};
use holdfast_block::Op;
use std::time::Duration;

/// Members 0 and 1 store up to 4,000 records a second, and member 2 starts a second behind them.
struct Trailing {
    rig: TestEngine,
    last: u64,
}

impl Trailing {
    fn new() -> Self {
        let rig = TestEngine::with(3, |config| config.target.min_replicas = 2).serve();
        let mut this = Self { rig, last: 11 };
        this.run(1, 0);
        this
    }

    /// Returns the client's rate. It and the `speed` of member 2 are percentages of the full rate.
    fn run(&mut self, seconds: u64, speed: u64) -> u64 {
        let rig = &mut self.rig;
        let before = rig.core.commit_lsn().get();
        for _ in 0..seconds * 100 {
            rig.tick(Duration::from_millis(10));
            (0..3).for_each(|member| rig.credits(member, PLENTY));
            while rig.core.in_flight() < 40 {
                rig.request(1, 0, Op::Discard { offset: 0, len: 4096 });
            }
            rig.core.flush();
            let (end, mut commands) = (rig.core.last_lsn().get(), Vec::new());
            self.last = end.min(self.last + 40 * speed / 100);
            rig.acks(0..2, end);
            rig.ack(2, self.last);
            rig.core.take_commands(&mut commands);
            assert!(!commands.iter().any(|it| matches!(it, EngineCommand::ProposeSet { .. })));
        }
        (rig.core.commit_lsn().get() - before) / (40 * seconds)
    }

    fn backlog(&self) -> u64 {
        self.rig.core.commit_lsn().get() - self.last
    }
}

#[test]
fn an_equal_voter_works_off_its_backlog_and_keeps_its_vote() {
    let mut voter = Trailing::new();
    assert!(voter.run(15, 100) >= 85);
    assert!(voter.backlog() <= 600, "{}", voter.backlog());
    assert_eq!(voter.run(25, 100), 100);
}

#[test]
fn a_slower_voter_limits_writes_only_while_another_one_stops() {
    let mut voter = Trailing::new();
    assert_eq!(voter.run(4, 50), 100);
    voter.rig.core.handle(EngineEvent::MemberStopping { member: MemberId(1) });
    assert!(voter.run(18, 50) >= 25);
    assert!(voter.backlog() <= 1000, "{}", voter.backlog());
}

#[test]
fn a_limit_ends_when_its_voter_falls_sick() {
    for speed in [0, 30] {
        let mut voter = Trailing::new();
        voter.run(3, 100);
        assert!(voter.run(1, 100) < 90);
        voter.run(3, speed);
        assert_eq!(voter.run(2, speed), 100);
    }
}

#[test]
fn a_stopping_voter_is_needed_until_the_others_are_close() {
    let mut voter = Trailing::new();
    voter.run(4, 50);
    assert!(!voter.rig.core.relies_on(MemberId(2)));
    voter.rig.core.handle(EngineEvent::MemberStopping { member: MemberId(1) });
    assert!(voter.rig.core.relies_on(MemberId(1)));
    let is_released = (0..20).any(|_| {
        voter.run(1, 50);
        !voter.rig.core.relies_on(MemberId(1))
    });
    assert!(is_released && voter.backlog() <= 1000, "{}", voter.backlog());
}
