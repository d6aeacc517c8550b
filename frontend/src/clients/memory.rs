//! The memory budget for request data, shared by all connections of a shard.
//!
//! Besides its receive buffer, each connection has a private allowance of [`OWN_BYTES`], so small
//! requests make progress regardless of other clients. A request that does not fit borrows its full
//! size from the shared pool before its payload is received, so it never waits for memory halfway.
//! If the pool is short, requests wait in FIFO order and their connections are not read
//! (backpressure).
//!
//! Borrowed memory can be held for a long time, by writes that wait for a quorum or by replies that
//! a client does not read. Three rules prevent starvation:
//!
//! - A device that has already borrowed gets more only while its earlier loans do not exceed what
//!   would remain free. One stuck volume therefore cannot drain the pool.
//! - Freed memory is reserved for the first waiter, so that small requests cannot starve a large
//!   one. The reservation applies only every other second, so that a large request that does not
//!   fit cannot starve small ones.
//! - A client is eventually disconnected if it keeps others waiting while it neither reads its
//!   replies nor sends the payload that it announced.
//!
//! The shards of a node have equal pools ([`NodeMemory`]). All accounting of requests is
//! single-threaded and costs a few additions each.

use super::inbox::RECEIVE_BYTES;
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

/// The private allowance of a connection: 32 requests of 4 KiB, or one request of the size that
/// file systems typically issue.
pub const OWN_BYTES: usize = 128 << 10;
/// The fixed memory cost of a connection: its receive buffer and its private allowance.
pub const CONNECTION_BYTES: usize = RECEIVE_BYTES + OWN_BYTES;
/// A client is disconnected if it transfers nothing for this long while others wait for memory that
/// it holds.
pub const STALLED_MAX: Duration = Duration::from_secs(30);

/// The memory for the clients of a node. Connections may crowd on one shard, so their fixed cost is
/// deducted before the rest is divided between the shards.
#[derive(Clone, Debug)]
pub struct NodeMemory {
    bytes: usize,
    shards: usize,
    pool_bytes_min: usize,
    /// The number of connections on all shards.
    connections: Arc<AtomicUsize>,
}

impl NodeMemory {
    /// Divides `bytes` between `shards`. No pool is smaller than `pool_bytes_min`, which should be
    /// the size of the largest request.
    #[must_use]
    pub fn new(bytes: usize, shards: usize, pool_bytes_min: usize) -> Self {
        Self { bytes, shards, pool_bytes_min, connections: Arc::default() }
    }

    /// Creates the pool of one shard.
    #[must_use]
    pub fn pool(self) -> MemoryPool {
        let queue = RefCell::new(VecDeque::with_capacity(64));
        let (lent, passes, reserves) = (Cell::new(0), Cell::new(0), Cell::new(true));
        MemoryPool { pool: Rc::new(PoolState { node: self, lent, queue, passes, reserves }) }
    }

    fn pool_bytes(&self) -> usize {
        let fixed = self.connections.load(Relaxed) * CONNECTION_BYTES;
        (self.bytes.saturating_sub(fixed) / self.shards).max(self.pool_bytes_min)
    }
}

/// The shared memory pool of a shard. Clones are cheap and refer to the same pool.
#[derive(Clone, Debug)]
pub struct MemoryPool {
    pool: Rc<PoolState>,
}

#[derive(Debug)]
struct PoolState {
    node: NodeMemory,
    /// The borrowed bytes. They exceed the pool if connections were opened while it was exhausted.
    lent: Cell<usize>,
    /// The waiting connections, in arrival order.
    queue: RefCell<VecDeque<Rc<BudgetAccount>>>,
    /// The number of passes over the queue so far.
    passes: Cell<u64>,
    /// Whether freed memory is currently reserved for the first waiter.
    reserves: Cell<bool>,
}

/// The memory that all connections of one device have borrowed.
#[derive(Debug, Default)]
pub(crate) struct DeviceUsage {
    borrowed: Cell<usize>,
    /// The last queue pass in which one of these connections could not be served. The device's
    /// other connections wait behind it in that pass.
    blocked_in_pass: Cell<u64>,
}

/// The source of a request's memory: the private allowance or the shared pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemorySource {
    Own,
    Pool,
}

/// The memory budget of one connection. Dropping it returns everything that it holds.
#[derive(Debug)]
pub(crate) struct MemoryBudget(Rc<BudgetAccount>);

