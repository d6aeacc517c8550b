//! The relayed connection to a volume, which hides outages from the device. Requests wait while no
//! node serves the volume, and fail once its attachment has ended.

use crate::{DeviceSpec, LinkState, registry::now, source::ConnectFailure, sysfs};
use holdfast_block::{
    BlockDevice, BlockError, ClientIdentity, Completion, Geometry, Op, Request, Session,
};
use holdfast_frontend::{
    Relay,
    nbd::{AgreedExport, Mode, PAYLOAD_BYTES_MAX, proto::transmission_flag},
};
use holdfast_io::{BufPool, BusyPoll, net::Stream};
use holdfast_types::IdMap;
use std::{
    cell::{Cell, RefCell},
    future::{pending, poll_fn},
    io,
    path::Path,
    rc::Rc,
    task::Poll,
    time::{Duration, Instant},
};
use tokio::{sync::Notify, time::sleep};

/// The size of the buffer pool for requests in flight. Further buffers come from the heap.
const BUFFERS_BYTES: usize = 64 << 20;
/// The longest busy poll for a reply. A read from a fast disk takes less.
const POLL_MAX: Duration = Duration::from_micros(100);
/// If no pending request completes for this long, the helper asks the node for the reason.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A helper, or one queue of its device.
pub(super) trait UplinkOwner {
    fn order(&self) -> &DeviceSpec;

    /// The identity from which a relay starts.
    fn identity(&self) -> ClientIdentity;

    /// Updates the link state in the device's record.
    fn report_link(&self, link: LinkState);

    /// Records that the connection has ended, before the cause is known.
    fn lost(&self);

    /// Records that the volume is unavailable for a reason that may be temporary.
    fn report_waiting(&self, why: String) {
        self.report_link(LinkState::Waiting { since: now(), why });
    }
}

/// The device's connection to its volume. Requests wait while no node serves the volume, and fail
/// once the attachment has ended. Serving starts with [`Self::run`].
pub(super) struct Uplink {
    pub(super) pool: BufPool,
    relay: Rc<Relay>,
    /// The one relay session that carries all requests.
    session: Rc<Session>,
    first: Cell<Option<Stream>>,
    io_timeout: Option<Duration>,
    /// The submitter's session and tag for each request in flight.
    in_flight: RefCell<IdMap<u64, (Rc<Session>, u64)>>,
    requests: Cell<u64>,
    answers: Cell<u64>,
    /// A read was submitted since [`Self::busy_poll`] last looked.
    has_new_read: Cell<bool>,
    /// The reason why the device has failed permanently, if it has.
    over: RefCell<Option<String>>,
    ends: Notify,
    grows: Notify,
}

impl Uplink {
    /// Creates an uplink that uses the connection `first`, or otherwise connects when it runs.
    pub(super) fn new(
        owner: &impl UplinkOwner,
        geometry: Geometry,
        first: Option<Stream>,
    ) -> Rc<Self> {
        let pool = BufPool::new(BUFFERS_BYTES);
        let relay = Relay::new(pool.clone(), geometry, owner.identity());
        Rc::new(Self {
            pool,
            session: relay.open(),
            relay,
            first: Cell::new(first),
            io_timeout: owner.order().wait_s.map(Duration::from_secs),
            in_flight: RefCell::default(),
            requests: Cell::new(0),
            answers: Cell::new(0),
            has_new_read: Cell::new(false),
            over: RefCell::default(),
            ends: Notify::new(),
            grows: Notify::new(),
        })
    }

    /// Creates an uplink for an existing device, which has failed if `failure` is given. The first
    /// connection reports any growth that the previous helper did not apply.
    pub(super) fn resume(
        owner: &impl UplinkOwner,
        device: &Path,
        failure: Option<String>,
    ) -> io::Result<Rc<Self>> {
        let uplink = Self::new(owner, geometry_of(device)?, None);
        if let Some(why) = failure {
            uplink.give_up(why);
        }
        Ok(uplink)
    }

    /// The reason why the device has failed permanently, if it has.
    pub(super) fn failure(&self) -> Option<String> {
        self.over.borrow().clone()
    }

    /// Fails all pending and future requests.
    pub(super) fn give_up(&self, why: String) {
        self.over.borrow_mut().get_or_insert(why);
        self.ends.notify_one();
    }

    pub(super) fn is_over(&self) -> bool {
        self.over.borrow().is_some()
    }

    /// Reconnects, to learn whether the volume has grown.
    pub(super) fn refresh_size(&self) {
        self.relay.engine_moved();
    }

    /// Resolves when the volume has grown. Cancel-safe.
    pub(super) async fn grown(&self) {
        self.grows.notified().await;
    }

    /// Forwards requests to the node, and fails them once the device has failed.
    pub(super) async fn run(&self, owner: &impl UplinkOwner) -> ! {
        tokio::select! {
            biased;
            () = self.relay.run(|| self.connect(owner)) => {}
            never = self.forward_completions() => never,
            never = self.watch(owner) => never,
            () = self.ends.notified() => {}
            never = self.busy_poll() => never,
        }
        // Dropping the relay's future has closed the connection, so no request is sent after it has
        // been reported as failed.
        self.session.close();
        owner.report_link(LinkState::Over { why: self.over.borrow().clone().unwrap_or_default() });
        for (session, tag) in self.in_flight.take().into_values() {
            session.complete(Completion { tag, result: Err(BlockError::Io) });
        }
        pending().await
    }

