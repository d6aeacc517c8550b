//! When a round begins, and how fast it applies: as few slots at a time as keep up with the log, since
//! every write of the log waits for them in the device (ADR 0037).
//!
//! The pace follows the *debt*: the part of the log that would be taken if each slot left it as soon as it is
//! applied. What is really taken rises through a round and drops at its end, and so would a pace that followed
//! that. Debt stays level under a level load. A round begins with all debt below its cut and ends with as much again above, so
//! debt has to stay below a half.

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
/// and by [`Pace::fresh_rounds_due`]: what fresh slots replace takes space until a round ends.
const URGENT_FRESH: RangeInclusive<f64> = 4.0..=12.0;
/// Below this part a round that began in a quiet hour waits for the next one.
const PAUSED_TAKEN: f64 = 0.25;
/// Slots that one turn starts: those without data to write are applied at once, each in some
/// microseconds, and whoever else the thread serves waits for the turn to end.
pub(super) const APPLY_IN_TURN_MAX: usize = 128;

/// Decides when a round begins and how fast it goes, by what the parts have and wait for.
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

    /// Whether a round would leave less behind than there is.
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

    /// How many rounds the fresh slots are worth that no finished round has taken.
    fn fresh_rounds_due(&self) -> u64 {
        let (least, most) = (*ROUND_AT_FRESH_SLOTS.start(), *ROUND_AT_FRESH_SLOTS.end());
        let each = (self.storage.store.slots() / ROUND_AT_FRESH_DIVISOR).clamp(least, most);
        (self.round.below().fresh_slots + self.journal.fresh.slots_since_cut()) / each
    }

    /// The parts of the log that are taken and that are debt, each by the limit that is nearer.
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

    /// Whether a round has more to do at once, though no operation is going to end.
    pub(super) fn wants_turn(&self) -> bool {
        !self.health.has_failed()
            && self.round.holds_volumes()
            && self.round.tasks.is_empty()
            && (self.round.phase() == Phase::Choosing
                || self.round.piece.is_given_out()
                || self.apply_at_a_time() > 0)
    }

    /// Whether someone waits for room, which a round may free.
    fn is_room_awaited(&self) -> bool {
        self.storage.is_room_wanted() || self.peers.fills.is_short()
    }

    /// Whether someone waits for the end of a round, whatever it applies.
    fn is_round_awaited(&self) -> bool {
        self.peers.jumps.is_due()
            || !self.controls.resets.is_empty()
            || self.peers.awaited.is_due(self.replicas)
            || self.new_log.is_leaving()
            || self.new_log.is_move_due(self.replicas)
    }
}
