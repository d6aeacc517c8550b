//! Apply passes. A pass writes settled records to the slot store and moves the recovery
//! start point forward, so that WAL segments can be recycled.
//!
//! ```text
//! Idle ─► Marking ─► Choosing ─► Applying ─► Carrying ─► Barrier ─► Checkpoint ─► Idle
//!            ▲                          (last batch only)               │
//!            └───────────────────────── more batches ────────────────────┘
//! ```
//!
//! A pass begins by *cutting* the WAL: it takes the current head as the next recovery start point.
//! A *step* takes an earlier point, and is then like a pass that was cut there and has run late (`backlog`).
//! - *Marking* waits until the WAL records that everything below the cut was durable, and which of
//!   it is committed (`commit_note`). Recovery then cannot mistake the loss of a record that was
//!   applied in place for a torn tail.
//! - *Choosing* selects the records to apply next (`batch`).
//! - *Applying* updates their data and map records.
//! - *Carrying* logs again the records below the cut that cannot be applied yet.
//! - *Barrier* waits until everything logged so far is durable.
//! - *Checkpoint* persists the maps and data, and then both superblocks.
//!
//! The durable steps are ordered: the mark frame and commit notes; the carried entries; the data
//! and map pages, with one sync; superblock A; superblock B. Only then are WAL segments recycled
//! and freed slots reused.
//!
//! A pass is applied in *batches* to keep the dirty map pages within the store's limit. Each batch
//! is a prefix of each volume's log and ends with a checkpoint. All but the last leave the recovery
//! start point unchanged and only raise its mark. Replay then skips records at or below the applied
//! LSN, and does not verify fresh slots below the mark, so reusing those slots is safe.

use crate::disk_store::{
    apply::backlog::Backlog,
    apply::batch::{ApplyBatch, can_apply_any},
    apply::carry_forward::CarryForward,
    apply::commit_note::{note_commits, notify_cut_stored, notify_wal_cut},
    apply::readback::Readback,
    apply::slot::SlotTask,
    apply::throttle::{LogUsage, WriteThrottle},
    control::PendingControlOps,
    control::rejoin::drop_logs,
    rebuild::tasks::PeerTasks,
    state::{
        apply_phase::ApplyPhase,
        journal::Journal,
        log::ReplicaLog,
        output::APPLY_IN_FLIGHT_MAX,
        replica::{Reach, Replica},
        replicas::ReplicaTable,
        storage::Storage,
    },
};
use crate::store::LogInfo;
use holdfast_types::mutant::{self, Mutant};
use holdfast_wal::{EntryId, Position, RecoveryStart, Wal};
use slab::Slab;

/// Accounting for the WAL entries below the current pass's cut.
#[derive(Debug, Default)]
pub(crate) struct BelowCut {
    pub(crate) ring_bytes: u64,
    /// The charge of the settled records against the unapplied limit.
    pub(crate) charge: u64,
    /// The part of `charge` whose records have been applied and removed from the log.
    pub(crate) applied: u64,
    pub(crate) fresh_slots: u64,
}

/// The state of the current apply pass. Only this file changes its phase.
#[derive(Debug)]
pub(crate) struct ApplyPass {
    phase: ApplyPhase,
    cut: RecoveryStart,
    reach: Reach,
    /// The head of the WAL when the pass began, which a durable mark must cover.
    marked: Position,
    /// The last commit note, which is above the cut.
    noted: EntryId,
    pub(crate) batch: ApplyBatch,
    pub(crate) tasks: Slab<SlotTask>,
    pub(crate) readback: Readback,
    pub(crate) carry: CarryForward,
    pub(crate) backlog: Backlog,
    /// The recovery start point that the running checkpoint will store.
    stores: RecoveryStart,
    /// The recovery start point in the durable superblock.
    start: RecoveryStart,
    /// Number of entries between the previous cut and this one.
    entries_at_cut: u64,
    below: BelowCut,
    pub(crate) throttle: Option<WriteThrottle>,
    /// Whether this pass ends by abandoning a damaged WAL.
    abandons_log: bool,
    draining: bool,
    checkpointed_ms: u64,
    /// Whether the pass has become urgent, and so must not pause under a light load.
    pub(crate) is_urgent: bool,
    /// The last entry that was durable when the pass last started writes.
    started_after: EntryId,
    /// A decaying maximum of the number of entries that became durable between two groups of apply
    /// writes.
    frame_entries: usize,
}

