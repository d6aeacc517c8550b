//! Decides when an apply pass starts and how fast it runs. It applies as few slots at a time as
//! will keep up with the WAL, because WAL writes queue behind them in the device (ADR 0037).
//!
//! The rate follows the *debt*: the fraction of the WAL that would be in use if each slot's space
//! were freed as soon as it is applied. Actual usage rises during a pass and drops at its end, so a
//! rate based on it would oscillate, whereas debt is steady under a steady load. A pass may start with
//! all debt below its cut and end with as much again above it, so debt must stay below one half.
//! If the pass cannot keep it there, `throttle` slows the writers down.
//!
//! On a disk that needs flushes, the pass and the WAL *alternate*: a group of apply writes follows
//! each frame, and the next frame follows that group. Entries would queue behind those writes
//! anyway, and so they share one frame and one flush (ADR 0037).

use crate::disk_store::{
    apply::log_migration::LogMigration,
    apply::pass::ApplyPass,
    control::PendingControlOps,
    read::blocks::Reads,
    rebuild::tasks::PeerTasks,
    scheduler::{DriveScheduler, PassActivity},
    snapshot::tasks::SnapshotTasks,
    state::{
        apply_phase::ApplyPhase, clock::TickClock, health::DiskStoreHealth, journal::Journal,
        output::APPLY_IN_FLIGHT_MAX, replicas::ReplicaTable, storage::Storage,
    },
};
use std::ops::RangeInclusive;

/// A pass starts when settled records reach a third of the unapplied limit, or a third of the ring
/// is used. Until then, the WAL acts as the disk's write-back cache.
const APPLY_AT_DIVISOR: u64 = 3;
/// A pass also starts when an eighth of all slots (clamped to 8 to 128 MiB) have been filled as
/// fresh slots. They barely count against the unapplied limit, but only a pass frees the slots that
/// they replace. Reusing those avoids the file system's first-write cost and keeps the data file
/// small.
const APPLY_AT_FRESH_SLOTS: RangeInclusive<u64> = 128..=2048;
const APPLY_AT_FRESH_DIVISOR: u64 = 8;
/// Ring usage triggers a pass only if over a quarter of the ring is below the cut. Carried records
/// take space again, and a pass that frees little is not worth its syncs.
const RING_GAIN_DIVISOR: u64 = 4;
/// With less free space in the ring, the credits do not cover the largest write, so any gain is worth a pass.
const RING_FREE_MIN: u64 = 2 * holdfast_types::RECORD_BYTES_MAX as u64;
/// A pass is no step if more than a quarter of the backlog is logged but not settled.
const STUCK_DIVISOR: u64 = 4;
/// A pass that a caller waits for is no step up to this WAL usage. Above it, writers would starve.
const AWAITED_TAKEN_MAX: f64 = 0.6;
/// While clients are active, snapshot work starts a pass only this long after the last checkpoint.
/// Each pass applies the whole log, so a series of deletions must share a few passes.
pub(crate) const SNAPSHOT_PASS_PAUSE_MS: u64 = 5000;

