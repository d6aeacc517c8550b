//! The event loop of a floor process. Each turn handles all pending socket and disk events as a
//! batch.

use super::link::{Link, LinkId, Links, PeerKind};
use holdfast_io::{Completion, Disk, IoQueue};
use rustix::{
    event::{
        Timespec,
        epoll::{self, CreateFlags, Event, EventData, EventFlags},
    },
    io::Errno,
};
use std::{
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    time::{Duration, Instant},
};

/// The event handlers of a primary or follower.
pub(super) trait Node {
    /// The socket on which the node accepts clients, if any.
    fn listener(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    /// Called when a connection is waiting to be accepted.
    fn accept(&mut self, _links: &mut Links) -> io::Result<()> {
        Ok(())
    }

    /// Whether to read from this socket now, or to apply backpressure. `backlog` is the number of
    /// bytes queued for the slowest follower.
    fn may_read(&self, link: &Link, backlog: usize) -> bool;

    /// Handles new bytes in the link's inbox. An error closes the link.
    fn received(&mut self, link: &mut Link) -> io::Result<()>;

    /// Handles a disk completion.
    fn completed(&mut self, completion: Completion, links: &mut Links) -> io::Result<()>;

    /// Issues the batched work after all events of a turn have been handled.
    fn turn(&mut self, links: &mut Links, queue: &mut IoQueue) -> io::Result<()>;
}

/// Event loop settings for experiments.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LoopOptions {
    /// How long to busy poll before sleeping.
    pub(super) spin: Duration,
    /// Writes to the sockets before it submits to the disk.
    pub(super) sockets_first: bool,
}

/// The capacity for events from one wait, which exceeds a node's number of sockets.
const EVENTS_MAX: usize = 64;
const DISK: u64 = u64::MAX;
const LISTENER: u64 = u64::MAX - 1;
const STDIN: u64 = u64::MAX - 2;

struct Driver<'a> {
    epoll: OwnedFd,
    disk: &'a mut dyn Disk,
    links: Links,
    registered: u64,
    events: Vec<Event>,
    done: Vec<Completion>,
    queue: IoQueue,
}

/// Runs a node until its standard input closes or it loses its primary or a follower.
pub(super) fn drive(
    node: &mut dyn Node,
    links: Links,
    disk: &mut dyn Disk,
    options: LoopOptions,
) -> io::Result<()> {
    let epoll = epoll::create(CreateFlags::CLOEXEC)?;
    let stdin = io::stdin();
    epoll::add(&epoll, stdin.as_fd(), EventData::new_u64(STDIN), EventFlags::IN)?;
    if let Some(listener) = node.listener() {
        epoll::add(&epoll, listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    }
    if let Some(wake) = disk.wake_fd() {
        epoll::add(&epoll, wake, EventData::new_u64(DISK), EventFlags::IN | EventFlags::ET)?;
    }
    let mut driver = Driver {
        epoll,
        disk,
        links,
        registered: 0,
        events: Vec::with_capacity(EVENTS_MAX),
        done: Vec::new(),
        queue: IoQueue::new(),
    };
    driver.register()?;
    while driver.turn(node, options)? {}
    Ok(())
}

impl Driver<'_> {
    /// Adds new sockets to the epoll set.
    fn register(&mut self) -> io::Result<()> {
        let flags = EventFlags::IN | EventFlags::OUT | EventFlags::ET;
        for link in self.links.all.iter().filter(|link| link.id.0 > self.registered) {
            epoll::add(&self.epoll, &link.fd, EventData::new_u64(link.id.0), flags)?;
        }
        self.registered = self.links.all.last().map_or(0, |link| link.id.0).max(self.registered);
        Ok(())
    }

    /// Runs one turn. Returns false if the node should exit.
    fn turn(&mut self, node: &mut dyn Node, options: LoopOptions) -> io::Result<bool> {
        let backlog = self.links.backlog();
        let more = self.links.all.iter().any(|link| link.readable && node.may_read(link, backlog));
        self.wait(if more { Duration::ZERO } else { options.spin }, !more)?;
        for event in self.events.drain(..) {
            let (data, flags) = (event.data, event.flags);
            match data.u64() {
                DISK => {}
                LISTENER => node.accept(&mut self.links)?,
                STDIN => return Ok(false),
                id => {
                    let Some(link) = self.links.all.iter_mut().find(|link| link.id.0 == id) else {
                        continue;
                    };
                    link.readable |= flags.intersects(EventFlags::IN | EventFlags::HUP);
                    link.writable |= flags.contains(EventFlags::OUT);
                }
            }
        }
        self.register()?;
        for completion in self.done.drain(..) {
            node.completed(completion, &mut self.links)?;
        }
        let mut gone = None;
        let backlog = self.links.backlog();
        for link in &mut self.links.all {
            if !link.readable || !node.may_read(link, backlog) {
                continue;
            }
            let outcome =
                link.receive().and_then(|any| if any { node.received(link) } else { Ok(()) });
            if let Err(error) = outcome {
                gone = Some((link.id, error));
            }
        }
        node.turn(&mut self.links, &mut self.queue)?;
        if !options.sockets_first {
            self.disk.submit(&mut self.queue);
        }
        for link in &mut self.links.all {
            if let Err(error) = link.send() {
                gone = Some((link.id, error));
            }
        }
        if options.sockets_first {
            self.disk.submit(&mut self.queue);
        }
        match gone {
            Some((id, error)) => self.lose(id, error),
            None => Ok(true),
        }
    }

    /// Handles a closed link. Losing a client is harmless, losing the primary ends a follower, and
    /// losing a follower is an error.
    fn lose(&mut self, id: LinkId, error: io::Error) -> io::Result<bool> {
        let goes_on = match self.links.get(id).map(|link| &link.kind) {
            Some(PeerKind::Follower(_)) => return Err(error),
            Some(PeerKind::Primary) => false,
            Some(PeerKind::Client(_)) | None => true,
        };
        self.links.all.retain(|link| link.id != id);
        Ok(goes_on)
    }

    /// Polls for events and completions. With `sleep`, it busy polls for up to `spin` and then
    /// blocks until one arrives.
    fn wait(&mut self, spin: Duration, sleep: bool) -> io::Result<()> {
        let until = (!spin.is_zero()).then(|| Instant::now() + spin);
        loop {
            let block = sleep && until.is_none_or(|until| Instant::now() >= until);
            let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
            self.disk.poll(&mut self.done);
            let timeout = (!block || !self.done.is_empty()).then_some(&zero);
            let buffer = rustix::buffer::spare_capacity(&mut self.events);
            // A disk completion interrupts the wait with EINTR.
            match epoll::wait(&self.epoll, buffer, timeout) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            self.disk.poll(&mut self.done);
            if block || !sleep || !self.events.is_empty() || !self.done.is_empty() {
                return Ok(());
            }
        }
    }
}