impl ApplyPass {
    pub(crate) fn new(start: RecoveryStart, cache_bytes: u64) -> Self {
        Self {
            phase: ApplyPhase::Idle,
            cut: start,
            reach: Reach::default(),
            marked: start.position,
            noted: EntryId::ZERO,
            batch: ApplyBatch::default(),
            tasks: Slab::default(),
            readback: Readback::default(),
            carry: CarryForward::default(),
            backlog: Backlog::new(cache_bytes),
            stores: start,
            start,
            entries_at_cut: 0,
            below: BelowCut::default(),
            throttle: None,
            abandons_log: false,
            draining: false,
            checkpointed_ms: 0,
            is_urgent: false,
            started_after: EntryId::ZERO,
            frame_entries: 1,
        }
    }

    /// Whether replicas must not be removed, because their slots are being chosen, written or
    /// pinned.
    pub(crate) fn holds_replicas(&self) -> bool {
        matches!(self.phase, ApplyPhase::Choosing | ApplyPhase::Applying)
    }

    /// Whether the pass may write slots that have no records, to fold them. A catch-up must wait
    /// meanwhile.
    pub(crate) fn is_folding(&self) -> bool {
        self.phase == ApplyPhase::Applying && self.batch.has_folds
    }

    /// Whether replicas whose deletion is durable may be removed now.
    pub(crate) fn may_reap(&self) -> bool {
        // The state that the checkpoint records must not change during the barrier. A deletion that
        // is logged now may not be durable when the checkpoint begins.
        !self.holds_replicas() && !matches!(self.phase, ApplyPhase::Barrier(_))
    }

    pub(crate) fn phase(&self) -> ApplyPhase {
        self.phase
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.phase == ApplyPhase::Idle
    }

    #[cfg(test)]
    pub(crate) fn is_step(&self) -> bool {
        self.cut.position < self.marked
    }

    /// Returns the last entry below the cut.
    pub(crate) fn upto(&self) -> EntryId {
        self.reach.upto
    }

    /// Returns the recovery start point in the durable superblock.
    pub(crate) fn start(&self) -> &RecoveryStart {
        &self.start
    }

    pub(crate) fn below(&self) -> &BelowCut {
        &self.below
    }

