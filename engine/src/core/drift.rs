//! Keeps the voters outside the commit quorum close to it (ADR 0037).
//!
//! A voter that is as fast as the others keeps any backlog for as long as clients saturate them, and
//! writes pause for that backlog when the quorum loses a member. The engine therefore limits writes
//! for a voter that trails at about the quorum's speed. A slower one is left to `lag`, unless it is
//! paced, or about to take the place of a voter whose node is stopping.

use super::{EngineCore, MemberId, MemberSet, Members, ReplicaSet};
use holdfast_types::Lsn;
use std::time::{Duration, Instant};

/// Speeds are measured over this time, which evens out the bursts of a capped disk.
const ROUND: Duration = Duration::from_secs(1);
/// A voter trails if it needs more than this many seconds for its backlog.
const BACKLOG_SECONDS_MAX: f64 = 0.15;
/// A limit starts only for a voter with at least this fraction of the quorum's speed.
const SPEED_EQUAL: f64 = 0.75;
/// A limit ends if the voter falls below this fraction of the clients' rate before the limit.
const SPEED_SICK: f64 = 0.6;
/// The fraction of a trailing voter's rate that clients get.
const CLIENT_PART: f64 = 0.8;
/// The same while another voter is stopping, which leaves little time.
const CLIENT_PART_URGENT: f64 = 0.5;
/// The limit rises by this factor in each round in which the voter is close. If it ended at once, the
/// others would spend the log space that they have saved in a burst, and the backlog would return.
const RAISE: f64 = 1.1;
/// The limit ends once clients use less than this fraction of it.
const USED_MIN: f64 = 0.7;
/// The lowest limit, in small writes per second. A queue of 256 then takes less than half a second.
const RATE_MIN: f64 = 600.0;
/// How long a voter gets no limit after one has failed, as it does if the cause is distance.
const RETRY_AFTER: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Instant,
    matched: Lsn,
    commit: Lsn,
    written: u64,
    is_paced: bool,
}

/// One voter's backlog, and the write limit that it needs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Drift {
    round: Option<Sample>,
    /// Whether the voter trailed after the previous round. A single hiccup starts no limit.
    has_trailed: bool,
    limit: Option<f64>,
    /// The clients' rate in the last round without a limit.
    free_rate: f64,
    retry_at: Option<Instant>,
}

impl Drift {
    fn observe(&mut self, now: Sample, is_urgent: impl Fn() -> bool) {
        let start = *self.round.get_or_insert(now);
        let elapsed = now.at.saturating_duration_since(start.at);
        if elapsed < ROUND {
            return;
        }
        self.round = Some(now);
        let logged = now.commit.get() - start.commit.get();
        let stored = now.matched.get().saturating_sub(start.matched.get());
        if logged == 0 || stored == 0 || elapsed > 2 * ROUND {
            (self.limit, self.has_trailed) = (None, false);
            return;
        }
        let (seconds, speed) = (elapsed.as_secs_f64(), stored as f64 / logged as f64);
        let rate = (now.written - start.written) as f64 / seconds;
        let backlog = now.commit.get().saturating_sub(now.matched.get());
        let trails = backlog as f64 / stored as f64 * seconds > BACKLOG_SECONDS_MAX;
        let has_trailed = std::mem::replace(&mut self.has_trailed, trails);
        let limit_to = |part: f64| Some((rate * speed * part).max(RATE_MIN));
        if self.limit.is_none() {
            self.free_rate = rate;
        }
        self.limit = match self.limit {
            limit if !trails => limit.filter(|it| rate >= it * USED_MIN).map(|it| it * RAISE),
            None if rate <= RATE_MIN => None,
            _ if is_urgent() => limit_to(CLIENT_PART_URGENT),
            _ if now.is_paced => limit_to(CLIENT_PART),
            None if !has_trailed || speed < SPEED_EQUAL || Some(now.at) < self.retry_at => None,
            Some(_) if rate * speed < self.free_rate * SPEED_SICK => {
                // If the quorum has slowed down as well, the limit was not the cause.
                let was_binding = self.limit.is_some_and(|it| rate >= it * USED_MIN);
                self.retry_at = was_binding.then(|| now.at + RETRY_AFTER);
                None
            }
            _ => limit_to(CLIENT_PART),
        };
    }
}

impl EngineCore {
    /// Returns whether writes would pause for another voter's backlog if `member` left now.
    pub(crate) fn relies_on(&self, member: MemberId) -> bool {
        let voters = self.members.streaming().and(self.set.quorums().current());
        let (staying, commit) = (voters.without(MemberSet::from_iter([member])), self.log.commit());
        let trailing = self.members.which(|it| it.drift.has_trailed && it.matched < commit);
        staying != voters
            && self.set.acknowledges(staying)
            && !self.set.acknowledges(staying.without(trailing))
    }
}

impl Members {
    /// Observes the streaming voters, and returns the limit on the clients' writes that they need.
    /// `written` and the limit per second are in small writes.
    pub(super) fn bound_drift(
        &mut self,
        commit: Lsn,
        set: &ReplicaSet,
        written: u64,
        at: Instant,
    ) -> Option<u64> {
        let voters = self.streaming().and(set.quorums().current());
        let staying = voters.without(set.stopping.members());
        let limits = self.iter_mut().filter_map(|member| {
            if !staying.contains(member.id) {
                member.drift = Drift::default();
                return None;
            }
            let others = staying.without(member.alone);
            let is_paced = member.lag_tracker.is_paced;
            let sample = Sample { at, matched: member.matched, commit, written, is_paced };
            member.drift.observe(sample, || staying != voters && !set.acknowledges(others));
            member.drift.limit.map(|limit| limit as u64)
        });
        limits.min()
    }
}
