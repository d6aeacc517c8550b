//! The connections of one device, as far as they must know of each other.
//!
//! *Late writes* are kept out by [`Writers`].
//!
//! *Vanished clients.* A machine that loses power or network says nothing. Others
//! may need the place of its connections: [`Connections::close_lost`].
//!
//! *Stopping.* [`Connections::stop`] makes every connection finish what it has
//! begun and close.
//!
//! *Another device.* [`Connections::pause`] makes every connection finish what it has begun and keep the
//! rest; [`Connections::go_on`] hands that, and all that comes, to the device that it is given. Clients notice
//! nothing but a moment's wait.

use super::memory::{Memory, Purse, STALLED_MAX, Share, Watcher};
use holdfast_block::{Arrival, BlockDevice, Peer, Session, Writer, Writers};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

/// A client whose machine answers nothing for longer has vanished. TCP sends again what was
/// not acknowledged after 0.2, 0.6, 1.4, 3, 6.2, 12.6 and 25.4 seconds: an interruption that is
/// over by then costs no connection.
pub const SILENCE_MAX: Duration = Duration::from_secs(27);

/// Why a session is closed that its client did not end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Closed {
    /// The client's machine answers nothing any more; what was not yet sequenced was dropped.
    #[error("the client's machine has not answered for {} s", SILENCE_MAX.as_secs())]
    Vanished,
    /// The client kept memory that others waited for, and neither took its replies nor sent
    /// the rest of a request.
    #[error("the client moved nothing for {} s while others waited for the memory that it kept", STALLED_MAX.as_secs())]
    Stalled,
    /// By the volume, or for a newer connection's writes.
    #[error("the session was closed by the volume")]
    ByVolume,
}

/// Registry of one device's connections on its shard. Cheap to clone; clones
/// are the same registry.
#[derive(Clone, Default)]
pub struct Connections {
    shared: Rc<Shared>,
}

#[derive(Default)]
struct Shared {
    memory: Memory,
    /// What they have borrowed of it together.
    share: Rc<Share>,
    members: RefCell<Vec<Rc<Member>>>,
    writers: Writers,
    course: RefCell<Course>,
    /// Who waits until connections have ended or rest.
    watchers: RefCell<Vec<Waker>>,
}

/// What connections are to do.
#[derive(Clone, Default)]
pub(crate) enum Course {
    /// Go on with the device that they have.
    #[default]
    Same,
    /// Finish what they have begun, and keep the rest.
    Pause,
    /// Go on with this device.
    With(Rc<dyn BlockDevice>),
    /// Finish what they have begun, and close.
    Stop,
}

/// A connection's entry.
struct Member {
    peer: Rc<dyn Peer>,
    session: Rc<Session>,
    waker: RefCell<Option<Waker>>,
    /// Why its session was closed, if that was decided here.
    closed: Cell<Option<Closed>>,
    borrows: Watcher,
    /// Its machine was silent when it was last looked at.
    silent: Cell<bool>,
    /// Its device has nothing of it, and gets nothing.
    rests: Cell<bool>,
}

/// A connection's membership; ends when dropped.
pub(crate) struct Membership {
    shared: Rc<Shared>,
    member: Rc<Member>,
    writer: Writer,
}

impl Connections {
    /// An empty registry; requests may take any memory.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty registry of a device whose requests share `memory` with others'.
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

    /// Makes every connection, also future ones, read no further request, answer
    /// those it has, and close. [`Self::idle`] tells when they have.
    pub fn stop(&self) {
        self.steer(Course::Stop);
    }

    /// Makes every connection, also future ones, hand no further request to the device.
    /// [`Self::rest`] tells when all others are answered; then [`Self::go_on`].
    pub fn pause(&self) {
        self.steer(Course::Pause);
    }

    /// Has every connection go on with this device, whether it was paused or not.
    pub fn go_on(&self, device: Rc<dyn BlockDevice>) {
        self.steer(Course::With(device));
    }

    /// Ends every connection at once, without answers to what is under way. A connection that is
    /// still being admitted ends when it joins.
    pub fn close(&self) {
        *self.shared.course.borrow_mut() = Course::Stop;
        for member in self.shared.members.borrow().iter() {
            member.session.close();
            // One that rests looks at its session only when it is woken here.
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

    /// Ends when there is no connection. A client that does not take its replies
    /// can hold this up: the caller sets a time limit, then drops the `serve` futures.
    pub async fn idle(&self) {
        self.wait_until(Self::is_empty).await;
    }

    /// Ends when the device has nothing of any connection, after [`Self::pause`].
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

    /// Closes the connections of clients whose machines have been silent for longer than
    /// [`SILENCE_MAX`], and of those that keep memory from others and do nothing
    /// ([`Memory`]). To be called every second or so: a system call for each connection.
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

    /// A new connection's part of the memory.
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
    /// What it may write.
    pub(crate) fn writer(&self) -> &Writer {
        &self.writer
    }

    /// Why the session is closed.
    pub(crate) fn why_closed(&self) -> Closed {
        self.member.closed.get().unwrap_or(Closed::ByVolume)
    }

    /// The same connection with another session.
    pub(crate) fn renew(&self, session: Rc<Session>, purse: &Purse) -> Self {
        let connections = Connections { shared: self.shared.clone() };
        let peer = self.member.peer.clone();
        let renewed = connections.join(self.writer.arrival(), peer, session, purse);
        // The task is the same.
        *renewed.member.waker.borrow_mut() = self.member.waker.take();
        renewed
    }

    /// What the device's connections are to do; `cx` is woken when that changes.
    pub(crate) fn poll_course(&self, cx: &mut Context<'_>) -> Course {
        let mut waker = self.member.waker.borrow_mut();
        match &mut *waker {
            Some(held) => held.clone_from(cx.waker()),
            None => *waker = Some(cx.waker().clone()),
        }
        self.shared.course.borrow().clone()
    }

    /// Whether that was said.
    pub(crate) fn rests(&self) -> bool {
        self.member.rests.get()
    }

    /// The device has nothing of this connection, and gets nothing until it is told to go on.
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