    /// Whether passes run back to back until nothing is left to apply.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining
    }

    pub(crate) fn set_draining(&mut self, draining: bool) {
        self.draining = draining;
    }

    /// Moves on to choosing a batch once a recorded mark covers the cut and the commit notes are
    /// durable.
    pub(crate) fn await_mark(&mut self, wal: &Wal) {
        // Do not wait for a damaged WAL, whose entries are all below a durable mark already.
        if self.abandons_log || wal.recorded_mark() >= self.marked && wal.durable() >= self.noted {
            self.choose_batch();
        }
    }

    fn choose_batch(&mut self) {
        self.batch.clear();
        self.phase = ApplyPhase::Choosing;
    }

    /// Continues choosing the batch, and moves on to applying it when the choice is complete.
    pub(crate) fn choose_more(
        &mut self,
        may_fold: bool,
        replicas: &mut ReplicaTable,
        storage: &mut Storage,
    ) {
        if self.batch.choose_more(self.reach, may_fold, replicas, storage) {
            self.phase = ApplyPhase::Applying;
            self.backlog.count_writes(self.batch.logged);
            if let Some(throttle) = &mut self.throttle {
                let charge = self.below.applied + self.batch.charge;
                let end = charge as f64 / self.below.charge.max(1) as f64;
                let end = if self.batch.is_last() { 1.0 } else { end };
                throttle.begin_batch(end, self.batch.pages_part());
            }
        }
    }

    /// Returns what was in use at the cut, plus what has been logged since.
    pub(super) fn usage(&self, journal: &Journal, replicas: &ReplicaTable) -> LogUsage {
        let totals = replicas.totals();
        let charge = (totals.unapplied + self.below.applied).saturating_sub(totals.outgoing);
        LogUsage { ring_bytes: journal.ring_used(), charge }
    }

    /// Tells the throttle how far the batch has come.
    fn note_progress(&mut self, has_ended: bool) {
        match &mut self.throttle {
            Some(throttle) if has_ended => throttle.advance_checkpoint(0.0),
            Some(throttle) => throttle.advance(
                self.batch.fraction_dispatched(0.0),
                self.batch.fraction_dispatched(self.readback.slots_left()),
            ),
            None => {}
        }
    }

    /// Whether the data and map records of all slots in the batch are updated.
    pub(crate) fn is_batch_applied(&self) -> bool {
        self.batch.is_fully_started() && self.tasks.is_empty() && self.readback.is_empty()
    }

    /// Returns the number of slots and `readback` requests that wait for the disk.
    pub(crate) fn in_flight(&self) -> usize {
        self.tasks.len() + self.readback.in_flight()
    }

    pub(crate) fn started_after(&self) -> EntryId {
        self.started_after
    }

    /// Returns the number of entries in recent frames, which is at least 1.
    pub(crate) fn frame_entries(&self) -> usize {
        self.frame_entries
    }

    /// Records that the pass starts writes while the WAL is durable up to `durable`.
    pub(crate) fn note_start(&mut self, durable: EntryId) {
        let before = std::mem::replace(&mut self.started_after, durable);
        let entries = durable.0.saturating_sub(before.0) as usize;
        if entries > 0 {
            self.frame_entries = entries.max(self.frame_entries * 7 / 8).min(APPLY_IN_FLIGHT_MAX);
        }
    }

    /// Returns the part of the batch's charge that corresponds to the writes started so far.
    pub(crate) fn charge_started(&self) -> f64 {
        self.batch.charge_dispatched(self.readback.slots_left())
    }

    /// Ends the batch if all its slots are applied. Returns whether the barrier comes next. The
    /// last batch is normally followed by carry-forward instead.
    #[must_use]
    pub(crate) fn end_batch(&mut self, replicas: &mut ReplicaTable, storage: &mut Storage) -> bool {
        let has_ended =
            self.is_batch_applied() && self.batch.trim_logs(replicas, &mut self.below.applied);
        replicas.finish_snapshot_ops(storage);
        self.note_progress(has_ended);
        if !has_ended {
            return false;
        }
        if self.batch.is_last() && !self.abandons_log {
            self.carry.begin();
            self.phase = ApplyPhase::Carrying;
            return false;
        }
        true
    }

    /// Returns the time at which the last checkpoint became durable.
    pub(crate) fn checkpointed_ms(&self) -> u64 {
        self.checkpointed_ms
    }

    /// Records that both superblocks are durable.
    pub(crate) fn checkpoint_done(&mut self, now_ms: u64) {
        assert_eq!(self.phase, ApplyPhase::Checkpoint, "no checkpoint was started");
        self.start = self.stores;
        self.checkpointed_ms = now_ms;
        self.phase = ApplyPhase::Idle;
    }

    /// After a checkpoint of a damaged WAL, returns whether the WAL now starts above the damage. If
    /// more batches are needed first, this starts the next one.
    #[must_use]
    pub(crate) fn leaves_damage(&mut self) -> bool {
        if !self.abandons_log {
            return false;
        }
        if !self.batch.is_last() {
            self.phase = ApplyPhase::Marking;
            return false;
        }
        (self.abandons_log, self.entries_at_cut) = (false, 0);
        true
    }
}

/// Cuts the WAL at the start of a pass, and recycles the space below the cut at its end.
pub(crate) struct WalCutter<'a> {
    /// Whether the next pass must leave a smaller backlog than it finds.
    pub(crate) shrinks_backlog: bool,
    pub(crate) apply_pass: &'a mut ApplyPass,
    pub(crate) journal: &'a mut Journal,
    pub(crate) replicas: &'a mut ReplicaTable,
}

