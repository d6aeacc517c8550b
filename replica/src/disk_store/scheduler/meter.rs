//! Measures what a drive delivers, and how long its queue is (ADR 0136).
//!
//! The drive counts as *busy* only while operations remain in flight after its completions were
//! collected. A thread that lacks CPU time finds them all complete, so it does not make the drive
//! look slow.
//!
//! Engines compare one drive's recent rate with the peaks of the others. A drive may limit reads and
//! writes separately, so a peak covers no reads. The recent rate covers them as far as they queue, and
//! thus explain a lack of writes.

use holdfast_wire::{BYTES_PER_REQUEST, DriveReport, Throughput};

/// Each tick forgets one part in this many of the past. The memory then spans several refills of a
/// capped disk's allowance.
const DECAY: f64 = 4.0;
/// The same for the rates that engines compare between drives, which must span a checkpoint.
const SLOW_DECAY: f64 = 16.0;
/// A peak is remembered for one to two of these periods.
const PEAK_MS: u64 = 60_000;
/// A queue that has not moved for this long has stalled. A cgroup refills its allowance sooner.
const STALL_MS: u64 = 150;
/// A running shard samples at every tick. The rest of a longer gap is its own pause.
const STEP_MS_MAX: u64 = 125;

/// The operations that completed in some period.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Work {
    pub(super) ms: f64,
    pub(super) requests: f64,
    pub(super) bytes: f64,
}

impl Work {
    pub(super) fn add(&mut self, other: Self) {
        self.ms += other.ms;
        self.requests += other.requests;
        self.bytes += other.bytes;
    }

    fn age(&mut self, decay: f64) {
        [&mut self.ms, &mut self.requests, &mut self.bytes]
            .into_iter()
            .for_each(|it| age(it, decay));
    }

    fn units(self) -> f64 {
        self.requests + self.bytes / BYTES_PER_REQUEST as f64
    }

    pub(super) fn throughput(self) -> Throughput {
        let per_s = |count: f64| (count * 1000.0 / self.ms.max(1.0)) as u64;
        Throughput { requests_per_s: per_s(self.requests), bytes_per_s: per_s(self.bytes) }
    }
}

fn age(value: &mut f64, decay: f64) {
    *value -= *value / decay;
}

/// Combines each figure of two rates.
pub(super) fn combine(a: Throughput, b: Throughput, with: fn(u64, u64) -> u64) -> Throughput {
    Throughput {
        requests_per_s: with(a.requests_per_s, b.requests_per_s),
        bytes_per_s: with(a.bytes_per_s, b.bytes_per_s),
    }
}

/// What waits for the drive at the time of a sample.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Queue {
    /// The operations of any kind that the drive has not completed.
    pub(crate) operations: usize,
    /// The disk reads for clients that are in flight or wait for their turn.
    pub(crate) reads: usize,
    /// The reads for catch-ups and scrubs that are in flight.
    pub(crate) transfers: usize,
    /// Whether records wait for an apply pass.
    pub(crate) is_paced: bool,
}

/// What an operation has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    ClientRead,
    OtherRead,
    /// A write, a sync or a discard.
    Write,
}

/// The progress of one kind of operation.
#[derive(Debug, Default)]
struct Lane {
    /// The recent time in which the drive was busy with this kind.
    busy_ms: f64,
    /// The time for which it has been busy without a completion.
    silent_ms: u64,
    has_moved: bool,
}

impl Lane {
    fn sample(&mut self, is_busy: bool, step_ms: u64) {
        let has_moved = std::mem::take(&mut self.has_moved);
        self.busy_ms += if is_busy { step_ms as f64 } else { 0.0 };
        self.silent_ms = if is_busy && !has_moved { self.silent_ms + step_ms } else { 0 };
    }
}

/// The measurements of one part of a drive.
#[derive(Debug, Default)]
pub(crate) struct DriveMeter {
    sampled_ms: u64,
    queue: Queue,
    /// The operations and bytes since the last tick.
    completed: (u64, u64),
    /// The part of those that were no reads.
    written: (u64, u64),
    completed_reads: u64,
    /// The time since the last tick, and its part in which records were paced.
    elapsed_ms: u64,
    paced_ms: u64,
    all: Lane,
    reads: Lane,
    /// The recent time in which reads of clients or transfers were in flight.
    reading_ms: f64,
    /// The recent time for which the reads of clients have waited, summed over those reads.
    waited_ms: f64,
    /// The reads that were queued at some time and have not completed, and how long ago that was. A
    /// rate from before an overload would understate this wait.
    watched: (usize, u64),
    /// The aged sums up to the last tick.
    recent: Work,
    recent_reads: f64,
    lasting: Work,
    lasting_writes: Work,
    lasting_paced_ms: f64,
    peaks: [Throughput; 2],
    peak_since_ms: u64,
}

/// What a part contributes to the figures of its drive.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PartRates {
    /// The units of work in each millisecond.
    pub(super) units_per_ms: f64,
    pub(super) lasting: Throughput,
    writes: Throughput,
}

impl PartRates {
    pub(super) fn plus(self, other: Self) -> Self {
        let lasting = combine(self.lasting, other.lasting, u64::saturating_add);
        let writes = combine(self.writes, other.writes, u64::saturating_add);
        Self { units_per_ms: self.units_per_ms + other.units_per_ms, lasting, writes }
    }
}

