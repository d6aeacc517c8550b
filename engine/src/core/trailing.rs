//! Limits the clients' writes for a member that trails the quorum, or gives up on it (ADR 0136).
//!
//! A member that is as fast as the others keeps any backlog for as long as clients saturate them.
//! Writes then pause for that backlog when the quorum loses a member, other volumes queue behind it,
//! and a catch-up never ends. The engine therefore measures each member's rate in *rounds*, and
//! gives clients a part of it until the member is close. The member's [`Role`] decides how much of
//! their rate clients give up. A saturated drive (`drive`) gets whatever it needs, because it is as
//! fast as the others.

use super::{
    EngineCore, LinkState, Log, MemberId, MemberSet, Members, ReplicaSet, sets::GROW_LAG_RECORDS,
};
use holdfast_types::Lsn;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

/// Rates are measured over at least this time, which evens out the bursts of a capped disk.
const ROUND: Duration = Duration::from_secs(1);
/// A member trails if it needs more than this many seconds for its backlog.
const CLOSE_SECONDS: f64 = 0.15;
/// Clients get so much of the member's rate that it could work off its backlog in this many seconds.
const CLOSING_SECONDS: f64 = 20.0;
/// The range of that part.
const CLIENT_PART: RangeInclusive<f64> = 0.5..=0.8;
/// The limit rises by this factor in each round in which the member is close. If it ended at once, the
/// others would spend the log space that they have saved in a burst, and the backlog would return.
const RAISE: f64 = 1.1;
/// The limit ends once clients use less than this fraction of it.
const USED_MIN: f64 = 0.7;
/// The lowest limit for a saturated drive, in small writes per second.
const SATURATED_RATE_MIN: f64 = 20.0;

/// A limit starts for a spare voter only if it has this fraction of the quorum's speed.
const SPEED_EQUAL: f64 = 0.75;
/// It ends if that voter falls below this fraction of the clients' rate before the limit.
const SPEED_SICK: f64 = 0.6;
/// The voter then gets no limit for this long, because the cause may be distance.
const RETRY_AFTER: Duration = Duration::from_secs(20);
/// The lowest limit for any other voter. A queue of 256 then takes less than half a second.
const VOTER_RATE_MIN: f64 = 600.0;

/// A catch-up that advances this many times as fast as the log needs no limit.
const SPEED_ENOUGH: f64 = 1.5;
/// Below this speed, it does not count as gaining.
const SPEED_GAINING: f64 = 1.1;
/// Beside it, clients keep this fraction of their rate, and at least this many small writes a second.
const CATCH_UP_KEPT: (f64, f64) = (0.25, 100.0);
/// One of its passes raises the limit by at most this factor, so that a fast one does not remove it.
const PASS_RAISE_MAX: f64 = 1.25;
/// It is too slow after two or more failed rounds in a row that last this multiple of `shrink_after`.
const FAILING_FACTOR: u32 = 2;
/// A member that needed a limit is too slow if it has to catch up again within this multiple of
/// `shrink_after`.
const RELAPSE_FACTOR: u32 = 12;
/// A catch-up goes on while its backlog exceeds the window's capacity divided by this, however few
/// records that is.
const BACKLOG_DIVISOR: u64 = 4;

/// Why the volume needs a member to be close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// The member votes, and the quorum can do without it. If it is slower, it is left to `lag`.
    Spare,
    /// The member is about to take the place of a voter whose node is stopping.
    Covering,
    /// The member catches up. If it does not gain under the lowest limit, it is *too slow*: it goes
    /// on copying, but limits nobody.
    CatchingUp,
}

/// The load of a volume's clients.
#[derive(Clone, Copy, Debug)]
pub(super) struct Writers {
    /// The cost of their writes so far, in small writes.
    pub(super) written: u64,
    /// Their requests that are in flight or wait.
    pub(super) requests: u64,
    /// The depth that the drives allow them, in small requests.
    pub(super) share: Option<u32>,
}

/// The state at the start or the end of a round.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Instant,
    is_streaming: bool,
    is_saturated: bool,
    /// The member's last record.
    position: Lsn,
    commit: Lsn,
    writers: Writers,
}

