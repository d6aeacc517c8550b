//! A session over a socket: one future for each, on the shard of its volume.
//!
//! One task handles both directions, in rounds, as for NBD. What is decided, [`IscsiSession`] decides.

use super::{
    NegotiatedSession,
    control::LOGOUT_WAIT,
    session::{IscsiSession, PING_EVERY, SessionEnd},
    target_context::TargetContext,
};
use crate::{clients::Directive, scsi::Initiator};
use holdfast_io::{
    BufPool,
    net::{Hangup, Stream},
};
use std::{
    io,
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
        IscsiConnection { stream, session, looks, goes: None, readable: true, writable: true };
    std::future::poll_fn(|cx| connection.poll(cx)).await
}

struct IscsiConnection {
    stream: Rc<Stream>,
    session: IscsiSession,
    looks: Interval,
    /// Until then the initiator may log out.
    goes: Option<Pin<Box<Sleep>>>,
    /// Reading may yield something.
    readable: bool,
    /// The socket may take something.
    writable: bool,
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
            moved |= self.writable && self.session.has_output();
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
        if session.has_output() && !self.writable && ready(self.stream.poll_writable(cx))? {
            self.writable = true;
            idle = false;
        }
        if session.leaving().is_some() {
            return Ok(idle);
        }
        if session.short_of_memory() {
            idle &= session.poll_memory(cx).is_pending();
        }
        if !session.is_full() {
            if !self.readable && ready(self.stream.poll_readable(cx))? {
                self.readable = true;
            }
            return Ok(idle && !self.readable);
        }
        // Nothing is read, but whether the initiator is still there must be known.
        // The first round may find only unread requests; forgotten, they are no
        // news any more, and the second waits for some. That they are there, this remembers.
        self.readable = true;
        for _ in 0..2 {
            self.stream.forget_readable();
            if !ready(self.stream.poll_readable(cx))? {
                break;
            }
            if self.stream.hangup() != Hangup::No {
                return Err(SessionEnd::Lost);
            }
        }
        Ok(idle)
    }

    /// Sends what is queued; whether anything was sent.
    fn send(&mut self) -> Result<bool, SessionEnd> {
        let mut moved = false;
        while self.writable && self.session.has_output() {
            let (pieces, total) = self.session.gather();
            let outcome = self.stream.write_vectored(&pieces);
            drop(pieces);
            let sent = match outcome {
                Ok(sent) => sent,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                Err(_) => return Err(self.session.leaving().unwrap_or(SessionEnd::Lost)),
            };
            if sent < total {
                self.stream.forget_writable();
                self.writable = false;
            }
            self.session.sent(sent);
            moved |= sent > 0;
        }
        Ok(moved)
    }

    /// Reads once, if there is anything to read and room for it, and handles all requests that are there;
    /// whether there were any.
    fn receive(&mut self) -> Result<bool, SessionEnd> {
        let moved = self.session.take_requests(Instant::now())?;
        if self.session.is_full() || self.session.leaving().is_some() || !self.readable {
            return Ok(moved);
        }
        let mut room = self.session.read_buffers();
        let wanted: usize = room.iter().map(|target| target.len()).sum();
        let outcome = loop {
            match self.stream.read_vectored(&mut room) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                outcome => break outcome,
            }
        };
        drop(room);
        let received = match outcome {
            // Without a logout: what is not sequenced is sent again in the next session.
            Ok(0) => return Err(SessionEnd::Lost),
            Ok(received) => received,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(_) => return Err(SessionEnd::Lost),
        };
        if received < wanted {
            // The socket is empty.
            self.stream.forget_readable();
            self.readable = false;
        }
        self.session.received(received);
        Ok(self.session.take_requests(Instant::now())? || moved)
    }
}

/// Readiness as a truth value; an error means that the socket is of no more use.
fn ready(poll: Poll<io::Result<()>>) -> Result<bool, SessionEnd> {
    match poll {
        Poll::Ready(Ok(())) => Ok(true),
        Poll::Ready(Err(_)) => Err(SessionEnd::Lost),
        Poll::Pending => Ok(false),
    }
}
