//! Serves one file over FUSE: every read and write of it is a request to a [`BlockDevice`].
//!
//! The server reads requests as they arrive, and replies in any order. It forwards large writes in
//! the buffers that the kernel filled, and returns read data from the buffers that the socket
//! filled, so neither is copied.

mod message;
mod mount;

pub(crate) use mount::{DetachedMount, tree};

use crate::error::errno;
use holdfast_block::{
    BlockDevice, Completion, Context as RequestContext, Op, Payload, Reply, Request, Segments,
    Session,
};
use holdfast_io::{BufMut, BufPool, watch};
use holdfast_types::{IdMap, RECORD_BYTES_MAX};
use message::{DATA_BYTES_MAX, FuseOp, HEAD_BYTES, PUNCH_HOLE, ZERO_RANGE, header};
use rustix::io::Errno;
use smallvec::SmallVec;
use std::{
    cell::RefCell,
    future::poll_fn,
    io::{self, IoSlice, IoSliceMut},
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    rc::Rc,
    task::{Context, Poll, ready},
    time::Instant,
};
use tokio::io::{Interest, unix::AsyncFd};

/// The most requests that are read before the server yields, so that the device can process them.
const BATCH_REQUESTS_MAX: usize = 64;
/// Writes up to this size are copied out of the large receive buffer, so that it can be reused.
const COPIED_MAX: usize = 64 << 10;

/// The user space server of a FUSE file system.
pub(crate) struct Server {
    channel: AsyncFd<OwnedFd>,
    device: Rc<dyn BlockDevice>,
    session: Rc<Session>,
    pool: BufPool,
    /// The receive buffers, which together hold the largest payload.
    message_buffers: RefCell<Vec<BufMut>>,
    /// The requests in flight, by their unique id.
    pending: RefCell<IdMap<u64, ReplyKind>>,
}

/// The kind of reply that a request expects.
#[derive(Clone, Copy, Debug)]
enum ReplyKind {
    Data,
    Written(u32),
    Done,
}

impl Server {
    /// Serves `device` through `channel`.
    pub(crate) fn new(
        channel: OwnedFd,
        device: Rc<dyn BlockDevice>,
        pool: BufPool,
    ) -> io::Result<Self> {
        let buffers = (0..DATA_BYTES_MAX / RECORD_BYTES_MAX).map(|_| pool.alloc(RECORD_BYTES_MAX));
        Ok(Self {
            channel: watch(channel, Interest::READABLE)?,
            session: device.open(),
            device,
            message_buffers: RefCell::new(buffers.collect()),
            pool,
            pending: RefCell::default(),
        })
    }

    /// Serves until the file system is gone. Cancel-safe.
    pub(crate) async fn serve(&self) -> io::Result<()> {
        tokio::select! {
            biased;
            ended = poll_fn(|cx| self.turn(cx)) => ended,
            // When the file system is gone, the channel reports an error instead of becoming
            // readable.
            broken = self.channel.ready(Interest::ERROR) => broken.map(drop),
        }
    }

    /// Answers the requests that were read from the kernel, and reads no more. Later requests stay
    /// in the kernel's queue for whichever process serves the channel next.
    pub(crate) async fn drain(&self) {
        poll_fn(|cx| {
            while !self.pending.borrow().is_empty() {
                ready!(self.session.poll_ready(cx));
                while let Some(done) = self.session.try_next() {
                    self.complete(done);
                }
            }
            Poll::Ready(())
        })
        .await;
    }

