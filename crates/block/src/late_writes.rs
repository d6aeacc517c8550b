//! Limits late writes from clients that do not identify their connections.
//!
//! Standard NBD and iSCSI clients have no `ClientIdentity`, so the server can only tell that a
//! connection was abandoned by seeing it closed. Before a connection's first write, every other
//! connection of the device is polled ([`PeerProbe`]), and those whose peer has hung up are closed,
//! which drops their unread and unsequenced requests. A connection that sees the hang-up later is
//! closed by the next write on any other connection. A connection that waited for the volume and
//! joins after a newer one has written is closed at once if its peer has hung up. Requests before
//! an orderly disconnect are always carried out.
//!
//! This cannot fence a connection whose close has not reached the server yet.
//! [`SessionGenerations`](crate::SessionGenerations) does that for the clients that identify themselves.

use crate::{Session, session::SessionLink};
use holdfast_io::net::{Hangup, ShutdownHandle, Stream};
use parking_lot::Mutex;
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64, AtomicUsize,
            Ordering::{self, SeqCst},
        },
    },
    time::Duration,
};

/// The state of a connection's remote end, as far as it is visible without reading.
pub trait PeerProbe {
    /// Returns whether the peer has hung up, even if unread bytes remain.
    fn hangup(&self) -> Hangup;

    /// Returns how long the peer's host has left packets unanswered, if that is known. See
    /// [`Stream::silence`].
    fn silence(&self) -> Option<Duration> {
        None
    }

    /// Returns the socket, through which other threads can see a hang-up.
    fn socket(&self) -> Option<ShutdownHandle> {
        None
    }
}

impl PeerProbe for Stream {
    fn hangup(&self) -> Hangup {
        Stream::hangup(self)
    }

    fn silence(&self) -> Option<Duration> {
        Stream::silence(self)
    }

    fn socket(&self) -> Option<ShutdownHandle> {
        Some(self.cutter())
    }
}

/// The arrival order of a connection within this process. Later connections compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ArrivalOrder(u64);

impl ArrivalOrder {
    /// Returns a value greater than all earlier ones.
    #[must_use]
    pub fn next() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        // Relaxed ordering suffices, because the counter synchronises no other data.
        Self(LAST.fetch_add(1, Ordering::Relaxed))
    }
}

/// The connections that may write to one device, across all frontends and threads. Clones are cheap
/// and share state.
#[derive(Clone, Default)]
pub struct SharedWriters(Arc<WritersState>);

/// One thread's view of [`SharedWriters`]. Clones are cheap and share state.
#[derive(Clone, Default)]
pub struct Writers {
    shared: Arc<WritersState>,
    /// This thread's connections. Their probes also know what TLS has read.
    local: Rc<RefCell<Vec<LocalPeer>>>,
}

type LocalPeer = (Arc<WriterEntry>, Rc<dyn PeerProbe>);

#[derive(Default)]
struct WritersState {
    list: Mutex<WriterList>,
    /// The number of registered connections whose peer hung up without an orderly disconnect.
    hung_up: AtomicUsize,
}

#[derive(Default)]
struct WriterList {
    entries: Vec<Arc<WriterEntry>>,
    /// The newest connection that has written, even if it has since closed.
    newest_writer: Option<ArrivalOrder>,
}

struct WriterEntry {
    socket: Option<ShutdownHandle>,
    session: SessionLink,
    disconnected_cleanly: AtomicBool,
    hung_up: AtomicBool,
}

/// One connection's entry in `Writers`. Dropping it closes the connection's session.
pub struct Writer {
    writers: Writers,
    entry: Arc<WriterEntry>,
    session: Rc<Session>,
    arrival: ArrivalOrder,
    wrote: Cell<bool>,
}

impl From<SharedWriters> for Writers {
    fn from(shared: SharedWriters) -> Self {
        Self { shared: shared.0, local: Rc::default() }
    }
}

impl Writers {
    /// Registers a connection. Its session is closed immediately if its peer has already hung up
    /// and a newer connection has written.
    pub fn join(
        &self,
        arrival: ArrivalOrder,
        peer: Rc<dyn PeerProbe>,
        session: Rc<Session>,
    ) -> Writer {
        let mut list = self.shared.list.lock();
        if list.newest_writer > Some(arrival) && peer.hangup() != Hangup::No {
            session.close();
        }
        let entry = Arc::new(WriterEntry {
            socket: peer.socket(),
            session: session.link().clone(),
            disconnected_cleanly: false.into(),
            hung_up: false.into(),
        });
        list.entries.push(entry.clone());
        self.local.borrow_mut().push((entry.clone(), peer));
        Writer { writers: self.clone(), entry, session, arrival, wrote: Cell::new(false) }
    }

    fn hangup(&self, entry: &Arc<WriterEntry>) -> Hangup {
        match self.local.borrow().iter().find(|(local, _)| Arc::ptr_eq(local, entry)) {
            Some((_, peer)) => peer.hangup(),
            None => entry.socket.as_ref().map_or(Hangup::No, ShutdownHandle::hangup),
        }
    }
}

impl Writer {
    /// Returns the connection's arrival order.
    #[must_use]
    pub fn arrival(&self) -> ArrivalOrder {
        self.arrival
    }

    /// Closes the sessions of abandoned connections. Call it before submitting each request that
    /// modifies data.
    #[inline]
    pub fn before_write(&self) {
        let is_first = !self.wrote.replace(true);
        if is_first || self.writers.shared.hung_up.load(SeqCst) > 0 {
            self.close_abandoned(is_first);
        }
    }

    fn close_abandoned(&self, probes: bool) {
        let mut list = self.writers.shared.list.lock();
        list.newest_writer = list.newest_writer.max(Some(self.arrival));
        for other in &list.entries {
            if Arc::ptr_eq(other, &self.entry) || other.disconnected_cleanly.load(SeqCst) {
                continue;
            }
            if other.hung_up.load(SeqCst) || (probes && self.writers.hangup(other) != Hangup::No) {
                other.session.close();
            }
        }
    }

    /// Records an orderly disconnect, which exempts the connection's requests from fencing.
    pub fn mark_clean_disconnect(&self) {
        self.entry.disconnected_cleanly.store(true, SeqCst);
    }

    /// Records that the peer hung up without an orderly disconnect.
    pub fn hang_up(&self) {
        if !self.entry.hung_up.swap(true, SeqCst) {
            self.writers.shared.hung_up.fetch_add(1, SeqCst);
        }
    }

    /// Returns whether [`Self::hang_up`] was called.
    #[must_use]
    pub fn has_hung_up(&self) -> bool {
        self.entry.hung_up.load(SeqCst)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.session.close();
        let Writers { shared, local } = &self.writers;
        if self.has_hung_up() {
            shared.hung_up.fetch_sub(1, SeqCst);
        }
        shared.list.lock().entries.retain(|entry| !Arc::ptr_eq(entry, &self.entry));
        local.borrow_mut().retain(|(entry, _)| !Arc::ptr_eq(entry, &self.entry));
    }
}