/// What a round has measured. Rates are in small writes per second.
#[derive(Clone, Copy, Debug)]
struct Round {
    start: Instant,
    end: Sample,
    client_rate: f64,
    /// The member's progress, as a multiple of the log's.
    speed: f64,
    /// The records that the member lacks, and the time that it needs for them.
    backlog: u64,
    backlog_seconds: f64,
}

impl Round {
    /// Returns `None` if nothing was written.
    fn between(start: Sample, end: Sample) -> Option<Self> {
        let seconds = end.at.saturating_duration_since(start.at).as_secs_f64().max(f64::EPSILON);
        let logged = end.commit.get() - start.commit.get();
        let stored = end.position.get().saturating_sub(start.position.get()) as f64;
        let backlog = end.commit.get().saturating_sub(end.position.get());
        (logged > 0).then(|| Self {
            start: start.at,
            end,
            client_rate: (end.writers.written - start.writers.written) as f64 / seconds,
            speed: stored / logged as f64,
            backlog,
            backlog_seconds: backlog as f64 / stored.max(f64::EPSILON) * seconds,
        })
    }

    fn length(&self) -> Duration {
        self.end.at.saturating_duration_since(self.start)
    }

    fn member_rate(&self) -> f64 {
        self.client_rate * self.speed
    }

    /// On a saturated drive, the wait also depends on other volumes. A backlog within the clients' own
    /// depth is then their fair part of its queue.
    fn trails(&self) -> bool {
        let Writers { requests, share, .. } = self.end.writers;
        let depth = self.backlog_seconds * self.member_rate();
        let is_fair = self.backlog <= requests && share.is_none_or(|it| depth <= it.into());
        self.backlog_seconds > CLOSE_SECONDS && !(self.end.is_saturated && is_fair)
    }

    /// Returns the limit under which the member gains. It is `least` or more, unless the drive is saturated.
    fn limit(&self, is_urgent: bool, least: f64) -> f64 {
        let part = if is_urgent { 0.0 } else { 1.0 - self.backlog_seconds / CLOSING_SECONDS };
        let least = if self.end.is_saturated { SATURATED_RATE_MIN } else { least };
        (self.member_rate() * part.clamp(*CLIENT_PART.start(), *CLIENT_PART.end())).max(least)
    }
}

/// The evidence that a catch-up cannot keep up.
#[derive(Clone, Copy, Debug, Default)]
struct CatchUp {
    /// The first pass copies whole slots and is paced, so it says nothing about the member's speed.
    is_first_pass: bool,
    /// The smallest backlog under a limit. A round fails unless it lowers this, because passes
    /// over a small volume alternate between gains and losses.
    backlog_min: u64,
    failing_since: Option<Instant>,
    /// The time at which the limit expires, unless the member reports progress.
    limit_until: Option<Instant>,
    /// When the member was last connected. An overloaded node often reconnects, so this state is
    /// kept for `shrink_after` after a disconnect.
    seen: Option<Instant>,
    is_too_slow: bool,
}

/// One member's backlog, and the limit on writes that it needs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Trail {
    round: Option<Sample>,
    limit: Option<f64>,
    /// The clients' rate without a limit.
    free_rate: f64,
    /// Whether a voter trailed after the previous round. A single hiccup starts no limit.
    has_trailed: bool,
    retry_at: Option<Instant>,
    catch_up: Option<CatchUp>,
    probation_until: Option<Instant>,
}

impl Trail {
    pub(super) fn is_too_slow(&self) -> bool {
        self.catch_up.is_some_and(|it| it.is_too_slow)
    }

    /// Whether a catch-up is being measured. A tick must end that before the engine rests.
    pub(super) fn is_catching_up(&self) -> bool {
        self.catch_up.is_some()
    }

    fn limit(&self, now: Instant) -> Option<u64> {
        let holds = |it: CatchUp| !it.is_too_slow && Some(now) < it.limit_until;
        self.limit.filter(|_| self.catch_up.is_none_or(holds)).map(|rate| rate as u64)
    }

