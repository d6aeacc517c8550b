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
    Shelf,
    append::Pending,
    apply::SlotTask,
    log::VolumeLog,
    pace::{APPLY_IN_TURN_MAX, Below},
    piece::{Piece, is_begun},
    replica::Replica,
};
use crate::store::LogInfo;
use holdfast_types::mutant::{self, Mutant};
use holdfast_wal::{EntryId, Start};

/// Without new records for this long, what is left is applied.
const IDLE_MS: u64 = 2000;
/// A full data area looks for room to grow this often.
const RETRY_GROWTH_MS: u64 = 5000;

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

/// The round that runs, and when the next is due.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) phase: Phase,
    cut: Start,
    /// The entries that lie below the cut.
    pub(super) upto: EntryId,
    /// The last note of what is committed; it lies above the cut.
    pub(super) noted: EntryId,
    pub(super) piece: Piece,
    pub(super) tasks: super::slab::Slab<SlotTask>,
    /// What the checkpoint that runs stores.
    stores: Start,
    /// What the superblock has.
    pub(super) start: Start,
    /// Entries logged since the last cut, at this one.
    pub(super) entries_at_cut: u64,
    pub(super) below: Below,
    /// Controls that the checkpoint that runs makes durable.
    controls: usize,
    /// A damaged log is given up at its end.
    pub(super) anew: bool,
    pub(super) draining: bool,
    pub(super) idle: bool,
    pub(super) idle_since_ms: u64,
    growth_tried_ms: u64,
    pub(super) activity_seen: u64,
}

impl Round {
    pub(super) fn new(start: Start) -> Self {
        Self {
            phase: Phase::Idle,
            cut: start,
            upto: EntryId::ZERO,
            noted: EntryId::ZERO,
            piece: Piece::default(),
            tasks: super::slab::Slab::default(),
            stores: start,
            start,
            entries_at_cut: 0,
            below: Below::default(),
            controls: 0,
            anew: false,
            draining: false,
            idle: false,
            idle_since_ms: 0,
            growth_tried_ms: 0,
            activity_seen: 0,
        }
    }

    /// Whether volumes have to stay: their slots are being chosen, written and pinned.
    pub(super) fn holds_volumes(&self) -> bool {
        matches!(self.phase, Phase::Choosing | Phase::Applying)
    }
}

impl Shelf {
    /// Takes every step of the round that can be taken now.
    pub(super) fn turn_round(&mut self) {
        while self.failed.is_none() {
            let before = self.round.phase;
            match before {
                Phase::Idle if self.intake.damaged => self.begin_damaged(),
                Phase::Idle => self.begin_round(),
                // All that a damaged log has lies below a mark.
                Phase::Marking
                    if self.round.anew
                        || self.wal.recorded_mark() >= self.round.cut.position
                            && self.wal.durable() >= self.round.noted =>
                {
                    self.choose_piece();
                }
                Phase::Marking | Phase::Checkpoint => {}
                Phase::Choosing => {
                    if self.choose_more() {
                        self.round.phase = Phase::Applying;
                    }
                }
                Phase::Applying => self.apply_more(),
                Phase::Carrying => self.carry_more(),
                Phase::Barrier(entry)
                    if self.wal.durable() >= entry
                        && (!self.is_leaving_log() || self.wal.is_idle()) =>
                {
                    self.begin_checkpoint();
                }
                Phase::Barrier(_) => {}
            }
            // Behind the barrier nothing may change that the checkpoint says: a
            // deletion that is logged now may not be durable when it begins.
            if !self.round.holds_volumes() && !matches!(self.round.phase, Phase::Barrier(_)) {
                self.reap();
            }
            if self.round.phase == before {
                return;
            }
        }
    }

    fn begin_round(&mut self) {
        if self.round_is_wanted() {
            self.cut_resets();
            self.cut_here();
        }
    }

