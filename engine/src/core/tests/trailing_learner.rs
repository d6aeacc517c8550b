//! Tests of a member that catches up while a client writes continuously.

use super::rig::{PLENTY, TestEngine};
use crate::core::{EngineCommand, EngineEvent, LinkState, MemberId, MemberView};
use holdfast_block::Op;
use std::time::Duration;

/// The client keeps this many requests in flight, and the other members answer once in each step.
const DEPTH: u64 = 40;
const STEP: Duration = Duration::from_millis(10);
const STEPS_PER_SECOND: u64 = 100;

/// Member 2 returns, and needs 10 s for its first pass, in which the window overflows.
struct Returned {
    rig: TestEngine,
    /// The LSN of the member's last record.
    last: u64,
    /// The target of the member's catch-up, and the number of records that it has yet to fetch.
    pass: Option<(u64, u64)>,
}

impl Returned {
    fn new() -> Self {
        let mut rig = TestEngine::with(3, |config| config.shrink_after_ms = 5000).serve();
        rig.member_down(2);
        let mut this = Self { rig, last: 11, pass: None };
        (0..6).for_each(|_| _ = this.second(0));
        assert!(!this.view().voter);
        this.rig.up(2);
        (0..10).for_each(|_| {
            assert_eq!(this.second(0), 100, "writes are not throttled during the first pass")
        });
        this.pass = this.pass.map(|(target, _)| (target, 0));
        this
    }

    fn view(&self) -> MemberView {
        self.rig.core.status().find(|view| view.member == MemberId(2)).unwrap()
    }

    /// Runs for a second, and returns the client's rate. The result and the member's `speed` are
    /// percentages of the client's full rate.
    fn second(&mut self, speed: u64) -> u64 {
        let before = self.rig.core.commit_lsn().get();
        (0..STEPS_PER_SECOND).for_each(|_| self.step(DEPTH * speed / 100));
        (self.rig.core.commit_lsn().get() - before) * 100 / (DEPTH * STEPS_PER_SECOND)
    }

    fn step(&mut self, records: u64) {
        let (streams, rig) = (self.view().link == LinkState::Streaming, &mut self.rig);
        rig.tick(STEP);
        (0..3).for_each(|member| rig.credits(member, PLENTY));
        while rig.core.in_flight() < DEPTH as usize {
            rig.request(1, 0, Op::Discard { offset: 0, len: 4096 });
        }
        rig.core.flush();
        let (end, mut commands) = (rig.core.last_lsn().get(), Vec::new());
        (0..2).for_each(|member| rig.ack_now(member, end));
        if streams {
            self.last = end.min(self.last + records);
            rig.ack_now(2, self.last);
        }
        self.pass = self.pass.map(|(target, left)| (target, left.saturating_sub(records)));
        if let Some((target, _)) = self.pass.take_if(|(_, left)| *left == 0) {
            self.last = target;
            rig.caught_up(2, rig.session(2), target);
        }
        rig.core.take_commands(&mut commands);
        for command in commands {
            match command {
                EngineCommand::Fence { .. } => {
                    // The test harness records the new stream session.
                    rig.show(command);
                    rig.promise(2, &[(4, 1), (5, 11)], self.last);
                }
                EngineCommand::CatchUp { catch_up, .. } => {
                    self.pass = Some((catch_up.settle.get(), catch_up.settle.get() - self.last));
                }
                EngineCommand::ProposeSet { generation, members } => {
                    let generation = generation.next();
                    rig.core.handle(EngineEvent::SetDecided {
                        generation,
                        members,
                        accepted: true,
                    });
                }
                _ => {}
            }
        }
    }

    /// Runs until `done` holds, and returns the client's lowest rate.
    fn until(&mut self, speed: u64, done: fn(MemberView) -> bool) -> u64 {
        let mut lowest = 100;
        for _ in 0..1000 {
            lowest = lowest.min(self.second(speed));
            if done(self.view()) {
                return lowest;
            }
        }
        panic!("{:?}", self.view());
    }
}

#[test]
fn writes_are_limited_only_as_far_and_as_long_as_a_member_needs_it() {
    for (speed, lowest) in [(200, 100..=100), (100, 45..=55)] {
        let mut member = Returned::new();
        let found = member.until(speed, |view| view.voter || view.slow);
        assert!(lowest.contains(&found) && !member.view().slow, "{speed}: {found}");
        assert_eq!(member.second(speed), 100);
    }
}

#[test]
fn a_member_that_cannot_keep_up_is_reported_and_left_behind() {
    // At the higher speed, the member catches up under a write limit, and falls behind again once
    // the limit is lifted.
    for speed in [20, 50] {
        let mut member = Returned::new();
        assert!(member.until(speed, |view| view.slow) >= 24, "{speed}");
        (0..40).for_each(|_| assert_eq!(member.second(speed), 100));
        assert!(member.view().slow && !member.view().voter, "{speed}");
        assert_eq!(member.until(400, |view| view.voter && !view.slow), 100);
    }
}

#[test]
fn reconnecting_does_not_hide_that_a_member_is_too_slow() {
    let mut member = Returned::new();
    let is_reported = (0..20).any(|round| {
        // The member's passes alternate between a gain and a loss, and it reconnects after each.
        (0..[10, 40][round % 2]).for_each(|_| _ = member.second(0));
        member.last += [30_000, 10_000][round % 2];
        member.rig.member_down(2);
        member.step(0);
        member.rig.up(2);
        member.second(0);
        member.view().slow
    });
    assert!(is_reported);
}