impl WalCutter<'_> {
    /// Begins a pass. It is a step if the backlog is large, unless the caller `needs_whole_log`.
    pub(crate) fn cut(&mut self, needs_whole_log: bool) {
        let (journal, pass) = (&mut *self.journal, &mut *self.apply_pass);
        let (head, settled) = (journal.head(), self.replicas.totals().settled);
        let fresh_slots = pass.below.fresh_slots + journal.fresh.cut();
        pass.below = BelowCut { fresh_slots, ..BelowCut::default() };
        let (used, limits) = (pass.usage(journal, self.replicas), journal.limits());
        let capacity = LogUsage { ring_bytes: limits.ring_capacity, charge: limits.unapplied_max };
        let logged = head.start.position.since(pass.start.position).max(1) as f64;
        let fraction = pass.backlog.begin_pass(used.fraction_of(capacity), used.charge);
        let step = fraction
            .filter(|_| !needs_whole_log)
            .and_then(|it| journal.cut_points.near(pass.start.position.plus((logged * it) as u64)));
        let cut = step.unwrap_or(head);
        let fraction = step.map(|it| it.start.position.since(pass.start.position) as f64 / logged);
        let below = LogUsage { charge: settled, ..used }.times(fraction.unwrap_or(1.0));
        (pass.below.ring_bytes, pass.below.charge) = (below.ring_bytes, below.charge);
        let limit = LogUsage { charge: pass.backlog.limit(capacity.charge), ..capacity };
        pass.throttle = match step {
            Some(_) => WriteThrottle::of_step(used, limit, below, pass.backlog.is_shrinking()),
            None => WriteThrottle::new(used, limit),
        };
        if let Some(throttle) =
            pass.throttle.as_mut().filter(|_| self.shrinks_backlog && step.is_none())
        {
            throttle.shrink_backlog(used);
        }
        (pass.cut, pass.entries_at_cut) = (cut.start, cut.entries);
        (pass.reach, pass.marked) =
            (Reach { upto: cut.upto, marked: head.upto }, head.start.position);
        pass.phase = ApplyPhase::Marking;
        if journal.wal.recorded_mark() < pass.marked {
            journal.wal.request_mark(pass.marked);
        }
        notify_wal_cut(self.replicas);
        self.replicas.iter_mut().for_each(Replica::release_spare_memory);
        self.note(|_| true);
    }

    /// Begins the pass that abandons a damaged WAL. The cut is above everything in the ring.
    pub(crate) fn cut_damaged(&mut self) {
        self.apply_pass.cut = self.journal.wal.beyond();
        let upto = self.journal.wal_queue.framed_upto();
        self.apply_pass.reach = Reach { upto, marked: upto };
        self.apply_pass.entries_at_cut = self.journal.wal_queue.entries_since_cut();
        notify_wal_cut(self.replicas);
        self.apply_pass.abandons_log = true;
        self.apply_pass.phase = ApplyPhase::Marking;
    }

    /// Logs commit notes for the volumes that `worth` selects, and returns whether it logged any.
    fn note(&mut self, worth: impl Fn(&ReplicaLog) -> bool) -> bool {
        let before = self.apply_pass.noted;
        self.apply_pass.noted = note_commits(self.replicas, self.journal, worth).unwrap_or(before);
        self.apply_pass.noted > before
    }

    /// Handles a full WAL during carry-forward by applying the records that have settled in the
    /// meantime, so that they need not be carried.
    pub(crate) fn apply_instead(&mut self) {
        let reach = self.apply_pass.reach;
        let more = self.replicas.numbered().any(|(_, Replica { log, .. })| {
            can_apply_any(log, log.appliable().min(log.known()), reach)
        });
        if more {
            self.apply_pass.choose_batch();
        } else if self.note(|log| can_apply_any(log, log.appliable(), reach)) {
            self.apply_pass.phase = ApplyPhase::Marking;
        } else if self.replicas.end_holds() {
            // A hold must not fill the WAL that all volumes share, so its comparison is given up.
            self.apply_instead();
        } else if self.replicas.has_appliable() {
            // The settled records have already been carried above the cut. A new cut includes them,
            // so they need not be carried a second time.
            self.cut(true);
        }
    }

    /// Follows up on a batch's durable checkpoint. After the last batch, the WAL starts at the cut
    /// and earlier segments are recycled. Otherwise the next batch begins.
    pub(crate) fn recycle(&mut self, now_ms: u64) {
        self.journal.wal.note_recorded(&self.apply_pass.start);
        if self.apply_pass.batch.is_last() {
            self.apply_pass.below = BelowCut::default();
            self.apply_pass.is_urgent = false;
            self.apply_pass.throttle = None;
            notify_cut_stored(self.replicas);
            self.journal.recycle(&self.apply_pass.start, self.apply_pass.entries_at_cut);
            self.apply_pass.backlog.end_pass(now_ms);
        } else {
            // The cut is unchanged and its mark is recorded, so the next batch starts at once.
            self.apply_pass.phase = ApplyPhase::Marking;
        }
    }
}