    /// Observes the member. Returns whether a round has ended in which its catch-up gained.
    fn observe(&mut self, now: Sample, role: Role, shrink_after: Duration) -> bool {
        if role == Role::CatchingUp {
            self.note_catch_up(now);
        }
        let start = *self.round.get_or_insert(now);
        let is_first_pass = self.catch_up.is_some_and(|it| it.is_first_pass);
        // A member that fetches from a peer reports its position only at the end of each pass, so
        // the round stays open until then.
        let is_in_pass = (is_first_pass || !now.is_streaming) && now.position <= start.position;
        if is_in_pass || !is_first_pass && now.at < start.at + ROUND {
            return false;
        }
        self.round = Some(now);
        let round = Round::between(start, now);
        let Some(catch_up) = &mut self.catch_up else {
            self.follow_voter(round, role);
            return false;
        };
        catch_up.is_first_pass = false;
        round.filter(|_| !is_first_pass).is_some_and(|it| self.follow_catch_up(it, shrink_after))
    }

    fn follow_voter(&mut self, round: Option<Round>, role: Role) {
        // A voter that stands still is not helped by a limit, and a longer round includes a rest.
        let Some(round) = round.filter(|it| it.speed > 0.0 && it.length() <= 2 * ROUND) else {
            (self.limit, self.has_trailed) = (None, false);
            return;
        };
        let (trails, rate) = (round.trails(), round.client_rate);
        let has_trailed = std::mem::replace(&mut self.has_trailed, trails);
        let is_binding = self.limit.is_some_and(|limit| rate >= limit * USED_MIN);
        if self.limit.is_none() {
            self.free_rate = rate;
        }
        let needed = Some(round.limit(role == Role::Covering, VOTER_RATE_MIN));
        let may_start =
            has_trailed && round.speed >= SPEED_EQUAL && Some(round.end.at) >= self.retry_at;
        self.limit = match self.limit {
            limit if !trails => limit.filter(|_| is_binding).map(|it| it * RAISE),
            // Pacing admits records in steps, so the rate of one round is noisy.
            limit if round.end.is_saturated => needed.map(|it| it.midpoint(limit.unwrap_or(it))),
            None if rate <= VOTER_RATE_MIN => None,
            _ if role == Role::Covering => needed,
            None if !may_start => None,
            Some(_) if round.member_rate() < self.free_rate * SPEED_SICK => {
                // If the quorum has slowed down as well, the limit was not the cause.
                self.retry_at = is_binding.then(|| round.end.at + RETRY_AFTER);
                None
            }
            _ => needed,
        };
    }

    fn note_catch_up(&mut self, now: Sample) {
        if self.catch_up.is_none() {
            *self = Self { probation_until: self.probation_until, ..Self::default() };
        }
        let catch_up = (self.catch_up)
            .get_or_insert(CatchUp { is_first_pass: !now.is_streaming, ..CatchUp::default() });
        catch_up.is_too_slow |= !now.is_streaming && Some(now.at) < self.probation_until;
        catch_up.is_too_slow &= !now.is_saturated;
        catch_up.seen = Some(now.at);
    }

    /// Returns whether the member has gained.
    fn follow_catch_up(&mut self, round: Round, shrink_after: Duration) -> bool {
        let Some(catch_up) = &mut self.catch_up else { return false };
        let (now, gains) = (round.end.at, round.speed >= SPEED_GAINING);
        if self.limit.is_none()
            || round.end.is_saturated
            || gains && round.backlog < catch_up.backlog_min
        {
            (catch_up.failing_since, catch_up.backlog_min) = (None, round.backlog);
        } else {
            let since = *catch_up.failing_since.get_or_insert(round.start);
            catch_up.is_too_slow |=
                since < round.start && now >= since + shrink_after * FAILING_FACTOR;
        }
        self.free_rate = self.free_rate.max(round.client_rate);
        if round.speed < SPEED_ENOUGH || self.limit.is_some() {
            let least = (self.free_rate * CATCH_UP_KEPT.0).max(CATCH_UP_KEPT.1);
            let needed = round.limit(catch_up.failing_since.is_some(), least);
            let last = self.limit.filter(|_| !round.end.is_streaming);
            self.limit = Some(last.map_or(needed, |it| needed.min(it * PASS_RAISE_MAX)));
            // The next pass is about `1 / speed` times as long as this one.
            let next_pass = round.length().div_f64(round.speed.clamp(CATCH_UP_KEPT.0, 1.0));
            catch_up.limit_until = Some(now + next_pass * 2 + shrink_after);
        }
        gains
    }

