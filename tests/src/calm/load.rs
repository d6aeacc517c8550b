//! The client of one volume. It stays connected, rests most of the time, and checks what it reads.

use super::{VOLUME_BYTES, name};
use crate::cluster::Cluster;
use crate::nbd::{Connection, Request, wire};
use crate::{Error, Result};
use futures_util::future::try_join_all;
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// The rests are around a lease, around the time after which an absent replica is demoted, and
/// beyond the time after which a slow one is.
const RESTS_MS: [Range<u64>; 4] = [100..2_000, 2_000..12_000, 31_000..60_000, 60_000..300_000];
/// Half of the volumes wake together at this interval instead, as under a cron job.
const TOGETHER_EVERY_S: u64 = 40;
/// A healthy cluster lets no request wait this long.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// A burst has up to this many batches, each with up to this many concurrent writes.
const BURST_MAX: usize = 8;
/// A write takes the path of a small or of a large one.
const WRITE_BYTES: [usize; 2] = [4 << 10, 64 << 10];
const READ_BYTES: usize = 256 << 10;

struct Client {
    connection: Connection,
    rng: ChaCha8Rng,
    /// What the volume must hold.
    contents: Vec<u8>,
}

/// Uses a volume during `period`, and then reads all of it. Returns the number of bursts.
pub(super) async fn run(
    cluster: &Cluster,
    volume: usize,
    seed: u64,
    period: &Range<Instant>,
) -> Result<u64> {
    let (name, target) = (name(volume), cluster.target(volume % cluster.len()));
    let failed = |error: Error| Error::Server(format!("the client of {name}: {error}"));
    let connection =
        in_time(Connection::open(&target.endpoints[0], &name)).await.map_err(failed)?;
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    rng.set_stream(volume as u64);
    let mut client = Client { connection, rng, contents: vec![0; VOLUME_BYTES] };
    client.rest_and_burst(period, volume < super::VOLUMES / 2).await.map_err(failed)
}

async fn in_time<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let answer = timeout(WAIT_MAX, request).await;
    answer.map_err(|_| Error::Server(format!("a request has waited for {WAIT_MAX:?}")))?
}

impl Client {
    async fn rest_and_burst(&mut self, period: &Range<Instant>, together: bool) -> Result<u64> {
        let mut bursts = 0;
        while Instant::now() < period.end {
            self.burst().await?;
            bursts += 1;
            let wake = if together {
                period.start + Duration::from_secs(bursts * TOGETHER_EVERY_S)
            } else {
                let rest_ms = RESTS_MS[self.rng.random_range(0..RESTS_MS.len())].clone();
                Instant::now() + Duration::from_millis(self.rng.random_range(rest_ms))
            };
            sleep_until(wake.min(period.end)).await;
        }
        for offset in (0..VOLUME_BYTES).step_by(READ_BYTES) {
            self.check(offset).await?;
        }
        Ok(bursts)
    }

    /// A burst ends with writes, so that the slowest replica's acknowledgement precedes the rest.
    async fn burst(&mut self) -> Result<()> {
        if self.rng.random_ratio(1, 2) {
            let offset = self.rng.random_range(0..VOLUME_BYTES / READ_BYTES) * READ_BYTES;
            self.check(offset).await?;
        }
        for _ in 0..self.rng.random_range(1..=BURST_MAX) {
            let mut ranges: Vec<Range<usize>> = Vec::new();
            for _ in 0..self.rng.random_range(1..=BURST_MAX) {
                let len = WRITE_BYTES[self.rng.random_range(0..WRITE_BYTES.len())];
                let offset = self.rng.random_range(0..VOLUME_BYTES / len) * len;
                self.rng.fill_bytes(&mut self.contents[offset..offset + len]);
                ranges.push(offset..offset + len);
            }
            // Writes that overlap carry the same bytes, so their order does not matter.
            try_join_all(ranges.into_iter().map(|range| self.write(range))).await?;
        }
        Ok(())
    }

    async fn write(&self, range: Range<usize>) -> Result<()> {
        let (offset, len) = (range.start as u64, range.len() as u32);
        let data = &self.contents[range];
        let write = Request { command: wire::CMD_WRITE, flags: 0, offset, len, data };
        in_time(self.connection.call(write)).await.map(drop)
    }

    async fn check(&self, offset: usize) -> Result<()> {
        let data = in_time(self.connection.read(offset as u64, READ_BYTES as u32)).await?;
        if data != self.contents[offset..offset + READ_BYTES] {
            return Err(Error::Server(format!("the read at byte {offset} returned wrong data")));
        }
        Ok(())
    }
}