/// Stages the replicas' state in the store and starts checkpoints.
pub(crate) struct Checkpointer<'a> {
    pub(crate) apply_pass: &'a mut ApplyPass,
    pub(crate) storage: &'a mut Storage,
    pub(crate) replicas: &'a mut ReplicaTable,
    pub(crate) controls: &'a mut PendingControlOps,
    pub(crate) peers: &'a mut PeerTasks,
    pub(crate) journal: &'a Journal,
}

impl Checkpointer<'_> {
    /// Enters the barrier. Everything that the checkpoint records must first be durable in the WAL.
    pub(crate) fn enter_barrier(&mut self) {
        if self.apply_pass.abandons_log && self.apply_pass.batch.is_last() {
            drop_logs(self.replicas, self.apply_pass.upto(), &mut self.storage.space);
        }
        self.sync_states();
        self.apply_pass.phase = ApplyPhase::Barrier(self.journal.wal_queue.last_under_way());
    }

    /// Copies each replica's current state into the store.
    fn sync_states(&mut self) {
        self.controls.replica_labels.saved();
        for replica in self.replicas.iter() {
            let log = &replica.log;
            let Some(state) = self.storage.store.volume(replica.stripe) else { continue };
            if state.applied == log.applied()
                && state.promised == log.promised()
                && state.fetched == replica.fetched
                && state.torn == replica.torn
                && state.suspect == replica.suspect
                && state.map_lost == replica.map_lost
                && state.history == replica.history
                && state.replica_label == replica.replica_label
            {
                continue;
            }
            let Some(state) = self.storage.store.volume_mut(replica.stripe) else { continue };
            state.applied = log.applied();
            state.applied_epoch = log.applied_epoch();
            if !mutant::active(Mutant::PromiseNotInCheckpoint) {
                state.promised = log.promised();
            }
            state.fetched = replica.fetched;
            state.torn = replica.torn;
            state.suspect = replica.suspect;
            state.map_lost = replica.map_lost;
            state.history = replica.history;
            state.replica_label = replica.replica_label.clone();
            state.epochs.clear();
            state.epochs.extend(log.applied_epochs());
        }
        self.peers.jumps.stage(self.replicas, &mut self.storage.store);
        if self.apply_pass.batch.is_last() {
            self.controls.resets.stage(self.replicas, &mut self.storage.store);
        }
    }

    /// Starts the checkpoint after the barrier. `next` is the WAL that replaces the current one, if
    /// any.
    pub(crate) fn begin_checkpoint(&mut self, next: Option<LogInfo>) {
        let mut log = LogInfo { ring: *self.journal.wal.ring(), start: self.apply_pass.start };
        if self.apply_pass.batch.is_last() {
            log.start = self.apply_pass.cut;
            self.storage.space.release_held(&mut self.storage.store, self.apply_pass.upto());
        }
        log.start.mark = log.start.mark.max(self.journal.wal.durable_mark());
        self.peers.fills.saved();
        self.begin(next.unwrap_or(log));
    }

    /// Starts a checkpoint that leaves a damaged WAL unchanged. It only persists control operations
    /// and continues pending removals.
    pub(crate) fn begin_damaged(&mut self) {
        if self.controls.await_checkpoint() || self.storage.store.is_removing() {
            self.sync_states();
            self.begin(LogInfo { ring: *self.journal.wal.ring(), start: self.apply_pass.start });
        }
    }

    fn begin(&mut self, log: LogInfo) {
        self.apply_pass.stores = log.start;
        self.apply_pass.phase = ApplyPhase::Checkpoint;
        self.controls.checkpoint_begins();
        self.storage.store.begin_checkpoint(log);
    }
}
