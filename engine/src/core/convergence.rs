//! Makes a catch-up converge, or gives up on it (ADR 0014).
//!
//! A member that is exactly as fast as the others never gains on a client that saturates them. The
//! engine therefore compares the member's progress with the log's in *rounds*, and limits the
//! clients' writes if it gains too little. A member that does not gain even at the lowest limit is
//! *too slow*. It goes on copying, but clients are no longer limited for it. A paced member
//! (`drive`) is never too slow, because the others will be as slow once their logs have filled.

use super::{LinkState, Log, MemberSet, Members, sets::GROW_LAG_RECORDS};
use holdfast_types::Lsn;
use std::time::{Duration, Instant};

/// A member that advances this many times as fast as the log needs no write limit.
const SPEED_ENOUGH: f64 = 1.5;
/// The write limit targets this speed, at which each pass is half as long as the previous one.
const SPEED_WANTED: f64 = 2.0;
/// Below this speed, a member does not count as gaining.
const SPEED_MIN: f64 = 1.1;
/// Clients keep at least this fraction of their write rate.
const RATE_FRACTION_MIN: f64 = 0.25;
/// The lowest limit, in small writes per second, so that a client that was idle can still make
/// progress.
const RATE_MIN: f64 = 100.0;
/// A round raises the limit by at most this factor, so that one fast pass does not remove it.
const RAISE_MAX: f64 = 1.25;
/// A round lasts at least `shrink_after` divided by this, to even out apply passes.
const ROUND_DIVISOR: u32 = 3;
/// A member is too slow after two or more failed rounds in a row that last this multiple of
/// `shrink_after`.
const FAILING_FACTOR: u32 = 2;
/// A member that needed a limit is too slow if it falls behind again within this multiple of
/// `shrink_after`.
const RELAPSE_FACTOR: u32 = 12;
/// A member has not caught up while its backlog exceeds the window's capacity divided by this,
/// however few records that is.
const BACKLOG_DIVISOR: u64 = 4;

/// The state at the start or the end of a round.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Instant,
    is_streaming: bool,
    /// The member's last record.
    position: Lsn,
    commit: Lsn,
    /// The cost of the clients' writes so far, in small writes.
    written: u64,
    is_paced: bool,
}

/// The state of one member's catch-up, and the write limit that it needs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Convergence {
    round: Option<Sample>,
    /// The first pass copies whole slots and is paced, so it is excluded from the measurement of
    /// the member's speed.
    is_first_pass: bool,
    /// The clients' highest write rate in any round.
    peak_rate: f64,
    /// The limit on the clients' write rate, and the time at which it expires unless the member
    /// reports progress.
    limit: Option<(f64, Instant)>,
    /// The smallest backlog under a limit. A round fails unless it lowers this, because passes
    /// over a small volume alternate between gains and losses.
    backlog_min: u64,
    failing_since: Option<Instant>,
    /// When the member was last connected. An overloaded node often reconnects, so this state is
    /// kept for `shrink_after` after a disconnect.
    seen: Option<Instant>,
    is_too_slow: bool,
    probation_until: Option<Instant>,
}

impl Convergence {
    pub(super) fn is_too_slow(&self) -> bool {
        self.is_too_slow
    }

    /// Whether a catch-up is being measured. A tick must end that before the engine rests.
    pub(super) fn is_measuring(&self) -> bool {
        self.round.is_some()
    }

    fn limit(&self, now: Instant) -> Option<u64> {
        self.limit
            .filter(|(_, until)| now < *until && !self.is_too_slow)
            .map(|(rate, _)| rate as u64)
    }

    fn caught_up(&mut self, now: Instant, shrink_after: Duration) {
        let needed_help = self.limit.is_some() || self.is_too_slow;
        let until = needed_help.then(|| now + shrink_after * RELAPSE_FACTOR);
        *self = Self { probation_until: until.or(self.probation_until), ..Self::default() };
    }