/// Maximum number of shared slots copied concurrently. A copy moves up to 32 times the bytes of a
/// small write, so more of them would only lengthen the queue in front of WAL writes.
pub(crate) const COPIES_IN_FLIGHT_MAX: usize = 8;
/// Number of slots applied concurrently when there is no urgency. Each one delays the flush that
/// completes a WAL write.
const APPLY_IN_FLIGHT_BACKGROUND: usize = 4;
/// While the WAL has space, a group has at most this many writes for each entry of recent frames.
/// That is enough to reduce the debt, and a light writer does not pay for a heavy writer's backlog.
const WRITES_PER_ENTRY_MAX: usize = APPLY_IN_FLIGHT_BACKGROUND;
/// The range of debt over which concurrency rises from its minimum to its maximum.
const URGENT_DEBT: RangeInclusive<f64> = 1.0 / APPLY_AT_DIVISOR as f64..=0.47;
/// The range of actual WAL usage over which concurrency rises to its maximum, regardless of debt.
const URGENT_TAKEN: RangeInclusive<f64> = 0.85..=0.95;
/// The range of [`ApplyPacer::fresh_passes_due`] over which concurrency rises to its maximum.
/// Replaced slots stay allocated until a pass ends.
const URGENT_FRESH: RangeInclusive<f64> = 4.0..=12.0;
/// Below this WAL usage, a pass that started while the disk was quiet pauses until it is quiet
/// again.
const PAUSED_TAKEN: f64 = 0.25;
/// Maximum number of slots started per turn. A slot without data to write is applied synchronously
/// in a few microseconds, and all other work on the thread waits for the turn to end.
pub(crate) const APPLY_IN_TURN_MAX: usize = 128;
/// This many slots that are only planned for `readback` count as one applied slot. Planning changes
/// no map, and the pass issues no writes until planning ends.
pub(crate) const PLANNED_PER_APPLIED: usize = 8;

/// Decides when an apply pass starts and how many slots it applies at a time.
pub(crate) struct ApplyPacer<'a> {
    pub(crate) apply_pass: &'a ApplyPass,
    pub(crate) replicas: &'a ReplicaTable,
    pub(crate) journal: &'a Journal,
    pub(crate) storage: &'a Storage,
    pub(crate) log_migration: &'a LogMigration,
    pub(crate) controls: &'a PendingControlOps,
    pub(crate) peers: &'a PeerTasks,
    pub(crate) snapshots: &'a SnapshotTasks,
    pub(crate) clock: &'a TickClock,
    pub(crate) health: &'a DiskStoreHealth,
    pub(crate) scheduler: &'a DriveScheduler,
    pub(crate) reads: &'a Reads,
}

