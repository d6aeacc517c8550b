//! Paces writers by the progress of the apply pass (ADR 0037).
//!
//! A pass frees its part of the WAL only with its last checkpoint. The space that is free at its cut
//! must therefore last until then, and is released to writers in proportion to the work done.
//!
//! ```text
//! 0                       start                   start + span      capacity
//! ├── usable at the cut ────┼── released by progress ──┼── reserve ────┤
//! ```
//!
//! The work includes the map pages of a checkpoint, which for a large volume take as many requests as
//! the data. The reserve is released by time, while the pass loads maps or waits for a sync. The throttle
//! only delays records in the outbox, as a full ring does. It has no effect on what is durable.

/// Writers are not paced below this usage. A pass admits as much as it applies, so twice this value
/// must leave room for the reserve.
const UNPACED_PERCENT: u64 = 45;
/// The reserve is the space above the start divided by this.
const RESERVE_DIVISOR: u64 = 5;
/// The span is at least the capacity divided by this, for passes whose work is not in the WAL.
const SPAN_MIN_DIVISOR: u64 = 3;
/// Space is released in steps of this size, so that 64 small writes still share a frame.
const STEP_BYTES: u64 = 512 << 10;
/// The space that writers have between the cut and the first progress.
const LEAD_BYTES: u64 = 4 * STEP_BYTES;
/// The reserve tops up the space that one tick releases to this amount.
const TICK_BYTES: u64 = 2 * STEP_BYTES;
/// A tick takes at most the available reserve divided by this, so that the reserve tapers off.
const DRAW_DIVISOR: u64 = 4;
/// The part of a batch's reserve that is available before its checkpoint.
const RESERVE_FOR_PLANNING: f64 = 0.75;
/// The largest part of a batch's span that its checkpoint releases.
const CHECKPOINT_PART_MAX: f64 = 0.5;
/// A pass that shrinks the backlog has a span and a reserve of the backlog divided by these.
const SHRINKING_DIVISORS: (u64, u64) = (3, 8);
/// A step admits these parts of what it frees, with a full and with a half-full log.
const STEP_ADMITS: (f64, f64) = (0.75, 0.95);
/// The reserve of a step is what it admits divided by this.
const STEP_RESERVE_DIVISOR: u64 = 16;
/// Its reserve also has half of the space below this usage.
const STEP_SPARE_PERCENT: u64 = 60;
/// A WAL or a limit up to this size is not paced, because a whole pass is only a few steps.
pub(super) const UNPACED_BYTES_MAX: u64 = 32 * STEP_BYTES;

/// An amount of each of the two resources that a record takes until a pass ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogUsage {
    pub(crate) ring_bytes: u64,
    /// The charge against the unapplied limit.
    pub(crate) charge: u64,
}

impl LogUsage {
    /// Returns the usage as a fraction of the tighter of the two limits.
    pub(super) fn fraction_of(self, capacity: Self) -> f64 {
        let of_ring = self.ring_bytes as f64 / capacity.ring_bytes.max(1) as f64;
        of_ring.max(self.charge as f64 / capacity.charge.max(1) as f64)
    }

    pub(super) fn times(self, fraction: f64) -> Self {
        Self { ring_bytes: part(self.ring_bytes, fraction), charge: part(self.charge, fraction) }
    }
}

/// The schedule on which one resource is released.
#[derive(Debug)]
struct Ration {
    start: u64,
    span: u64,
    reserve: u64,
    /// The released part of the reserve.
    drawn: u64,
}

impl Ration {
    /// Returns `None` if there is too little to ration.
    fn new(used: u64, capacity: u64) -> Option<Self> {
        let start = (capacity / 100 * UNPACED_PERCENT).max(used + LEAD_BYTES);
        let free = capacity.checked_sub(start).filter(|_| capacity > UNPACED_BYTES_MAX)?;
        let reserve = free / RESERVE_DIVISOR;
        let span = used.max(capacity / SPAN_MIN_DIVISOR).min(free - reserve);
        Some(Self { start, span, reserve, drawn: 0 })
    }

