//! The registry of one device's connections, and the operations that affect all of them.
//!
//! - **Late writes.** [`Writers`] closes abandoned connections before another connection writes.
//! - **Dead clients.** A host that loses power or network does not close its connections, and they
//!   count against the connection limit. [`Connections::close_lost`] closes them.
//! - **Shutdown.** [`Connections::stop`] makes every connection finish its requests in flight and
//!   close.
//! - **Switching devices.** [`Connections::pause`] makes every connection finish its requests in
//!   flight and hold back the rest. [`Connections::resume_with`] resumes them on another device. Clients
//!   see only a short delay, except that an identified connection is closed and must reconnect.

use super::memory::{DeviceUsage, MemoryBudget, MemoryPool, STALLED_MAX, StallWatcher};
use holdfast_block::{
    ArrivalOrder, BlockDevice, PeerProbe, Session, SharedWriters, Writer, Writers,
};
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
pub enum CloseReason {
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
    shared: Rc<RegistryState>,
}

#[derive(Default)]
struct RegistryState {
    memory: MemoryPool,
    /// The memory that these connections have borrowed in total.
    usage: Rc<DeviceUsage>,
    entries: RefCell<Vec<Rc<ConnectionEntry>>>,
    writers: Writers,
    directive: RefCell<Directive>,
    /// Tasks that wait for connections to close or to quiesce.
    watchers: RefCell<Vec<Waker>>,
}

/// The directive that all connections of a device follow.
#[derive(Clone, Default)]
pub(crate) enum Directive {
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

struct ConnectionEntry {
    peer: Rc<dyn PeerProbe>,
    session: Rc<Session>,
    waker: RefCell<Option<Waker>>,
    /// The reason for closing the session, if the registry closed it.
    closed: Cell<Option<CloseReason>>,
    stall_watcher: StallWatcher,
    /// The client's host had exceeded `SILENCE_MAX` at the previous check.
    silent: Cell<bool>,
    /// The connection is quiesced: it has no requests in flight and submits none.
    is_quiesced: Cell<bool>,
}

/// A connection's registration. Dropping it removes the connection from the registry.
pub(crate) struct ConnectionRegistration {
    shared: Rc<RegistryState>,
    entry: Rc<ConnectionEntry>,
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
    pub fn sharing(memory: &MemoryPool) -> Self {
        Self::among(memory, SharedWriters::default())
    }

    /// Like [`Self::sharing`], for a device that also has the connections in `writers` on other shards.
    #[must_use]
    pub fn among(memory: &MemoryPool, writers: SharedWriters) -> Self {
        let (memory, writers) = (memory.clone(), writers.into());
        Self { shared: Rc::new(RegistryState { memory, writers, ..RegistryState::default() }) }
    }

    /// Returns the number of registered connections.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shared.entries.borrow().len()
    }

    /// Returns whether no connection is registered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Makes every connection, including future ones, stop reading requests, answer those in
    /// flight, and close. [`Self::idle`] waits for that.
    pub fn stop(&self) {
        self.set_directive(Directive::Stop);
    }

    /// Makes every connection, including future ones, stop submitting requests. Wait for those in
    /// flight with [`Self::quiesced`], then resume with [`Self::resume_with`].
    pub fn pause(&self) {
        self.set_directive(Directive::Pause);
    }

    /// Switches every connection to `device`, and resumes it if it was paused.
    pub fn resume_with(&self, device: Rc<dyn BlockDevice>) {
        self.set_directive(Directive::With(device));
    }

    /// Closes every connection immediately, without answering requests in flight. A connection that
    /// is still being admitted closes when it joins.
    pub fn close(&self) {
        *self.shared.directive.borrow_mut() = Directive::Stop;
        for entry in self.shared.entries.borrow().iter() {
            entry.session.close();
            // A quiesced connection checks its session only if it is woken here.
            if let Some(waker) = entry.waker.borrow_mut().take() {
                waker.wake();
            }
        }
    }

