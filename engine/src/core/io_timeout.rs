//! I/O timeouts, for requests that set one.
//!
//! While the replicas that a request needs are unavailable, it fails after its own timeout. While a
//! quorum is available, a request waits only for disks, however long the backlog. It then fails
//! only if the volume makes no progress at all for `STALL_MAX` or its own timeout, whichever
//! is longer.

use super::{
    CommandBuffer, LinkState, Log, MemberSet, Members, ReplicaSet, Requests, Responder, Time,
    ops::{InFlightKind, OpId},
};
use holdfast_block::{BlockError, Context, Op as BlockOp};
use std::time::{Duration, Instant};

/// A disk that completes nothing for this long is considered hung. It is twice the time after which
/// Linux resets an unresponsive SCSI disk.
pub const STALL_MAX: Duration = Duration::from_secs(60);

/// A duration longer than any request can have waited.
const ALWAYS: Duration = Duration::MAX;

/// The resource that an unanswered request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NeededResource {
    /// Leases, and a member that holds every committed record.
    Read,
    /// A quorum of streaming members that is at least as large as the volume's minimum.
    Write,
}

/// The arrival time and timeout of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestTimer {
    arrived: Instant,
    io_timeout: Option<Duration>,
}

impl From<Context> for RequestTimer {
    fn from(context: Context) -> Self {
        Self { arrived: context.arrived, io_timeout: context.io_timeout }
    }
}

impl RequestTimer {
    /// Returns how long the request has waited at `now`.
    pub(super) fn until(&self, now: Option<Instant>) -> Duration {
        now.map_or(Duration::ZERO, |now| now.saturating_duration_since(self.arrived))
    }

    /// Disables the timeout.
    pub(super) fn disable(&mut self) {
        self.io_timeout = None;
    }
}

/// A snapshot of the conditions that can block requests.
struct BlockingConditions {
    now: Instant,
    /// The time since a quorum was last streaming, or `None` if one is.
    without_quorum: Option<Duration>,
    /// The time since enough members for a write were last streaming, or `None` if they are.
    without_copies: Option<Duration>,
    /// The time since the leases expired, or `None` if they are held.
    without_lease: Option<Duration>,
    /// The time of the volume's last progress.
    progress_at: Option<Instant>,
}

impl BlockingConditions {
    /// Returns when to check the request again, or `TimedOut` if its timeout has expired.
    fn next_check(
        &self,
        wait: RequestTimer,
        need: NeededResource,
    ) -> Result<Option<Instant>, BlockError> {
        let Some(io_timeout) = wait.io_timeout else { return Ok(None) };
        let waited = self.now.saturating_duration_since(wait.arrived);
        let outage = match (need, self.without_quorum, self.without_lease) {
            // Reads were served until both the quorum and the leases were lost, so the timeout
            // counts from the later loss.
            (NeededResource::Read, Some(quorum), Some(lease)) => Some(quorum.min(lease)),
            (NeededResource::Read, quorum, lease) => quorum.or(lease),
            (NeededResource::Write, ..) => self.without_copies,
        };
        let (idle, limit) = match outage {
            Some(outage) => (outage, io_timeout),
            None => {
                let idle =
                    self.progress_at.map_or(waited, |at| self.now.saturating_duration_since(at));
                (idle, io_timeout.max(STALL_MAX))
            }
        };
        let left = limit.saturating_sub(waited.min(idle));
        if left.is_zero() {
            return Err(BlockError::TimedOut);
        }
        // Check again early, so that a quorum lost in the meantime does not prolong the wait.
        Ok(Some(self.now + left.min(io_timeout / 4)))
    }
}

/// The timer for checking timeouts.
#[derive(Debug, Default)]
pub(super) struct TimeoutTimer {
    /// No request times out before this.
    next_expiry: Option<Instant>,
    /// The last time that a read was answered, a record committed, or a member freed WAL space.
    progress_at: Option<Instant>,
}

impl TimeoutTimer {
    /// Schedules a check for a new request, if it has a timeout.
    pub(super) fn note_wait(&mut self, context: &Context) {
        self.schedule_check(context.io_timeout.map(|io_timeout| context.arrived + io_timeout));
    }

