//! A bidirectional stream of frames to another node, driven by a shard.
//!
//! Outgoing frames are queued during a turn, and the shard's driver sends them with one vectored
//! write. The link's own task decodes incoming frames and passes them to a callback. The send queue
//! is bounded in bytes and in time. A peer that does not read is disconnected, so it never blocks
//! the shard.
//!
//! The queue has no memory budget of its own. Whoever queues a payload keeps it charged until it is
//! sent, or else calls [`Link::drop_backlog`] (ADR 0138).

use holdfast_io::{BufPool, net::Stream};
use holdfast_wire::{Decoder, Frame, FrameError, KindSet, Record, SendQueue};
use std::{
    cell::{Cell, RefCell},
    fmt::Display,
    future::poll_fn,
    io,
    rc::{Rc, Weak},
    task::{Context, Poll, Waker},
};
use tokio::io::{AsyncWriteExt as _, copy, sink};

/// A peer that accepts no queued byte for this long is disconnected. The limit is longer than any
/// pause of a healthy process, and shorter than what users would call an outage.
pub const SEND_STALL_MS: u64 = 5000;
/// What a link may still send after its charge has ended. It covers any number of control messages
/// that a working connection collects.
const UNCHARGED_BYTES_MAX: usize = 128 << 10;
/// The maximum reads from one link before it yields to the shard's other tasks.
const READS_PER_POLL_MAX: usize = 4;

/// Why a link stops receiving. `E` is the error with which its owner rejects a frame.
#[derive(Debug, thiserror::Error)]
enum ReceiveError<E> {
    #[error("the other side closed the connection")]
    Closed,
    #[error(transparent)]
    Io(io::Error),
    #[error(transparent)]
    Frame(FrameError),
    #[error("{0}")]
    Rejected(E),
}

/// The links that have frames to send.
pub struct PendingLinks {
    /// The links that the next flush writes to, each listed once.
    links: RefCell<Vec<Rc<Link>>>,
    /// The links whose socket was full, each listed once.
    blocked: RefCell<Vec<Weak<Link>>>,
    queue_bytes_max: usize,
}

impl PendingLinks {
    /// Creates an empty list. Its links are closed when their send queue exceeds `queue_bytes_max`.
    #[must_use]
    pub fn new(queue_bytes_max: usize) -> Rc<Self> {
        Rc::new(Self { links: RefCell::default(), blocked: RefCell::default(), queue_bytes_max })
    }

    /// Sends the queued frames, with one write per link.
    pub fn flush(&self) {
        let mut links = self.links.borrow_mut();
        for link in links.drain(..) {
            link.listed.set(false);
            link.send();
            if link.blocked.get() && !link.watched.replace(true) {
                link.progressed.set(true);
                self.blocked.borrow_mut().push(Rc::downgrade(&link));
            }
        }
    }

    /// Closes the links whose peer has stopped reading. Call it a few times a second.
    pub fn close_stalled(&self, now_ms: u64) {
        let stays = |link: &Weak<Link>| link.upgrade().is_some_and(|link| link.check_stall(now_ms));
        self.blocked.borrow_mut().retain(stays);
    }
}

/// A connection to another node. It works only while [`Link::run`] is being polled.
pub struct Link {
    stream: Stream,
    decoder: RefCell<Decoder>,
    queue: RefCell<SendQueue>,
    outgoing: Rc<PendingLinks>,
    listed: Cell<bool>,
    /// The socket's send buffer is full.
    blocked: Cell<bool>,
    /// The link is in [`PendingLinks::blocked`].
    watched: Cell<bool>,
    /// The socket has accepted queued bytes since the last stall check.
    progressed: Cell<bool>,
    /// The time of the last stall check that found progress.
    progress_ms: Cell<u64>,
    /// Set, with the reason, once the link has ended.
    end: RefCell<Option<String>>,
    /// Set, with the reason, if the link is to end after its queue is sent.
    finishing: RefCell<Option<String>>,
    task: RefCell<Option<Waker>>,
}

impl Link {
    /// Wraps a connection whose greeting is complete. It accepts only frames of the given `kinds`.
    #[must_use]
    pub fn new(
        stream: Stream,
        pool: BufPool,
        kinds: KindSet,
        outgoing: Rc<PendingLinks>,
    ) -> Rc<Self> {
        Rc::new(Self {
            stream,
            decoder: RefCell::new(Decoder::new(pool, kinds)),
            queue: RefCell::default(),
            outgoing,
            listed: Cell::new(false),
            blocked: Cell::new(false),
            watched: Cell::new(false),
            progressed: Cell::new(false),
            progress_ms: Cell::new(0),
            end: RefCell::default(),
            finishing: RefCell::default(),
            task: RefCell::default(),
        })
    }

