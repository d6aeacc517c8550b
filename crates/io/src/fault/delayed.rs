//! Delays completions by a number of polls or by a duration, to simulate a slow device.

use crate::disk::Completion;
use rustix::{
    event::{EventfdFlags, eventfd},
    time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    },
};
use std::{
    io, mem,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    time::{Duration, Instant},
};

/// The longest sleep of a blocking wait, because the inner disk may complete operations meanwhile.
const WAIT_STEP: Duration = Duration::from_millis(1);

struct DelayedCompletion {
    polls: u64,
    due: Option<Instant>,
    completion: Completion,
}

impl DelayedCompletion {
    fn is_due(&self, now: Instant) -> bool {
        self.due.is_none_or(|due| due <= now)
    }
}

pub(super) struct DelayedCompletions {
    all: Vec<DelayedCompletion>,
    /// Readable while a completion is waiting only for further polls.
    poll_wake: OwnedFd,
    /// Readable when the earliest time-delayed completion is due.
    timer: OwnedFd,
}

impl DelayedCompletions {
    pub(super) fn new() -> io::Result<Self> {
        let poll_wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        Ok(Self { all: Vec::new(), poll_wake, timer })
    }

    /// Returns the descriptors to poll in addition to the inner disk's.
    pub(super) fn wakes(&self) -> [BorrowedFd<'_>; 2] {
        [self.poll_wake.as_fd(), self.timer.as_fd()]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Delays a completion by `hold`, and then by `polls` further polls.
    pub(super) fn keep(&mut self, polls: u64, hold: Duration, completion: Completion) {
        let due = (!hold.is_zero()).then(|| Instant::now() + hold);
        self.all.push(DelayedCompletion { polls, due, completion });
    }

    /// Delivers the completions that are due.
    pub(super) fn deliver_due(&mut self, done: &mut Vec<Completion>) {
        let now = Instant::now();
        for mut one in mem::take(&mut self.all) {
            if !one.is_due(now) {
                self.all.push(one);
            } else if one.polls > 0 {
                one.polls -= 1;
                self.all.push(one);
            } else {
                done.push(one.completion);
            }
        }
    }

    /// Arms the eventfd and the timer for the pending completions.
    pub(super) fn set_wakes(&self) {
        let mut wakes = [0; 8];
        let _ = rustix::io::read(&self.poll_wake, &mut wakes);
        let now = Instant::now();
        if self.all.iter().any(|one| one.is_due(now)) {
            let _ = rustix::io::write(&self.poll_wake, &1u64.to_ne_bytes());
        }
        let first = self.all.iter().filter(|one| !one.is_due(now)).filter_map(|one| one.due).min();
        // A zero value disarms the timer, so a pending deadline must be at least 1 ns away.
        let left = first.map(|due| due.saturating_duration_since(now).max(Duration::from_nanos(1)));
        let left = left.unwrap_or(Duration::ZERO);
        let it_value = Timespec {
            tv_sec: i64::try_from(left.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: left.subsec_nanos().into(),
        };
        let it_interval = Timespec { tv_sec: 0, tv_nsec: 0 };
        let timer = Itimerspec { it_interval, it_value };
        let _ = timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &timer);
    }

    /// Sleeps until the earliest completion is due, but at most for `WAIT_STEP`.
    pub(super) fn sleep(&self) {
        let now = Instant::now();
        let left =
            |one: &DelayedCompletion| one.due.map_or(Duration::ZERO, |due| due - now.min(due));
        let first = self.all.iter().map(left).min().unwrap_or(Duration::ZERO);
        std::thread::sleep(first.min(WAIT_STEP));
    }
}

/// Limits a disk's throughput by queueing its transfers one after another.
#[derive(Default)]
pub(super) struct Backlog {
    until: Option<Instant>,
}

impl Backlog {
    /// Queues a transfer, and returns the time until it completes.
    pub(super) fn add(&mut self, bytes: u64, blocks_per_s: u64) -> Duration {
        let Some(ns) = (bytes.div_ceil(holdfast_types::BLOCK_BYTES as u64) * 1_000_000_000)
            .checked_div(blocks_per_s)
        else {
            return Duration::ZERO;
        };
        let now = Instant::now();
        let until = self.until.map_or(now, |until| until.max(now)) + Duration::from_nanos(ns);
        *self.until.insert(until) - now
    }
}