    fn shrink(&mut self, used: u64) {
        self.start = used + STEP_BYTES;
        self.span = self.span.min(used / SHRINKING_DIVISORS.0);
        self.reserve = self.reserve.min(used / SHRINKING_DIVISORS.1);
    }

    /// Returns the schedule of a step that frees `freed`. The fuller the log, the less of that it admits.
    /// A step that `shrinks` the backlog treats the log as full.
    fn of_step(used: u64, capacity: u64, freed: u64, shrinks: bool) -> Self {
        let free = capacity.saturating_sub(used);
        let usable = if shrinks { 0 } else { capacity };
        let free_part = (2.0 * free.min(usable) as f64 / capacity as f64).min(1.0);
        let admits = STEP_ADMITS.0 + (STEP_ADMITS.1 - STEP_ADMITS.0) * free_part;
        let admitted = part(freed, admits).min(free);
        let lead = (admitted / 4).min(LEAD_BYTES);
        let reserve = (admitted - lead) / STEP_RESERVE_DIVISOR;
        let start = (usable / 100 * UNPACED_PERCENT).max(used + lead);
        let spare = (usable / 100 * STEP_SPARE_PERCENT).saturating_sub(start) / 2;
        Self { start, span: admitted - lead - reserve, reserve: reserve + spare, drawn: 0 }
    }

    fn room(&self, used: u64, progress: f64) -> u64 {
        (self.start + part(self.span, progress) + self.drawn).saturating_sub(used)
    }

    fn draw(&mut self, progress_in_tick: f64, available: f64) {
        let missing = TICK_BYTES.saturating_sub(part(self.span, progress_in_tick));
        let left = part(self.reserve, available).saturating_sub(self.drawn);
        self.drawn += missing.min(left / DRAW_DIVISOR);
    }
}

fn part(bytes: u64, fraction: f64) -> u64 {
    (bytes as f64 * fraction) as u64
}

/// The pacing of one pass. All fractions only rise, from 0 to 1.
#[derive(Debug)]
pub(crate) struct WriteThrottle {
    ring: Ration,
    charge: Ration,
    /// The progress at the start and at the end of the current batch.
    batch: (f64, f64),
    /// The part of the batch's work that its checkpoint does.
    checkpoint_part: f64,
    progress: f64,
    progress_at_tick: f64,
    /// The fraction of the reserve that may be drawn.
    reserve_available: f64,
}

impl WriteThrottle {
    /// Returns the throttle of a pass that starts with `used`, or `None` if only credits limit writers.
    pub(crate) fn new(used: LogUsage, capacity: LogUsage) -> Option<Self> {
        let ring = Ration::new(used.ring_bytes, capacity.ring_bytes)?;
        Some(Self::with(ring, Ration::new(used.charge, capacity.charge)?))
    }

    /// Like [`Self::new`], for a step that frees `freed`. Only the scarcer resource is rationed.
    pub(super) fn of_step(
        used: LogUsage,
        capacity: LogUsage,
        freed: LogUsage,
        shrinks: bool,
    ) -> Option<Self> {
        let all_of = |capacity| Ration { start: capacity, span: 0, reserve: 0, drawn: 0 };
        let lacks_charge =
            used.fraction_of(capacity) > LogUsage { charge: 0, ..used }.fraction_of(capacity);
        (capacity.ring_bytes.min(capacity.charge) > UNPACED_BYTES_MAX).then(|| match lacks_charge {
            true => {
                let charge = Ration::of_step(used.charge, capacity.charge, freed.charge, shrinks);
                Self::with(all_of(capacity.ring_bytes), charge)
            }
            false => {
                let ring = Ration::of_step(
                    used.ring_bytes,
                    capacity.ring_bytes,
                    freed.ring_bytes,
                    shrinks,
                );
                Self::with(ring, all_of(capacity.charge))
            }
        })
    }

    fn with(ring: Ration, charge: Ration) -> Self {
        Self {
            ring,
            charge,
            batch: (0.0, 0.0),
            checkpoint_part: 0.0,
            progress: 0.0,
            progress_at_tick: 0.0,
            reserve_available: 0.0,
        }
    }

