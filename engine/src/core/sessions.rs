//! Per-session limits on requests in flight, and the queues of requests that exceed them.

use super::{OPS_MAX, REQUEST_BYTES_MAX, qos::Throttle};
use holdfast_block::{Request, SessionId};
use holdfast_types::IdMap;
use std::collections::VecDeque;

/// The maximum number of requests in flight per session: a quarter of the volume's limit.
pub const SESSION_OPS_MAX: usize = OPS_MAX / 4;
/// The maximum bytes in flight per session: twice the largest request.
pub const SESSION_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX as usize;
/// The maximum number of queued requests per session. Frontends keep far below it. Requests beyond
/// it fail with `Io`.
pub const SESSION_QUEUE_MAX: usize = 16 * 1024;

/// The open sessions that have submitted a request.
#[derive(Debug, Default)]
pub(super) struct SessionQueues {
    sessions: IdMap<SessionId, SessionQueue>,
    /// The sessions with queued requests, each listed once and served round-robin.
    backlog: VecDeque<SessionId>,
    waiting: usize,
}

#[derive(Debug, Default)]
struct SessionQueue {
    queue: VecDeque<Request>,
    ops: usize,
    bytes: usize,
}

impl SessionQueue {
    fn has_capacity(&self, request: &Request) -> bool {
        let bytes = self.bytes + request.charge_bytes();
        self.ops < SESSION_OPS_MAX && (self.ops == 0 || bytes <= SESSION_BYTES_MAX)
    }
}

/// The admission decision for a new request.
#[must_use]
pub(super) enum AdmissionDecision {
    Starts(Request),
    Waits,
    /// Its session's queue is full.
    Refused(Request),
}

impl SessionQueues {
    pub(super) fn backlog_is_empty(&self) -> bool {
        self.backlog.is_empty()
    }

    /// The first queued request of each session.
    pub(super) fn first_waiting(&self) -> impl Iterator<Item = (SessionId, &Request)> {
        self.backlog.iter().filter_map(|id| Some((*id, self.sessions.get(id)?.queue.front()?)))
    }

    /// Requests in all queues.
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Lets a request start if the volume has capacity (`at_once`) and its session does too.
    /// Otherwise it queues the request, or refuses it if the queue is full.
    #[inline]
    pub(super) fn offer(
        &mut self,
        id: SessionId,
        request: Request,
        at_once: bool,
    ) -> AdmissionDecision {
        let session = self.sessions.entry(id).or_default();
        if at_once && session.queue.is_empty() && session.has_capacity(&request) {
            return AdmissionDecision::Starts(request);
        }
        if session.queue.len() >= SESSION_QUEUE_MAX {
            return AdmissionDecision::Refused(request);
        }
        if session.queue.is_empty() {
            self.backlog.push_back(id);
        }
        session.queue.push_back(request);
        self.waiting += 1;
        AdmissionDecision::Waits
    }

    /// Dequeues a request from the next session, in round-robin order, that has capacity for it
    /// and is not throttled.
    pub(super) fn next_waiting(&mut self, throttle: &mut Throttle) -> Option<(SessionId, Request)> {
        let mut without_progress = 0;
        while without_progress < self.backlog.len() {
            let id = self.backlog.pop_front()?;
            let Some(session) = self.sessions.get_mut(&id) else { continue };
            let fits = session
                .queue
                .front()
                .is_some_and(|it| session.has_capacity(it) && throttle.allows(id, it));
            let request = if fits { session.queue.pop_front() } else { None };
            if !session.queue.is_empty() {
                self.backlog.push_back(id);
            }
            if let Some(request) = request {
                self.waiting -= 1;
                return Some((id, request));
            }
            without_progress += 1;
        }
        None
    }

    /// Removes a session and drops its queued requests.
    pub(super) fn close(&mut self, id: SessionId) {
        if let Some(session) = self.sessions.remove(&id) {
            self.waiting -= session.queue.len();
            self.backlog.retain(|waiting| *waiting != id);
        }
    }

    pub(super) fn started(&mut self, id: SessionId, charge_bytes: usize) {
        let session = self.sessions.entry(id).or_default();
        session.ops += 1;
        session.bytes += charge_bytes;
    }

    /// Releases a request's share of the limits. Returns whether the session is still open.
    pub(super) fn ended(&mut self, id: SessionId, charge_bytes: usize) -> bool {
        let Some(session) = self.sessions.get_mut(&id) else { return false };
        session.ops -= 1;
        session.bytes -= charge_bytes;
        true
    }

    /// Removes and returns the queued requests that satisfy `test`.
    pub(super) fn take_waiting_if(
        &mut self,
        mut test: impl FnMut(&Request) -> bool,
    ) -> Vec<(SessionId, u64)> {
        let mut taken = Vec::new();
        let sessions = &mut self.sessions;
        self.backlog.retain(|id| {
            let Some(session) = sessions.get_mut(id) else { return false };
            session.queue.retain(|request| {
                let takes = test(request);
                if takes {
                    taken.push((*id, request.tag));
                }
                !takes
            });
            !session.queue.is_empty()
        });
        self.waiting -= taken.len();
        taken
    }

    /// Removes and returns all queued requests.
    pub(super) fn drain_waiting(&mut self) -> Vec<(SessionId, Request)> {
        self.waiting = 0;
        let mut all = Vec::new();
        for id in std::mem::take(&mut self.backlog) {
            if let Some(session) = self.sessions.get_mut(&id) {
                all.extend(session.queue.drain(..).map(|request| (id, request)));
            }
        }
        all
    }
}
