//! The controller's session on the device: submission, completion, claims and device switches.

use super::{Controller, ControllerEnd, Mode, Scope, TaskId};
use crate::{
    clients::{CloseReason, Directive},
    nvme::{claim::Claim, command::Status},
};
use holdfast_block::{Completion, Context, Op, Reply, Request, Session, SessionId};
use holdfast_types::mutant::{self, Mutant};
use std::{
    rc::Rc,
    time::{Duration, Instant},
};

/// The tag of a claim's request, which no task has.
const CLAIM_TAG: u64 = u64::MAX;
/// A non-optimized path that has lost its claim waits this long before it claims again. If a host
/// alternates between paths, the other path can complete its writes meanwhile. A displaced Connect waits on any
/// path, because two of them would otherwise displace each other without a pause.
const RECLAIM_DELAY: Duration = Duration::from_millis(100);

impl Controller {
    /// Follows the directive for the device's connections, and recovers from a closed session.
    pub(super) fn follow(
        &mut self,
        directive: &Directive,
        now: Instant,
    ) -> Result<(), ControllerEnd> {
        if self.token.is_some_and(|token| token != self.shared.token()) {
            self.session.close();
        }
        if self.session.is_closed() {
            if matches!(&self.scope, Scope::Io(_, link) if link.is_closed()) {
                return Err(ControllerEnd::Disconnected);
            }
            let reason = self.registration.close_reason();
            if reason != CloseReason::ByVolume || matches!(directive, Directive::Stop) {
                return Err(reason.into());
            }
            // The other queues must lose their claims before the host can retry a write on them.
            if let Some(token) =
                self.token.take().filter(|_| !mutant::active(Mutant::QueuesKeepClaims))
            {
                self.shared.retire(token);
            }
            self.abandon_requests();
            self.claim_after = now + RECLAIM_DELAY;
            self.was_displaced = self.claim == Claim::Requested;
        }
        let next = match directive {
            Directive::Stop => {
                self.mode = Mode::Draining;
                let is_sent = self.queues.iter().flatten().all(|queue| queue.outbox.is_empty());
                let is_last = self.own_queue() > 0 || !self.shared.has_queues();
                return if self.submitted == 0 && is_sent && is_last {
                    Err(ControllerEnd::Stopped)
                } else {
                    Ok(())
                };
            }
            Directive::Pause => None,
            Directive::Same => Some(&self.device),
            Directive::With(device) => Some(device),
        };
        let is_settled = match next {
            Some(device) => self.mode == Mode::Serving && Rc::ptr_eq(device, &self.device),
            None => self.registration.is_quiesced(),
        };
        if is_settled && !self.session.is_closed() {
            return Ok(());
        }
        self.mode = Mode::Draining;
        if self.submitted > 0 {
            return Ok(());
        }
        let Some(device) = next.cloned() else {
            // A placeholder lets the device close its sessions without affecting the controller.
            self.replace_session(Rc::new(Session::new(SessionId(0))));
            self.registration.set_quiesced();
            return Ok(());
        };
        self.replace_session(device.open());
        (self.device, self.mode) = (device, Mode::Serving);
        self.observe();
        if self.session.is_closed() { Err(CloseReason::ByVolume.into()) } else { Ok(()) }
    }

    fn replace_session(&mut self, session: Rc<Session>) {
        if let Scope::Io(_, link) = &self.scope {
            session.end_with(link);
        }
        self.token = None;
        // Dropping the previous registration closes the previous session.
        self.registration = self.registration.renew(session.clone(), &self.budget);
        self.reservations.track(&self.registrant, &session);
        self.session = session;
        if !(mutant::active(Mutant::ClaimOutlivesSession) && self.claim == Claim::Confirmed) {
            self.lose_claim();
        }
    }

    /// Handles the requests of a closed session. Reads are submitted again. Writes return to the
    /// host, which chooses the path for their retry.
    fn abandon_requests(&mut self) {
        for (queue, open) in (0..).zip(&mut self.queues) {
            for (slot, task) in open.iter_mut().flat_map(|open| &mut open.tasks) {
                if std::mem::take(&mut task.is_submitted) {
                    let list =
                        if task.action.modifies() { &mut self.writes } else { &mut self.reads };
                    list.push_back(TaskId { queue, slot });
                }
            }
        }
        self.submitted = 0;
        self.fail_writes(Status::PATH_ERROR);
    }

    fn fail_writes(&mut self, status: Status) {
        while let Some(id) = self.writes.pop_front() {
            self.queue(id.queue).respond(id.slot, &status.into());
        }
    }

    /// Submits the waiting commands, or the claim that they need.
    pub(super) fn submit_waiting(&mut self, now: Instant) {
        if self.mode != Mode::Serving {
            return;
        }
        while let Some(id) = self.reads.pop_front() {
            self.submit_task(id, now);
        }
        self.claim.review(&self.shared);
        match self.claim {
            Claim::Confirmed if !self.writes.is_empty() => {
                self.registration.writer().before_write();
                while let Some(id) = self.writes.pop_front() {
                    self.submit_task(id, now);
                }
            }
            Claim::None if self.writes.is_empty() && !self.opening_awaits_claim() => {}
            Claim::None
                if now >= self.claim_after
                    || (self.is_optimized)() && !(self.was_displaced && self.writes.is_empty()) =>
            {
                self.claim = Claim::Requested;
                let identity = match self.scope {
                    Scope::Admin(..) => self.identity,
                    Scope::Io(..) => {
                        self.identity.shared(*self.token.get_or_insert(self.shared.token()))
                    }
                };
                self.submit(CLAIM_TAG, Op::Identify(identity), now);
            }
            _ => {}
        }
    }

    fn submit_task(&mut self, id: TaskId, now: Instant) {
        let rights = self.reservations.table.borrow().rights(&self.registrant);
        let task = &mut self.queue(id.queue).tasks[id.slot];
        if !task.action.is_allowed(rights) {
            return self.undecided.push_back(id);
        }
        task.is_submitted = true;
        let op = task.next_op();
        self.submit((id.slot as u64) << 16 | u64::from(id.queue), op, now);
    }

    fn submit(&mut self, tag: u64, op: Op, now: Instant) {
        self.submitted += 1;
        let context = Context::new(now, None);
        self.device.submit(&self.session, Request { tag, context, op });
    }

    pub(super) fn complete(&mut self, Completion { tag, result }: Completion) {
        self.submitted -= 1;
        if tag == CLAIM_TAG {
            if let Err(error) = result {
                self.lose_claim();
                self.fail_writes(error.into());
            } else {
                self.claim = Claim::Granted(self.request_confirmation());
            }
            return self.finish_openings();
        }
        let id = TaskId { queue: tag as u16, slot: (tag >> 16) as usize };
        let queue = self.queue(id.queue);
        let task = &mut queue.tasks[id.slot];
        task.is_submitted = false;
        let status = match result {
            Ok(Reply::Data(data)) if task.expected.is_some() => {
                let expected = task.expected.iter().flatten().flat_map(|piece| piece.iter());
                let is_equal = data.iter().flat_map(|piece| piece.iter()).eq(expected);
                if is_equal { Status::SUCCESS } else { Status::COMPARE_FAILURE }
            }
            Ok(Reply::Data(data)) => {
                queue.codec.read_data(task.command_id, data, &mut queue.outbox);
                Status::SUCCESS
            }
            Ok(_) if task.extents.is_empty() => Status::SUCCESS,
            Ok(_) => return self.writes.push_back(id),
            Err(error) => error.into(),
        };
        queue.respond(id.slot, &status.into());
    }
}