    fn caught_up(&mut self, now: Instant, shrink_after: Duration) {
        let needed_help = self.is_too_slow() || self.is_catching_up() && self.limit.is_some();
        let until = needed_help.then(|| now + shrink_after * RELAPSE_FACTOR);
        *self = Self { probation_until: until.or(self.probation_until), ..Self::default() };
    }
}

impl EngineCore {
    /// Returns whether writes would pause for another voter's backlog if `member` left now.
    pub(crate) fn relies_on(&self, member: MemberId) -> bool {
        let voters = self.members.streaming().and(self.set.quorums().current());
        let (staying, commit) = (voters.without(MemberSet::from_iter([member])), self.log.commit());
        let trailing = self
            .members
            .which(|it| (it.trail.has_trailed || it.trail.is_catching_up()) && it.matched < commit);
        staying != voters
            && self.set.acknowledges(staying)
            && !self.set.acknowledges(staying.without(trailing))
    }
}

impl Members {
    /// Observes the members, and returns the limit on the clients' writes that they need, in small
    /// writes per second.
    pub(super) fn keep_close(
        &mut self,
        log: &Log,
        set: &ReplicaSet,
        writers: Writers,
        at: Instant,
    ) -> Option<u64> {
        let (commit, window, shrink_after) = (log.commit(), log.window(), set.shrink_after());
        let voters = self.streaming().and(set.quorums().voters());
        let staying = voters.without(set.stopping.members());
        let limits = self.iter_mut().filter_map(|member| {
            let (link, position) = (member.link(), member.position());
            let (is_streaming, trail) = (link == LinkState::Streaming, &mut member.trail);
            let is_near = || {
                commit.get().saturating_sub(position.get()) <= GROW_LAG_RECORDS
                    && window.spent_at(commit).less(window.spent_at(position)).wal_bytes
                        <= log.window_capacity() as u64 / BACKLOG_DIVISOR
            };
            let is_covering =
                || staying != voters && !set.acknowledges(staying.without(member.alone));
            let role = match link {
                _ if staying.contains(member.id) && is_covering() => {
                    trail.has_trailed |= trail.catch_up.take().is_some();
                    Role::Covering
                }
                _ if staying.contains(member.id) && !trail.is_catching_up() => Role::Spare,
                LinkState::Streaming
                    if voters.contains(member.id) && !staying.contains(member.id) || is_near() =>
                {
                    trail.caught_up(at, shrink_after);
                    return None;
                }
                LinkState::Streaming | LinkState::Behind
                    if member.refused.is_none() && !member.suspect =>
                {
                    Role::CatchingUp
                }
                // The member has fallen out of the window, and is being fenced again.
                LinkState::Fencing | LinkState::Promised | LinkState::Truncating => {
                    return trail.limit(at).filter(|_| trail.is_catching_up());
                }
                LinkState::Down
                    if trail
                        .catch_up
                        .and_then(|it| it.seen)
                        .is_some_and(|it| at < it + shrink_after) =>
                {
                    return None;
                }
                _ => {
                    *trail = Trail::default();
                    return None;
                }
            };
            let is_saturated = member.lag_tracker.is_saturated;
            let sample = Sample { at, is_streaming, is_saturated, position, commit, writers };
            if trail.observe(sample, role, shrink_after) {
                member.lag_tracker.gained();
            }
            let is_left = role == Role::CatchingUp && is_streaming && member.lag_tracker.is_slow();
            trail.limit(at).filter(|_| !is_left)
        });
        limits.min()
    }
}