    /// Bytes that wait to be sent.
    pub fn queued_bytes(&self) -> usize {
        self.queue.borrow().bytes()
    }

    /// Queues a frame, which is sent with the turn's other output.
    pub fn push(self: &Rc<Self>, frame: &Frame) {
        if self.is_closed() || self.finishing.borrow().is_some() {
            return;
        }
        let mut queue = self.queue.borrow_mut();
        if let Err(error) = queue.push(frame) {
            return self.kill(error.to_string());
        }
        if queue.bytes() > self.outgoing.queue_bytes_max {
            return self
                .kill(format!("the peer is too slow: {} bytes are queued for it", queue.bytes()));
        }
        if !self.listed.replace(true) {
            self.outgoing.links.borrow_mut().push(self.clone());
        }
    }

    /// Closes the link immediately.
    pub fn kill(&self, why: String) {
        self.end.borrow_mut().get_or_insert(why);
        if self.blocked.get() {
            // The kernel would otherwise keep its part of the backlog.
            self.stream.cutter().reset();
        }
        self.wake();
    }

    /// Closes the link if payload is still queued, because nothing is charged for that any more.
    /// A frame that is partly sent cannot be withdrawn, so the connection must end with it.
    #[cold]
    pub fn drop_backlog(&self) {
        let bytes = self.queued_bytes();
        if bytes > UNCHARGED_BYTES_MAX {
            self.kill(format!("the connection is too slow: {bytes} queued bytes were dropped"));
        }
    }

    /// Closes the link after its queue has been sent. Incoming frames are discarded from now on.
    pub fn finish(&self, why: String) {
        self.finishing.borrow_mut().get_or_insert(why);
        self.wake();
    }

    /// Once a finished link has sent its queue, waits until the peer has read all of it and closed
    /// the connection. Closing the socket with unread input would reset the connection, and could
    /// discard the last frames. The caller limits the time.
    pub async fn linger(self: Rc<Self>) {
        // Flush to drop the pending list's reference, which would make `Rc::into_inner` fail.
        self.outgoing.flush();
        if self.queued_bytes() == 0
            && let Some(Self { mut stream, .. }) = Rc::into_inner(self)
            && stream.shutdown().await.is_ok()
        {
            // An error also means that the peer has closed the connection.
            let _ = copy(&mut stream, &mut sink()).await;
        }
    }

    /// Takes back an emptied record list for decoding a later append.
    pub fn recycle(&self, records: Vec<Record>) {
        self.decoder.borrow_mut().recycle(records);
    }

    /// Closes the link if the peer has stopped reading. Returns whether it needs another check.
    fn check_stall(&self, now_ms: u64) -> bool {
        if !self.blocked.get() || self.is_closed() {
            self.watched.set(false);
        } else if self.progressed.take() {
            self.progress_ms.set(now_ms);
        } else if now_ms.saturating_sub(self.progress_ms.get()) > SEND_STALL_MS {
            let bytes = self.queue.borrow().bytes();
            self.kill(format!(
                "the peer accepted no data for {SEND_STALL_MS} ms; {bytes} bytes are queued for it"
            ));
        }
        self.watched.get()
    }

    fn is_closed(&self) -> bool {
        self.end.borrow().is_some()
    }

    fn wake(&self) {
        if let Some(task) = &*self.task.borrow() {
            task.wake_by_ref();
        }
    }

    /// Writes as much of the queue as the socket accepts.
    fn send(&self) {
        let mut queue = self.queue.borrow_mut();
        while !queue.is_empty() && !self.blocked.get() && !self.is_closed() {
            let (pieces, total) = queue.gather();
            let outcome = self.stream.write_vectored(&pieces);
            drop(pieces);
            let sent = match outcome {
                Ok(sent) => sent,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                Err(error) => return self.kill(error.to_string()),
            };
            queue.advance(sent);
            if sent < total {
                self.stream.forget_writable();
                self.blocked.set(true);
                self.wake();
            }
        }
        if queue.is_empty() && self.finishing.borrow().is_some() {
            self.wake();
        }
    }

    /// Drives the connection, passes each incoming frame to `take`, and returns why it ended.
    pub async fn run<E: Display>(&self, take: impl FnMut(Frame) -> Result<(), E>) -> String {
        self.run_reporting(take, |_| {}).await
    }