impl DriveMeter {
    #[inline]
    pub(crate) fn completed(&mut self, bytes: usize, direction: Direction) {
        let is_read = direction == Direction::ClientRead;
        if direction == Direction::Write {
            self.written = (self.written.0 + 1, self.written.1 + bytes as u64);
        }
        self.completed.0 += 1;
        self.completed.1 += bytes as u64;
        self.completed_reads += u64::from(is_read);
        self.all.has_moved = true;
        self.reads.has_moved |= is_read;
        self.watched.0 = self.watched.0.saturating_sub(is_read.into());
    }

    #[inline]
    pub(crate) fn is_sample_due(&self, now_ms: u64) -> bool {
        now_ms != self.sampled_ms
    }

    /// Accounts for the time since the last sample. Take `queue` after the completions were handled,
    /// and before new operations start.
    pub(crate) fn sample(&mut self, now_ms: u64, queue: Queue) {
        let before_ms = std::mem::replace(&mut self.sampled_ms, now_ms);
        let step_ms = now_ms.saturating_sub(before_ms).min(STEP_MS_MAX);
        self.elapsed_ms += step_ms;
        self.paced_ms += if queue.is_paced { step_ms } else { 0 };
        self.all.sample(queue.operations > 0, step_ms);
        self.reads.sample(queue.reads > 0, step_ms);
        self.reading_ms += if queue.reads + queue.transfers > 0 { step_ms as f64 } else { 0.0 };
        self.waited_ms += queue.reads as f64 * step_ms as f64;
        self.watched = match self.watched.0.min(queue.reads) {
            0 => (queue.reads, 0),
            left => (left, self.watched.1 + step_ms),
        };
        self.queue = queue;
    }

    fn since_tick(&self) -> Work {
        let (requests, bytes) = (self.completed.0 as f64, self.completed.1 as f64);
        Work { ms: self.elapsed_ms as f64, requests, bytes }
    }

    /// Ages the measurements, and returns the work since the previous tick.
    pub(super) fn tick(&mut self, now_ms: u64, others: PartRates) -> Work {
        let work = self.since_tick();
        (self.completed, self.elapsed_ms) = ((0, 0), 0);
        self.recent.add(work);
        self.recent.age(DECAY);
        self.recent_reads += std::mem::take(&mut self.completed_reads) as f64;
        for value in [
            &mut self.recent_reads,
            &mut self.all.busy_ms,
            &mut self.reads.busy_ms,
            &mut self.reading_ms,
            &mut self.waited_ms,
        ] {
            age(value, DECAY);
        }
        let (requests, bytes) = std::mem::take(&mut self.written);
        let writes = Work { ms: work.ms, requests: requests as f64, bytes: bytes as f64 };
        // With random arrivals, this is the part of the time in which a read waits behind another.
        let queueing = (self.reading_ms / self.recent.ms.max(1.0)).min(1.0).powi(2);
        self.lasting.add(Work {
            ms: work.ms,
            requests: writes.requests + (work.requests - writes.requests) * queueing,
            bytes: writes.bytes + (work.bytes - writes.bytes) * queueing,
        });
        self.lasting.age(SLOW_DECAY);
        self.lasting_writes.add(writes);
        self.lasting_writes.age(SLOW_DECAY);
        self.lasting_paced_ms += std::mem::take(&mut self.paced_ms) as f64;
        age(&mut self.lasting_paced_ms, SLOW_DECAY);
        if now_ms >= self.peak_since_ms + PEAK_MS {
            (self.peaks, self.peak_since_ms) = ([Throughput::default(), self.peaks[0]], now_ms);
        }
        self.peaks[0] = combine(self.peaks[0], self.rates().plus(others).writes, u64::max);
        work
    }

    pub(super) fn rates(&self) -> PartRates {
        let units_per_ms = self.recent.units() / self.recent.ms.max(1.0);
        PartRates {
            units_per_ms,
            lasting: self.lasting.throughput(),
            writes: self.lasting_writes.throughput(),
        }
    }

    /// Describes the drive, whose other parts have the rates `others`.
    pub(super) fn report(&self, others: PartRates, volumes: usize) -> DriveReport {
        let mut work = self.since_tick();
        work.add(self.recent);
        let units = work.units() + others.units_per_ms * self.all.busy_ms;
        let silent_ms = self.all.silent_ms.max(self.reads.silent_ms);
        let service_ms = match silent_ms {
            ..STALL_MS => self.all.busy_ms / units.max(1.0),
            _ => silent_ms as f64,
        };
        // A drive whose allowance is refilled in steps has no queue for a while after each step. As
        // long as more than one read waits on average, the delay is therefore at least their mean wait.
        let queued_ms = if self.waited_ms > work.ms { self.waited_ms } else { 0.0 };
        let waits_ms = queued_ms.max(self.queue.reads as f64 * self.reads.busy_ms);
        let reads = (self.recent_reads + self.completed_reads as f64).max(1.0);
        let read_delay_ms = (waits_ms / reads).max(self.watched.1 as f64);
        DriveReport {
            service_us: (service_ms * 1000.0) as u32,
            read_delay_us: (read_delay_ms * 1000.0) as u32,
            paced_percent: (100.0 * self.lasting_paced_ms / self.lasting.ms.max(1.0)) as u32,
            volumes: volumes as u32,
            recent: self.rates().plus(others).lasting,
            peak: combine(self.peaks[0], self.peaks[1], u64::max),
        }
    }
}
