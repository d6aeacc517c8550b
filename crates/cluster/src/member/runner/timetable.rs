//! Decides when a controller's next pass runs. This module performs no I/O and reads no clock.

use super::schedule::{Next, Timing};
use std::time::{Duration, Instant};

/// What the runner does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Pass,
    /// A change of leadership always ends the wait.
    Wait {
        until: Option<Instant>,
        is_wakeable: bool,
    },
}

/// The state of one controller's schedule.
pub(super) struct Timetable {
    timing: Timing,
    leads: bool,
    /// When the next pass runs without a wake-up.
    due: Option<Instant>,
    /// Wake-ups are not taken before this time.
    deaf_until: Instant,
}

impl Timetable {
    pub(super) fn new(timing: Timing, now: Instant) -> Self {
        Self { due: timing.first_after.map(|it| now + it), timing, leads: false, deaf_until: now }
    }

    pub(super) fn step(&self, now: Instant) -> Step {
        if self.timing.is_for_leader && !self.leads {
            Step::Wait { until: None, is_wakeable: false }
        } else if self.due.is_some_and(|due| due <= now) {
            Step::Pass
        } else if now < self.deaf_until {
            Step::Wait { until: Some(self.deaf_until), is_wakeable: false }
        } else {
            Step::Wait { until: self.due, is_wakeable: true }
        }
    }

    pub(super) fn wake(&mut self, now: Instant) {
        let due = self.due.into_iter().fold(now + self.timing.batch, Instant::min);
        (self.due, self.deaf_until) = (Some(due), due);
    }

    /// A new leader runs its first pass when its pause or period would have ended on a follower. The controllers
    /// then do not all start at once, and frequent elections cannot postpone a long period for ever.
    pub(super) fn set_leads(&mut self, leads: bool, now: Instant) {
        self.leads = leads;
        if leads && self.timing.is_for_leader {
            let wait = self.timing.period.zip(self.due).map(|(period, due)| match due > now {
                true => due - now,
                false => {
                    let into_period = (now - due).as_nanos() % period.as_nanos().max(1);
                    period - Duration::from_nanos(into_period as u64)
                }
            });
            (self.due, self.deaf_until) = (Some(now + wait.unwrap_or_default()), now);
        }
    }

    pub(super) fn finish(&mut self, next: &Next, now: Instant) {
        let (earliest, latest) = match *next {
            Next::Idle => (Duration::ZERO, self.timing.period),
            Next::Within(latest) => (Duration::ZERO, Some(latest)),
            Next::After(pause) => (pause, Some(pause)),
            Next::Between(earliest, latest) => (earliest.min(latest), Some(latest)),
            Next::Obsolete => (Duration::ZERO, Some(Duration::ZERO)),
            Next::Failed => self.back_off(None),
            Next::FailedUpTo(max) => self.back_off(Some(max)),
            Next::Stop | Next::Fatal(_) => unreachable!("a stopped controller has no next pass"),
        };
        let has_succeeded = !matches!(next, Next::Failed | Next::FailedUpTo(_) | Next::Obsolete);
        if let Some(backoff) = self.timing.backoff.as_mut().filter(|_| has_succeeded) {
            backoff.reset();
        }
        (self.deaf_until, self.due) = (now + earliest, latest.map(|it| now + it));
    }

    fn back_off(&mut self, max: Option<Duration>) -> (Duration, Option<Duration>) {
        let delay = self.timing.backoff.as_mut().map(|backoff| {
            backoff.set_max(max.unwrap_or(self.timing.backoff_max));
            backoff.next_delay()
        });
        let delay = delay.or(self.timing.period);
        (delay.filter(|_| !self.timing.wakes_end_backoff).unwrap_or_default(), delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::Backoff;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn every_10_s() -> Timing {
        let backoff = Some(Backoff::without_jitter(s(1), s(4)));
        let (period, first_after, backoff_max) = (Some(s(10)), Some(s(10)), s(4));
        Timing { period, first_after, backoff, backoff_max, ..Timing::default() }
    }

    /// The second of the next pass after `start`, if a wake-up is pending from the second `woken`.
    fn next_pass(table: &mut Timetable, start: Instant, woken: Option<u64>) -> Option<u64> {
        (0..100).find(|second| {
            let now = start + s(*second);
            let is_wakeable = matches!(table.step(now), Step::Wait { is_wakeable: true, .. });
            if is_wakeable && woken.is_some_and(|it| it <= *second) {
                table.wake(now);
            }
            table.step(now) == Step::Pass
        })
    }

    #[test]
    fn each_outcome_sets_the_earliest_and_the_latest_pass() {
        let start = Instant::now();
        for (next, woken, unwoken) in [
            (Next::Idle, 0, 10),
            (Next::Within(s(30)), 0, 30),
            (Next::After(s(3)), 3, 3),
            (Next::Between(s(2), s(7)), 2, 7),
            (Next::Failed, 1, 1),
            (Next::Obsolete, 0, 0),
        ] {
            let passes = [Some(0), None].map(|wake| {
                let mut table = Timetable::new(every_10_s(), start);
                table.finish(&next, start);
                next_pass(&mut table, start, wake)
            });
            assert_eq!(passes, [Some(woken), Some(unwoken)], "{next:?}");
        }
    }

    #[test]
    fn only_a_success_resets_the_backoff() {
        let now = Instant::now();
        let mut table = Timetable::new(every_10_s(), now);
        let mut pause = |next| {
            table.finish(&next, now);
            next_pass(&mut table, now, None).unwrap()
        };
        let failures = [Next::Failed, Next::Obsolete, Next::Failed, Next::Failed, Next::Failed];
        assert_eq!(failures.map(&mut pause), [1, 0, 2, 4, 4]);
        let later = [Next::FailedUpTo(s(30)), Next::Failed, Next::NOW, Next::Failed];
        assert_eq!(later.map(&mut pause), [16, 4, 0, 1]);
        table.timing.wakes_end_backoff = true;
        table.finish(&Next::Failed, now);
        assert_eq!(next_pass(&mut table, now, Some(0)), Some(0));
    }

    #[test]
    fn a_batch_begins_with_its_first_wake_up_and_never_delays_the_period() {
        let now = Instant::now();
        let table = || Timetable::new(Timing { batch: s(3), ..every_10_s() }, now);
        assert_eq!([2, 9].map(|at| next_pass(&mut table(), now, Some(at))), [Some(5), Some(10)]);
    }

    #[test]
    fn a_follower_sets_no_timer_and_elections_keep_the_phase_of_the_period() {
        let start = Instant::now();
        let mut table = Timetable::new(Timing { is_for_leader: true, ..every_10_s() }, start);
        assert_eq!(table.step(start + s(50)), Step::Wait { until: None, is_wakeable: false });
        for (leads, second) in [(true, 53), (false, 55), (true, 58)] {
            table.set_leads(leads, start + s(second));
        }
        assert_eq!(next_pass(&mut table, start + s(58), None), Some(2));
        table.finish(&Next::After(s(60)), start + s(60));
        table.set_leads(false, start + s(61));
        table.set_leads(true, start + s(62));
        assert_eq!(next_pass(&mut table, start + s(62), None), Some(58));
    }
}