impl ApplyPacer<'_> {
    pub(crate) fn is_apply_pass_wanted(&self) -> bool {
        let may_leave_log = self.log_migration.may_leave(self.replicas, self.journal);
        if self.log_migration.is_leaving() && !may_leave_log {
            return false;
        }
        let ring = self.journal.wal.ring().config.ring_bytes();
        let logged = self.journal.wal.cut().position.since(self.apply_pass.start().position);
        let limits = self.journal.limits();
        let short_of_ring = self.journal.ring_used() > limits.ring_capacity / APPLY_AT_DIVISOR
            && (logged > ring / RING_GAIN_DIVISOR
                || self.journal.wal.free_bytes() < RING_FREE_MIN && self.replicas.has_appliable());
        let freeing = self.storage.store.deferred_slots() > 0
            || self.storage.space.holds()
            // A removal frees slots incrementally, and needs a checkpoint to finish.
            || self.storage.store.is_removing();
        let much = self.replicas.totals().settled >= self.backlog_max() / APPLY_AT_DIVISOR
            || self.fresh_passes_due() > 0;
        may_leave_log
            || (much || self.log_migration.is_move_due(self.replicas))
                && self.replicas.has_appliable()
            || short_of_ring
            || self.journal.wal_queue.is_blocked() && self.journal.wal_queue.entries_since_cut() > 0
            || self.storage.store.dirty_bytes() >= self.storage.store.dirty_limit()
            || self.is_space_awaited() && (freeing || self.replicas.has_appliable())
            || self.is_apply_pass_awaited()
            // Passes that only fold wait for the next tick, so that a shutdown can see the disk as
            // drained between them.
            || self.may_fold()
                && (self.is_space_awaited() || self.clock.now_ms() > self.apply_pass.checkpointed_ms())
            || self.has_snapshot_work() && !self.yields_to_clients()
            || self.controls.replica_labels.are_due(self.clock.now_ms())
            || (self.apply_pass.is_draining() || self.clock.is_idle()) && self.has_work()
    }

    /// Returns the limit on the charge by which passes are started and hurried.
    fn backlog_max(&self) -> u64 {
        self.apply_pass.backlog.limit(self.journal.limits().unapplied_max)
    }

    /// Whether the next pass must cover the whole log, because its end is taken as evidence that
    /// nothing older is left. Steps would also carry a backlog that cannot be applied round the ring.
    pub(crate) fn needs_whole_log(&self) -> bool {
        let totals = self.replicas.totals();
        self.apply_pass.is_draining()
            || (totals.unapplied - totals.settled).saturating_sub(totals.outgoing)
                > totals.unapplied / STUCK_DIVISOR
            || self.replicas.iter().any(|replica| replica.log.is_held_back())
            || !self.controls.resets.is_empty()
            || self.log_migration.is_leaving()
            || self.log_migration.is_move_due(self.replicas)
            || self.is_space_awaited()
            || self.is_record_awaited() && self.taken_and_debt().0 <= AWAITED_TAKEN_MAX
    }

    /// Whether a caller waits until some record is applied, which may be the latest one.
    fn is_record_awaited(&self) -> bool {
        self.snapshots.await_apply_pass(self.replicas)
            || self.peers.awaited.is_due(self.replicas)
            || self.peers.jumps.is_due()
    }

    /// Whether a pass may fold or compact slots that have no new writes. That only
    /// frees space, so it waits until the disk is idle or the space is needed.
    pub(crate) fn may_fold(&self) -> bool {
        self.storage.store.has_folds()
            && (self.clock.is_idle() && !self.clock.clients.is_recent()
                || self.is_space_awaited()
                || self.storage.store.is_compaction_urgent())
            && !self.health.is_damaged()
            && !self.peers.fills.has_plans()
    }

    /// Whether an apply pass would have anything to apply, persist or free.
    pub(crate) fn has_work(&self) -> bool {
        let logged = self.journal.wal_queue.entries_since_cut() > 0
            || self.replicas.has_appliable()
            || self.storage.space.holds()
            || self.peers.fills.are_unsaved()
            || self.controls.replica_labels.are_unsaved();
        // A damaged log is not applied.
        logged && !self.health.is_damaged()
            || self.storage.store.deferred_slots() > 0
            || self.storage.store.is_removing()
    }

    /// Returns how many passes' worth of fresh slots have accumulated since the last completed
    /// pass.
    fn fresh_passes_due(&self) -> u64 {
        let (least, most) = (*APPLY_AT_FRESH_SLOTS.start(), *APPLY_AT_FRESH_SLOTS.end());
        let each = (self.storage.store.slots() / APPLY_AT_FRESH_DIVISOR).clamp(least, most);
        (self.apply_pass.below().fresh_slots + self.journal.fresh.slots_since_cut()) / each
    }

    /// Returns WAL usage and debt, each as a fraction of the tighter of the two limits.
    fn taken_and_debt(&self) -> (f64, f64) {
        let part = |settled: f64, used: f64| {
            let of_ring = used / self.journal.limits().ring_capacity.max(1) as f64;
            of_ring.max(settled / self.backlog_max().max(1) as f64)
        };
        let (settled, used) =
            (self.replicas.totals().settled as f64, self.journal.ring_used() as f64);
        let (below, dispatched) = (self.apply_pass.below(), self.apply_pass.charge_started());
        let done = ((below.applied as f64 + dispatched) / below.charge.max(1) as f64).min(1.0);
        (part(settled, used), part(settled - dispatched, used - done * below.ring_bytes as f64))
    }

    /// How many slots to apply at a time, or zero while it is the WAL's turn.
    pub(crate) fn apply_at_a_time(&self) -> usize {
        let depth = self.depth();
        let awaits_frame = self.journal.wal_queue.under_way() > 0
            && self.journal.wal.durable() == self.apply_pass.started_after();
        if awaits_frame && self.alternates(depth) { 0 } else { depth.min(self.depth_max()) }
    }

    /// Returns the most requests that the pass may keep in flight. Beside clients that keep more, it
    /// may have as many as they do, or it would starve.
    pub(crate) fn depth_max(&self) -> usize {
        self.scheduler.apply_depth_max().max(self.client_depth())
    }

    fn client_depth(&self) -> usize {
        self.reads.in_flight() + self.journal.fresh.writes()
    }

    /// Describes the pass to the drive's scheduler.
    pub(crate) fn activity(&self) -> PassActivity {
        let (in_flight, wanted) = (self.apply_pass.in_flight(), self.depth());
        let allowed = wanted.min(self.scheduler.apply_depth_max());
        let fills_queue = wanted > APPLY_IN_FLIGHT_BACKGROUND
            && 2 * in_flight >= allowed
            && self.client_depth() < allowed;
        PassActivity {
            is_applying: in_flight > 0,
            is_pressed: self.is_pressed_by_writers(),
            client_depth: self.client_depth(),
            depth: if self.holds_frames() { 0 } else { in_flight as u64 },
            demand: if fills_queue && !self.alternates(wanted) { wanted } else { 0 },
        }
    }

    /// Whether writers are active, and a pass is under way that has not paused for them.
    pub(crate) fn runs_beside_writers(&self) -> bool {
        !self.apply_pass.is_idle() && !self.clock.is_quiet() && self.depth() > 0
    }

    /// Whether writers log faster than an unhurried pass applies.
    fn is_pressed_by_writers(&self) -> bool {
        self.runs_beside_writers()
            && (self.journal.wal_queue.is_paced() || self.depth() >= APPLY_IN_FLIGHT_MAX / 4)
    }

    /// Returns the charge of the records that may leave the outbox now.
    #[inline]
    pub(crate) fn room_for_records(&self) -> u64 {
        let Some(throttle) = &self.apply_pass.throttle else {
            let was_paced = self.journal.wal_queue.is_paced() || self.log_migration.is_shrinking();
            return if was_paced && self.is_between_passes() { 0 } else { u64::MAX };
        };
        // A failover must not wait for the pass. A pass that lacks space may itself be waiting for a
        // record, such as the start of an epoch or the deletion of a snapshot.
        let is_exempt = self.journal.wal_queue.has_control
            || self.apply_pass.phase() == ApplyPhase::Carrying
            || self.health.full.holds();
        match is_exempt {
            true => u64::MAX,
            false => throttle.room(self.apply_pass.usage(self.journal, self.replicas)),
        }
    }

    /// Whether the next pass starts in this turn. Records that entered the WAL before it would undo the
    /// gain of the last one.
    #[cold]
    fn is_between_passes(&self) -> bool {
        self.apply_pass.is_idle()
            && self.is_apply_pass_wanted()
            && self.replicas.has_appliable()
            && !self.journal.wal_queue.has_control
            && !self.health.is_dead()
    }

    /// Whether small WAL entries should wait for the pass's requests in flight.
    pub(crate) fn holds_frames(&self) -> bool {
        self.apply_pass.in_flight() > 0 && self.alternates(self.depth())
    }

    /// Whether each frame takes a request from a hurried pass, on a drive that has none to spare.
    #[inline]
    pub(crate) fn lacks_requests(&self) -> bool {
        self.scheduler.apply_depth_max() < APPLY_IN_FLIGHT_MAX / 4
            && !self.apply_pass.is_idle()
            && (self.apply_pass.backlog.is_cached() || self.depth() > APPLY_IN_FLIGHT_BACKGROUND)
    }

    /// Whether the pass alternates with the WAL. One group for each frame may be too little for a
    /// pass that is urgent or awaited, and a write that waits for free space must not block the WAL.
    fn alternates(&self, depth: usize) -> bool {
        self.journal.wal.is_flushing()
            && depth < APPLY_IN_FLIGHT_MAX
            && !self.apply_pass.is_urgent
            && !self.health.full.holds()
    }

    /// Returns the number of slots in flight that the urgency of the pass calls for.
    fn depth(&self) -> usize {
        let is_waited_for = self.apply_pass.is_draining()
            || self.journal.wal_queue.is_blocked()
            || self.journal.wal_queue.is_paced()
            || self.is_space_awaited()
            || self.is_apply_pass_awaited();
        let (is_quiet, has_clients) = (self.clock.is_quiet(), self.clock.clients.is_recent());
        if is_waited_for || is_quiet && !has_clients {
            return APPLY_IN_FLIGHT_MAX;
        }
        // Clients are only reading, so the WAL is not filling up. Use a low depth to keep their
        // latency down.
        if is_quiet {
            return APPLY_IN_FLIGHT_BACKGROUND;
        }
        let ((taken, debt), fresh) = (self.taken_and_debt(), self.fresh_passes_due());
        if taken < PAUSED_TAKEN && fresh == 0 && !self.apply_pass.is_urgent {
            return 0;
        }
        let urgency = [(debt, URGENT_DEBT), (taken, URGENT_TAKEN), (fresh as f64, URGENT_FRESH)]
            .into_iter()
            .map(|(value, span)| (value - span.start()) / (span.end() - span.start()))
            .fold(0.0, f64::max)
            .min(1.0);
        let more = (APPLY_IN_FLIGHT_MAX - APPLY_IN_FLIGHT_BACKGROUND) as f64 * urgency;
        let depth = APPLY_IN_FLIGHT_BACKGROUND + more as usize;
        let is_pressed = taken >= *URGENT_TAKEN.end()
            || fresh as f64 > *URGENT_FRESH.start()
            || self.apply_pass.is_urgent;
        match self.journal.wal.is_flushing() && !is_pressed {
            true => depth.min(WRITES_PER_ENTRY_MAX * self.apply_pass.frame_entries()),
            false => depth,
        }
    }

    /// Whether the pass can make progress without waiting for I/O.
    pub(crate) fn wants_turn(&self) -> bool {
        let pass = self.apply_pass;
        let can_go_on = match pass.phase() {
            ApplyPhase::Choosing => !pass.batch.waits(),
            ApplyPhase::Applying => {
                pass.in_flight() == 0 && (pass.is_batch_applied() || self.apply_at_a_time() > 0)
            }
            _ => false,
        };
        !self.health.has_failed()
            && (can_go_on || self.storage.store.wants_turn() || self.snapshots.wants_turn())
    }

    /// Whether something other than the WAL's free space needs the running pass to end.
    pub(crate) fn needs_urgent_pass(&self) -> bool {
        self.has_snapshot_work()
            || self.is_apply_pass_awaited()
            || self.peers.is_fetching()
            || self.controls.has_deletions()
            || self.storage.store.is_compaction_urgent()
    }

    /// Whether a pass would apply a snapshot record or free a deleted snapshot's space.
    fn has_snapshot_work(&self) -> bool {
        self.replicas.has_due_snapshot_ops() || self.storage.store.has_collected()
    }

    fn yields_to_clients(&self) -> bool {
        self.clock.clients.is_recent()
            && self.clock.now_ms() < self.apply_pass.checkpointed_ms() + SNAPSHOT_PASS_PAUSE_MS
    }

    /// Whether any caller is waiting for space that a pass may free.
    fn is_space_awaited(&self) -> bool {
        self.storage.is_space_wanted() || self.peers.fills.is_short()
    }

    /// Whether any caller is waiting for a pass to complete.
    fn is_apply_pass_awaited(&self) -> bool {
        self.is_record_awaited()
            || self.peers.fills.await_checkpoint()
            || self.peers.passes.await_checkpoint()
            || !self.controls.resets.is_empty()
            || self.log_migration.is_leaving()
            || self.log_migration.is_move_due(self.replicas)
    }
}
