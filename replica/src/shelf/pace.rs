//! Decides when an apply pass starts and how fast it runs. It applies as few slots at a time as
//! will keep up with the WAL, because WAL writes queue behind them in the device (ADR 0037).
//!
//! The rate follows the *debt*: the fraction of the WAL that would be in use if each slot's space
//! were freed as soon as it is applied. Actual usage rises during a pass and drops at its end, so a
//! rate based on it would oscillate, whereas debt is steady under a steady load. A pass starts with
//! all debt below its cut and ends with as much again above it, so debt must stay below one half.

use super::{
    clock::Clock,
    control::Controls,
    health::Health,
    journal::Journal,
    new_log::NewLog,
    peers::Peers,
    replicas::Replicas,
    round::{Phase, Round},
    storage::Storage,
};
use std::ops::RangeInclusive;

/// A pass starts when settled records reach a third of the unapplied limit, or a third of the ring
/// is used. Until then, the WAL acts as the disk's write-back cache.
const ROUND_AT_DIVISOR: u64 = 3;
/// A pass also starts when an eighth of all slots (clamped to 8 to 128 MiB) have been filled as
/// fresh slots. They barely count against the unapplied limit, but only a pass frees the slots that
/// they replace. Reusing those avoids the file system's first-write cost and keeps the data file
/// small.
const ROUND_AT_FRESH_SLOTS: RangeInclusive<u64> = 128..=2048;
const ROUND_AT_FRESH_DIVISOR: u64 = 8;
/// Ring usage triggers a pass only if over a quarter of the ring is below the cut. Carried records
/// take space again, and a pass that frees little is not worth its syncs.
const RING_GAIN_DIVISOR: u64 = 4;

/// Maximum number of slots applied concurrently, which is deep enough for any device.
pub(super) const APPLY_IN_FLIGHT_MAX: usize = 64;
/// Number of slots applied concurrently when there is no urgency. Each one delays the flush that
/// completes a WAL write.
const APPLY_IN_FLIGHT_CALM: usize = 4;
/// The range of debt over which concurrency rises from its minimum to its maximum.
const URGENT_DEBT: RangeInclusive<f64> = 1.0 / ROUND_AT_DIVISOR as f64..=0.47;
/// The same ramp for actual WAL usage, regardless of debt.
const URGENT_TAKEN: RangeInclusive<f64> = 0.85..=0.95;
/// The same ramp for [`Pace::fresh_rounds_due`], because replaced slots stay allocated until a pass
/// ends.
const URGENT_FRESH: RangeInclusive<f64> = 4.0..=12.0;
/// Below this WAL usage, a pass that started while the disk was quiet pauses until it is quiet
/// again.
const PAUSED_TAKEN: f64 = 0.25;
/// Maximum number of slots started per turn. A slot without data to write is applied synchronously
/// in a few microseconds, and all other work on the thread waits for the turn to end.
pub(super) const APPLY_IN_TURN_MAX: usize = 128;

/// Decides when an apply pass starts and how many slots it applies at a time.
pub(super) struct Pace<'a> {
    pub(super) round: &'a Round,
    pub(super) replicas: &'a Replicas,
    pub(super) journal: &'a Journal,
    pub(super) storage: &'a Storage,
    pub(super) new_log: &'a NewLog,
    pub(super) controls: &'a Controls,
    pub(super) peers: &'a Peers,
    pub(super) clock: &'a Clock,
    pub(super) health: &'a Health,
}

