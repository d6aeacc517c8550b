//! Members that keep up badly for long. A quorum does not wait for them, so nobody notices, until the next
//! loss makes all wait for the slow one. It leaves the set like one that is away, still gets everything, and
//! comes back once it has kept up for as long.
//!
//! Judged against the quorum and not by the clock alone: on a machine where everything is slow, nobody is.

use super::{Link, MemberSet, Members};
use holdfast_types::Lsn;
use std::time::{Duration, Instant};

/// A member that confirms a record this part of `shrink_after` later than a quorum did is late.
const LATE_PART: u32 = 10;
/// It is slow when it was awaited for so many times `shrink_after` without being in time once, and no longer
/// when it was not late for as long.
const LONG_TIMES: u32 = 6;

/// How a member keeps up.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// The last record that was committed without it, and when that was found.
    awaited: Option<(Lsn, Instant)>,
    /// How long it was awaited in all since it was in time.
    late_for: Duration,
    last_late: Option<Instant>,
    is_slow: bool,
}

impl Pace {
    pub(super) fn is_slow(self) -> bool {
        self.is_slow
    }

    /// What was on its way is not any more.
    pub(super) fn interrupted(&mut self) {
        self.awaited = None;
    }

    /// All up to `commit` is committed, and the member has confirmed what is up to `matched`.
    fn committed(&mut self, matched: Lsn, commit: Lsn, now: Instant) {
        if self.awaited.is_none() && matched < commit {
            self.awaited = Some((commit, now));
        }
    }

    /// Looks at how far the member is.
    fn look(&mut self, matched: Lsn, now: Instant, shrink_after: Duration) {
        let long = shrink_after * LONG_TIMES;
        if let Some((lsn, since)) = self.awaited {
            let (confirmed, waited) = (matched >= lsn, now.saturating_duration_since(since));
            let is_late = waited >= shrink_after / LATE_PART;
            if is_late {
                self.last_late = Some(now);
                self.is_slow |= self.late_for + waited >= long;
            }
            if confirmed {
                self.awaited = None;
                self.late_for = if is_late { self.late_for + waited } else { Duration::ZERO };
            }
        }
        self.is_slow &= self.last_late.is_some_and(|at| now.saturating_duration_since(at) < long);
    }
}

impl Members {
    /// Notes who has yet to confirm what was committed just now.
    pub(super) fn await_the_others(&mut self, commit: Lsn, now: Option<Instant>) {
        let Some(now) = now else { return };
        for member in self.iter_mut().filter(|member| member.is(Link::Streaming)) {
            member.pace.committed(member.matched, commit, now);
        }
    }

    /// Looks at how every member keeps up.
    pub(super) fn watch_pace(&mut self, now: Instant, shrink_after: Duration) {
        for member in self.iter_mut().filter(|member| member.is(Link::Streaming)) {
            member.pace.look(member.matched, now, shrink_after);
        }
    }

    /// Members that stream and keep up.
    pub(super) fn brisk(&self) -> MemberSet {
        self.which(|member| member.is(Link::Streaming) && !member.pace.is_slow())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHRINK_AFTER: Duration = Duration::from_secs(5);

    /// A member that confirms each record `late_ms` after the quorum, for `ms` from `at_ms` on.
    fn run(pace: &mut Pace, from: Instant, at_ms: &mut u64, late_ms: u64, ms: u64) {
        for at in (*at_ms..*at_ms + ms).step_by(10) {
            let matched = Lsn::new(10_000 + at - late_ms);
            let (commit, now) = (Lsn::new(10_000 + at), from + Duration::from_millis(at));
            pace.look(matched, now, SHRINK_AFTER);
            pace.committed(matched, commit, now);
        }
        *at_ms += ms;
    }

    #[test]
    fn slow_is_who_is_late_for_long_and_until_in_time_for_as_long() {
        let (mut pace, from, mut at) = (Pace::default(), Instant::now(), 0);
        run(&mut pace, from, &mut at, 400, 60_000);
        assert!(!pace.is_slow(), "late by less than a tenth");
        run(&mut pace, from, &mut at, 700, 25_000);
        assert!(!pace.is_slow(), "not for long");
        run(&mut pace, from, &mut at, 100, 1_000);
        run(&mut pace, from, &mut at, 700, 25_000);
        assert!(!pace.is_slow(), "not without a break");
        run(&mut pace, from, &mut at, 700, 10_000);
        assert!(pace.is_slow());
        run(&mut pace, from, &mut at, 100, 25_000);
        assert!(pace.is_slow());
        run(&mut pace, from, &mut at, 100, 10_000);
        assert!(!pace.is_slow());
    }

    #[test]
    fn one_that_stands_still_is_late_before_it_answers() {
        let (mut pace, from) = (Pace::default(), Instant::now());
        pace.committed(Lsn::new(1), Lsn::new(2), from);
        for second in 0..40 {
            pace.look(Lsn::new(1), from + Duration::from_secs(second), SHRINK_AFTER);
        }
        assert!(pace.is_slow());
    }

    /// Two late answers in a minute are not slowness for half of one.
    #[test]
    fn rare_records_take_longer_to_judge_by() {
        let (mut pace, from) = (Pace::default(), Instant::now());
        for minute in 1..=10 {
            let now = from + Duration::from_secs(60 * minute);
            pace.committed(Lsn::new(minute - 1), Lsn::new(minute), now);
            pace.look(Lsn::new(minute), now + Duration::from_millis(700), SHRINK_AFTER);
        }
        assert!(!pace.is_slow());
    }
}
