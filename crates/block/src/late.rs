//! Limits late writes from clients that do not identify their connections.
//!
//! Standard NBD and iSCSI clients have no [`Identity`](crate::Identity), so the server can only
//! tell that a connection was abandoned by seeing it closed. Before a connection's first write,
//! every other connection of the device is polled ([`Peer`]), and those whose peer has hung up are
//! closed, which drops their unread and unsequenced requests. A connection that sees the hang-up
//! later is closed by the next write on any other connection. A connection that waited for the
//! volume and joins after a newer one has written is closed at once if its peer has hung up.
//! Requests before an orderly disconnect are always carried out.
//!
//! This cannot fence a connection whose close has not reached the server yet.
//! [`Generations`](crate::Generations) does that for the clients that identify themselves.

use crate::Session;
use holdfast_io::net::{Hangup, Stream};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// The other end of a connection, as far as it can be seen without reading.
pub trait Peer {
    /// What it has done by now, unread bytes notwithstanding.
    fn hangup(&self) -> Hangup;

    /// For how long its machine has answered nothing, although it was asked, where that can be
    /// known; see [`Stream::silence`].
    fn silence(&self) -> Option<Duration> {
        None
    }
}

impl Peer for Stream {
    fn hangup(&self) -> Hangup {
        Stream::hangup(self)
    }

    fn silence(&self) -> Option<Duration> {
        Stream::silence(self)
    }
}

/// A connection's place among those of this process, by its beginning: later ones are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival(u64);

impl Arrival {
    /// The next, which is later than all before.
    #[must_use]
    pub fn next() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        // Nothing but the order of the numbers matters.
        Self(LAST.fetch_add(1, Ordering::Relaxed))
    }
}

/// The connections of one device that may write, whichever frontend they came by. Cheap to clone;
/// clones are the same.
#[derive(Clone, Default)]
pub struct Writers {
    shared: Rc<Shared>,
}

#[derive(Default)]
struct Shared {
    members: RefCell<Vec<Rc<Member>>>,
    /// The newest connection that has written, also if it is gone by now.
    newest_writer: Cell<Option<Arrival>>,
    /// Members whose peer hung up without saying so and that have not ended.
    hung_up: Cell<usize>,
}

struct Member {
    arrival: Arrival,
    peer: Rc<dyn Peer>,
    session: Rc<Session>,
    wrote: Cell<bool>,
    left_in_order: Cell<bool>,
    hung_up: Cell<bool>,
}

/// One of them, until it is dropped; that closes its session.
pub struct Writer {
    shared: Rc<Shared>,
    member: Rc<Member>,
}

impl Writers {
    /// A connection comes in; closed at once if it is too late to write.
    #[must_use]
    pub fn join(&self, arrival: Arrival, peer: Rc<dyn Peer>, session: Rc<Session>) -> Writer {
        if self.shared.newest_writer.get() > Some(arrival) && peer.hangup() != Hangup::No {
            session.close();
        }
        let member = Rc::new(Member {
            arrival,
            peer,
            session,
            wrote: Cell::new(false),
            left_in_order: Cell::new(false),
            hung_up: Cell::new(false),
        });
        self.shared.members.borrow_mut().push(member.clone());
        Writer { shared: self.shared.clone(), member }
    }
}

impl Writer {
    /// Its connection's place among the others.
    #[must_use]
    pub fn arrival(&self) -> Arrival {
        self.member.arrival
    }

    /// To be called before each request that changes data is handed to the device.
    pub fn before_write(&self) {
        let first = !self.member.wrote.replace(true);
        if !first && self.shared.hung_up.get() == 0 {
            return;
        }
        let newest = self.shared.newest_writer.get().max(Some(self.member.arrival));
        self.shared.newest_writer.set(newest);
        for other in self.shared.members.borrow().iter() {
            if Rc::ptr_eq(other, &self.member) || other.left_in_order.get() {
                continue;
            }
            if other.hung_up.get() || (first && other.peer.hangup() != Hangup::No) {
                other.session.close();
            }
        }
    }

    /// The client said that it leaves.
    pub fn leave_in_order(&self) {
        self.member.left_in_order.set(true);
    }

    /// The peer hung up without that.
    pub fn hang_up(&self) {
        if !self.member.hung_up.replace(true) {
            self.shared.hung_up.set(self.shared.hung_up.get() + 1);
        }
    }

    /// Whether [`Self::hang_up`] was called.
    #[must_use]
    pub fn has_hung_up(&self) -> bool {
        self.member.hung_up.get()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.member.session.close();
        if self.member.hung_up.get() {
            self.shared.hung_up.set(self.shared.hung_up.get() - 1);
        }
        self.shared.members.borrow_mut().retain(|member| !Rc::ptr_eq(member, &self.member));
    }
}
