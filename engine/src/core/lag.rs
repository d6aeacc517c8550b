//! Detects members that are persistently slow.
//!
//! Commits do not wait for a slow member, so it goes unnoticed until another member fails and every
//! write depends on it. It is therefore demoted to a learner, like an absent member. It still
//! receives every record, and is promoted again once it has kept up for the same length of time.
//!
//! Lateness is measured relative to the quorum, so no member counts as slow when all of them are.
//! A member without which there is no quorum, as in a set of two, never trails it. Such a member is
//! slow once it alone has blocked the commit for `shrink_after`. By the same rule, a member that
//! is ahead of a blocked commit is not slow, whatever it was before.
//!
//! A member on a saturated drive is never late (`drive`). `trailing` slows the clients down for it
//! instead.

use super::{LinkState, MemberId, MemberSet, Members, Quorums, ReplicaSet, Time};
use holdfast_types::Lsn;
use holdfast_types::mutant::{Mutant, active};
use std::time::{Duration, Instant};

/// An acknowledgement is late if it trails the commit by `shrink_after` divided by this.
const LATE_DIVISOR: u32 = 10;
/// A member becomes slow after being late without interruption for this multiple of `shrink_after`.
/// It recovers after the same time without being late.
const SLOW_FACTOR: u32 = 6;
/// An engine that awaits an acknowledgement is ticked several times a second. After a longer gap than
/// this, its own process did not run, and the acknowledgement may have been in the socket all along.
const TICK_GAP_MAX: Duration = Duration::from_secs(1);
/// A member whose acknowledgements trail the commit by this much is probably slow to read, too.
const TRAILING: Duration = Duration::from_millis(10);
/// How long the report of a failing path holds. The node repeats it every second.
const PATH_FAULT_MS: u64 = 3000;

/// Tracks how far a member's acknowledgements trail the quorum.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LagTracker {
    /// A commit LSN that the member has not acknowledged yet, and the time of that commit.
    awaited: Option<(Lsn, Instant)>,
    /// The total lateness since the member was last on time.
    late_for: Duration,
    last_late: Option<Instant>,
    /// Whether the last complete measurement reached [`TRAILING`].
    has_trailed: bool,
    /// The commit LSN that only this member keeps from advancing, and since when on the awake clock.
    blocks: Option<(Lsn, u64)>,
    /// The commit LSN that this slow member is ahead of, and since when on the awake clock.
    leads: Option<(Lsn, u64)>,
    /// The boot clock time until which the path to the member is known to fail.
    path_fails_until_ms: Option<u64>,
    /// Whether the load on the member's drive explains its lateness at present.
    pub(super) is_saturated: bool,
    is_slow: bool,
}

impl LagTracker {
    pub(super) fn is_slow(self) -> bool {
        self.is_slow
    }

    /// Returns whether the member owes an acknowledgement that is unlikely to come at once.
    #[inline]
    pub(super) fn trails(&self, time: &Time) -> bool {
        self.awaited
            .is_some_and(|(_, since)| self.has_trailed || time.now >= Some(since + TRAILING))
    }

    /// Abandons the current measurement, because the stream has ended. A blocked commit keeps its
    /// clock, or a member that reconnects every few seconds would be neither slow nor absent.
    pub(super) fn interrupted(&mut self) {
        self.awaited = None;
    }

    /// Resets the accumulated lateness, because the member is working off a backlog.
    pub(super) fn gained(&mut self) {
        (self.awaited, self.late_for) = (None, Duration::ZERO);
    }

    /// Starts a measurement if the member's `matched` LSN is behind the new `commit` LSN.
    fn committed(&mut self, matched: Lsn, commit: Lsn, now: Instant) {
        if self.awaited.is_none() && matched < commit {
            self.awaited = Some((commit, now));
        }
    }

    /// Ends the measurement if `matched` completes it. This cannot wait for the next tick, because an
    /// idle engine gets none.
    #[inline]
    pub(super) fn acknowledged(&mut self, matched: Lsn, now: Instant, shrink_after: Duration) {
        let is_complete = self.awaited.is_some_and(|(lsn, _)| matched >= lsn);
        if is_complete && !active(Mutant::RestCountsAsLag) {
            self.update(matched, now, shrink_after);
        }
    }

