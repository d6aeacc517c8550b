//! What the tasks of one controller share (ADR 0100). On a striped volume, each I/O queue has its own
//! task, session and claim, on any shard. A command reads one atomic number here, and takes no lock.

use super::ControllerEnd;
use holdfast_block::{ClientIdentity, SessionLink};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    task::Waker,
};

/// What the host has set through the admin queue.
#[derive(Clone, Copy, Default)]
pub(super) struct HostSettings {
    pub(super) is_ready: bool,
    pub(super) is_kernel_multipath: bool,
    pub(super) keep_alive_ms: u32,
}

#[derive(Default)]
pub(super) struct SharedController {
    /// Claims with the same token coexist, and fence all others.
    token: AtomicU64,
    /// The number of the last confirmation that a task has requested.
    requested: AtomicU64,
    /// The number up to which the host has confirmed.
    confirmed: AtomicU64,
    /// An I/O queue has received something since the admin queue's last tick.
    pub(super) was_heard: AtomicBool,
    tasks: Mutex<Tasks>,
}

#[derive(Default)]
struct Tasks {
    host: HostSettings,
    /// Closing the link of an I/O queue ends its task, and closes its session at once.
    queues: BTreeMap<u16, SessionLink>,
    wakers: BTreeMap<u16, Waker>,
    failure: Option<ControllerEnd>,
}

impl SharedController {
    pub(super) fn new() -> Self {
        Self { token: ClientIdentity::random().client.into(), ..Self::default() }
    }

    pub(super) fn token(&self) -> u64 {
        self.token.load(SeqCst)
    }

    /// Makes every queue claim again before its next write, which fences the writes under `token`.
    pub(super) fn retire(&self, token: u64) {
        if self.token.compare_exchange(token, token.wrapping_add(1), SeqCst, SeqCst).is_ok() {
            self.wake();
        }
    }

    /// Asks for a proof that the host still uses the controller, and returns the request's number.
    pub(super) fn request_confirmation(&self) -> u64 {
        let number = self.requested.fetch_add(1, SeqCst) + 1;
        self.wake();
        number
    }

    pub(super) fn requested(&self) -> u64 {
        self.requested.load(SeqCst)
    }

    pub(super) fn confirm(&self, number: u64) {
        self.confirmed.store(number, SeqCst);
        self.wake();
    }

    pub(super) fn is_confirmed(&self, number: u64) -> bool {
        self.confirmed.load(SeqCst) >= number
    }

    pub(super) fn host(&self) -> HostSettings {
        self.tasks.lock().host
    }

    /// Also ends all I/O queues unless the controller is ready.
    pub(super) fn set_host(&self, host: HostSettings) {
        let mut tasks = self.tasks.lock();
        tasks.host = host;
        if !host.is_ready && tasks.queues.values().any(|link| !link.is_closed()) {
            tasks.queues.values().for_each(SessionLink::close);
            drop(tasks);
            self.retire(self.token());
        }
    }

    /// Registers the task of an I/O queue, unless the id is in use or the controller is not ready.
    pub(super) fn open_queue(&self, id: u16) -> Option<SessionLink> {
        let (mut tasks, link) = (self.tasks.lock(), SessionLink::default());
        let is_free =
            tasks.host.is_ready && tasks.queues.get(&id).is_none_or(SessionLink::is_closed);
        is_free.then(|| tasks.queues.insert(id, link.clone())).map(|_| link)
    }

    pub(super) fn has_queues(&self) -> bool {
        self.tasks.lock().queues.values().any(|link| !link.is_closed())
    }

    /// Ends the whole controller at the admin queue's next tick.
    pub(super) fn fail(&self, end: ControllerEnd) {
        self.tasks.lock().failure.get_or_insert(end);
    }

    pub(super) fn failure(&self) -> Option<ControllerEnd> {
        self.tasks.lock().failure
    }

    pub(super) fn register(&self, queue: u16, waker: Waker) {
        self.tasks.lock().wakers.insert(queue, waker);
    }

    pub(super) fn wake(&self) {
        self.tasks.lock().wakers.values().for_each(Waker::wake_by_ref);
    }
}