#[derive(Debug)]
struct BudgetAccount {
    pool: Rc<PoolState>,
    usage: Rc<DeviceUsage>,
    own: Cell<usize>,
    borrowed: Cell<usize>,
    /// The number of bytes that the connection is waiting for, or zero.
    wanted: Cell<usize>,
    /// The wanted bytes were granted, but the connection has not collected them yet.
    granted: Cell<bool>,
    waker: RefCell<Option<Waker>>,
    /// A wrapping counter of the bytes sent to and received from the client.
    moved: Cell<usize>,
    /// The server is waiting for the client to read replies or to send the rest of a request.
    is_clients_turn: Cell<bool>,
    /// The value of `moved` that the stall check last saw, and the start of the stall timer.
    seen: Cell<Option<(usize, Instant)>>,
}

impl MemoryPool {
    /// Creates a pool of `bytes` bytes for connections and their requests.
    ///
    /// The caller must limit connections so that the largest request still fits after
    /// [`CONNECTION_BYTES`] is deducted for each. Otherwise that request would wait forever.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        NodeMemory::new(bytes, 1, 0).pool()
    }

    /// Toggles whether freed memory is reserved for the first waiter. Call it once a second.
    pub fn turn(&self) {
        self.pool.reserves.set(!self.pool.reserves.get());
        self.pool.serve_queue();
    }

    /// Bytes that could be borrowed now.
    #[must_use]
    pub fn free_bytes(&self) -> usize {
        self.pool.free_bytes()
    }

    /// Returns the number of connections that are waiting for memory.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.pool.queue.borrow().len()
    }

    pub(crate) fn open(&self, usage: Rc<DeviceUsage>) -> MemoryBudget {
        self.pool.node.connections.fetch_add(1, Relaxed);
        MemoryBudget(Rc::new(BudgetAccount {
            pool: self.pool.clone(),
            usage,
            own: Cell::new(0),
            borrowed: Cell::new(0),
            wanted: Cell::new(0),
            granted: Cell::new(false),
            waker: RefCell::new(None),
            moved: Cell::new(0),
            is_clients_turn: Cell::new(false),
            seen: Cell::new(None),
        }))
    }
}

impl Default for MemoryPool {
    /// Creates a pool without a limit.
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl PoolState {
    fn free_bytes(&self) -> usize {
        self.node.pool_bytes().saturating_sub(self.lent.get())
    }

    fn fits(&self, account: &BudgetAccount, bytes: usize) -> bool {
        let borrowed = account.usage.borrowed.get();
        let needed = if borrowed == 0 { bytes } else { borrowed + bytes };
        needed <= self.free_bytes()
    }

    fn lend(&self, account: &BudgetAccount, bytes: usize) {
        self.lent.set(self.lent.get() + bytes);
        account.borrowed.set(account.borrowed.get() + bytes);
        account.usage.borrowed.set(account.usage.borrowed.get() + bytes);
    }

    fn take_back(&self, account: &BudgetAccount, bytes: usize) {
        self.lent.set(self.lent.get() - bytes);
        account.borrowed.set(account.borrowed.get() - bytes);
        account.usage.borrowed.set(account.usage.borrowed.get() - bytes);
    }

    /// Grants memory to waiting connections, in order, as far as it is available.
    fn serve_queue(&self) {
        let mut queue = self.queue.borrow_mut();
        if queue.is_empty() {
            return;
        }
        let pass = self.passes.get() + 1;
        self.passes.set(pass);
        let mut is_reserved = false;
        queue.retain(|account| {
            let bytes = account.wanted.get();
            if bytes == 0 {
                return false;
            }
            if is_reserved || account.usage.blocked_in_pass.get() == pass {
                return true;
            }
            if !self.fits(account, bytes) {
                account.usage.blocked_in_pass.set(pass);
                // Reserve nothing for a device that has loans: it waits for its own requests to
                // end.
                is_reserved = self.reserves.get() && account.usage.borrowed.get() == 0;
                return true;
            }
            self.lend(account, bytes);
            account.granted.set(true);
            if let Some(waker) = account.waker.borrow_mut().take() {
                waker.wake();
            }
            false
        });
    }
}

impl MemoryBudget {
    /// Allocates memory for a request's data. If there is not enough, it queues the connection and
    /// returns `None`. [`Self::poll`] signals when to retry with the same size.
    pub(crate) fn take(&self, bytes: usize) -> Option<MemorySource> {
        let account = &self.0;
        if account.own.get() + bytes <= OWN_BYTES {
            self.cancel_wait();
            account.own.set(account.own.get() + bytes);
            return Some(MemorySource::Own);
        }
        let pool = &account.pool;
        if account.wanted.get() == 0 {
            if pool.queue.borrow().is_empty() && pool.fits(account, bytes) {
                pool.lend(account, bytes);
                return Some(MemorySource::Pool);
            }
            account.wanted.set(bytes);
            pool.queue.borrow_mut().push_back(account.clone());
            pool.serve_queue();
        }
        assert_eq!(
            account.wanted.get(),
            bytes,
            "a connection waits for only one request at a time"
        );
        account.granted.replace(false).then(|| {
            account.wanted.set(0);
            MemorySource::Pool
        })
    }

