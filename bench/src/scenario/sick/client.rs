//! A paced NBD client at depth 1, which alternates between reads and writes.

use super::fault::ENGINE;
use crate::report::median;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, VOLUME};
use holdfast_tests::nbd::{Connection, Request, wire};
use holdfast_tests::{Error, Result, tools};
use std::ops::Range;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The interval between requests, which leaves the cores to the nodes.
const PACE: Duration = Duration::from_millis(5);
const MIB: u64 = 1 << 20;
const BLOCK_BYTES: u32 = 4096;
/// The size of the area that is read. Writes go behind it, so that no read is served from the log.
const AREA_MIB: u64 = 16;
/// The distance between two requests in blocks. It is odd, so that they visit every block.
const STRIDE: u64 = 1021;
/// The reads, and the writes, from which the healthy latency is taken.
const SAMPLES: u64 = 50;
/// For how long the client continues after a repair, to cover the start of the catch-up.
const TAIL: Duration = Duration::from_secs(2);
/// A request that still waits this long after the repair fails the round.
const RESUME_MAX: Duration = Duration::from_secs(30);
/// The interval at which the client retries a connection, and checks its deadline.
const RETRY: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct History {
    requests: Vec<Range<Instant>>,
    pub(super) reconnections: u32,
}

impl History {
    /// The longest time for which a request has waited after `from`.
    pub(super) fn longest_pause(&self, from: Instant) -> Duration {
        let waits =
            self.requests.iter().map(|it| it.end.saturating_duration_since(it.start.max(from)));
        waits.max().unwrap_or_default()
    }
}

/// Fills the area that is read. Returns the median latencies of a read and a write in seconds.
pub(super) fn prepare(cluster: &Cluster) -> Result<[f64; 2]> {
    with_deadline(async {
        let connection = connect(cluster).await;
        for mib in 0..AREA_MIB {
            write(&connection, mib * MIB, &vec![fill_at(mib * MIB); MIB as usize]).await?;
        }
        Ok(())
    })?;
    cluster.wait_applied(ENGINE, COME_UP_MAX)?;
    with_deadline(async {
        let (connection, mut latencies) = (connect(cluster).await, [Vec::<f64>::new(), Vec::new()]);
        for number in 0..2 * SAMPLES {
            let began = Instant::now();
            request(&connection, number).await?;
            latencies[number as usize % 2].push(began.elapsed().as_secs_f64());
        }
        Ok(latencies.map(|it| median(&it)))
    })
}

fn with_deadline<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let done = tools::block_on(async { timeout(COME_UP_MAX, work).await });
    done.map_err(|_| Error::Server("the volume hangs before the fault".to_owned()))?
}

/// Sends requests until shortly after the fault has been `repaired`.
pub(super) fn run(cluster: &Cluster, repaired: &OnceLock<Instant>) -> Result<History> {
    let has_passed = |time: Duration| repaired.get().is_some_and(|at| at.elapsed() >= time);
    let load = async {
        let (mut connection, mut history) = (connect(cluster).await, History::default());
        // A read may complete while writes still hang, so the run ends with one request of each kind.
        let (mut number, mut last_requests) = (0_u64, 2_u32);
        while last_requests > 0 {
            last_requests -= u32::from(has_passed(TAIL));
            let began = Instant::now();
            while let Err(error) = request(&connection, number).await {
                if !error.is_loss() {
                    return Err(error);
                }
                history.reconnections += 1;
                connection = connect(cluster).await;
            }
            history.requests.push(began..Instant::now());
            number += 1;
            sleep(PACE.saturating_sub(began.elapsed())).await;
        }
        Ok(history)
    };
    tools::block_on(async {
        let mut load = std::pin::pin!(load);
        while !has_passed(RESUME_MAX) {
            if let Ok(history) = timeout(RETRY, &mut load).await {
                return history;
            }
        }
        Err(Error::Server(format!("a request still waits {RESUME_MAX:?} after the repair")))
    })
}

async fn connect(cluster: &Cluster) -> Connection {
    let target = cluster.target(ENGINE);
    loop {
        match Connection::open(&target.endpoints[0], VOLUME).await {
            Ok(connection) => return connection,
            Err(_) => sleep(RETRY).await,
        }
    }
}

fn fill_at(offset: u64) -> u8 {
    (offset / MIB) as u8 + 1
}

/// Reads and checks a block if `number` is even, and otherwise writes one.
async fn request(connection: &Connection, number: u64) -> Result<()> {
    let offset = (number / 2 * STRIDE * u64::from(BLOCK_BYTES)) % (AREA_MIB * MIB);
    let block = [fill_at(offset); BLOCK_BYTES as usize];
    if number % 2 == 1 {
        write(connection, AREA_MIB * MIB + offset, &block).await
    } else if connection.read(offset, BLOCK_BYTES).await? == block {
        Ok(())
    } else {
        Err(Error::Server(format!("the read at offset {offset} returned wrong data")))
    }
}

async fn write(connection: &Connection, offset: u64, data: &[u8]) -> Result<()> {
    let (command, len) = (wire::CMD_WRITE, data.len() as u32);
    connection.call(Request { command, flags: 0, offset, len, data }).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_from_the_given_moment() {
        let began = Instant::now();
        let at = |seconds: u64| began + Duration::from_secs(seconds);
        let history = History { requests: vec![at(0)..at(20), at(20)..at(21)], reconnections: 0 };
        assert_eq!([0, 17, 20].map(|from| history.longest_pause(at(from)).as_secs()), [20, 3, 1]);
    }
}