    /// Like [`Self::run`], and passes the queued bytes to `unsent` whenever the socket fills up or
    /// accepts some of them. The last report of a series is zero.
    pub async fn run_reporting<E: Display>(
        &self,
        mut take: impl FnMut(Frame) -> Result<(), E>,
        mut unsent: impl FnMut(usize),
    ) -> String {
        let mut reported = 0;
        let why = poll_fn(|cx| {
            let end = self.poll(cx, &mut take);
            let bytes = if self.blocked.get() { self.queued_bytes() } else { 0 };
            if std::mem::replace(&mut reported, bytes) != bytes {
                unsent(bytes);
            }
            end
        })
        .await;
        // Prevent further sends through remaining references.
        self.end.borrow_mut().get_or_insert_with(|| why.clone());
        why
    }

    fn poll<E: Display>(
        &self,
        cx: &mut Context<'_>,
        take: &mut impl FnMut(Frame) -> Result<(), E>,
    ) -> Poll<String> {
        match &mut *self.task.borrow_mut() {
            Some(task) => task.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        for _ in 0..READS_PER_POLL_MAX {
            while self.blocked.get() {
                match self.stream.poll_writable(cx) {
                    Poll::Pending => break,
                    Poll::Ready(Err(error)) => return Poll::Ready(error.to_string()),
                    Poll::Ready(Ok(())) => {
                        self.blocked.set(false);
                        let before = self.queue.borrow().bytes();
                        self.send();
                        if self.queue.borrow().bytes() == before && self.blocked.get() {
                            continue;
                        }
                        self.progressed.set(true);
                    }
                }
            }
            if let Some(why) = &*self.end.borrow() {
                return Poll::Ready(why.clone());
            }
            if let Some(why) = &*self.finishing.borrow()
                && self.queue.borrow().is_empty()
            {
                return Poll::Ready(why.clone());
            }
            match self.stream.poll_readable(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(error)) => return Poll::Ready(error.to_string()),
                Poll::Ready(Ok(())) => {
                    if let Err(why) = self.receive(take) {
                        return Poll::Ready(why.to_string());
                    }
                }
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads once from the socket, and delivers the frames that are now complete.
    fn receive<E>(
        &self,
        take: &mut impl FnMut(Frame) -> Result<(), E>,
    ) -> Result<(), ReceiveError<E>> {
        let mut decoder = self.decoder.borrow_mut();
        let mut buffers = decoder.read_slices();
        let wanted: usize = buffers.iter().map(|buffer| buffer.len()).sum();
        let outcome = self.stream.read_vectored(&mut buffers);
        drop(buffers);
        let got = match outcome {
            Ok(0) => return Err(ReceiveError::Closed),
            Ok(got) => got,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(error) => return Err(ReceiveError::Io(error)),
        };
        if got < wanted {
            self.stream.forget_readable();
        }
        decoder.received(got);
        while let Some(frame) = decoder.frame().map_err(ReceiveError::Frame)? {
            if self.finishing.borrow().is_none() {
                take(frame).map_err(ReceiveError::Rejected)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::UnixStream;

    #[tokio::test]
    async fn only_a_link_with_a_backlog_ends_with_its_charge() {
        for (bytes, is_closed) in [(1 << 10, false), (512 << 10, true)] {
            let (near, _far) = UnixStream::pair().unwrap();
            let (stream, outgoing) = (Stream::unix(near).unwrap(), PendingLinks::new(usize::MAX));
            let link = Link::new(stream, BufPool::new(0), KindSet::META, outgoing.clone());
            (0..16).for_each(|_| link.push(&Frame::Meta(vec![0; bytes])));
            link.drop_backlog();
            assert_eq!(link.is_closed(), is_closed, "frames of {bytes} bytes");
        }
    }

    #[tokio::test]
    async fn only_a_link_whose_socket_stays_full_is_closed() {
        let outgoing = PendingLinks::new(usize::MAX);
        let [(idle, _idle_peer), (full, _full_peer)] = [16, 512 << 10].map(|bytes| {
            let (near, far) = UnixStream::pair().unwrap();
            let stream = Stream::unix(near).unwrap();
            let link = Link::new(stream, BufPool::new(0), KindSet::META, outgoing.clone());
            (0..16).for_each(|_| link.push(&Frame::Meta(vec![0; bytes])));
            (link, far)
        });
        for link in [&idle, &full] {
            poll_fn(|cx| link.stream.poll_writable(cx)).await.unwrap();
        }
        outgoing.flush();
        assert_eq!(outgoing.blocked.borrow().len(), 1);
        // The timeout counts from the first check, however old the link is.
        let first_ms = 10 * SEND_STALL_MS;
        for (now_ms, is_closed) in [(0, false), (SEND_STALL_MS, false), (SEND_STALL_MS + 1, true)] {
            outgoing.close_stalled(first_ms + now_ms);
            assert_eq!(
                (idle.is_closed(), full.is_closed()),
                (false, is_closed),
                "after {now_ms} ms"
            );
        }
    }
}