    /// Allocates memory for data that cannot wait, overcommitting the pool if necessary. The caller
    /// must bound the total.
    pub(crate) fn take_overcommitted(&self, bytes: usize) -> MemorySource {
        let account = &self.0;
        if account.own.get() + bytes <= OWN_BYTES {
            account.own.set(account.own.get() + bytes);
            return MemorySource::Own;
        }
        account.pool.lend(account, bytes);
        MemorySource::Pool
    }

    /// Releases memory that [`Self::take`] allocated.
    pub(crate) fn release(&self, bytes: usize, source: MemorySource) {
        let account = &self.0;
        match source {
            MemorySource::Own => account.own.set(account.own.get() - bytes),
            MemorySource::Pool => {
                account.pool.take_back(account, bytes);
                account.pool.serve_queue();
            }
        }
    }

    /// Returns `Ready` once the memory that the connection is waiting for has been granted.
    pub(crate) fn poll(&self, cx: &mut Context<'_>) -> Poll<()> {
        let account = &self.0;
        if account.granted.get() {
            return Poll::Ready(());
        }
        if account.wanted.get() > 0 {
            let mut waker = account.waker.borrow_mut();
            match &mut *waker {
                Some(held) => held.clone_from(cx.waker()),
                None => *waker = Some(cx.waker().clone()),
            }
        }
        Poll::Pending
    }

    /// Cancels the pending allocation, and returns the memory if it was already granted.
    pub(crate) fn cancel_wait(&self) {
        let account = &self.0;
        let wanted = account.wanted.replace(0);
        if wanted == 0 {
            return;
        }
        if account.granted.replace(false) {
            account.pool.take_back(account, wanted);
        } else {
            account.pool.queue.borrow_mut().retain(|other| !Rc::ptr_eq(other, account));
        }
        account.pool.serve_queue();
    }

    /// Records bytes sent to or received from the client, for stall detection.
    pub(crate) fn moved(&self, bytes: usize) {
        self.0.moved.set(self.0.moved.get().wrapping_add(bytes));
    }

    /// Records whether the server is waiting for the client to read or send.
    pub(crate) fn set_clients_turn(&self, is_waiting: bool) {
        self.0.is_clients_turn.set(is_waiting);
    }

    /// Returns a handle for periodic stall checks.
    pub(crate) fn watcher(&self) -> StallWatcher {
        StallWatcher(self.0.clone())
    }
}

impl Drop for MemoryBudget {
    fn drop(&mut self) {
        self.cancel_wait();
        let account = &self.0;
        account.pool.take_back(account, account.borrowed.get());
        account.pool.node.connections.fetch_sub(1, Relaxed);
        account.pool.serve_queue();
    }
}

/// A handle that checks whether a connection has stalled while holding borrowed memory.
#[derive(Debug)]
pub(crate) struct StallWatcher(Rc<BudgetAccount>);

impl StallWatcher {
    /// Returns whether the client holds memory that others are waiting for, and has transferred
    /// nothing for [`STALLED_MAX`] although the server is waiting for it.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        let account = &self.0;
        let idle = account.borrowed.get() == 0
            || !account.is_clients_turn.get()
            || account.pool.queue.borrow().is_empty();
        let moved = account.moved.get();
        match account.seen.get() {
            Some((seen, since)) if seen == moved && !idle => now - since >= STALLED_MAX,
            _ => {
                account.seen.set(Some((moved, now)));
                false
            }
        }
    }
}

#[cfg(test)]
#[path = "memory_tests.rs"]
mod tests;