    /// The open `/dev/fuse`. The file system fails when its last duplicate is closed.
    pub(crate) fn channel(&self) -> BorrowedFd<'_> {
        self.channel.get_ref().as_fd()
    }

    fn turn(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(done) = self.session.try_next() {
            self.complete(done);
        }
        for _ in 0..BATCH_REQUESTS_MAX {
            let mut readable = match self.channel.poll_read_ready(cx) {
                Poll::Ready(readable) => readable?,
                // A request may have completed in the meantime. A failed device completes it
                // immediately.
                Poll::Pending => {
                    ready!(self.session.poll_ready(cx));
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            };
            match self.take() {
                Ok(true) => {}
                Ok(false) => return Poll::Ready(Ok(())),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => readable.clear_ready(),
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads and dispatches one request. Returns `false` if the file system is gone.
    fn take(&self) -> io::Result<bool> {
        let mut buffers = self.message_buffers.borrow_mut();
        let mut head = [0; HEAD_BYTES];
        let read = {
            let mut into: SmallVec<IoSliceMut<'_>, 5> = SmallVec::new();
            into.push(IoSliceMut::new(&mut head));
            into.extend(buffers.iter_mut().map(|piece| IoSliceMut::new(piece)));
            rustix::io::readv(self.channel.get_ref(), &mut into)
        };
        let read = match read {
            Ok(read) => read,
            // The request was interrupted before it could be read.
            Err(Errno::NOENT | Errno::INTR) => return Ok(true),
            Err(Errno::NODEV) => return Ok(false),
            Err(error) => return Err(error.into()),
        };
        let head = &head[..read.min(HEAD_BYTES)];
        let Some((unique, ask)) = message::parse(head) else {
            return Err(io::Error::other("the kernel sent a truncated FUSE request"));
        };
        let size = self.device.geometry().size_bytes;
        let (op, pending) = match ask {
            FuseOp::Read { offset, len } => {
                // A read is truncated at the end of the file.
                let len = u64::from(len).min(size.saturating_sub(offset)) as u32;
                if len == 0 {
                    self.answer(unique, &[]);
                    return Ok(true);
                }
                (Op::Read { offset, len }, ReplyKind::Data)
            }
            FuseOp::Write { offset, len } => {
                let data = self.payload(&mut buffers, len as usize);
                (Op::Write { offset, data }, ReplyKind::Written(len))
            }
            FuseOp::Fallocate { offset, len, mode } if mode & (PUNCH_HOLE | ZERO_RANGE) != 0 => {
                // Both modes must read back as zeroes. A discard would leave partial blocks
                // unchanged.
                let keep_allocated = mode & ZERO_RANGE != 0;
                (Op::WriteZeroes { offset, len, keep_allocated }, ReplyKind::Done)
            }
            FuseOp::Init { major, minor, read_ahead, abilities } => {
                match message::init((major, minor, read_ahead, abilities)) {
                    Some(out) => self.answer(unique, &out),
                    None => self.refuse(unique, Errno::PROTO),
                }
                return Ok(true);
            }
            FuseOp::Lookup => return self.answer_and_continue(unique, &message::entry(size)),
            FuseOp::Attributes { node } => {
                return self.answer_and_continue(unique, &message::attributes(node, size));
            }
            FuseOp::Statfs => return self.answer_and_continue(unique, &message::statfs(size)),
            FuseOp::Open => return self.answer_and_continue(unique, &message::opened()),
            FuseOp::Nothing => return self.answer_and_continue(unique, &[]),
            FuseOp::Forget => return Ok(true),
            // Fsync is unnecessary, because every completed write is durable. After `ENOSYS`, the
            // kernel completes each fsync itself.
            FuseOp::Fsync | FuseOp::Fallocate { .. } | FuseOp::Other => {
                self.refuse(unique, Errno::NOSYS);
                return Ok(true);
            }
        };
        self.pending.borrow_mut().insert(unique, pending);
        let context = RequestContext::new(Instant::now(), None);
        self.device.submit(&self.session, Request { tag: unique, context, op });
        Ok(true)
    }

    /// Takes the payload of a write from the receive buffers.
    fn payload(&self, buffers: &mut [BufMut], len: usize) -> Payload {
        if len <= COPIED_MAX {
            let mut data = Payload::alloc(&self.pool, 0, len);
            data.parts_mut().for_each(|part| part.copy_from_slice(&buffers[0][..part.len()]));
            return data;
        }
        let filled = buffers.iter_mut().take(len.div_ceil(RECORD_BYTES_MAX));
        let pieces =
            filled.map(|piece| std::mem::replace(piece, self.pool.alloc(RECORD_BYTES_MAX)));
        Payload { pieces: pieces.collect(), lead: 0, len }
    }

    fn complete(&self, done: Completion) {
        let Some(pending) = self.pending.borrow_mut().remove(&done.tag) else { return };
        match (done.result, pending) {
            (Ok(Reply::Data(data)), ReplyKind::Data) => self.answer_with_data(done.tag, &data),
            (Ok(_), ReplyKind::Written(bytes)) => self.answer(done.tag, &message::written(bytes)),
            (Ok(_), _) => self.answer(done.tag, &[]),
            (Err(error), _) => self.refuse(done.tag, errno(error)),
        }
    }

    fn answer_with_data(&self, unique: u64, data: &Segments) {
        let head = header(unique, 0, data.iter().map(|piece| piece.len()).sum());
        let mut parts: SmallVec<IoSlice<'_>, 6> = SmallVec::new();
        parts.push(IoSlice::new(&head));
        parts.extend(data.iter().map(|piece| IoSlice::new(piece)));
        self.write(&parts);
    }

    fn answer_and_continue(&self, unique: u64, body: &[u8]) -> io::Result<bool> {
        self.answer(unique, body);
        Ok(true)
    }

    fn answer(&self, unique: u64, body: &[u8]) {
        self.write(&[IoSlice::new(&header(unique, 0, body.len())), IoSlice::new(body)]);
    }

    fn refuse(&self, unique: u64, errno: Errno) {
        self.write(&[IoSlice::new(&header(unique, errno.raw_os_error(), 0))]);
    }

    fn write(&self, parts: &[IoSlice<'_>]) {
        // The kernel accepts a reply in full, unless the request has been aborted.
        if let Err(error) = rustix::io::writev(self.channel.get_ref(), parts) {
            tracing::debug!(%error, "the kernel rejected a FUSE reply");
        }
    }
}
