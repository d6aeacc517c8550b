//! Each client's share of the requests under way, and its queue for the rest.

use super::{OPS_MAX, REQUEST_BYTES_MAX};
use holdfast_block::{Request, SessionId};
use holdfast_types::IdMap;
use std::collections::VecDeque;

/// Requests of one session under way at a time; a quarter of all at most.
pub const SESSION_OPS_MAX: usize = OPS_MAX / 4;
/// Bytes of one session's requests under way at a time: two of the largest.
pub const SESSION_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX as usize;
/// Requests that may wait in one session. Frontends bound what a connection has
/// under way far below; one that does not gets `Io` for the rest.
pub const SESSION_QUEUE_MAX: usize = 16 * 1024;

/// The sessions that have asked for something and are open.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    sessions: IdMap<SessionId, Session>,
    /// Sessions whose queues are not empty; each once; served in turn.
    backlog: VecDeque<SessionId>,
    waiting: usize,
}

#[derive(Debug, Default)]
struct Session {
    queue: VecDeque<Request>,
    ops: usize,
    bytes: usize,
}

impl Session {
    fn has_room(&self, request: &Request) -> bool {
        let bytes = self.bytes + request.charge_bytes();
        self.ops < SESSION_OPS_MAX && (self.ops == 0 || bytes <= SESSION_BYTES_MAX)
    }
}

/// What becomes of a new request.
#[must_use]
pub(super) enum Offer {
    Starts(Request),
    Waits,
    /// Its session's queue is full.
    Refused(Request),
}

impl Sessions {
    pub(super) fn backlog_is_empty(&self) -> bool {
        self.backlog.is_empty()
    }

    /// Requests in all queues.
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Queues a request, unless the volume has room for it `at_once` and its session has, too.
    #[inline]
    pub(super) fn offer(&mut self, id: SessionId, request: Request, at_once: bool) -> Offer {
        let session = self.sessions.entry(id).or_default();
        if at_once && session.queue.is_empty() && session.has_room(&request) {
            return Offer::Starts(request);
        }
        if session.queue.len() >= SESSION_QUEUE_MAX {
            return Offer::Refused(request);
        }
        if session.queue.is_empty() {
            self.backlog.push_back(id);
        }
        session.queue.push_back(request);
        self.waiting += 1;
        Offer::Waits
    }

    /// Takes the first waiting request of the next session in turn that has room for it.
    pub(super) fn next_waiting(&mut self) -> Option<(SessionId, Request)> {
        let mut without_progress = 0;
        while without_progress < self.backlog.len() {
            let id = self.backlog.pop_front()?;
            let Some(session) = self.sessions.get_mut(&id) else { continue };
            let fits = session.queue.front().is_some_and(|request| session.has_room(request));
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

    /// Forgets a session, and what waits in it.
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

    /// Whether the session is still there to be answered.
    pub(super) fn ended(&mut self, id: SessionId, charge_bytes: usize) -> bool {
        let Some(session) = self.sessions.get_mut(&id) else { return false };
        session.ops -= 1;
        session.bytes -= charge_bytes;
        true
    }

    /// Takes the waiting requests for which `test` holds.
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

    /// Takes every waiting request.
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