    /// Updates the measurement and the slow flag.
    fn update(&mut self, matched: Lsn, now: Instant, shrink_after: Duration) {
        if self.awaited.is_none() && !self.is_slow {
            return;
        }
        let long = shrink_after * SLOW_FACTOR;
        if let Some((lsn, since)) = self.awaited {
            let (confirmed, waited) = (matched >= lsn, now.saturating_duration_since(since));
            let is_late = waited >= shrink_after / LATE_DIVISOR && !self.is_saturated;
            if is_late {
                self.last_late = Some(now);
                self.is_slow |= self.late_for + waited >= long;
            }
            if confirmed {
                (self.awaited, self.has_trailed) = (None, waited >= TRAILING);
                self.late_for = if is_late { self.late_for + waited } else { Duration::ZERO };
            }
        }
        self.is_slow &= self.last_late.is_some_and(|at| now.saturating_duration_since(at) < long);
    }
}

/// How long `mark` has been at `commit`.
fn time_at(mark: &mut Option<(Lsn, u64)>, commit: Lsn, time: &Time) -> Duration {
    let since_ms = mark.filter(|(at, _)| *at == commit).map_or(time.awake_ms, |(_, since)| since);
    *mark = Some((commit, since_ms));
    Duration::from_millis(time.awake_ms - since_ms)
}

impl Members {
    /// Starts measurements for the members that have not acknowledged the new commit LSN.
    pub(super) fn start_lag_measurements(&mut self, commit: Lsn, now: Option<Instant>) {
        let Some(now) = now else { return };
        for member in self.iter_mut().filter(|member| member.is(LinkState::Streaming)) {
            member.lag_tracker.committed(member.matched, commit, now);
        }
    }

    /// Notes which drives are saturated, before their lateness is judged.
    pub(super) fn note_saturation(&mut self, time: &Time) {
        for member in self.iter_mut() {
            member.lag_tracker.is_saturated = member.drive.is_saturated(time);
        }
    }

    /// Updates the slow flag of every streaming member, `gap` after the previous tick.
    pub(super) fn update_slow_flags(
        &mut self,
        (now, boot_ms): (Instant, u64),
        gap: Duration,
        shrink_after: Duration,
    ) {
        let was_paused = gap > TICK_GAP_MAX && !active(Mutant::RestCountsAsLag);
        for member in self.iter_mut().filter(|member| member.is(LinkState::Streaming)) {
            if was_paused && let Some((_, since)) = &mut member.lag_tracker.awaited {
                *since += gap;
            }
            member.lag_tracker.update(member.matched, now, shrink_after);
            // A member needs no probation if its path explained the lateness, and has been repaired.
            let LagTracker { path_fails_until_ms, awaited, .. } = member.lag_tracker;
            if path_fails_until_ms.is_some_and(|until| boot_ms >= until) && awaited.is_none() {
                member.lag_tracker = LagTracker::default();
            }
        }
    }

    /// Marks a voter as slow if the others could long have acknowledged a write in a set without it.
    pub(super) fn flag_blocking_member(&mut self, commit: Lsn, set: &ReplicaSet, time: &Time) {
        let current = set.quorums().current();
        let ahead = self.which(|member| member.matched > commit).and(current);
        if ahead.is_empty() {
            return;
        }
        let behind = current.and(self.streaming()).without(ahead);
        let Some(id) = behind.iter().next().filter(|_| behind.len() == 1) else { return };
        let is_only_obstacle = !set.quorums().commits(ahead)
            && Quorums::new(current.without(behind), None).commits_on(ahead, set.minimum());
        let Some(member) = self.get_mut(id).filter(|_| is_only_obstacle) else { return };
        let tracker = &mut member.lag_tracker;
        if tracker.is_saturated {
            tracker.blocks = None;
            return;
        }
        // The node has already watched a failing path for seconds, so each stripe need not do so again.
        let path_fails = tracker.path_fails_until_ms.is_some_and(|until| time.boot_ms < until);
        let divisor = if path_fails { LATE_DIVISOR } else { 1 };
        if time_at(&mut tracker.blocks, commit, time) >= set.shrink_after() / divisor {
            (tracker.is_slow, tracker.last_late) = (true, time.now);
        }
    }

