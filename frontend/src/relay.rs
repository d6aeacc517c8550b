//! Serves a volume whose engine is on another node, by forwarding its I/O.
//!
//! Clients see an ordinary block device. The engine's node sees an NBD client with extended
//! headers, so the usual request handling and limits apply. Requests wait while no engine is
//! reachable, and are then sent to whichever node runs it ([`RelayCore`]).

mod chunk;
mod core;
mod job;
#[cfg(test)]
mod tests;

pub use self::{chunk::BrokenReply, core::RelayCore};
use holdfast_block::{BlockDevice, ClientIdentity, Geometry, Request, Session, SessionId};
use holdfast_io::{BufPool, net::Stream};
use holdfast_types::Backoff;
use std::{
    cell::{Cell, RefCell},
    future::{pending, poll_fn},
    io,
    rc::Rc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};
use tokio::{
    sync::Notify,
    time::{interval, sleep},
};

/// The interval between checks for expired requests.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between checks for an unresponsive peer.
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The relay reconnects if the engine's host acknowledges nothing for this long. TCP keepalive
/// probes an idle connection every five seconds.
const SILENCE_MAX: Duration = Duration::from_secs(11);
/// Pause after a failed attempt to connect; doubled after each further one.
const RETRY_FIRST: Duration = Duration::from_millis(5);
/// The longest pause. It is short so that requests resume soon after an engine starts.
const RETRY_MAX: Duration = Duration::from_millis(200);
/// The number of send-and-read iterations before the task yields to others on the shard.
const ITERATIONS_MAX: usize = 4;

/// A block device that forwards requests to an engine on another node. It serves requests once
/// [`Self::run`] is running.
pub struct Relay {
    core: RefCell<RelayCore>,
    geometry: RefCell<Geometry>,
    last_session: Cell<u64>,
    /// The waker of the task that drives the connection.
    task: RefCell<Option<Waker>>,
    /// The waker of the task in [`Self::poll_waiting`].
    watcher: Cell<Option<Waker>>,
    /// The engine has moved since the current connection attempt began.
    moved: Cell<bool>,
    moves: Notify,
    /// The time at which the last connection that the engine had admitted was lost.
    lost_at: Cell<Instant>,
}

impl Relay {
    /// Creates a relay without a connection. Its connections use the generations after that of
    /// `identity`.
    #[must_use]
    pub fn new(pool: BufPool, geometry: Geometry, identity: ClientIdentity) -> Rc<Self> {
        Rc::new(Self {
            core: RefCell::new(RelayCore::new(pool, identity)),
            geometry: RefCell::new(geometry),
            last_session: Cell::new(0),
            task: RefCell::default(),
            watcher: Cell::new(None),
            moved: Cell::new(false),
            moves: Notify::new(),
            lost_at: Cell::new(Instant::now()),
        })
    }

    /// Returns the state machine, for callers that drive it without [`Self::run`].
    #[must_use]
    pub fn core(&self) -> &RefCell<RelayCore> {
        &self.core
    }

    /// Updates the geometry after the volume has grown.
    pub fn set_geometry(&self, geometry: Geometry) {
        *self.geometry.borrow_mut() = geometry;
    }

    /// Makes the relay reconnect, because the engine has moved to another node or has another route.
    pub fn engine_moved(&self) {
        self.moved.set(true);
        self.moves.notify_waiters();
    }

    /// Resolves when the engine has moved.
    async fn has_moved(&self) -> String {
        loop {
            let moves = self.moves.notified();
            if self.moved.get() {
                return "the route to the engine has changed".to_owned();
            }
            moves.await;
        }
    }

