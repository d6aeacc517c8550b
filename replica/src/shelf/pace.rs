//! When a round begins, and how fast it applies: as few slots at a time as keep up with the log, since
//! every write of the log waits for them in the device (ADR 0037).
//!
//! The pace follows the *debt*: the part of the log that would be taken if each slot left it as soon as it is
//! applied. What is really taken rises through a round and drops at its end, and so would a pace that followed
//! that. Debt stays level under a level load. A round begins with all debt below its cut and ends with as much again above, so
//! debt has to stay below a half.

use super::{
    Shelf,
    round::{Phase, Round},
};
use std::ops::RangeInclusive;

/// A round begins when this part of the unapplied limit is settled, or of the ring used. Until then the log is all
/// that is written: it is the disk's write-back cache.
const ROUND_AT_DIVISOR: u64 = 3;
/// Or when an eighth of all slots, but 8 to 128 MiB of them, were filled afresh since the last: they
/// take nearly nothing of that limit, and what they replace comes free with the round. Data that goes
/// where data was before is spared what the file system does for a first write, and the data file
/// stays small.
const ROUND_AT_FRESH_SLOTS: RangeInclusive<u64> = 128..=2048;
const ROUND_AT_FRESH_DIVISOR: u64 = 8;
/// For the ring's sake only if this part of it would be below the cut: what is carried forward
/// takes space again, and a round that frees little is not worth its syncs.
const RING_GAIN_DIVISOR: u64 = 4;

/// Slots that are applied at the same time: deep enough for any device.
pub(super) const APPLY_IN_FLIGHT_MAX: usize = 64;
/// As many while there is time: each of them lies between a write of the log and the end
/// of the flush behind it.
const APPLY_IN_FLIGHT_CALM: usize = 4;
/// From the debt at which a round begins, ever more slots are applied at a time, and at last all.
const URGENT_DEBT: RangeInclusive<f64> = 1.0 / ROUND_AT_DIVISOR as f64..=0.47;
/// So too by what is really taken, whatever the debt,
const URGENT_TAKEN: RangeInclusive<f64> = 0.85..=0.95;
/// and by [`Shelf::fresh_rounds_due`]: what fresh slots replace takes space until a round ends.
const URGENT_FRESH: RangeInclusive<f64> = 4.0..=12.0;
/// Below this part a round that began in a quiet hour waits for the next one.
const PAUSED_TAKEN: f64 = 0.25;
/// So long nobody has written anything in a quiet hour.
const QUIET_MS: u64 = 300;
/// Slots that one turn starts: those without data to write are applied at once, each in some
/// microseconds, and whoever else the thread serves waits for the turn to end.
pub(super) const APPLY_IN_TURN_MAX: usize = 128;

/// What lies below the cut of the round that runs.
#[derive(Debug, Default)]
pub(super) struct Below {
    ring_bytes: u64,
    /// What its settled records count against the unapplied limit,
    charge: u64,
    /// and those of them that have left the log.
    pub(super) applied: u64,
    fresh_slots: u64,
}

impl Shelf {
    pub(super) fn round_is_wanted(&self) -> bool {
        if self.is_leaving_log() && !self.may_leave_log() {
            return false;
        }
        let Round { start, draining, idle, activity_seen, .. } = self.round;
        let ring = self.wal.ring().config.ring_bytes();
        let logged = self.wal.cut().position.since(start.position);
        let short_of_ring = self.ring_used() > self.limits.ring_capacity / ROUND_AT_DIVISOR
            && logged > ring / RING_GAIN_DIVISOR;
        let freeing = self.store.deferred_slots() > 0
            || self.space.holds()
            // A removal frees as it goes, and ends with a checkpoint.
            || self.store.is_removing();
        let much = self.counts.settled >= self.limits.unapplied_max / ROUND_AT_DIVISOR
            || self.fresh_rounds_due() > 0;
        self.may_leave_log()
            || (much || self.is_log_move_due()) && self.has_appliable()
            || short_of_ring
            || self.intake.blocked && self.intake.entries_since_cut > 0
            || self.store.dirty_bytes() >= self.store.dirty_limit()
            || self.is_room_awaited() && (freeing || self.has_appliable())
            || self.is_round_awaited()
            || self.is_memo_due()
            || (draining || idle && self.time.activity == activity_seen) && self.has_work()
    }

    /// How many rounds the fresh slots are worth that no finished round has taken.
    fn fresh_rounds_due(&self) -> u64 {
        let (least, most) = (*ROUND_AT_FRESH_SLOTS.start(), *ROUND_AT_FRESH_SLOTS.end());
        let each = (self.store.slots() / ROUND_AT_FRESH_DIVISOR).clamp(least, most);
        (self.round.below.fresh_slots + self.intake.fresh_since_cut) / each
    }

    /// The log was cut just now.
    pub(super) fn measure_cut(&mut self) {
        let fresh = std::mem::take(&mut self.intake.fresh_since_cut);
        self.round.below = Below {
            ring_bytes: self.ring_used(),
            charge: self.counts.settled,
            applied: 0,
            fresh_slots: self.round.below.fresh_slots + fresh,
        };
    }

    fn ring_used(&self) -> u64 {
        self.limits.ring_capacity.saturating_sub(self.wal.free_bytes())
    }

    /// The parts of the log that are taken and that are debt, each by the limit that is nearer.
    fn taken_and_debt(&self) -> (f64, f64) {
        let part = |settled: f64, used: f64| {
            let of_ring = used / self.limits.ring_capacity.max(1) as f64;
            of_ring.max(settled / self.limits.unapplied_max.max(1) as f64)
        };
        let (settled, used) = (self.counts.settled as f64, self.ring_used() as f64);
        let (below, given_out) = (&self.round.below, self.round.piece.charge_given_out());
        let done = ((below.applied as f64 + given_out) / below.charge.max(1) as f64).min(1.0);
        (part(settled, used), part(settled - given_out, used - done * below.ring_bytes as f64))
    }

    /// How many slots to apply at a time.
    pub(super) fn apply_at_a_time(&self) -> usize {
        let is_waited_for = self.round.draining
            || self.intake.blocked
            || self.is_room_awaited()
            || self.is_round_awaited();
        if self.is_quiet() || is_waited_for {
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

    /// Whether nobody writes.
    pub(super) fn is_quiet(&self) -> bool {
        let Round { activity_seen, idle_since_ms, .. } = self.round;
        self.time.activity == activity_seen
            && self.time.now_ms.saturating_sub(idle_since_ms) >= QUIET_MS
    }

    /// Whether a round has more to do at once, though no operation is going to end: the next turn
    /// is wanted as soon as others have had theirs.
    #[must_use]
    pub fn wants_turn(&self) -> bool {
        self.failed.is_none()
            && self.round.holds_volumes()
            && self.round.tasks.is_empty()
            && (self.round.phase == Phase::Choosing
                || self.round.piece.is_given_out()
                || self.apply_at_a_time() > 0)
    }

    /// Whether someone waits for room, which a round may free.
    pub(super) fn is_room_awaited(&self) -> bool {
        self.space.is_wanted() || self.fills.is_short()
    }

    /// Whether someone waits for the end of a round, whatever it applies.
    pub(super) fn is_round_awaited(&self) -> bool {
        self.fills.is_jump_due()
            || !self.controls.resets.is_empty()
            || self.is_apply_awaited()
            || self.is_leaving_log()
            || self.is_log_move_due()
    }
}
