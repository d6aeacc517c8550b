//! Rounds: applying what is settled and moving the point from which recovery starts.
//!
//! ```text
//! Idle ── cut the log here ──► Marking ── the log knows that all below the cut
//!   ▲                             │        was durable (so that what is now
//!   │                             │        overwritten in place can only be
//!   │                             │        damage, never mistaken for a tail), and
//!   │                             ▼        what of it is committed (`note`)
//!   │        ┌──────────────► Choosing ─── what is applied next (`piece`)
//!   │        │                    │
//!   │        │                Applying ─── map and data of the piece are updated
//!   │        │                    │
//!   │        │    last piece: Carrying ─── what lies below the cut and cannot be
//!   │        │                    │        applied is logged again
//!   │        │                 Barrier ─── all that was logged by now is durable
//!   │        │ more pieces        │
//!   └────────┴──────────────  Checkpoint ─ maps and data, then both superblocks
//! ```
//!
//! Order of the durable steps: mark frame and notes of what is committed; data and map pages and their sync
//! (store); carried entries; superblock A; superblock B; only then are WAL
//! segments recycled and freed slots handed out again.
//!
//! A round is applied in *pieces* so that the map pages it dirties stay within
//! the store's limit. Each piece is a whole prefix of each volume's log and ends
//! in a checkpoint; all but the last leave recovery's start where it was, with
//! the mark raised: what is replayed from there again is at or below the applied
//! LSN and skipped, and fresh slots that it names are below the mark and not
//! looked at, so their reuse does no harm.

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

/// Where a round is.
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

/// What lies below the cut of the round that runs.
#[derive(Debug, Default)]
pub(super) struct Below {
    pub(super) ring_bytes: u64,
    /// What its settled records count against the unapplied limit,
    pub(super) charge: u64,
    /// and those of them that have left the log.
    pub(super) applied: u64,
    pub(super) fresh_slots: u64,
}

/// The round that runs. Its phase changes in this file only.
#[derive(Debug)]
pub(super) struct Round {
    phase: Phase,
    cut: Start,
    /// The entries that lie below the cut.
    upto: EntryId,
    /// The last note of what is committed; it lies above the cut.
    noted: EntryId,
    pub(super) piece: Piece,
    pub(super) tasks: Slab<SlotTask>,
    pub(super) carry: Carry,
    /// What the checkpoint that runs stores.
    stores: Start,
    /// What the superblock has.
    start: Start,
    /// Entries logged since the last cut, at this one.
    entries_at_cut: u64,
    below: Below,
    /// A damaged log is given up at its end.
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

    /// Whether volumes have to stay: their slots are being chosen, written and pinned.
    pub(super) fn holds_volumes(&self) -> bool {
        matches!(self.phase, Phase::Choosing | Phase::Applying)
    }

    /// Whether volumes whose deletion is durable may be forgotten between two steps.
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

    /// Whether a round runs, or the next has something settled to apply.
    pub(super) fn is_under_way(&self, replicas: &Replicas) -> bool {
        replicas.counts().settled > 0 || !self.is_idle()
    }

    /// The entries that lie below the cut.
    pub(super) fn upto(&self) -> EntryId {
        self.upto
    }

    /// What the superblock has.
    pub(super) fn start(&self) -> &Start {
        &self.start
    }

    pub(super) fn below(&self) -> &Below {
        &self.below
    }

    /// Whether rounds follow each other until nothing is left.
    pub(super) fn is_draining(&self) -> bool {
        self.draining
    }

    pub(super) fn set_draining(&mut self, draining: bool) {
        self.draining = draining;
    }

    /// Goes on to choose a piece, if the log knows of the cut and of what is committed.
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

    /// Chooses more of the piece, and goes on to apply it when that was all.
    pub(super) fn choose_more(&mut self, replicas: &mut Replicas, storage: &mut Storage) {
        if self.piece.choose_more(self.upto, replicas, storage) {
            self.phase = Phase::Applying;
        }
    }

    /// Ends the piece when all its slots are done. Whether the barrier is next: behind the last
    /// piece, carrying is.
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

    /// Both superblocks are durable.
    pub(super) fn checkpoint_done(&mut self) {
        assert_eq!(self.phase, Phase::Checkpoint, "a checkpoint nobody began");
        self.start = self.stores;
        self.phase = Phase::Idle;
    }

    /// The checkpoint was one of a damaged log. Whether it has the log begin above the damage; if
    /// that takes more pieces, the next follows.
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

/// Cuts the log for a round, and lets go of what lies below the cut at its end.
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

    /// Begins the round that gives a damaged log up: the cut lies above everything in its ring.
    pub(super) fn cut_damaged(&mut self) {
        self.round.cut = self.journal.wal.beyond();
        self.round.upto = self.journal.intake.placed_upto();
        self.round.entries_at_cut = self.journal.intake.entries_since_cut();
        cut_known(self.replicas);
        self.round.anew = true;
        self.round.phase = Phase::Marking;
    }

    /// Logs notes for the volumes that are `worth` it; whether for any.
    fn note(&mut self, worth: impl Fn(&VolumeLog) -> bool) -> bool {
        let before = self.round.noted;
        self.round.noted = note_commits(self.replicas, self.journal, worth).unwrap_or(before);
        self.round.noted > before
    }

    /// Carrying met a full log: whatever was settled meanwhile is applied, so
    /// that it need not be carried.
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

    /// The checkpoint of a piece is durable. If that was the last, the log starts at the cut.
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

/// Tells the store what a checkpoint is to say, and begins it.
pub(super) struct Checkpointer<'a> {
    pub(super) round: &'a mut Round,
    pub(super) storage: &'a mut Storage,
    pub(super) replicas: &'a mut Replicas,
    pub(super) controls: &'a mut Controls,
    pub(super) peers: &'a mut Peers,
    pub(super) journal: &'a Journal,
}

impl Checkpointer<'_> {
    /// Whatever the checkpoint is going to say must be in the log before.
    pub(super) fn enter_barrier(&mut self) {
        if self.round.anew && self.round.piece.is_last() {
            drop_logs(self.replicas, self.round.upto, &mut self.storage.space);
        }
        self.sync_states();
        self.round.phase = Phase::Barrier(self.journal.intake.last_under_way());
    }

    /// Tells the store what each volume's log has come to.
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

    /// The barrier is passed. `next`: the log that goes on in place of this one.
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

    /// A damaged log stays as it is, and the checkpoint only makes controls durable.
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
