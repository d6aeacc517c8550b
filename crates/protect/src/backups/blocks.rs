//! Reads and writes a volume through its engine on this node's shard.

use super::Engine;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_backup::{Blocks, Error, Result};
use holdfast_block::{BlockError, Context, Op, Payload, Reply, Request};
use holdfast_io::BufPool;
use std::{future::poll_fn, ops::Range, time::Instant};

/// The size of a background read. A client of the same disk may have to wait for a whole one.
const BACKGROUND_READ_BYTES: u64 = 256 << 10;

impl Engine {
    /// Executes one request in a session of its own. Buffers cannot leave the shard, so both closures
    /// run there.
    async fn request<T: Send + 'static>(
        &self,
        op: impl FnOnce(&BufPool) -> Op + Send + 'static,
        finish: impl FnOnce(Reply) -> T + Send + 'static,
    ) -> Result<T> {
        let Self { volume, epoch, in_background, .. } = *self;
        let run = self.backups.cluster.shard.of_volume(volume).run(move |shard| async move {
            let device = shard.device_at(volume, epoch).ok_or(BlockError::Stopped)?;
            let context = Context::new(Instant::now(), None);
            let session = if in_background { device.open_background() } else { device.open() };
            device.submit(&session, Request { tag: 0, context, op: op(&shard.pool()) });
            poll_fn(|cx| session.poll_ready(cx)).await;
            let answer = session.try_next();
            session.close();
            answer.ok_or(BlockError::Stopped)?.result.map(finish)
        });
        run.await.unwrap_or(Err(BlockError::Stopped)).map_err(failed)
    }
}

fn failed(error: BlockError) -> Error {
    match error {
        BlockError::NoSpace => Error::NoSpace,
        error => Error::Volume(format!("the volume's engine failed a request: {error}")),
    }
}

impl Blocks for Engine {
    fn size_bytes(&self) -> BoxFuture<'_, Result<u64>> {
        let (volume, epoch) = (self.volume, self.epoch);
        let size = self.backups.cluster.shard.of_volume(volume).run(move |shard| async move {
            shard.device_at(volume, epoch).map(|device| device.geometry().size_bytes)
        });
        Box::pin(async { size.await.ok().flatten().ok_or_else(|| failed(BlockError::Stopped)) })
    }

    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<u8>>> {
        let step = if self.in_background { BACKGROUND_READ_BYTES } else { u32::MAX.into() };
        Box::pin(async move {
            let mut data = Vec::with_capacity((range.end - range.start) as usize);
            for offset in range.clone().step_by(step as usize) {
                let len = step.min(range.end - offset) as u32;
                let append = move |reply| {
                    let Reply::Data(segments) = reply else {
                        unreachable!("a read is answered with data")
                    };
                    segments.iter().for_each(|segment| data.extend_from_slice(segment));
                    data
                };
                data = self.request(move |_| Op::Read { offset, len }, append).await?;
            }
            Ok(data)
        })
    }

    fn write(&self, offset: u64, bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        let write = move |pool: &BufPool| Op::Write {
            offset,
            data: Payload::copy_of(pool, offset, &bytes),
        };
        Box::pin(self.request(write, drop))
    }

    fn discard(&self, range: Range<u64>) -> BoxFuture<'_, Result<()>> {
        let discard =
            move |_: &BufPool| Op::Discard { offset: range.start, len: range.end - range.start };
        Box::pin(self.request(discard, drop))
    }

    fn allocated(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<Range<u64>>>> {
        Box::pin(async move {
            let (mut offset, mut allocated) = (range.start, Vec::new());
            while offset < range.end {
                let status =
                    move |_: &BufPool| Op::Status { offset, len: range.end - offset, one: false };
                let extents = self.request(status, |reply| match reply {
                    Reply::Status(extents) => extents,
                    Reply::Done | Reply::Data(_) => {
                        unreachable!("a status is answered with extents")
                    }
                });
                for extent in extents.await? {
                    allocated.extend(extent.allocated.then_some(offset..offset + extent.len));
                    offset += extent.len;
                }
            }
            Ok(allocated)
        })
    }
}
