//! The registry of one device's connections, and the operations that affect all of them.
//!
//! - **Late writes.** [`Writers`] closes abandoned connections before another connection writes.
//! - **Dead clients.** A host that loses power or network does not close its connections, and they
//!   count against the connection limit. [`Connections::close_lost`] closes them.
//! - **Shutdown.** [`Connections::stop`] makes every connection finish its requests in flight and
//!   close.
//! - **Switching devices.** [`Connections::pause`] makes every connection finish its requests in
//!   flight and hold back the rest. [`Connections::go_on`] resumes them on another device. Clients
//!   see only a short delay, except that an identified connection is closed and must reconnect.

use super::memory::{Memory, Purse, STALLED_MAX, Share, Watcher};
use holdfast_block::{Arrival, BlockDevice, Peer, Session, Writer, Writers};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

/// The time after which a client whose host does not respond is considered dead. TCP retransmits
/// after 0.2, 0.6, 1.4, 3, 6.2, 12.6 and 25.4 seconds, so a connection survives an outage that ends
/// before the last of these.
pub const SILENCE_MAX: Duration = Duration::from_secs(27);

/// The reason why the server closed a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Closed {
    /// The client's host stopped responding. Requests that had no LSN yet were dropped.
    #[error("the client's machine has not answered for {} s", SILENCE_MAX.as_secs())]
    Vanished,
    /// The client held memory that other connections were waiting for, and neither read its replies
    /// nor sent the rest of a request.
    #[error("the client stalled for {} s while holding buffer memory that other clients were waiting for", STALLED_MAX.as_secs())]
    Stalled,
    /// The volume closed the session, or it was fenced before another connection's write.
    #[error("the session was closed by the volume")]
    ByVolume,
}

/// The registry of one device's connections on its shard. Clones are cheap and share state.
#[derive(Clone, Default)]
pub struct Connections {
    shared: Rc<Shared>,
}

#[derive(Default)]
struct Shared {
    memory: Memory,
    /// The memory that these connections have borrowed in total.
    share: Rc<Share>,
    members: RefCell<Vec<Rc<Member>>>,
    writers: Writers,
    course: RefCell<Course>,
    /// Tasks that wait for connections to close or to quiesce.
    watchers: RefCell<Vec<Waker>>,
}

/// The directive that all connections of a device follow.
#[derive(Clone, Default)]
pub(crate) enum Course {
    /// Keep using the current device.
    #[default]
    Same,
    /// Finish the requests in flight and hold back new ones.
    Pause,
    /// Switch to this device.
    With(Rc<dyn BlockDevice>),
    /// Finish the requests in flight and close.
    Stop,
}

/// A connection's entry.
struct Member {
    peer: Rc<dyn Peer>,
    session: Rc<Session>,
    waker: RefCell<Option<Waker>>,
    /// The reason for closing the session, if the registry closed it.
    closed: Cell<Option<Closed>>,
    borrows: Watcher,
    /// The client's host had exceeded `SILENCE_MAX` at the previous check.
    silent: Cell<bool>,
    /// The connection is quiesced: it has no requests in flight and submits none.
    rests: Cell<bool>,
}

/// A connection's registration. Dropping it removes the connection from the registry.
pub(crate) struct Membership {
    shared: Rc<Shared>,
    member: Rc<Member>,
    writer: Writer,
}

impl Connections {
    /// Creates an empty registry without a memory limit.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty registry whose requests share `memory` with other devices.
    #[must_use]
    pub fn sharing(memory: &Memory) -> Self {
        Self { shared: Rc::new(Shared { memory: memory.clone(), ..Shared::default() }) }
    }

    /// How many connections there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shared.members.borrow().len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Makes every connection, including future ones, stop reading requests, answer those in
    /// flight, and close. [`Self::idle`] waits for that.
    pub fn stop(&self) {
        self.steer(Course::Stop);
    }

    /// Makes every connection, including future ones, stop submitting requests. Wait for those in
    /// flight with [`Self::rest`], then resume with [`Self::go_on`].
    pub fn pause(&self) {
        self.steer(Course::Pause);
    }

    /// Switches every connection to `device`, and resumes it if it was paused.
    pub fn go_on(&self, device: Rc<dyn BlockDevice>) {
        self.steer(Course::With(device));
    }

    /// Closes every connection immediately, without answering requests in flight. A connection that
    /// is still being admitted closes when it joins.
    pub fn close(&self) {
        *self.shared.course.borrow_mut() = Course::Stop;
        for member in self.shared.members.borrow().iter() {
            member.session.close();
            // A quiesced connection checks its session only if it is woken here.
            if let Some(waker) = member.waker.borrow_mut().take() {
                waker.wake();
            }
        }
    }

