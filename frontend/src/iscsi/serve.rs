//! A session over a socket: one future for each, on the shard of its volume.
//!
//! One task handles both directions, in rounds, as for NBD. What is decided, [`IscsiSession`] decides.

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

/// Rounds of completing, sending and reading before other tasks of the shard get
/// their turn.
const ITERATIONS_MAX: usize = 4;

/// Serves one session until it ends. Runs on a `LocalSet` of the shard that owns the device. An older session
/// of the same initiator ends first. Dropping the future ends the session at once.
pub async fn serve(
    stream: Stream,
    negotiated: NegotiatedSession,
    door: &TargetContext,
    pool: BufPool,
) -> SessionEnd {
    let identity = &negotiated.identity;
    let initiator = Initiator { name: identity.initiator.clone(), isid: identity.isid };
    door.sessions.replace(&initiator).await;
    let stream = Rc::new(stream);
    let session = IscsiSession::new(negotiated, door, stream.clone(), pool);
    let mut looks = interval_at(tokio::time::Instant::now() + PING_EVERY, PING_EVERY);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut connection =
        IscsiConnection { socket: ClientSocket::new(stream), session, looks, goes: None };
    std::future::poll_fn(|cx| connection.poll(cx)).await
}

struct IscsiConnection {
    socket: ClientSocket,
    session: IscsiSession,
    looks: Interval,
    /// Until then the initiator may log out.
    goes: Option<Pin<Box<Sleep>>>,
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
                    // Nobody waits for it to be read.
                    self.session.send_session_dropped();
                    let _ = self.send();
                }
                Poll::Ready(end)
            }
        }
    }

    /// Whether everything that could be done has been done and a wake-up will
    /// come; the error is the end.
    fn run_io_loop(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let course = self.session.membership().poll_directive(cx);
        self.follow(&course);
        while self.looks.poll_tick(cx).is_ready() {
            self.session.check_liveness()?;
        }
        if self.goes.as_mut().is_some_and(|goes| goes.as_mut().poll(cx).is_ready()) {
            self.goes = None;
            self.session.leave(SessionEnd::Stopped);
        }
        for _ in 0..ITERATIONS_MAX {
            if self.session.session().is_closed() {
                return Err(self.session.close_reason());
            }
            let mut moved = self.session.complete();
            if moved {
                // The last answer may have been what a change of the device waited for.
                self.follow(&course);
            }
            moved |= self.send()?;
            moved |= self.receive()?;
            if let Some(end) = self.session.ended() {
                return Err(end);
            }
            // An answer that needed no device is sent in the next round.
            moved |= self.socket.writable && self.session.has_output();
            if !moved && self.wait(cx)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn follow(&mut self, course: &Directive) {
        match course {
            Directive::Same => {}
            Directive::Pause => self.session.pause(),
            Directive::With(device) => self.session.switch_device(device, Instant::now()),
            Directive::Stop if !self.session.asked_to_leave => {
                self.session.request_logout();
                self.goes = Some(Box::pin(sleep(LOGOUT_WAIT)));
            }
            Directive::Stop => {}
        }
    }

    /// Arranges to be woken; false if there is something to do at once.
    fn wait(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let session = &self.session;
        session.prepare_to_sleep();
        let mut idle = session.poll_ready(cx).is_pending();
        if self.goes.as_mut().is_some_and(|goes| goes.as_mut().poll(cx).is_ready()) {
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

    /// Sends what is queued; whether anything was sent.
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

    /// Reads once, if there is anything to read and room for it, and handles all requests that are there;
    /// whether there were any.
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
