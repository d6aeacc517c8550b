//! The socket driver of a session: one future per session, on the volume's shard.
//!
//! As for NBD, one task handles both directions in a loop. [`IscsiSession`] holds the protocol
//! logic.

use super::{
    NegotiatedSession,
    control::LOGOUT_WAIT,
    session::{IscsiSession, PING_EVERY, SessionEnd},
    target_context::TargetContext,
};
use crate::{
    clients::{ClientSocket, Directive},
    scsi::Initiator,
};
use holdfast_io::{
    BufPool,
    net::{Hangup, Stream},
};
use std::{
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
    time::Instant,
};
use tokio::time::{Interval, MissedTickBehavior, Sleep, interval_at, sleep};

/// The number of complete-send-read iterations before the task yields to others on the shard.
const ITERATIONS_MAX: usize = 4;

/// Serves one session until it ends. Runs on a `LocalSet` of the shard that owns the device. An older session
/// of the same initiator ends first. Dropping the future ends the session at once.
pub async fn serve(
    stream: Stream,
    negotiated: NegotiatedSession,
    context: &TargetContext,
    pool: BufPool,
) -> SessionEnd {
    let identity = &negotiated.identity;
    let initiator = Initiator { name: identity.initiator.clone(), isid: identity.isid };
    context.sessions.replace(&initiator).await;
    let stream = Rc::new(stream);
    let session = IscsiSession::new(negotiated, context, stream.clone(), pool);
    let mut liveness_timer = interval_at(tokio::time::Instant::now() + PING_EVERY, PING_EVERY);
    liveness_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut connection = IscsiConnection {
        socket: ClientSocket::new(stream),
        session,
        liveness_timer,
        logout_deadline: None,
    };
    std::future::poll_fn(|cx| connection.poll(cx)).await
}

struct IscsiConnection {
    socket: ClientSocket,
    session: IscsiSession,
    liveness_timer: Interval,
    /// The deadline for the logout that the target has requested.
    logout_deadline: Option<Pin<Box<Sleep>>>,
}

impl IscsiConnection {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<SessionEnd> {
        match self.run_io_loop(cx) {
            Ok(true) => Poll::Pending,
            Ok(false) => {
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            Err(end) => {
                if matches!(end, SessionEnd::Closed(_) | SessionEnd::Stopped) {
                    // The notification is best effort, so do not wait for the socket.
                    self.session.send_session_dropped();
                    let _ = self.send();
                }
                Poll::Ready(end)
            }
        }
    }

    /// Returns true if no work is left and a waker is registered, or false if the task should yield
    /// and run again. An error ends the session.
    fn run_io_loop(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let directive = self.session.membership().poll_directive(cx);
        self.follow(&directive);
        while self.liveness_timer.poll_tick(cx).is_ready() {
            self.session.check_liveness()?;
        }
        if self
            .logout_deadline
            .as_mut()
            .is_some_and(|logout_deadline| logout_deadline.as_mut().poll(cx).is_ready())
        {
            self.logout_deadline = None;
            self.session.leave(SessionEnd::Stopped);
        }
        for _ in 0..ITERATIONS_MAX {
            if self.session.session().is_closed() {
                return Err(self.session.close_reason());
            }
            let mut moved = self.session.complete();
            if moved {
                // A device switch may have been waiting for the last completion.
                self.follow(&directive);
            }
            moved |= self.send()?;
            moved |= self.receive()?;
            if let Some(end) = self.session.ended() {
                return Err(end);
            }
            // A response that did not involve the device is sent in the next iteration.
            moved |= self.socket.writable && self.session.has_output();
            if !moved && self.wait(cx)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn follow(&mut self, directive: &Directive) {
        match directive {
            Directive::Same => {}
            Directive::Pause => self.session.pause(),
            Directive::With(device) => self.session.switch_device(device, Instant::now()),
            Directive::Stop if !self.session.logout_requested => {
                self.session.request_logout();
                self.logout_deadline = Some(Box::pin(sleep(LOGOUT_WAIT)));
            }
            Directive::Stop => {}
        }
    }

    /// Registers the wakers. Returns false if there is already more work.
    fn wait(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let session = &self.session;
        session.prepare_to_sleep();
        let mut idle = session.poll_ready(cx).is_pending();
        if self
            .logout_deadline
            .as_mut()
            .is_some_and(|logout_deadline| logout_deadline.as_mut().poll(cx).is_ready())
        {
            idle = false;
        }
        idle &= !(session.has_output() && self.socket.poll_unblocked(cx).map_err(lost)?);
        if session.leaving().is_some() {
            return Ok(idle);
        }
        if session.short_of_memory() {
            idle &= session.poll_memory(cx).is_pending();
        }
        if !session.is_full() {
            return Ok(!self.socket.poll_readable(cx).map_err(lost)? && idle);
        }
        match self.socket.poll_hangup(cx).map_err(lost)? {
            Hangup::No => Ok(idle),
            Hangup::Half | Hangup::Full => Err(SessionEnd::Lost),
        }
    }

    /// Sends queued output, and returns whether any was sent.
    fn send(&mut self) -> Result<bool, SessionEnd> {
        let mut moved = false;
        while self.socket.writable && self.session.has_output() {
            let (pieces, total) = self.session.gather();
            let outcome = self.socket.write(&pieces, total);
            drop(pieces);
            let sent = outcome.map_err(|_| self.session.leaving().unwrap_or(SessionEnd::Lost))?;
            self.session.sent(sent);
            moved |= sent > 0;
        }
        Ok(moved)
    }

    /// Reads once, if the socket is readable and the session can accept more, and handles the
    /// buffered requests. Returns whether there were any.
    fn receive(&mut self) -> Result<bool, SessionEnd> {
        let moved = self.session.take_requests(Instant::now())?;
        if self.session.is_full() || self.session.leaving().is_some() || !self.socket.readable {
            return Ok(moved);
        }
        let received = self.socket.read(&mut self.session.read_buffers()).map_err(lost)?;
        // After a close without a logout, the initiator resends its requests in the next session.
        self.session.received(received.ok_or(SessionEnd::Lost)?);
        Ok(self.session.take_requests(Instant::now())? || moved)
    }
}

fn lost(_: std::io::Error) -> SessionEnd {
    SessionEnd::Lost
}