    /// Admits less than half of what the pass applies, so that it leaves a smaller backlog than `used`.
    pub(super) fn shrink_backlog(&mut self, used: LogUsage) {
        self.charge.shrink(used.charge);
    }

    /// Starts a batch, at whose end the fraction `end` of the pass is done. Map pages make up the
    /// fraction `pages_part` of its writes.
    pub(super) fn begin_batch(&mut self, end: f64, pages_part: f64) {
        self.progress = self.batch.1;
        self.batch = (self.batch.1, end.clamp(self.batch.1, 1.0));
        self.checkpoint_part = pages_part.min(CHECKPOINT_PART_MAX);
    }

    /// Converts a fraction of the batch to one of the pass.
    fn of_pass(&self, fraction: f64) -> f64 {
        self.batch.0 + (self.batch.1 - self.batch.0) * fraction
    }

    /// Takes the fractions of the batch's slots that are planned, and whose writes have started.
    pub(super) fn advance(&mut self, planned: f64, written: f64) {
        self.progress = self.progress.max(self.of_pass(written * (1.0 - self.checkpoint_part)));
        self.reserve_available = self.of_pass(planned * RESERVE_FOR_PLANNING);
    }

    /// Takes the fraction of the checkpoint's pages that are written, once the batch is applied.
    pub(crate) fn advance_checkpoint(&mut self, written: f64) {
        let left = (1.0 - written) * self.checkpoint_part;
        self.progress = self.progress.max(self.of_pass(1.0 - left));
        self.reserve_available = self.batch.1;
    }

    /// Draws on the reserve if records wait, and the pass has released little since the last tick.
    pub(crate) fn tick(&mut self, has_waiting_records: bool) {
        let gained = self.progress - std::mem::replace(&mut self.progress_at_tick, self.progress);
        if has_waiting_records {
            self.ring.draw(gained, self.reserve_available);
            self.charge.draw(gained, self.reserve_available);
        }
    }

    /// Returns the charge of the records that may be logged now.
    pub(super) fn room(&self, used: LogUsage) -> u64 {
        let ring = self.ring.room(used.ring_bytes, self.progress);
        let room = ring.min(self.charge.room(used.charge, self.progress));
        if room < STEP_BYTES { 0 } else { room }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn both(bytes: u64) -> LogUsage {
        LogUsage { ring_bytes: bytes, charge: bytes }
    }

    /// Each tick makes 300 requests, and planning takes a tenth as long as the data. The checkpoint
    /// takes a tenth as long too, or as long as the data if each write changes another map page.
    #[test]
    fn a_writer_never_fills_the_log_and_its_pauses_do_not_grow_with_the_log() {
        for capacity in [64_u64 << 20, 512 << 20, 8 << 30, 64 << 30] {
            let mut below = capacity / 3;
            for writes_per_page in [10, 10, 10, 1, 1, 1] {
                below = run_pass(below, capacity, writes_per_page);
                assert!(below < capacity / 5 * 3, "the next pass has {below} of {capacity}");
            }
        }
    }

    /// Returns what a writer logs during a pass over `below` bytes.
    fn run_pass(below: u64, capacity: u64, writes_per_page: u64) -> u64 {
        let mut throttle = WriteThrottle::new(both(below), both(capacity)).unwrap();
        let (mut used, ticks, mut pause) = (below, below / (300 * 8192), 0);
        throttle.begin_batch(1.0, 1.0 / (1 + writes_per_page) as f64);
        for (phase, count) in [ticks / 10, ticks, ticks / writes_per_page].into_iter().enumerate() {
            for done in (1..=count).map(|it| it as f64 / count as f64) {
                match phase {
                    0 => throttle.advance(done, 0.0),
                    1 => throttle.advance(1.0, done),
                    _ => throttle.advance_checkpoint(done),
                }
                throttle.tick(true);
                let room = throttle.room(both(used));
                used += room;
                pause = if room == 0 { pause + 1 } else { 0 };
                assert!(pause <= 1 && used < capacity, "{used} of {capacity}: {throttle:?}");
            }
        }
        used - below
    }
}