    fn cut_here(&mut self) {
        self.round.cut = self.wal.cut();
        self.measure_cut();
        self.round.upto = self.intake.placed_upto;
        // What no frame holds yet comes to lie above the cut.
        let above = self
            .intake
            .pending
            .iter()
            .rev()
            .take_while(|(entry, _)| *entry > self.intake.placed_upto);
        let counts =
            |pending: &Pending| matches!(pending, Pending::Record { .. } | Pending::Control(_));
        let above = above.filter(|(_, pending)| counts(pending));
        self.round.entries_at_cut = self.intake.entries_since_cut - above.count() as u64;
        self.round.phase = Phase::Marking;
        if self.wal.recorded_mark() < self.round.cut.position {
            self.wal.request_mark(self.round.cut.position);
        }
        self.cut_known();
        self.note_commits(|_| true);
    }

    /// Whether anything can be applied.
    pub(super) fn has_appliable(&self) -> bool {
        self.counts.settled > 0
            && self
                .replicas
                .numbered()
                .any(|(_, volume)| volume.log.appliable() > volume.log.applied())
    }

    /// Whether a round would leave less behind than there is.
    pub(super) fn has_work(&self) -> bool {
        let logged = self.intake.entries_since_cut > 0
            || self.has_appliable()
            || self.space.holds()
            || self.fills.are_unsaved()
            || self.memo_since_ms.is_some();
        // A damaged log is not applied.
        logged && !self.intake.damaged
            || self.store.deferred_slots() > 0
            || self.store.is_removing()
    }

    fn choose_piece(&mut self) {
        self.begin_piece();
        self.round.phase = Phase::Choosing;
    }

    /// Starts slots of the piece, and ends the piece when all are done.
    fn apply_more(&mut self) {
        let at_a_time = self.apply_at_a_time();
        let mut in_turn = APPLY_IN_TURN_MAX;
        while self.round.tasks.len() < at_a_time && in_turn > 0 && self.failed.is_none() {
            let Some((at, slot)) = self.round.piece.next_slot() else { break };
            in_turn -= 1;
            let target = self.round.piece.target(at);
            let task = self.round.tasks.insert(SlotTask::new(at, slot, target));
            self.start_apply(task);
        }
        let is_applied = self.round.piece.is_given_out() && self.round.tasks.is_empty();
        if !is_applied || self.failed.is_some() || !self.leave_logs() {
            return;
        }
        if self.round.piece.is_last && !self.round.anew {
            self.begin_carry();
            self.round.phase = Phase::Carrying;
        } else {
            self.enter_barrier();
        }
    }

