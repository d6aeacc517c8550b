//! Serves a ublk queue: every request of the kernel becomes a request to a [`BlockDevice`].

use crate::error::errno;
use holdfast_block::{
    BlockDevice, Completion, Context as RequestContext, Op, Payload, Reply, Request, Session,
};
use holdfast_io::{BufPool, ublk};
use rustix::io::Errno;
use std::{
    future::poll_fn,
    io,
    rc::Rc,
    task::{Context, Poll},
    time::Instant,
};

/// The server of one device.
pub(crate) struct Server {
    queue: ublk::Queue,
    device: Rc<dyn BlockDevice>,
    session: Rc<Session>,
    pool: BufPool,
}

impl Server {
    pub(crate) fn new(queue: ublk::Queue, device: Rc<dyn BlockDevice>, pool: BufPool) -> Self {
        Self { queue, session: device.open(), device, pool }
    }

    /// Serves until the device is removed. Cancel-safe.
    pub(crate) async fn serve(&mut self) -> io::Result<()> {
        poll_fn(|cx| self.turn(cx)).await
    }

    fn turn(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The queue's depth bounds both loops.
        while let Some(done) = self.session.try_next() {
            self.complete(done);
        }
        while let Poll::Ready(request) = self.queue.poll_request(cx)? {
            let Some(request) = request else { return Poll::Ready(Ok(())) };
            self.submit(request);
        }
        if self.session.poll_ready(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn submit(&mut self, ublk::Request { tag, op, offset, len }: ublk::Request) {
        let op = match op {
            ublk::Op::Read => Op::Read { offset, len: len as u32 },
            ublk::Op::Write => {
                let mut data = Payload::alloc(&self.pool, offset, len as usize);
                let mut rest = &*self.queue.buffer(tag);
                for part in data.parts_mut() {
                    let (bytes, tail) = rest.split_at(part.len());
                    part.copy_from_slice(bytes);
                    rest = tail;
                }
                Op::Write { offset, data }
            }
            ublk::Op::Discard => Op::Discard { offset, len },
            ublk::Op::WriteZeroes { keep_allocated } => {
                Op::WriteZeroes { offset, len, keep_allocated }
            }
            ublk::Op::Other => return self.queue.complete(tag, Err(Errno::OPNOTSUPP)),
        };
        let written = if matches!(op, Op::Write { .. }) { len } else { 0 };
        let context = RequestContext::new(Instant::now(), None);
        // The completion has to repeat the length of a write, so the tag carries it.
        let tag = written << u16::BITS | u64::from(tag);
        self.device.submit(&self.session, Request { tag, context, op });
    }

    fn complete(&mut self, done: Completion) {
        let (tag, written) = (done.tag as u16, (done.tag >> u16::BITS) as u32);
        let result = done.result.map_err(errno).map(|reply| {
            let Reply::Data(data) = reply else { return written };
            let (buffer, mut read) = (self.queue.buffer(tag), 0);
            for piece in &data {
                buffer[read..][..piece.len()].copy_from_slice(piece);
                read += piece.len();
            }
            read as u32
        });
        self.queue.complete(tag, result);
    }
}