    fn schedule_check(&mut self, at: Option<Instant>) {
        if let Some(at) = at {
            self.next_expiry = Some(self.next_expiry.map_or(at, |next| next.min(at)));
        }
    }

    /// Records that the volume made progress.
    pub(super) fn note_progress(&mut self, now: Option<Instant>) {
        self.progress_at = now;
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.next_expiry.is_some_and(|at| now >= at)
    }
}

/// Enforces I/O timeouts.
pub(super) struct IoTimeout<'a> {
    pub(super) time: &'a Time,
    pub(super) log: &'a Log,
    pub(super) members: &'a Members,
    pub(super) set: &'a ReplicaSet,
    pub(super) requests: &'a mut Requests,
    pub(super) out: &'a mut CommandBuffer,
}

impl IoTimeout<'_> {
    /// Fails the requests whose timeout has expired, and schedules the next check.
    pub(super) fn expire(&mut self, now: Instant) {
        self.requests.timeout_timer.next_expiry = None;
        let conditions = BlockingConditions {
            now,
            without_quorum: self.outage(now, |members| self.set.quorums().commits(members)),
            without_copies: self.outage(now, |members| self.set.acknowledges(members)),
            without_lease: self.without_lease(),
            progress_at: self.requests.timeout_timer.progress_at,
        };
        let ids: Vec<OpId> = self.requests.ops.iter().map(|(id, _)| id).collect();
        for id in ids {
            let Some(op) = self.requests.ops.get(id) else { continue };
            let need = match op.kind {
                InFlightKind::Read(_) | InFlightKind::Status { .. } => NeededResource::Read,
                InFlightKind::Write(_) | InFlightKind::Flush(_) => NeededResource::Write,
            };
            match conditions.next_check(op.wait, need) {
                Ok(at) => self.requests.timeout_timer.schedule_check(at),
                Err(error) => self.responder().abandon(id, error),
            }
        }
        let mut next = None::<Instant>;
        let late = self.requests.sessions.take_waiting_if(|request| {
            let need = match request.op {
                BlockOp::Read { .. } | BlockOp::Status { .. } => NeededResource::Read,
                _ => NeededResource::Write,
            };
            match conditions.next_check(request.context.into(), need) {
                Ok(at) => {
                    next = next.into_iter().chain(at).min();
                    false
                }
                Err(_) => true,
            }
        });
        self.requests.timeout_timer.schedule_check(next);
        for (session, tag) in late {
            self.responder().refuse(session, tag, BlockError::TimedOut);
        }
    }

    /// Returns how long the streaming members have been too few, or `None` if they `suffice`.
    fn outage(&self, now: Instant, suffice: impl Fn(MemberSet) -> bool) -> Option<Duration> {
        let mut available = self.members.streaming();
        if suffice(available) {
            return None;
        }
        // Add members back, most recently lost first, to find the one whose loss broke the quorum.
        let gone = self.members.iter().filter(|member| !member.is(LinkState::Streaming));
        let mut gone: Vec<_> = gone.collect();
        gone.sort_by_key(|member| std::cmp::Reverse(member.absent_since));
        for member in gone {
            available.insert(member.id);
            if suffice(available) {
                let since = member.absent_since;
                return since.map(|since| now.saturating_duration_since(since)).or(Some(ALWAYS));
            }
        }
        Some(ALWAYS)
    }

    /// For how long reads have not been covered by leases; `None` while they are.
    fn without_lease(&self) -> Option<Duration> {
        if self.members.is_leased(self.set.quorums(), self.time.boot_ms) {
            return None;
        }
        let ends = self.members.iter().map(|member| member.lease_until_ms);
        let over = ends.filter(|end| {
            (1..=self.time.boot_ms).contains(end)
                && self.members.is_leased(self.set.quorums(), end - 1)
        });
        Some(Duration::from_millis(self.time.boot_ms - over.max().unwrap_or(0)))
    }

    fn responder(&mut self) -> Responder<'_> {
        let Self { time, log, requests, out, .. } = self;
        Responder { time, log, requests, out }
    }
}