    /// Observes a member that lags. Returns whether a round has ended in which it gained.
    fn lags(&mut self, now: Sample, shrink_after: Duration) -> bool {
        self.is_too_slow |= !now.is_streaming && Some(now.at) < self.probation_until;
        self.is_too_slow &= !now.is_paced;
        self.seen = Some(now.at);
        let Some(start) = self.round else {
            (self.round, self.is_first_pass) = (Some(now), !now.is_streaming);
            return false;
        };
        let elapsed = now.at.saturating_duration_since(start.at);
        // A member that fetches from a peer reports its position only at the end of each pass, so
        // the round stays open until then.
        let is_in_pass = !now.is_streaming && now.position <= start.position;
        if is_in_pass || !self.is_first_pass && elapsed < shrink_after / ROUND_DIVISOR {
            return false;
        }
        self.round = Some(now);
        let logged = now.commit.get() - start.commit.get();
        if std::mem::take(&mut self.is_first_pass) || logged == 0 {
            return false;
        }
        let speed = now.position.get().saturating_sub(start.position.get()) as f64 / logged as f64;
        let rate = (now.written - start.written) as f64 / elapsed.as_secs_f64().max(f64::EPSILON);
        self.peak_rate = self.peak_rate.max(rate);
        let kept_rate = if now.is_paced { 0.0 } else { self.peak_rate * RATE_FRACTION_MIN };
        let lowest = kept_rate.max(RATE_MIN);
        let backlog = now.commit.get().saturating_sub(now.position.get());
        if self.limit.is_none() || now.is_paced || speed >= SPEED_MIN && backlog < self.backlog_min
        {
            (self.failing_since, self.backlog_min) = (None, backlog);
        } else {
            let since = *self.failing_since.get_or_insert(start.at);
            self.is_too_slow |= since < start.at && now.at >= since + shrink_after * FAILING_FACTOR;
        }
        if speed < SPEED_ENOUGH || self.limit.is_some() {
            // The next pass is about `1 / speed` times as long as this one. Keep the limit for
            // twice that time, plus `shrink_after`.
            let until =
                now.at + elapsed.div_f64(speed.clamp(RATE_FRACTION_MIN, 1.0)) * 2 + shrink_after;
            let highest = self.limit.map_or(f64::MAX, |(limit, _)| limit * RAISE_MAX);
            self.limit = Some(((rate * speed / SPEED_WANTED).min(highest).max(lowest), until));
        }
        speed >= SPEED_MIN
    }
}

impl Members {
    /// Observes the members that are catching up, and returns the limit on the clients' writes that
    /// they need. `written` and the limit per second are in small writes.
    pub(super) fn converge(
        &mut self,
        log: &Log,
        voters: MemberSet,
        written: u64,
        at: Instant,
        shrink_after: Duration,
    ) -> Option<u64> {
        let (commit, window, mut limit) = (log.commit(), log.window(), None);
        for member in self.iter_mut() {
            let (link, position) = (member.link(), member.position());
            let (is_streaming, state) = (link == LinkState::Streaming, &mut member.convergence);
            if is_streaming && state.round.is_none() && voters.contains(member.id) {
                continue;
            }
            let is_near = commit.get().saturating_sub(position.get()) <= GROW_LAG_RECORDS
                && window.spent_at(commit).less(window.spent_at(position)).wal_bytes
                    <= log.window_capacity() as u64 / BACKLOG_DIVISOR;
            match link {
                LinkState::Streaming if is_near => state.caught_up(at, shrink_after),
                LinkState::Streaming | LinkState::Behind
                    if member.refused.is_none() && !member.suspect =>
                {
                    let is_paced = member.lag_tracker.is_paced;
                    let sample = Sample { at, is_streaming, position, commit, written, is_paced };
                    if state.lags(sample, shrink_after) {
                        member.lag_tracker.gained();
                    }
                }
                // The member has fallen out of the window, and is being fenced again. Keep its
                // measurements.
                LinkState::Fencing | LinkState::Promised | LinkState::Truncating => {}
                LinkState::Down if state.seen.is_some_and(|seen| at < seen + shrink_after) => {
                    continue;
                }
                _ => *state = Convergence::default(),
            }
            if !(is_streaming && member.lag_tracker.is_slow()) {
                limit = limit.into_iter().chain(state.limit(at)).min();
            }
        }
        limit
    }
}
