//! Apply passes (`Round`). A pass writes settled records to the slot store and moves the recovery
//! start point forward, so that WAL segments can be recycled.
//!
//! ```text
//! Idle ─► Marking ─► Choosing ─► Applying ─► Carrying ─► Barrier ─► Checkpoint ─► Idle
//!            ▲                          (last piece only)               │
//!            └───────────────────────── more pieces ────────────────────┘
//! ```
//!
//! A pass begins by *cutting* the WAL: it takes the current head as the next recovery start point.
//! - *Marking* waits until the WAL records that everything below the cut was durable, and which of
//!   it is committed (`note`). Recovery then cannot mistake the loss of a record that was applied
//!   in place for a torn tail.
//! - *Choosing* selects the records to apply next (`piece`).
//! - *Applying* updates their data and map records.
//! - *Carrying* logs again the records below the cut that cannot be applied yet.
//! - *Barrier* waits until everything logged so far is durable.
//! - *Checkpoint* persists the maps and data, and then both superblocks.
//!
//! The durable steps are ordered: the mark frame and commit notes; the carried entries; the data
//! and map pages, with one sync; superblock A; superblock B. Only then are WAL segments recycled
//! and freed slots reused.
//!
//! A pass is applied in *pieces* to keep the dirty map pages within the store's limit. Each piece
//! is a prefix of each volume's log and ends with a checkpoint. All but the last leave the recovery
//! start point unchanged and only raise its mark. Replay then skips records at or below the applied
//! LSN, and does not verify fresh slots below the mark, so reusing those slots is safe.

use super::{
    apply::SlotTask,
    carry::Carry,
    control::Controls,
    journal::Journal,
    log::VolumeLog,
    note::{cut_known, note_commits, start_known},
    peers::Peers,
    piece::{Piece, is_begun},
    rejoin::drop_logs,
    replica::Replica,
    replicas::Replicas,
    slab::Slab,
    storage::Storage,
};
use crate::store::LogInfo;
use holdfast_types::mutant::{self, Mutant};
use holdfast_wal::{EntryId, Start, Wal};

/// The phase of an apply pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Idle,
    Marking,
    Choosing,
    Applying,
    Carrying,
    /// Waits for this entry to be durable.
    Barrier(EntryId),
    Checkpoint,
}

/// Accounting for the WAL entries below the current pass's cut.
#[derive(Debug, Default)]
pub(super) struct Below {
    pub(super) ring_bytes: u64,
    /// The charge of the settled records against the unapplied limit.
    pub(super) charge: u64,
    /// The part of `charge` whose records have been applied and removed from the log.
    pub(super) applied: u64,
    pub(super) fresh_slots: u64,
}

/// The state of the current apply pass. Only this file changes its phase.
#[derive(Debug)]
pub(super) struct Round {
    phase: Phase,
    cut: Start,
    /// The last entry below the cut.
    upto: EntryId,
    /// The last commit note, which is above the cut.
    noted: EntryId,
    pub(super) piece: Piece,
    pub(super) tasks: Slab<SlotTask>,
    pub(super) carry: Carry,
    /// The recovery start point that the running checkpoint will store.
    stores: Start,
    /// The recovery start point in the durable superblock.
    start: Start,
    /// Number of entries between the previous cut and this one.
    entries_at_cut: u64,
    below: Below,
    /// Whether this pass ends by abandoning a damaged WAL.
    anew: bool,
    draining: bool,
}

impl Round {
    pub(super) fn new(start: Start) -> Self {
        Self {
            phase: Phase::Idle,
            cut: start,
            upto: EntryId::ZERO,
            noted: EntryId::ZERO,
            piece: Piece::default(),
            tasks: Slab::default(),
            carry: Carry::default(),
            stores: start,
            start,
            entries_at_cut: 0,
            below: Below::default(),

            anew: false,
            draining: false,
        }
    }

    /// Whether replicas must not be removed, because their slots are being chosen, written or
    /// pinned.
    pub(super) fn holds_volumes(&self) -> bool {
        matches!(self.phase, Phase::Choosing | Phase::Applying)
    }

    /// Whether replicas whose deletion is durable may be removed now.
    pub(super) fn may_reap(&self) -> bool {
        // Behind the barrier nothing may change that the checkpoint says: a
        // deletion that is logged now may not be durable when it begins.
        !self.holds_volumes() && !matches!(self.phase, Phase::Barrier(_))
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase
    }

    pub(super) fn is_idle(&self) -> bool {
        self.phase == Phase::Idle
    }

    /// Whether a pass is running or there are settled records for the next one.
    pub(super) fn is_under_way(&self, replicas: &Replicas) -> bool {
        replicas.counts().settled > 0 || !self.is_idle()
    }