    fn set_directive(&self, directive: Directive) {
        if matches!(*self.shared.directive.borrow(), Directive::Stop) {
            return;
        }
        *self.shared.directive.borrow_mut() = directive;
        for entry in self.shared.entries.borrow().iter() {
            entry.is_quiesced.set(false);
            if let Some(waker) = entry.waker.borrow_mut().take() {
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
    pub async fn quiesced(&self) {
        self.wait_until(|all| all.shared.entries.borrow().iter().all(|one| one.is_quiesced.get()))
            .await;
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
    /// consecutive calls, and stalled connections that hold memory which others need ([`MemoryPool`]).
    /// Call it about once a second. It makes one system call per connection.
    pub fn close_lost(&self, now: Instant) {
        for entry in self.shared.entries.borrow().iter() {
            let silent = entry.peer.silence().is_some_and(|silence| silence > SILENCE_MAX);
            let vanished = entry.silent.replace(silent) && silent;
            let end = match (vanished, entry.stall_watcher.is_stalled(now)) {
                (true, _) => CloseReason::Vanished,
                (_, true) => CloseReason::Stalled,
                _ => continue,
            };
            entry.closed.set(Some(end));
            entry.session.close();
        }
    }

    /// Opens a memory budget for a new connection.
    pub(crate) fn memory_budget(&self) -> MemoryBudget {
        self.shared.memory.open(self.shared.usage.clone())
    }

    pub(crate) fn join(
        &self,
        arrival: ArrivalOrder,
        peer: Rc<dyn PeerProbe>,
        session: Rc<Session>,
        memory_budget: &MemoryBudget,
    ) -> ConnectionRegistration {
        let writer = self.shared.writers.join(arrival, peer.clone(), session.clone());
        let entry = Rc::new(ConnectionEntry {
            peer,
            session,
            waker: RefCell::new(None),
            closed: Cell::new(None),
            stall_watcher: memory_budget.watcher(),
            silent: Cell::new(false),
            is_quiesced: Cell::new(false),
        });
        self.shared.entries.borrow_mut().push(entry.clone());
        ConnectionRegistration { shared: self.shared.clone(), entry, writer }
    }
}

impl ConnectionRegistration {
    /// Returns the connection's handle for fencing late writes.
    pub(crate) fn writer(&self) -> &Writer {
        &self.writer
    }

    /// Why the session is closed.
    pub(crate) fn close_reason(&self) -> CloseReason {
        self.entry.closed.get().unwrap_or(CloseReason::ByVolume)
    }

    /// Registers the same connection again with another session.
    pub(crate) fn renew(&self, session: Rc<Session>, memory_budget: &MemoryBudget) -> Self {
        let connections = Connections { shared: self.shared.clone() };
        let peer = self.entry.peer.clone();
        let renewed = connections.join(self.writer.arrival(), peer, session, memory_budget);
        // The same task serves the connection, so its waker carries over.
        *renewed.entry.waker.borrow_mut() = self.entry.waker.take();
        renewed
    }

    /// Returns the current directive, and registers `cx` to be woken when it changes.
    pub(crate) fn poll_directive(&self, cx: &mut Context<'_>) -> Directive {
        let mut waker = self.entry.waker.borrow_mut();
        match &mut *waker {
            Some(held) => held.clone_from(cx.waker()),
            None => *waker = Some(cx.waker().clone()),
        }
        self.shared.directive.borrow().clone()
    }

    /// Returns whether `set_quiesced` has been called since the directive last changed.
    pub(crate) fn is_quiesced(&self) -> bool {
        self.entry.is_quiesced.get()
    }

    /// Marks the connection as quiesced: it has no requests in flight and submits none until it is
    /// resumed.
    pub(crate) fn set_quiesced(&self) {
        if !self.entry.is_quiesced.replace(true) {
            self.shared.wake_watchers();
        }
    }
}

impl RegistryState {
    fn wake_watchers(&self) {
        self.watchers.borrow_mut().drain(..).for_each(Waker::wake);
    }
}

impl Drop for ConnectionRegistration {
    fn drop(&mut self) {
        let mut entries = self.shared.entries.borrow_mut();
        entries.retain(|entry| !Rc::ptr_eq(entry, &self.entry));
        self.shared.wake_watchers();
    }
}
