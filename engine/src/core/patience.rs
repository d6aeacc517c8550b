//! How long requests wait at most, for clients that do not want to wait for ever. For
//! replicas that are away, as long as the client said. While a majority is there, a
//! request waits for its disks only, however long the work before it takes; it is given up when
//! nothing has moved for a time in which disks that work finish something.

use super::{
    Answers, Link, Log, Members, Output, ReplicaSet, Requests, Time,
    ops::{Kind, OpId},
};
use holdfast_block::{BlockError, Context, Op as Ask};
use std::time::{Duration, Instant};

/// A disk that finishes nothing for so long hangs: twice the time after which Linux resets a
/// SCSI disk that does not answer.
pub const STANDSTILL_MAX: Duration = Duration::from_secs(60);

/// For longer than any request has waited.
const ALWAYS: Duration = Duration::MAX;

/// What a request that has not been answered needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    /// A member that holds all that is committed, and leases.
    Read,
    /// A majority that takes records.
    Write,
}

/// Since when a request waits, and how patiently.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wait {
    arrived: Instant,
    patience: Option<Duration>,
}

impl From<Context> for Wait {
    fn from(context: Context) -> Self {
        Self { arrived: context.arrived, patience: context.patience }
    }
}

impl Wait {
    /// For how long it was at that moment.
    pub(super) fn until(&self, now: Option<Instant>) -> Duration {
        now.map_or(Duration::ZERO, |now| now.saturating_duration_since(self.arrived))
    }

    /// For ever, from now on.
    pub(super) fn resign(&mut self) {
        self.patience = None;
    }
}

/// What requests wait for, at one moment.
struct Obstacles {
    now: Instant,
    /// For how long there has been no majority that takes records.
    without_quorum: Option<Duration>,
    /// For how long there have been no leases.
    without_lease: Option<Duration>,
    /// When something of the volume was last done.
    moved: Option<Instant>,
}

impl Obstacles {
    /// Whether the wait is over; if not, when to look again.
    fn judge(&self, wait: Wait, need: Need) -> Result<Option<Instant>, BlockError> {
        let Some(patience) = wait.patience else { return Ok(None) };
        let waited = self.now.saturating_duration_since(wait.arrived);
        let away = match (need, self.without_quorum, self.without_lease) {
            // Reads were answered until the second was lost.
            (Need::Read, Some(quorum), Some(lease)) => Some(quorum.min(lease)),
            (Need::Read, quorum, lease) => quorum.or(lease),
            (Need::Write, quorum, _) => quorum,
        };
        let (idle, most) = match away {
            Some(away) => (away, patience),
            None => {
                let idle = self.moved.map_or(waited, |at| self.now.saturating_duration_since(at));
                (idle, patience.max(STANDSTILL_MAX))
            }
        };
        let left = most.saturating_sub(waited.min(idle));
        if left.is_zero() {
            return Err(BlockError::TimedOut);
        }
        // A majority may go meanwhile, and is not waited for longer because of that.
        Ok(Some(self.now + left.min(patience / 4)))
    }
}

/// When to look at those that wait.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// No request times out before this.
    next_expiry: Option<Instant>,
    /// When a read was last answered, a record committed, or room made for more.
    moved: Option<Instant>,
}

impl Watch {
    /// A request came that is not to wait for ever.
    pub(super) fn note_wait(&mut self, context: &Context) {
        self.look_at(context.patience.map(|patience| context.arrived + patience));
    }

    fn look_at(&mut self, at: Option<Instant>) {
        if let Some(at) = at {
            self.next_expiry = Some(self.next_expiry.map_or(at, |next| next.min(at)));
        }
    }

    /// Something of the volume was done.
    pub(super) fn moved(&mut self, now: Option<Instant>) {
        self.moved = now;
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.next_expiry.is_some_and(|at| now >= at)
    }
}

/// Gives up the requests that have waited for too long.
pub(super) struct Patience<'a> {
    pub(super) time: &'a Time,
    pub(super) log: &'a Log,
    pub(super) members: &'a Members,
    pub(super) set: &'a ReplicaSet,
    pub(super) requests: &'a mut Requests,
    pub(super) out: &'a mut Output,
}

impl Patience<'_> {
    /// Answers what has waited for too long.
    pub(super) fn expire(&mut self, now: Instant) {
        self.requests.watch.next_expiry = None;
        let obstacles = Obstacles {
            now,
            without_quorum: self.without_quorum(now),
            without_lease: self.without_lease(),
            moved: self.requests.watch.moved,
        };
        let ids: Vec<OpId> = self.requests.ops.iter().map(|(id, _)| id).collect();
        for id in ids {
            let Some(op) = self.requests.ops.get(id) else { continue };
            let need = match op.kind {
                Kind::Read(_) | Kind::Status { .. } => Need::Read,
                Kind::Write(_) | Kind::Flush(_) => Need::Write,
            };
            match obstacles.judge(op.wait, need) {
                Ok(at) => self.requests.watch.look_at(at),
                Err(error) => self.answers().abandon(id, error),
            }
        }
        let mut next = None::<Instant>;
        let late = self.requests.sessions.take_waiting_if(|request| {
            let need = match request.op {
                Ask::Read { .. } | Ask::Status { .. } => Need::Read,
                _ => Need::Write,
            };
            match obstacles.judge(request.context.into(), need) {
                Ok(at) => {
                    next = next.into_iter().chain(at).min();
                    false
                }
                Err(_) => true,
            }
        });
        self.requests.watch.look_at(next);
        for (session, tag) in late {
            self.answers().refuse(session, tag, BlockError::TimedOut);
        }
    }

    /// For how long no majority has taken records; `None` while one does.
    fn without_quorum(&self, now: Instant) -> Option<Duration> {
        let mut there = self.members.streaming();
        if self.set.quorums().commits(there) {
            return None;
        }
        // The last to leave is the one without whom there was none any more.
        let gone = self.members.iter().filter(|member| !member.is(Link::Streaming));
        let mut gone: Vec<_> = gone.collect();
        gone.sort_by_key(|member| std::cmp::Reverse(member.absent_since));
        for member in gone {
            there.insert(member.id);
            if self.set.quorums().commits(there) {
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

    fn answers(&mut self) -> Answers<'_> {
        let Self { time, log, requests, out, .. } = self;
        Answers { time, log, requests, out }
    }
}