impl Pace<'_> {
    pub(super) fn round_is_wanted(&self) -> bool {
        let may_leave_log = self.new_log.may_leave(self.replicas, self.journal);
        if self.new_log.is_leaving() && !may_leave_log {
            return false;
        }
        let ring = self.journal.wal.ring().config.ring_bytes();
        let logged = self.journal.wal.cut().position.since(self.round.start().position);
        let limits = self.journal.limits();
        let short_of_ring = self.journal.ring_used() > limits.ring_capacity / ROUND_AT_DIVISOR
            && logged > ring / RING_GAIN_DIVISOR;
        let freeing = self.storage.store.deferred_slots() > 0
            || self.storage.space.holds()
            // A removal frees as it goes, and ends with a checkpoint.
            || self.storage.store.is_removing();
        let much = self.replicas.counts().settled >= limits.unapplied_max / ROUND_AT_DIVISOR
            || self.fresh_rounds_due() > 0;
        may_leave_log
            || (much || self.new_log.is_move_due(self.replicas)) && self.replicas.has_appliable()
            || short_of_ring
            || self.journal.intake.is_blocked() && self.journal.intake.entries_since_cut() > 0
            || self.storage.store.dirty_bytes() >= self.storage.store.dirty_limit()
            || self.is_room_awaited() && (freeing || self.replicas.has_appliable())
            || self.is_round_awaited()
            || self.controls.memos.are_due(self.clock.now_ms())
            || (self.round.is_draining() || self.clock.is_idle()) && self.has_work()
    }

    /// Whether an apply pass would have anything to apply, persist or free.
    pub(super) fn has_work(&self) -> bool {
        let logged = self.journal.intake.entries_since_cut() > 0
            || self.replicas.has_appliable()
            || self.storage.space.holds()
            || self.peers.fills.are_unsaved()
            || self.controls.memos.are_unsaved();
        // A damaged log is not applied.
        logged && !self.health.is_damaged()
            || self.storage.store.deferred_slots() > 0
            || self.storage.store.is_removing()
    }

    /// Returns how many passes' worth of fresh slots have accumulated since the last completed
    /// pass.
    fn fresh_rounds_due(&self) -> u64 {
        let (least, most) = (*ROUND_AT_FRESH_SLOTS.start(), *ROUND_AT_FRESH_SLOTS.end());
        let each = (self.storage.store.slots() / ROUND_AT_FRESH_DIVISOR).clamp(least, most);
        (self.round.below().fresh_slots + self.journal.fresh.slots_since_cut()) / each
    }

    /// Returns WAL usage and debt, each as a fraction of the tighter of the two limits.
    fn taken_and_debt(&self) -> (f64, f64) {
        let part = |settled: f64, used: f64| {
            let of_ring = used / self.journal.limits().ring_capacity.max(1) as f64;
            of_ring.max(settled / self.journal.limits().unapplied_max.max(1) as f64)
        };
        let (settled, used) =
            (self.replicas.counts().settled as f64, self.journal.ring_used() as f64);
        let (below, given_out) = (self.round.below(), self.round.piece.charge_given_out());
        let done = ((below.applied as f64 + given_out) / below.charge.max(1) as f64).min(1.0);
        (part(settled, used), part(settled - given_out, used - done * below.ring_bytes as f64))
    }

    /// How many slots to apply at a time.
    pub(super) fn apply_at_a_time(&self) -> usize {
        let is_waited_for = self.round.is_draining()
            || self.journal.intake.is_blocked()
            || self.is_room_awaited()
            || self.is_round_awaited();
        if self.clock.is_quiet() || is_waited_for {
            return APPLY_IN_FLIGHT_MAX;
        }
        let ((taken, debt), fresh) = (self.taken_and_debt(), self.fresh_rounds_due());
        if taken < PAUSED_TAKEN && fresh == 0 {
            return 0;
        }
        let urgency = [(debt, URGENT_DEBT), (taken, URGENT_TAKEN), (fresh as f64, URGENT_FRESH)]
            .into_iter()
            .map(|(value, span)| (value - span.start()) / (span.end() - span.start()))
            .fold(0.0, f64::max)
            .min(1.0);
        let more = (APPLY_IN_FLIGHT_MAX - APPLY_IN_FLIGHT_CALM) as f64 * urgency;
        APPLY_IN_FLIGHT_CALM + more as usize
    }

    /// Whether the pass can make progress without waiting for I/O.
    pub(super) fn wants_turn(&self) -> bool {
        !self.health.has_failed()
            && self.round.holds_volumes()
            && self.round.tasks.is_empty()
            && (self.round.phase() == Phase::Choosing
                || self.round.piece.is_given_out()
                || self.apply_at_a_time() > 0)
    }

    /// Whether any caller is waiting for space that a pass may free.
    fn is_room_awaited(&self) -> bool {
        self.storage.is_room_wanted() || self.peers.fills.is_short()
    }

    /// Whether any caller is waiting for a pass to complete.
    fn is_round_awaited(&self) -> bool {
        self.peers.jumps.is_due()
            || !self.controls.resets.is_empty()
            || self.peers.awaited.is_due(self.replicas)
            || self.new_log.is_leaving()
            || self.new_log.is_move_due(self.replicas)
    }
}