    /// Returns the next connection. This never resolves after the attachment has ended.
    async fn connect(&self, owner: &impl UplinkOwner) -> Result<Stream, ConnectFailure> {
        if let Some(stream) = self.first.take() {
            return Ok(stream);
        }
        owner.lost();
        let (stream, agreed) = self.try_connect(owner).await?;
        if agreed.size_bytes > self.relay.geometry().size_bytes {
            self.relay.set_geometry(geometry(&agreed));
            self.grows.notify_one();
        }
        owner.report_link(LinkState::Connected);
        Ok(stream)
    }

    /// Connects to the export, and records the reason if the node refuses.
    async fn try_connect(
        &self,
        owner: &impl UplinkOwner,
    ) -> Result<(Stream, AgreedExport), ConnectFailure> {
        match owner.order().source.connect(Mode::Extended).await {
            Ok(connected) => Ok(connected),
            Err(ConnectFailure::Unavailable(why)) => {
                owner.report_waiting(why.clone());
                Err(ConnectFailure::Unavailable(why))
            }
            Err(ConnectFailure::AttachmentEnded(why)) => {
                self.give_up(why);
                pending().await
            }
        }
    }

    /// Passes the relay's completions to the sessions that submitted the requests.
    async fn forward_completions(&self) -> ! {
        poll_fn(|cx| {
            while self.session.poll_ready(cx).is_ready()
                && let Some(done) = self.session.try_next()
            {
                self.answers.set(self.answers.get() + 1);
                if let Some((session, tag)) = self.in_flight.borrow_mut().remove(&done.tag) {
                    session.complete(Completion { tag, result: done.result });
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Polls for the replies to reads instead of sleeping (ADR 0061). A write takes too long for
    /// that, and polling for the next request takes the core from the kernel and the application.
    async fn busy_poll(&self) -> ! {
        let mut policy = BusyPoll::new(POLL_MAX, Instant::now());
        loop {
            // The task that submits reads also polls this future, so it needs no waker.
            poll_fn(|_| if self.has_new_read.take() { Poll::Ready(()) } else { Poll::Pending })
                .await;
            let mut polls = policy.should_start(Instant::now());
            while polls {
                // Yielding lets the runtime poll the sockets.
                tokio::task::yield_now().await;
                if self.has_new_read.get() || self.in_flight.borrow().is_empty() {
                    break;
                }
                // The node may need this core.
                std::thread::yield_now();
                polls = policy.should_continue(Instant::now());
            }
        }
    }

    /// Finds out why requests stall. A node whose volume has no quorum keeps its connections open
    /// and silent, like one with slow disks. Only a new connection is told the reason.
    async fn watch(&self, owner: &impl UplinkOwner) -> ! {
        loop {
            let (waited, answers) = (!self.in_flight.borrow().is_empty(), self.answers.get());
            let is_stalled =
                || waited && self.answers.get() == answers && self.relay.is_connected();
            sleep(STALL_TIMEOUT).await;
            let is_refused = is_stalled() && self.try_connect(owner).await.is_err() && is_stalled();
            if is_refused && self.io_timeout.is_some() {
                // The I/O timeout runs only while there is no connection, so this drops it.
                self.relay.engine_moved();
            } else if !is_refused && self.relay.is_connected() {
                owner.report_link(LinkState::Connected);
            }
        }
    }
}

impl BlockDevice for Uplink {
    fn geometry(&self) -> Geometry {
        self.relay.geometry()
    }

    fn open(&self) -> Rc<Session> {
        self.relay.open()
    }

    fn submit(&self, session: &Rc<Session>, mut request: Request) {
        if self.is_over() {
            return session.complete(Completion { tag: request.tag, result: Err(BlockError::Io) });
        }
        let tag = self.requests.replace(self.requests.get() + 1);
        self.in_flight.borrow_mut().insert(tag, (session.clone(), request.tag));
        if matches!(request.op, Op::Read { .. }) {
            self.has_new_read.set(true);
        }
        request.tag = tag;
        request.context.io_timeout = self.io_timeout;
        self.relay.submit(&self.session, request);
    }
}

pub(crate) fn geometry(agreed: &AgreedExport) -> Geometry {
    Geometry {
        size_bytes: agreed.size_bytes,
        logical_block_bytes: agreed.block_bytes,
        preferred_block_bytes: agreed.block_bytes,
        max_request_bytes: agreed.payload_bytes_max,
        read_only: agreed.flags & transmission_flag::READ_ONLY != 0,
    }
}

/// Returns the geometry that the kernel has for a device.
pub(super) fn geometry_of(device: &Path) -> io::Result<Geometry> {
    /// The unit of `size`, whatever the device's block size is.
    const SECTOR_BYTES: u64 = 512;
    let number = |name| sysfs::read(device, name)?.parse::<u64>().map_err(io::Error::other);
    let block_bytes = number("queue/logical_block_size")? as u32;
    Ok(Geometry {
        size_bytes: number("size")? * SECTOR_BYTES,
        logical_block_bytes: block_bytes,
        preferred_block_bytes: block_bytes,
        max_request_bytes: PAYLOAD_BYTES_MAX,
        // The relay need not reject writes, because the kernel and the node both do.
        read_only: false,
    })
}
