//! A client of a volume, on the volume's shard.

use holdfast_block::{BlockDevice as _, BlockError, Context, Op, Payload, Reply, Request, Session};
use holdfast_engine::runtime::{RequestQueue, Shard};
use holdfast_io::BufPool;
use holdfast_testkit::device::{filled, flat};
use holdfast_types::StripeId;
use std::{future::poll_fn, rc::Rc, time::Instant};

/// A client with one request in flight at a time.
pub(crate) struct Client {
    pub(crate) device: Rc<RequestQueue>,
    pub(crate) session: Rc<Session>,
    pool: BufPool,
}

impl Client {
    pub(crate) fn new(shard: &Shard, stripe: StripeId) -> Self {
        let device = shard.volume(stripe).unwrap();
        Self { session: device.open(), device, pool: shard.pool() }
    }

    pub(crate) fn submit(&self, tag: u64, op: Op) {
        let context = Context::new(Instant::now(), None);
        self.device.submit(&self.session, Request { tag, context, op });
    }

    pub(crate) async fn end(&self) -> Option<(u64, Result<Reply, BlockError>)> {
        loop {
            if let Some(completion) = self.session.try_next() {
                return Some((completion.tag, completion.result));
            }
            poll_fn(|cx| self.session.poll_ready(cx)).await;
            if self.session.is_closed() {
                return None;
            }
        }
    }

    pub(crate) async fn call(&self, op: Op) -> Result<Reply, BlockError> {
        self.submit(1, op);
        self.end().await.map_or(Err(BlockError::Stopped), |(_, result)| result)
    }

    pub(crate) fn payload(&self, offset: u64, data: &[u8]) -> Op {
        Op::Write { offset, data: filled(Payload::alloc(&self.pool, offset, data.len()), data) }
    }

    pub(crate) async fn write(&self, offset: u64, data: &[u8]) -> Result<(), BlockError> {
        self.call(self.payload(offset, data)).await.map(|_| ())
    }

    pub(crate) async fn read(&self, offset: u64, len: u64) -> Result<Vec<u8>, BlockError> {
        match self.call(Op::Read { offset, len: len as u32 }).await? {
            Reply::Data(segments) => Ok(flat(&segments)),
            other => panic!("a read answered with {other:?}"),
        }
    }
}
