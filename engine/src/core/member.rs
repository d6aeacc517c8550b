//! The engine's state for one member: its link state, replication progress, credits and retry
//! timer.

use super::{MemberId, MemberSet, drive::DriveView, lag::LagTracker, trailing::Trail};
use holdfast_types::{Backoff, Lsn};
use holdfast_wire::{Credits, Promise, Refusal, StreamSession};
use std::time::{Duration, Instant};

/// The initial delay before retrying a member that refused. It doubles with each failure. It starts
/// short because the cause may clear soon, for example once the replica is created or its disk has
/// applied records.
const RETRY_FIRST: Duration = Duration::from_millis(100);
/// The maximum retry delay.
const RETRY_MAX: Duration = Duration::from_secs(2);
/// The number of consecutive failures after which a failure counts as persistent. Their delays add
/// up to more than a reconnect takes.
const TRANSIENT_RETRIES_MAX: u32 = 4;

/// The replication state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// Unreachable, or waiting for a retry after a refusal.
    Down,
    /// A fence was sent, and the promise is outstanding.
    Fencing,
    /// The member has promised, but its log has not been reconciled yet.
    Promised,
    /// The member is dropping the divergent tail of its log.
    Truncating,
    /// In sync: the member takes appends and reads, and counts towards commits if it is a voter.
    Streaming,
    /// The member has promised, but must fetch records older than the window from another member.
    /// It does not count towards commits.
    Behind,
    /// The member has failed permanently.
    Lost,
}

/// The legal link state transitions. `Lost` is final within an epoch, unless the cause was a disk
/// failure and the member's node reconnects.
const TRANSITIONS: &[(LinkState, LinkState)] = {
    use LinkState::{Behind, Down, Fencing, Lost, Promised, Streaming, Truncating};
    &[
        (Down, Fencing),
        (Down, Lost),
        (Fencing, Promised),
        (Fencing, Down),
        (Fencing, Lost),
        (Promised, Truncating),
        (Promised, Streaming),
        (Promised, Behind),
        (Promised, Down),
        (Promised, Lost),
        (Truncating, Streaming),
        (Truncating, Behind),
        (Truncating, Down),
        (Truncating, Lost),
        (Streaming, Down),
        (Streaming, Lost),
        (Behind, Streaming),
        (Behind, Down),
        (Behind, Lost),
        (Lost, Fencing),
    ]
};

#[derive(Debug)]
pub(super) struct MemberProgress {
    pub(super) id: MemberId,
    /// The set of this member alone.
    pub(super) alone: MemberSet,
    link: LinkState,
    /// The current stream session. Each fence starts a new one.
    pub(super) session: StreamSession,
    /// The member's reply to the fence, kept until its log is reconciled.
    pub(super) promise: Option<Promise>,
    /// The member has promised this epoch. Promises are durable, so this outlives the stream.
    pub(super) has_promised: bool,
    /// The member's log may have lost records that it acknowledged.
    pub(super) suspect: bool,
    /// The highest LSN up to which the member durably holds the engine's log (Raft's `matchIndex`).
    pub(super) matched: Lsn,
    /// The next record to send.
    pub(super) next: Lsn,
    /// The last commit LSN sent to the member.
    pub(super) commit_sent: Lsn,
    /// The boot clock time from which a newer commit LSN is sent in a notice of its own.
    pub(super) commit_due_ms: u64,
    /// An append was sent on this stream, which tells the member that its log matches the engine's.
    pub(super) introduced: bool,
    /// The cumulative record cost up to which the member has space (see `credits`).
    pub(super) limit: Credits,
    /// The member has reported credits on this connection. Until then, its credits do not limit
    /// what it is sent.
    pub(super) has_limit: bool,
    /// The number of reservations that the member has not answered.
    pub(super) reserving: u32,
    /// The number of version polls that the member has not answered.
    pub(super) polled: u32,
    /// The boot clock time at which the lease from the member's node expires.
    pub(super) lease_until_ms: u64,
    pub(super) lag_tracker: LagTracker,
    pub(super) trail: Trail,
    pub(super) drive: DriveView,
    /// The time since which the member has not been streaming.
    pub(super) absent_since: Option<Instant>,
    /// The target LSN of a catch-up in progress. The window retains the records after it.
    pub(super) fetches: Option<Lsn>,
    /// The awake time at which that catch-up was ordered.
    pub(super) fetches_since_ms: u64,
    /// The target of a catch-up that has timed out, which the next attempt keeps.
    pub(super) unreached: Option<Lsn>,
    /// Recovery has given up this member's log once, because fetching it took too long.
    pub(super) was_bypassed: bool,
    /// The earliest time for the next fence or catch-up attempt.
    retry_at: Option<Instant>,
    backoff: Backoff,
    /// The member's last refusal, kept until it streams or its connection is lost.
    pub(super) refused: Option<Refusal>,
    /// The times of the member's first and latest out-of-space refusals since it last made
    /// progress.
    full: Option<(Instant, Instant)>,
    /// The last record that was sequenced although this member had promised no slots for it.
    pub(super) unreserved: Lsn,
    /// The reason why the member is lost.
    pub(super) lost: Option<Refusal>,
}