    fn steer(&self, course: Course) {
        if matches!(*self.shared.course.borrow(), Course::Stop) {
            return;
        }
        *self.shared.course.borrow_mut() = course;
        for member in self.shared.members.borrow().iter() {
            member.rests.set(false);
            if let Some(waker) = member.waker.borrow_mut().take() {
                waker.wake();
            }
        }
    }

    /// Waits until no connection is left. A client that does not read its replies can block this,
    /// so the caller should apply a timeout and then drop the `serve` futures.
    pub async fn idle(&self) {
        self.wait_until(Self::is_empty).await;
    }

    /// Waits, after [`Self::pause`], until no connection has a request in flight on the device.
    pub async fn rest(&self) {
        self.wait_until(|all| all.shared.members.borrow().iter().all(|one| one.rests.get())).await;
    }

    async fn wait_until(&self, done: impl Fn(&Self) -> bool) {
        std::future::poll_fn(|cx| {
            if done(self) {
                return Poll::Ready(());
            }
            let mut watchers = self.shared.watchers.borrow_mut();
            if !watchers.iter().any(|waker| waker.will_wake(cx.waker())) {
                watchers.push(cx.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// Closes the connections whose host has been silent for longer than [`SILENCE_MAX`] at two
    /// consecutive calls, and stalled connections that hold memory which others need ([`Memory`]).
    /// Call it about once a second. It makes one system call per connection.
    pub fn close_lost(&self, now: Instant) {
        for member in self.shared.members.borrow().iter() {
            let silent = member.peer.silence().is_some_and(|silence| silence > SILENCE_MAX);
            let vanished = member.silent.replace(silent) && silent;
            let end = match (vanished, member.borrows.is_stalled(now)) {
                (true, _) => Closed::Vanished,
                (_, true) => Closed::Stalled,
                _ => continue,
            };
            member.closed.set(Some(end));
            member.session.close();
        }
    }

    /// Opens a memory budget for a new connection.
    pub(crate) fn purse(&self) -> Purse {
        self.shared.memory.open(self.shared.share.clone())
    }

    pub(crate) fn join(
        &self,
        arrival: Arrival,
        peer: Rc<dyn Peer>,
        session: Rc<Session>,
        purse: &Purse,
    ) -> Membership {
        let writer = self.shared.writers.join(arrival, peer.clone(), session.clone());
        let member = Rc::new(Member {
            peer,
            session,
            waker: RefCell::new(None),
            closed: Cell::new(None),
            borrows: purse.watcher(),
            silent: Cell::new(false),
            rests: Cell::new(false),
        });
        self.shared.members.borrow_mut().push(member.clone());
        Membership { shared: self.shared.clone(), member, writer }
    }
}

impl Membership {
    /// Returns the connection's handle for fencing late writes.
    pub(crate) fn writer(&self) -> &Writer {
        &self.writer
    }

    /// Why the session is closed.
    pub(crate) fn why_closed(&self) -> Closed {
        self.member.closed.get().unwrap_or(Closed::ByVolume)
    }

    /// Registers the same connection again with another session.
    pub(crate) fn renew(&self, session: Rc<Session>, purse: &Purse) -> Self {
        let connections = Connections { shared: self.shared.clone() };
        let peer = self.member.peer.clone();
        let renewed = connections.join(self.writer.arrival(), peer, session, purse);
        // The same task serves the connection, so its waker carries over.
        *renewed.member.waker.borrow_mut() = self.member.waker.take();
        renewed
    }

    /// Returns the current directive, and registers `cx` to be woken when it changes.
    pub(crate) fn poll_course(&self, cx: &mut Context<'_>) -> Course {
        let mut waker = self.member.waker.borrow_mut();
        match &mut *waker {
            Some(held) => held.clone_from(cx.waker()),
            None => *waker = Some(cx.waker().clone()),
        }
        self.shared.course.borrow().clone()
    }

    /// Returns whether `set_rests` has been called since the directive last changed.
    pub(crate) fn rests(&self) -> bool {
        self.member.rests.get()
    }

    /// Marks the connection as quiesced: it has no requests in flight and submits none until it is
    /// resumed.
    pub(crate) fn set_rests(&self) {
        if !self.member.rests.replace(true) {
            self.shared.tell();
        }
    }
}

impl Shared {
    fn tell(&self) {
        self.watchers.borrow_mut().drain(..).for_each(Waker::wake);
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        let mut members = self.shared.members.borrow_mut();
        members.retain(|member| !Rc::ptr_eq(member, &self.member));
        self.shared.tell();
    }
}