    /// Whether the engine's node is connected.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.core.borrow().is_connected()
    }

    /// Returns whether all requests have been answered.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.core.borrow().is_idle()
    }

    /// Is ready while the relay waits for a reply or a connection, so that the one task that watches
    /// it needs no timer while it is idle.
    pub fn poll_waiting(&self, cx: &Context<'_>) -> Poll<()> {
        if !self.is_idle() || !self.is_connected() {
            return Poll::Ready(());
        }
        self.watcher.set(Some(cx.waker().clone()));
        Poll::Pending
    }

    fn wake(&self) {
        if let Some(watcher) = self.watcher.take() {
            watcher.wake();
        }
        if let Some(task) = &*self.task.borrow() {
            task.wake_by_ref();
        }
    }

    /// Forwards requests until the future is dropped. `connect` must yield a connection to the
    /// volume on the engine's node, negotiated with extended headers and `base:allocation`.
    ///
    /// # Panics
    /// If the runtime has several threads, on which the relay could miss a reply.
    pub async fn run<C, E: std::fmt::Display>(&self, mut connect: impl FnMut() -> C)
    where
        C: Future<Output = Result<Stream, E>>,
    {
        assert_eq!(
            tokio::runtime::Handle::current().runtime_flavor(),
            tokio::runtime::RuntimeFlavor::CurrentThread
        );
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        loop {
            self.moved.set(false);
            let connected = async {
                tokio::select! {
                    connected = connect() => connected.map_err(|error| error.to_string()),
                    why = self.has_moved() => Err(why),
                }
            };
            let (why, admitted) = match self.wait_with_timeouts(connected).await {
                Ok(stream) => {
                    self.core.borrow_mut().connected();
                    let why = tokio::select! {
                        why = self.drive(&stream) => why,
                        why = is_silent(&stream) => why,
                        never = self.expire_until_admitted() => never,
                        why = self.has_moved() => why,
                    };
                    let admitted = self.core.borrow().is_admitted();
                    self.core.borrow_mut().disconnected();
                    stream.abort();
                    self.wake();
                    (why, admitted)
                }
                Err(why) => (why, false),
            };
            tracing::debug!(why, "not connected to the volume's engine");
            if admitted {
                backoff.reset();
                self.lost_at.set(Instant::now());
            } else if !self.moved.get() {
                self.wait_with_timeouts(sleep(backoff.next_delay())).await;
            }
        }
    }

    /// Awaits `what` while disconnected, and enforces the requests' timeouts meanwhile.
    async fn wait_with_timeouts<T>(&self, what: impl Future<Output = T>) -> T {
        tokio::select! {
            done = what => done,
            never = self.expire_until_admitted() => never,
        }
    }

    /// Enforces the requests' timeouts for as long as they cannot be sent to an engine.
    async fn expire_until_admitted(&self) -> ! {
        let mut ticks = interval(TIMEOUT_CHECK_INTERVAL);
        loop {
            let now = ticks.tick().await.into_std();
            if self.core.borrow().is_admitted() {
                pending::<()>().await;
            }
            self.core.borrow_mut().expire(now, self.lost_at.get());
        }
    }

    /// Sends and receives until the connection ends, and returns the reason.
    async fn drive(&self, stream: &Stream) -> String {
        let (mut readable, mut writable) = (true, true);
        poll_fn(|cx| {
            match &mut *self.task.borrow_mut() {
                Some(task) => task.clone_from(cx.waker()),
                none => *none = Some(cx.waker().clone()),
            }
            match self.run_io_loop(cx, stream, (&mut readable, &mut writable)) {
                Ok(()) => Poll::Pending,
                Err(error) => Poll::Ready(error.to_string()),
            }
        })
        .await
    }

    /// Performs the I/O that is possible without blocking, and arranges for the task to be woken.
    fn run_io_loop(
        &self,
        cx: &mut Context<'_>,
        stream: &Stream,
        (readable, writable): (&mut bool, &mut bool),
    ) -> io::Result<()> {
        for _ in 0..ITERATIONS_MAX {
            let sent = self.send(stream, writable)?;
            let received = self.receive(stream, readable)?;
            if sent || received {
                continue;
            }
            let mut waits = true;
            if !*readable && stream.poll_readable(cx)?.is_ready() {
                (*readable, waits) = (true, false);
            }
            if !*writable && stream.poll_writable(cx)?.is_ready() {
                (*writable, waits) = (true, false);
            }
            if waits {
                return Ok(());
            }
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    /// Writes once, and returns whether anything was sent.
    fn send(&self, stream: &Stream, writable: &mut bool) -> io::Result<bool> {
        let mut core = self.core.borrow_mut();
        let (pieces, total) = core.gather();
        if total == 0 || !*writable {
            return Ok(false);
        }
        let sent = unless_blocked(|| stream.write_vectored(&pieces))?.unwrap_or(0);
        drop(pieces);
        if sent < total {
            stream.forget_writable();
            *writable = false;
        }
        core.sent(sent);
        Ok(sent > 0)
    }

    /// Reads once, and returns whether anything was received.
    fn receive(&self, stream: &Stream, readable: &mut bool) -> io::Result<bool> {
        if !*readable {
            return Ok(false);
        }
        let mut core = self.core.borrow_mut();
        let mut buffers = core.read_buffers();
        let wanted: usize = buffers.iter().map(|target| target.len()).sum();
        let received = unless_blocked(|| stream.read_vectored(&mut buffers))?;
        drop(buffers);
        if received == Some(0) {
            return Err(io::Error::other("the engine's node closed the connection"));
        }
        let received = received.unwrap_or(0);
        if received < wanted {
            stream.forget_readable();
            *readable = false;
        }
        core.received(received).map_err(|broken| io::Error::other(broken.0))?;
        Ok(received > 0)
    }
}

/// Resolves when the peer's host has stopped responding.
async fn is_silent(stream: &Stream) -> String {
    let mut ticks = interval(SILENCE_CHECK_INTERVAL);
    let mut before = false;
    loop {
        ticks.tick().await;
        let silent = stream.silence().is_some_and(|silence| silence > SILENCE_MAX);
        // Require two consecutive checks, since a packet sent just now is unacknowledged too.
        if std::mem::replace(&mut before, silent) && silent {
            return "the engine's node does not answer".to_owned();
        }
    }
}

/// Retries an interrupted operation. Returns `None` if it would block.
fn unless_blocked(mut operation: impl FnMut() -> io::Result<usize>) -> io::Result<Option<usize>> {
    loop {
        return match operation() {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => Err(error),
        };
    }
}

impl BlockDevice for Relay {
    fn geometry(&self) -> Geometry {
        self.geometry.borrow().clone()
    }

    fn open(&self) -> Rc<Session> {
        let id = SessionId(self.last_session.get() + 1);
        self.last_session.set(id.0);
        Rc::new(Session::new(id))
    }

    fn submit(&self, session: &Rc<Session>, request: Request) {
        self.core.borrow_mut().submit(session, request);
        self.wake();
    }
}