    /// Whatever the checkpoint is going to say must be in the log before.
    pub(super) fn enter_barrier(&mut self) {
        if self.round.anew && self.round.piece.is_last {
            self.drop_logs();
        }
        self.sync_states();
        let last = self.intake.pending.back().map_or(EntryId::ZERO, |(entry, _)| *entry);
        self.round.phase = Phase::Barrier(last);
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
            self.choose_piece();
        } else if self.note_commits(|log| is_begun(log, log.appliable(), upto)) {
            self.round.phase = Phase::Marking;
        } else if self.end_holds() {
            // What is held back must not fill the log for all: better no comparison.
            self.apply_instead();
        } else if self.has_appliable() {
            // What was settled has been carried above the cut already: a later
            // cut takes it in, and the copies need not go a second time.
            self.cut_here();
        }
    }

    /// Tells the store what each volume's log has come to.
    fn sync_states(&mut self) {
        self.memo_since_ms = None;
        for volume in self.replicas.iter() {
            let log = &volume.log;
            let Some(state) = self.store.volume(volume.id) else { continue };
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
            let Some(state) = self.store.volume_mut(volume.id) else { continue };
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
            state.epochs.extend(applied_epochs(log));
        }
        self.stage_jumps();
        if self.round.piece.is_last {
            self.stage_resets();
        }
    }

    fn begin_checkpoint(&mut self) {
        let mut log = LogInfo { ring: *self.wal.ring(), start: self.round.start };
        if self.round.piece.is_last {
            log.start = self.round.cut;
            self.space.release_held(&mut self.store, self.round.upto);
        }
        log.start.mark = log.start.mark.max(self.wal.durable_mark());
        if self.round.piece.is_last
            && let Some(next) = self.next_log()
        {
            log = next;
        }
        self.round.stores = log.start;
        self.round.phase = Phase::Checkpoint;
        self.round.controls = self.controls.by_checkpoint.len();
        self.fills.saved();
        self.store.begin_checkpoint(log);
    }

    /// A damaged log stays as it is, and the checkpoint only makes controls durable; until
    /// a replica is to start over, which needs a log that takes entries.
    fn begin_damaged(&mut self) {
        if !self.controls.resets.is_empty() {
            self.cut_resets();
            self.round.cut = self.wal.beyond();
            self.round.upto = self.intake.placed_upto;
            self.round.entries_at_cut = self.intake.entries_since_cut;
            self.cut_known();
            self.round.anew = true;
            self.round.phase = Phase::Marking;
            return;
        }
        if self.controls.by_checkpoint.is_empty() && !self.store.is_removing() {
            return;
        }
        self.sync_states();
        self.round.controls = self.controls.by_checkpoint.len();
        self.round.stores = self.round.start;
        self.round.phase = Phase::Checkpoint;
        self.store.begin_checkpoint(LogInfo { ring: *self.wal.ring(), start: self.round.start });
    }

    /// Both superblocks are durable.
    pub(super) fn checkpoint_done(&mut self) {
        assert_eq!(self.round.phase, Phase::Checkpoint, "a checkpoint nobody began");
        self.round.start = self.round.stores;
        self.round.phase = Phase::Idle;
        if self.intake.damaged {
            for control in
                self.controls.by_checkpoint.drain(..self.round.controls).collect::<Vec<_>>()
            {
                self.control_durable(control);
            }
            if !self.round.anew {
                return;
            }
            if !self.round.piece.is_last {
                self.round.phase = Phase::Marking;
                return;
            }
            self.leave_damaged_log();
        }
        self.finish_jumps();
        self.finish_resets();
        if self.round.piece.is_last && self.is_leaving_log() {
            self.enter_new_log();
        }
        self.wal.note_recorded(&self.round.start);
        if self.round.piece.is_last {
            self.round.below = Below::default();
            self.start_known();
            self.wal.recycle(self.round.start.position);
            self.intake.entries_since_cut -= self.round.entries_at_cut;
        } else {
            // The cut stays; its mark is there, so the next piece follows at once.
            self.round.phase = Phase::Marking;
        }
        self.retry_reserves(true);
        self.turn_fills(true);
        if self.round.phase == Phase::Idle && !self.has_work() {
            self.round.draining = false;
        }
    }

    pub(super) fn take_tick(&mut self, now_ms: u64) {
        self.time.now_ms = now_ms;
        self.tick_full();
        self.tick_new_log();
        self.tick_give_back();
        self.end_old_holds();
        self.end_holds_for_writes();
        if self.time.activity != self.round.activity_seen {
            self.round.activity_seen = self.time.activity;
            self.round.idle_since_ms = now_ms;
        }
        self.round.idle = now_ms.saturating_sub(self.round.idle_since_ms) >= IDLE_MS;
        if now_ms.saturating_sub(self.round.growth_tried_ms) >= RETRY_GROWTH_MS {
            self.round.growth_tried_ms = now_ms;
            self.store.retry_growth();
        }
    }

    pub(super) fn nothing_left(&self) -> bool {
        self.failed.is_some()
            || self.round.phase == Phase::Idle
                && !self.has_work()
                && self.intake.outbox.is_empty()
                && self.intake.pending.is_empty()
                && self.controls.by_checkpoint.is_empty()
                && self.controls.resets.is_empty()
                && self.fresh.is_empty()
                && self.reads.tasks.is_empty()
                && self.copies.is_empty()
                && self.fills.is_empty()
                && self.new_log.rests()
                && self.ops.is_empty()
                && self.wal.is_idle()
                && self.store.is_idle()
    }
}

pub(super) fn applied_epochs(
    log: &VolumeLog,
) -> impl Iterator<Item = holdfast_types::EpochSpan> + '_ {
    log.epochs().iter().filter(|span| span.first <= log.applied()).copied()
}
