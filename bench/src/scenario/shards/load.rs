//! A client that submits requests directly to a volume's queue, on the volume's shard.

use super::Result;
use holdfast_block::{BlockDevice as _, Context, Op, Payload, Request, Session};
use holdfast_engine::runtime::{RequestQueue, Shard};
use holdfast_io::BufPool;
use holdfast_types::{BLOCK_BYTES, VolumeId};
use std::future::poll_fn;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::time::interval_at;

/// The requests in flight on each volume.
pub(super) const DEPTH: u64 = 32;
/// The size of each volume: 64 MiB.
pub(super) const BLOCKS: u64 = 16384;
const FILL_BYTES: usize = 1 << 20;

#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) writes: bool,
    /// Submit a batch at this interval, so that every layout gets the same rate. Without it, each
    /// completion is replaced at once.
    pub(super) pace: Option<Duration>,
    /// The delay of the first batch.
    pub(super) phase: Duration,
}

struct Client {
    device: Rc<RequestQueue>,
    session: Rc<Session>,
    pool: BufPool,
}

impl Client {
    fn new(shard: &Shard, volume: VolumeId) -> Result<Self> {
        let device = shard.volume(volume.first_stripe()).ok_or("the volume is not served")?;
        Ok(Self { session: device.open(), device, pool: shard.pool() })
    }

    fn submit(&self, tag: u64, op: Op) {
        let context = Context::new(Instant::now(), None);
        self.device.submit(&self.session, Request { tag, context, op });
    }

    fn write(&self, offset: u64, bytes: usize) -> Op {
        let mut data = Payload::alloc(&self.pool, offset, bytes);
        data.parts_mut().for_each(|part| part.fill(1));
        Op::Write { offset, data }
    }

    /// Waits for completions, and returns their number.
    async fn completed(&self) -> Result<u64> {
        poll_fn(|cx| self.session.poll_ready(cx)).await;
        let mut count = 0;
        while let Some(completion) = self.session.try_next() {
            completion.result?;
            count += 1;
        }
        if self.session.is_closed() { Err("the engine has stopped".into()) } else { Ok(count) }
    }
}

/// Writes the whole volume once.
pub(super) async fn fill(shard: Shard, volume: VolumeId) -> Result<()> {
    let client = Client::new(&shard, volume)?;
    for offset in (0..BLOCKS * BLOCK_BYTES as u64).step_by(FILL_BYTES) {
        client.submit(offset, client.write(offset, FILL_BYTES));
        client.completed().await?;
    }
    Ok(())
}

/// Runs a load on random blocks, and returns the number of completed requests.
pub(super) async fn run(shard: Shard, volume: VolumeId, load: Load, until: Instant) -> Result<u64> {
    let client = Client::new(&shard, volume)?;
    let mut pace = load.pace.map(|pace| interval_at((Instant::now() + load.phase).into(), pace));
    let (mut submitted, mut completed) = (0_u64, 0);
    while Instant::now() < until {
        if let Some(pace) = &mut pace {
            pace.tick().await;
        }
        while submitted < completed + DEPTH {
            // Fibonacci hashing scatters consecutive numbers over the volume.
            let block = (submitted.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % BLOCKS;
            let offset = block * BLOCK_BYTES as u64;
            let op = match load.writes {
                true => client.write(offset, BLOCK_BYTES),
                false => Op::Read { offset, len: BLOCK_BYTES as u32 },
            };
            client.submit(submitted, op);
            submitted += 1;
        }
        completed += client.completed().await?;
        while pace.is_some() && completed < submitted {
            completed += client.completed().await?;
        }
    }
    Ok(completed)
}
