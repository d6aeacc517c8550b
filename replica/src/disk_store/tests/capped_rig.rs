//! A disk store on a drive with caps, in simulated time (ADR 0136).

use super::rig::{MIB, TestStore, Writer, range};
use crate::disk_store::{DiskStoreOptions, Event};
use holdfast_io::{BufPool, Completion, Disk as _, IoQueue, Op, Token};
use holdfast_testkit::disk::Rng;
use holdfast_types::{Lsn, StripeId, block_crc};
use holdfast_wire::{DriveReport, RecordOp};
use std::collections::VecDeque;

const VOLUME: StripeId = StripeId::from_u128(5);
const SECOND: u64 = 1_000_000;
const TICK_US: u64 = 100_000;

/// A drive that serves in arrival order, with one allowance for reads and writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caps {
    pub(super) requests_per_s: u64,
    pub(super) bytes_per_s: u64,
    pub(super) latency_us: u64,
}

pub(super) const CLOUD: Caps =
    Caps { requests_per_s: 3000, bytes_per_s: 125_000_000, latency_us: 1000 };

/// A writer that keeps `depth` random writes of `blocks` blocks in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub(super) depth: u64,
    pub(super) blocks: u64,
}

/// What happened in some period.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) writes: u64,
    pub(super) moved_bytes: u64,
    pub(super) read_bytes: u64,
    /// The latency of each write, in ascending order.
    latencies_us: Vec<u64>,
}

impl Outcome {
    pub(super) fn percentile_us(&self, percent: usize) -> u64 {
        self.latencies_us[(self.latencies_us.len() - 1) * percent / 100]
    }
}

pub(super) struct CappedStore {
    pub(super) rig: TestStore,
    writer: Writer,
    pub(super) caps: Caps,
    volume_blocks: u64,
    rng: Rng,
    now_us: u64,
    /// The times until which the allowances of requests and of bytes are spent.
    spent_us: (u64, u64),
    in_flight: VecDeque<(u64, Token, Op)>,
    /// When each unacknowledged write was sent.
    sent_us: VecDeque<u64>,
}

impl CappedStore {
    /// Creates a store whose volume is eight times as large as its log.
    pub(super) fn new(seed: u64, caps: Caps, log_mib: u32, cache_bytes: u64) -> Self {
        let volume_bytes = 8 * u64::from(log_mib) * MIB;
        let options = DiskStoreOptions::new(u64::MAX, cache_bytes, 64 * MIB);
        let mut rig = TestStore::with_log(seed, 2 * volume_bytes, log_mib, options);
        let writer = Writer::create(&mut rig, VOLUME, volume_bytes / 4096);
        rig.settle();
        Self {
            rig,
            writer,
            caps,
            volume_blocks: volume_bytes / 4096,
            rng: Rng(seed),
            now_us: 0,
            spent_us: (0, 0),
            in_flight: VecDeque::new(),
            sent_us: VecDeque::new(),
        }
    }

    pub(super) fn run(&mut self, load: Load, seconds: f64) -> Outcome {
        let (mut outcome, end_us) = (Outcome::default(), self.now_us + (seconds * 1e6) as u64);
        while self.now_us < end_us {
            self.turn(load, &mut outcome);
            if !self.rig.disk_store.wants_turn() {
                let tick_us = (self.now_us + 1).next_multiple_of(TICK_US);
                self.now_us = self.in_flight.front().map_or(tick_us, |it| it.0.min(tick_us));
                if self.now_us == tick_us {
                    self.rig.disk_store.tick(tick_us / 1000);
                }
            }
        }
        outcome.latencies_us.sort_unstable();
        outcome
    }

    fn turn(&mut self, load: Load, outcome: &mut Outcome) {
        let (store, mut events) = (&mut self.rig.disk_store, Vec::new());
        while let Some((_, token, op)) = self.in_flight.pop_front_if(|it| it.0 <= self.now_us) {
            let result = self.rig.disk.execute(op);
            store.complete(Completion { token, result, unwritten: None });
        }
        store.sample_queue(self.now_us / 1000, || self.in_flight.len());
        store.drain_events(&mut events);
        for event in events {
            assert!(!matches!(event, Event::Refused { .. }), "{event:?}");
            let Event::Ack(ack) = event else { continue };
            let acked = ack.durable_lsn.get().saturating_sub(self.writer.commit);
            self.writer.commit += acked;
            outcome.writes += acked;
            let latencies = self.sent_us.drain(..acked as usize).map(|at_us| self.now_us - at_us);
            outcome.latencies_us.extend(latencies);
        }
        store.advance_commit(VOLUME, Lsn::new(self.writer.commit));
        let credits = store.credits_of(VOLUME);
        let credits = credits.slots.min(credits.wal_bytes / 4096 / load.blocks);
        let count = load.depth.saturating_sub(self.sent_us.len() as u64).min(credits);
        if count > 0 {
            let (pool, places) = (BufPool::new(0), self.volume_blocks / load.blocks);
            let write = |_| zeroes(&pool, self.rng.below(places) * load.blocks, load.blocks);
            let writes = (0..count).map(write).collect();
            self.writer.append(&mut self.rig, writes);
            self.sent_us.extend((0..count).map(|_| self.now_us));
        }
        let mut queue = IoQueue::new();
        self.rig.disk_store.flush(&mut queue);
        for (token, op) in queue.drain() {
            let bytes = match &op {
                Op::Read { buf, .. } => buf.len() as u64,
                Op::Write { bufs, .. } => bufs.iter().map(|buf| buf.len() as u64).sum(),
                _ => 0,
            };
            outcome.moved_bytes += bytes;
            outcome.read_bytes += if matches!(op, Op::Read { .. }) { bytes } else { 0 };
            let start_us = self.now_us.max(self.spent_us.0).max(self.spent_us.1);
            self.spent_us.0 = start_us + SECOND / self.caps.requests_per_s;
            // The allowance of bytes accumulates for a tenth of a second.
            let saved_from_us = self.spent_us.1.max(start_us.saturating_sub(TICK_US));
            self.spent_us.1 = saved_from_us + bytes * SECOND / self.caps.bytes_per_s;
            self.in_flight.push_back((start_us + self.caps.latency_us, token, op));
        }
    }

    /// Kills the process, and starts it again.
    pub(super) fn restart(&mut self) {
        self.in_flight.clear();
        self.sent_us.clear();
        self.rig.open_again();
        self.writer = Writer::serve(&mut self.rig, VOLUME, self.writer.epoch + 1);
        // The rig has left the first operations of a pass with the test disk.
        let mut done = Vec::new();
        while self.rig.disk.in_flight() > 0 {
            self.rig.disk.poll(&mut done);
        }
        done.into_iter().for_each(|completion| self.rig.disk_store.complete(completion));
    }

    pub(super) fn report(&self) -> DriveReport {
        self.rig.disk_store.drive_report()
    }
}

/// The test disk stores no zeroes, which keeps a large volume cheap.
fn zeroes(pool: &BufPool, start: u64, blocks: u64) -> RecordOp {
    let data = pool.alloc_zeroed(blocks as usize * 4096).freeze();
    let crcs = data.chunks_exact(4096).map(block_crc).collect();
    RecordOp::Write { range: range(start, blocks), data, crcs }
}