    /// Returns the last entry below the cut.
    pub(super) fn upto(&self) -> EntryId {
        self.upto
    }

    /// Returns the recovery start point in the durable superblock.
    pub(super) fn start(&self) -> &Start {
        &self.start
    }

    pub(super) fn below(&self) -> &Below {
        &self.below
    }

    /// Whether passes run back to back until nothing is left to apply.
    pub(super) fn is_draining(&self) -> bool {
        self.draining
    }

    pub(super) fn set_draining(&mut self, draining: bool) {
        self.draining = draining;
    }

    /// Moves on to choosing a piece once a recorded mark covers the cut and the commit notes are
    /// durable.
    pub(super) fn await_mark(&mut self, wal: &Wal) {
        // All that a damaged log has lies below a mark.
        if self.anew || wal.recorded_mark() >= self.cut.position && wal.durable() >= self.noted {
            self.choose_piece();
        }
    }

    fn choose_piece(&mut self) {
        self.piece.clear();
        self.phase = Phase::Choosing;
    }

    /// Continues choosing the piece, and moves on to applying it when the choice is complete.
    pub(super) fn choose_more(&mut self, replicas: &mut Replicas, storage: &mut Storage) {
        if self.piece.choose_more(self.upto, replicas, storage) {
            self.phase = Phase::Applying;
        }
    }

    /// Ends the piece if all its slots are applied. Returns whether the barrier comes next. The
    /// last piece is normally followed by carry-forward instead.
    #[must_use]
    pub(super) fn end_piece(&mut self, replicas: &mut Replicas) -> bool {
        let is_applied = self.piece.is_given_out() && self.tasks.is_empty();
        if !is_applied || !self.piece.leave_logs(replicas, &mut self.below.applied) {
            return false;
        }
        if self.piece.is_last() && !self.anew {
            self.carry.begin();
            self.phase = Phase::Carrying;
            return false;
        }
        true
    }

    /// Records that both superblocks are durable.
    pub(super) fn checkpoint_done(&mut self) {
        assert_eq!(self.phase, Phase::Checkpoint, "a checkpoint nobody began");
        self.start = self.stores;
        self.phase = Phase::Idle;
    }

    /// After a checkpoint of a damaged WAL, returns whether the WAL now starts above the damage. If
    /// more pieces are needed first, this starts the next one.
    #[must_use]
    pub(super) fn leaves_damage(&mut self) -> bool {
        if !self.anew {
            return false;
        }
        if !self.piece.is_last() {
            self.phase = Phase::Marking;
            return false;
        }
        (self.anew, self.entries_at_cut) = (false, 0);
        true
    }
}

/// Cuts the WAL at the start of a pass, and recycles the space below the cut at its end.
pub(super) struct Cutter<'a> {
    pub(super) round: &'a mut Round,
    pub(super) journal: &'a mut Journal,
    pub(super) replicas: &'a mut Replicas,
}

impl Cutter<'_> {
    pub(super) fn cut_here(&mut self) {
        self.round.cut = self.journal.wal.cut();
        self.round.below = Below {
            ring_bytes: self.journal.ring_used(),
            charge: self.replicas.counts().settled,
            applied: 0,
            fresh_slots: self.round.below.fresh_slots + self.journal.fresh.cut(),
        };
        self.round.upto = self.journal.intake.placed_upto();
        self.round.entries_at_cut = self.journal.intake.entries_below_cut();
        self.round.phase = Phase::Marking;
        if self.journal.wal.recorded_mark() < self.round.cut.position {
            self.journal.wal.request_mark(self.round.cut.position);
        }
        cut_known(self.replicas);
        self.note(|_| true);
    }

    /// Begins the pass that abandons a damaged WAL. The cut is above everything in the ring.
    pub(super) fn cut_damaged(&mut self) {
        self.round.cut = self.journal.wal.beyond();
        self.round.upto = self.journal.intake.placed_upto();
        self.round.entries_at_cut = self.journal.intake.entries_since_cut();
        cut_known(self.replicas);
        self.round.anew = true;
        self.round.phase = Phase::Marking;
    }

    /// Logs commit notes for the volumes that `worth` selects, and returns whether it logged any.
    fn note(&mut self, worth: impl Fn(&VolumeLog) -> bool) -> bool {
        let before = self.round.noted;
        self.round.noted = note_commits(self.replicas, self.journal, worth).unwrap_or(before);
        self.round.noted > before
    }

    /// Handles a full WAL during carry-forward by applying the records that have settled in the
    /// meantime, so that they need not be carried.
    pub(super) fn apply_instead(&mut self) {
        let upto = self.round.upto;
        let more = self
            .replicas
            .numbered()
            .any(|(_, Replica { log, .. })| is_begun(log, log.appliable().min(log.known()), upto));
        if more {
            self.round.choose_piece();
        } else if self.note(|log| is_begun(log, log.appliable(), upto)) {
            self.round.phase = Phase::Marking;
        } else if self.replicas.end_holds() {
            // What is held back must not fill the log for all: better no comparison.
            self.apply_instead();
        } else if self.replicas.has_appliable() {
            // What was settled has been carried above the cut already: a later
            // cut takes it in, and the copies need not go a second time.
            self.cut_here();
        }
    }

    /// Follows up on a piece's durable checkpoint. After the last piece, the WAL starts at the cut
    /// and earlier segments are recycled. Otherwise the next piece begins.
    pub(super) fn recycle(&mut self) {
        self.journal.wal.note_recorded(&self.round.start);
        if self.round.piece.is_last() {
            self.round.below = Below::default();
            start_known(self.replicas);
            self.journal.wal.recycle(self.round.start.position);
            self.journal.intake.forget_entries(self.round.entries_at_cut);
        } else {
            // The cut stays; its mark is there, so the next piece follows at once.
            self.round.phase = Phase::Marking;
        }
    }
}