    /// Records that the node's probes have found a lasting fault on the path to a member.
    pub(super) fn path_fails(&mut self, member: MemberId, time: &Time) {
        if let Some(member) = self.get_mut(member) {
            member.lag_tracker.path_fails_until_ms = Some(time.boot_ms + PATH_FAULT_MS);
        }
    }

    /// Ends the probation of slow members that the quorum now trails, so that they can vote again.
    pub(super) fn clear_leading_members(&mut self, commit: Lsn, set: &ReplicaSet, time: &Time) {
        for member in self.iter_mut().filter(|it| it.is_slow() && it.matched > commit) {
            let tracker = &mut member.lag_tracker;
            if time_at(&mut tracker.leads, commit, time) >= set.shrink_after() / LATE_DIVISOR {
                *tracker = LagTracker::default();
            }
        }
    }

    /// Returns the members that are streaming and not slow.
    pub(super) fn responsive_members(&self) -> MemberSet {
        self.which(|member| member.is(LinkState::Streaming) && !member.lag_tracker.is_slow())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHRINK_AFTER: Duration = Duration::from_secs(5);

    /// Simulates a member that acknowledges each record `late_ms` after the quorum, for `ms`
    /// starting at `at_ms`.
    fn run(tracker: &mut LagTracker, from: Instant, at_ms: &mut u64, late_ms: u64, ms: u64) {
        for at in (*at_ms..*at_ms + ms).step_by(10) {
            let matched = Lsn::new(10_000 + at - late_ms);
            let (commit, now) = (Lsn::new(10_000 + at), from + Duration::from_millis(at));
            tracker.update(matched, now, SHRINK_AFTER);
            tracker.committed(matched, commit, now);
        }
        *at_ms += ms;
    }

    #[test]
    fn the_slow_flag_is_set_and_cleared_only_after_a_sustained_period() {
        let (mut tracker, from, mut at) = (LagTracker::default(), Instant::now(), 0);
        run(&mut tracker, from, &mut at, 400, 60_000);
        assert!(!tracker.is_slow(), "the lag is below the threshold");
        run(&mut tracker, from, &mut at, 700, 25_000);
        assert!(!tracker.is_slow(), "the lag has not lasted long enough");
        run(&mut tracker, from, &mut at, 100, 1_000);
        run(&mut tracker, from, &mut at, 700, 25_000);
        assert!(!tracker.is_slow(), "a timely acknowledgement restarts the period");
        run(&mut tracker, from, &mut at, 700, 10_000);
        assert!(tracker.is_slow());
        run(&mut tracker, from, &mut at, 100, 25_000);
        assert!(tracker.is_slow());
        run(&mut tracker, from, &mut at, 100, 10_000);
        assert!(!tracker.is_slow());
    }

    #[test]
    fn a_stalled_member_becomes_slow_without_answering() {
        let (mut tracker, from) = (LagTracker::default(), Instant::now());
        tracker.committed(Lsn::new(1), Lsn::new(2), from);
        for second in 0..40 {
            tracker.update(Lsn::new(1), from + Duration::from_secs(second), SHRINK_AFTER);
        }
        assert!(tracker.is_slow());
    }

    /// Idle time between late acknowledgements does not count as lateness.
    #[test]
    fn infrequent_late_acks_do_not_make_a_member_slow() {
        let (mut tracker, from) = (LagTracker::default(), Instant::now());
        for minute in 1..=10 {
            let now = from + Duration::from_secs(60 * minute);
            tracker.committed(Lsn::new(minute - 1), Lsn::new(minute), now);
            tracker.update(Lsn::new(minute), now + Duration::from_millis(700), SHRINK_AFTER);
        }
        assert!(!tracker.is_slow());
    }
}