impl MemberProgress {
    pub(super) fn new(id: MemberId, now: Instant) -> Self {
        Self {
            id,
            alone: [id].into_iter().collect(),
            link: LinkState::Down,
            session: StreamSession::default(),
            promise: None,
            has_promised: false,
            suspect: false,
            matched: Lsn::ZERO,
            next: Lsn::ZERO,
            commit_sent: Lsn::ZERO,
            commit_due_ms: 0,
            introduced: false,
            limit: Credits::NONE,
            has_limit: false,
            reserving: 0,
            polled: 0,
            lease_until_ms: 0,
            lag_tracker: LagTracker::default(),
            trail: Trail::default(),
            drive: DriveView::default(),
            absent_since: Some(now),
            fetches: None,
            unreached: None,
            fetches_since_ms: 0,
            was_bypassed: false,
            retry_at: None,
            backoff: Backoff::without_jitter(RETRY_FIRST, RETRY_MAX),
            refused: None,
            full: None,
            unreserved: Lsn::ZERO,
            lost: None,
        }
    }

    pub(super) fn link(&self) -> LinkState {
        self.link
    }

    pub(super) fn is(&self, link: LinkState) -> bool {
        self.link == link
    }

    pub(super) fn is_reachable(&self) -> bool {
        !matches!(self.link, LinkState::Down | LinkState::Lost)
    }

    /// Returns whether the member is in this process, in which case its reports are never stale.
    pub(super) fn is_local(&self) -> bool {
        self.lease_until_ms == u64::MAX
    }

    /// Returns whether the member holds every record up to `lsn` and knows that its log matches.
    pub(super) fn is_complete(&self, lsn: Lsn) -> bool {
        self.is(LinkState::Streaming) && self.introduced && self.matched >= lsn
    }

    /// Like [`Self::is_complete`], but includes the records that are on their way to the member's
    /// disk. They precede any later request on its stream, and it reads them from memory.
    pub(super) fn was_sent(&self, lsn: Lsn) -> bool {
        self.is(LinkState::Streaming) && self.introduced && self.next > lsn
    }

    /// Returns whether the member cannot keep up with the writes.
    pub(super) fn is_slow(&self) -> bool {
        self.is(LinkState::Streaming) && self.lag_tracker.is_slow() || self.trail.is_too_slow()
    }

    /// Returns the last record that a member which streams or catches up is known to hold.
    pub(super) fn position(&self) -> Lsn {
        match self.link {
            LinkState::Behind => self.next.prev().unwrap_or(Lsn::ZERO),
            _ => self.matched,
        }
    }

    /// Returns the last LSN that the member was sent or already had, or the maximum LSN if it is
    /// not streaming.
    pub(super) fn sent(&self) -> Lsn {
        match self.link {
            LinkState::Streaming => self.next.prev().unwrap_or(Lsn::ZERO),
            _ => Lsn::new(u64::MAX),
        }
    }

    /// Changes the link state and resets the fields that depend on it.
    ///
    /// # Panics
    ///
    /// Panics if `TRANSITIONS` does not allow the transition.
    pub(super) fn step(&mut self, to: LinkState, now: Option<Instant>) {
        assert!(TRANSITIONS.contains(&(self.link, to)), "no step from {:?} to {to:?}", self.link);
        if self.link == LinkState::Streaming {
            self.absent_since = now;
            self.lag_tracker.interrupted();
        }
        self.link = to;
        (self.fetches, self.unreached) = (None, None);
        match to {
            LinkState::Down | LinkState::Lost => {
                self.promise = None;
                self.matched = Lsn::ZERO;
                self.reserving = 0;
                self.polled = 0;
                self.introduced = false;
            }
            LinkState::Streaming => {
                self.absent_since = None;
                self.introduced = false;
                self.refused = None;
            }
            LinkState::Fencing
            | LinkState::Promised
            | LinkState::Truncating
            | LinkState::Behind => {}
        }
    }

    /// Discards the member's credits after a disconnect. It reports them again on the next
    /// connection.
    pub(super) fn forget_credits(&mut self) {
        self.limit = Credits::NONE;
        self.has_limit = false;
        self.full = None;
    }

    /// Records a refusal that may clear, and schedules a retry.
    pub(super) fn note_refusal(&mut self, refusal: Refusal, now: Option<Instant>) {
        let latest = now.filter(|_| refusal == Refusal::Full);
        self.full = self.full.map(|(first, _)| first).or(latest).zip(latest);
        self.refused = Some(refusal);
        self.retry_later(now);
    }

    /// Returns whether the member is out of sync for lack of space, and has made no progress between
    /// two refusals that are `period` apart.
    pub(super) fn is_full_for(&self, period: Duration) -> bool {
        self.refused == Some(Refusal::Full)
            && self.full.is_some_and(|(first, latest)| first + period <= latest)
    }

    /// Schedules a retry with exponential backoff.
    pub(super) fn retry_later(&mut self, now: Option<Instant>) {
        let wait = self.backoff.next_delay();
        self.retry_at = now.map(|now| now + wait);
    }

    /// Returns whether the member has failed too often in a row for the cause to be transient.
    pub(super) fn keeps_failing(&self) -> bool {
        self.backoff.failures() >= TRANSIENT_RETRIES_MAX
    }

    /// Resets the backoff after the member has made progress.
    pub(super) fn retry_now(&mut self) {
        self.retry_at = None;
        self.full = None;
        self.backoff.reset();
    }

    /// Cancels the scheduled retry.
    pub(super) fn retry_never(&mut self) {
        self.retry_at = None;
    }

    /// Returns whether a scheduled retry is due.
    pub(super) fn retry_is_due(&self, now: Option<Instant>) -> bool {
        self.retry_at.is_some() && self.retry_at <= now
    }

    /// Returns whether the member is in its backoff period.
    pub(super) fn is_backing_off(&self, now: Option<Instant>) -> bool {
        self.retry_at.is_some() && self.retry_at > now
    }
}