/// Stages the replicas' state in the store and starts checkpoints.
pub(super) struct Checkpointer<'a> {
    pub(super) round: &'a mut Round,
    pub(super) storage: &'a mut Storage,
    pub(super) replicas: &'a mut Replicas,
    pub(super) controls: &'a mut Controls,
    pub(super) peers: &'a mut Peers,
    pub(super) journal: &'a Journal,
}

impl Checkpointer<'_> {
    /// Enters the barrier. Everything that the checkpoint records must first be durable in the WAL.
    pub(super) fn enter_barrier(&mut self) {
        if self.round.anew && self.round.piece.is_last() {
            drop_logs(self.replicas, self.round.upto, &mut self.storage.space);
        }
        self.sync_states();
        self.round.phase = Phase::Barrier(self.journal.intake.last_under_way());
    }

    /// Copies each replica's current state into the store.
    fn sync_states(&mut self) {
        self.controls.memos.saved();
        for volume in self.replicas.iter() {
            let log = &volume.log;
            let Some(state) = self.storage.store.volume(volume.id) else { continue };
            if state.applied == log.applied()
                && state.promised == log.promised()
                && state.fetched == volume.fetched
                && state.suspect == volume.suspect
                && state.map_lost == volume.map_lost
                && state.history == volume.history
                && state.memo == volume.memo
            {
                continue;
            }
            let Some(state) = self.storage.store.volume_mut(volume.id) else { continue };
            state.applied = log.applied();
            state.applied_epoch = log.applied_epoch();
            if !mutant::active(Mutant::PromiseNotInCheckpoint) {
                state.promised = log.promised();
            }
            state.fetched = volume.fetched;
            state.suspect = volume.suspect;
            state.map_lost = volume.map_lost;
            state.history = volume.history;
            state.memo = volume.memo.clone();
            state.epochs.clear();
            state.epochs.extend(log.applied_epochs());
        }
        self.peers.jumps.stage(self.replicas, &mut self.storage.store);
        if self.round.piece.is_last() {
            self.controls.resets.stage(self.replicas, &mut self.storage.store);
        }
    }

    /// Starts the checkpoint after the barrier. `next` is the WAL that replaces the current one, if
    /// any.
    pub(super) fn begin_checkpoint(&mut self, next: Option<LogInfo>) {
        let mut log = LogInfo { ring: *self.journal.wal.ring(), start: self.round.start };
        if self.round.piece.is_last() {
            log.start = self.round.cut;
            self.storage.space.release_held(&mut self.storage.store, self.round.upto);
        }
        log.start.mark = log.start.mark.max(self.journal.wal.durable_mark());
        self.peers.fills.saved();
        self.begin(next.unwrap_or(log));
    }

    /// Starts a checkpoint that leaves a damaged WAL unchanged. It only persists control operations
    /// and continues pending removals.
    pub(super) fn begin_damaged(&mut self) {
        if self.controls.await_checkpoint() || self.storage.store.is_removing() {
            self.sync_states();
            self.begin(LogInfo { ring: *self.journal.wal.ring(), start: self.round.start });
        }
    }

    fn begin(&mut self, log: LogInfo) {
        self.round.stores = log.start;
        self.round.phase = Phase::Checkpoint;
        self.controls.checkpoint_begins();
        self.storage.store.begin_checkpoint(log);
    }
}
