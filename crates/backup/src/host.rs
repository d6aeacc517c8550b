//! The clock, randomness and threads, and two helpers that are built on them.

use crate::{Process, TransferMemory};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime},
};

/// The clock, random source and executor, which tests replace.
pub trait Host: Send + Sync {
    /// The wall clock, in milliseconds since the Unix epoch. It only dates things.
    fn now_ms(&self) -> u64;
    /// A clock that is never stepped, in milliseconds from any origin. It measures all intervals.
    fn monotonic_ms(&self) -> u64;
    /// The time on which most nodes of the cluster agree.
    fn cluster_ms(&self) -> u64 {
        self.now_ms()
    }
    /// [`Self::cluster_ms`] without its recent steps.
    fn steady_ms(&self) -> u64 {
        self.cluster_ms()
    }
    /// The memory for each backup or restore.
    fn transfer_memory(&self) -> TransferMemory {
        TransferMemory::AMPLE
    }
    /// The process, if it belongs to a cluster.
    fn process(&self) -> Option<Process> {
        None
    }
    /// Completes after `time`.
    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()>;
    /// Returns unpredictable bytes. Encryption keys are derived from them, so they must not repeat.
    fn random(&self) -> [u8; 16];
    /// Runs CPU-bound work, on another thread if there is one.
    fn spawn(&self, work: Box<dyn FnOnce() + Send>);
}

impl dyn Host {
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (done, result) = tokio::sync::oneshot::channel();
        self.spawn(Box::new(move || drop(done.send(work()))));
        match result.await {
            Ok(result) => result,
            // The runtime is shutting down and has dropped the work. Wait until it drops this task
            // too.
            Err(_) => std::future::pending().await,
        }
    }

    pub(crate) fn random_id(&self) -> u64 {
        u128::from_le_bytes(self.random()) as u64
    }
}

/// The [`Host`] of a process outside a cluster. It needs a tokio runtime.
#[derive(Clone, Copy, Debug)]
pub struct SystemHost;

impl Host for SystemHost {
    fn now_ms(&self) -> u64 {
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
    }

    fn monotonic_ms(&self) -> u64 {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
        ORIGIN.elapsed().as_millis() as u64
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(time))
    }

    fn random(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        assert!(aws_lc_rs::rand::fill(&mut bytes).is_ok(), "the kernel gives no random bytes");
        bytes
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(work);
    }
}

/// A rate limit that several uploads share.
#[derive(Debug, Default)]
pub struct Throttle {
    /// Bytes per second, or 0 for no limit.
    rate: AtomicU64,
    /// The time in microseconds until which the bytes admitted so far use up the rate limit.
    paid_us: Mutex<u64>,
}

impl Throttle {
    /// Sets or removes the limit, in bytes per second.
    pub fn set_rate(&self, rate: Option<u64>) {
        if self.rate.swap(rate.unwrap_or(0), Relaxed) != rate.unwrap_or(0) {
            *self.paid_us.lock() = 0;
        }
    }

    pub(crate) async fn charge(&self, host: &dyn Host, bytes: u64) {
        /// The burst allowance: how much idle time, such as a slow read, later uploads may make up
        /// for.
        const CREDIT_US: u64 = 250_000;
        let Some(cost_us) = (bytes * 1_000_000).checked_div(self.rate.load(Relaxed)) else {
            return;
        };
        let now_us = host.monotonic_ms() * 1000;
        let paid_us = {
            let mut paid_us = self.paid_us.lock();
            *paid_us = now_us.saturating_sub(CREDIT_US).max(*paid_us) + cost_us;
            *paid_us
        };
        host.sleep(Duration::from_micros(paid_us.saturating_sub(now_us))).await;
    }
}

/// The progress of a transfer in uncompressed bytes, which any thread can read.
#[derive(Debug, Default)]
pub struct Progress(Mutex<(u64, Option<u64>)>);

impl Progress {
    /// The bytes that are done, and the total once it is known.
    #[must_use]
    pub fn get(&self) -> (u64, Option<u64>) {
        *self.0.lock()
    }

    pub(crate) fn start(&self, done: u64, total: u64) {
        *self.0.lock() = (done, Some(total.max(done)));
    }

    pub(crate) fn add(&self, bytes: u64) {
        let (done, total) = &mut *self.0.lock();
        *done += bytes;
        *total = total.map(|total| total.max(*done));
    }
}
