//! A replica's in-memory log: the records above the applied LSN, their state, and the rules for
//! changing it.
//!
//! Several watermarks divide the log. Every change preserves
//! `applied ≤ floor ≤ known ≤ settled ≤ last` and `floor ≤ durable ≤ last`.
//! - *applied*: written to the map and the data area. Records up to here have left this log.
//! - *floor*: being applied. Reads see at least this LSN (see `read/blocks.rs`).
//! - *held*: an optional temporary cap on applying, even for settled records.
//! - *known*: the commit LSN that recovery would learn from the WAL or the store. Nothing above it
//!   is applied. Otherwise a crash during apply could leave blocks newer than anything the replica
//!   can prove committed, which it could not serve to its peers.
//! - *settled*: at or below both the commit LSN and the last LSN that an engine matched in the
//!   current epoch, so the local record is the committed one. Only settled records are ever applied
//!   (invariant I7).
//! - *durable*: on stable storage.
//! - *last*: the newest record held.
//!
//! Changes go through [`ReplicaLog::step`], which asserts this order.

use crate::disk_store::state::{
    changes::ChangeTracker,
    record::{LogOp, LogRecord},
    record_form::is_well_formed,
};
use holdfast_types::{
    Epoch, EpochSpan, HistoryId, Lsn,
    mutant::{self, Mutant},
};
use holdfast_wire::{Append, Refusal, StreamSession, snapshot::SnapshotOp};
use std::collections::VecDeque;

/// The replication stream on which appends arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AppendStream {
    pub(crate) session: StreamSession,
    /// The highest LSN at which this log is known to match the engine's.
    pub(crate) matched: Lsn,
}

/// A change of the log.
#[derive(Debug)]
pub(crate) enum LogTransition {
    /// The current stream matched the log up to this LSN.
    Match(StreamSession, Lsn),
    /// Appends the next record.
    Push(LogRecord),
    /// An engine reported this commit LSN.
    Commit(Lsn),
    /// All records up to this LSN are on stable storage.
    Durable(Lsn),
    /// A durable WAL entry records that the log is committed up to `committed`.
    Known { committed: Lsn, above_cut: bool },
    /// The WAL was cut. Commit LSNs recorded below the cut count only until the next
    /// [`LogTransition::Start`].
    Cut,
    /// The recovery start point has moved to the cut.
    Start,
    /// All records up to this LSN are being applied.
    Floor(Lsn),
    /// All records up to this LSN have been applied to the map and the data area.
    Applied(Lsn),
    /// Completes a truncation to this LSN. The caller has removed the records with
    /// [`ReplicaLog::pop`].
    Truncate(Lsn),
    /// Engines of lower epochs are rejected from now on.
    Promise(Epoch),
    /// The log continues under a new history, and accepts engines from this epoch onward.
    Begin(Epoch),
    /// Sets or clears a cap on the applied LSN.
    Hold(Option<Lsn>),
    /// The store has fetched everything committed up to an LSN from another replica. The log, which
    /// must be empty, continues from there.
    Jump(Jump),
}

/// The state from which the log continues after [`LogTransition::Jump`].
#[derive(Debug)]
pub(crate) struct Jump {
    pub(crate) applied: Lsn,
    pub(crate) applied_epoch: Epoch,
    pub(crate) epochs: Vec<EpochSpan>,
    pub(crate) blocks: u64,
}

/// The log of one volume.
#[derive(Debug)]
pub(crate) struct ReplicaLog {
    applied: Lsn,
    applied_epoch: Epoch,
    floor: Lsn,
    held: Option<Lsn>,
    known: Lsn,
    /// Like `known`, but counting only WAL entries above the cut.
    known_above_cut: Lsn,
    settled: Lsn,
    commit: Lsn,
    durable: Lsn,
    /// The last record that was carried forward, and so may follow later ones in the WAL.
    pub(crate) carried: Lsn,
    promised: Epoch,
    epochs: Vec<EpochSpan>,
    stream: Option<AppendStream>,
    records: VecDeque<LogRecord>,
    /// Size at the last record.
    blocks: u64,
    applied_blocks: u64,
    /// The blocks that records up to the floor have changed, while the replica is a source.
    pub(crate) changes: ChangeTracker,
}

/// The result of validating an [`Append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Accepted {
    /// Number of leading records that the log already holds.
    pub(crate) known: usize,
    /// The last LSN of the append.
    pub(crate) last: Lsn,
}

impl ReplicaLog {
    /// Creates the log of a replica whose store has applied up to `applied`.
    pub(crate) fn new(
        applied: Lsn,
        applied_epoch: Epoch,
        promised: Epoch,
        epochs: Vec<EpochSpan>,
        blocks: u64,
    ) -> Self {
        Self {
            applied,
            applied_epoch,
            floor: applied,
            held: None,
            known: applied,
            known_above_cut: applied,
            settled: applied,
            commit: applied,
            durable: applied,
            carried: applied,
            promised,
            epochs,
            stream: None,
            records: VecDeque::new(),
            blocks,
            applied_blocks: blocks,
            changes: ChangeTracker::default(),
        }
    }

    pub(crate) fn applied(&self) -> Lsn {
        self.applied
    }

    pub(crate) fn applied_epoch(&self) -> Epoch {
        self.applied_epoch
    }

    pub(crate) fn floor(&self) -> Lsn {
        self.floor
    }

    pub(crate) fn settled(&self) -> Lsn {
        self.settled
    }

    /// Returns the highest commit LSN received.
    pub(crate) fn commit(&self) -> Lsn {
        self.commit
    }

    pub(crate) fn durable(&self) -> Lsn {
        self.durable
    }

    pub(crate) fn promised(&self) -> Epoch {
        self.promised
    }

    pub(crate) fn epochs(&self) -> &[EpochSpan] {
        &self.epochs
    }

    /// Returns the epochs that contain applied records.
    pub(crate) fn applied_epochs(&self) -> impl Iterator<Item = EpochSpan> + '_ {
        self.epochs.iter().filter(|span| span.first <= self.applied).copied()
    }

    pub(crate) fn stream(&self) -> Option<AppendStream> {
        self.stream
    }

    /// Size in blocks, as of the last record.
    pub(crate) fn blocks(&self) -> u64 {
        self.blocks
    }

    /// Size in blocks, as of the record at `lsn`, which is not below the applied one.
    pub(crate) fn blocks_at(&self, lsn: Lsn) -> u64 {
        let held = lsn.get().saturating_sub(self.applied.get()) as usize;
        let resized = self.records.iter().take(held).rev().find_map(|record| match record.op {
            LogOp::Resize { blocks } => Some(blocks),
            _ => None,
        });
        resized.unwrap_or(self.applied_blocks)
    }

    pub(crate) fn last(&self) -> Lsn {
        Lsn::new(self.applied.get() + self.records.len() as u64)
    }

    pub(crate) fn last_epoch(&self) -> Epoch {
        self.records.back().map_or(self.applied_epoch, |record| record.epoch)
    }

    /// Returns the highest LSN that is both settled and durable.
    pub(crate) fn settled_and_durable(&self) -> Lsn {
        self.settled.min(self.durable)
    }

    /// Returns the highest LSN that may be sent to a lagging replica. This includes unsettled
    /// durable records that match the log of this replica's current engine. After a total power
    /// loss, the best log may end with records that are not known to be committed, and they must
    /// reach a quorum before the new epoch's first record can.
    ///
    /// A requester that still follows an older engine may receive records that are not in that
    /// engine's log, and be counted for them. That is safe: this replica follows the newer engine
    /// only after a quorum has promised to it. That quorum excludes the requester and intersects
    /// every commit quorum of the older engine.
    pub(crate) fn followed(&self) -> Lsn {
        let matched = self.stream.map_or(Lsn::ZERO, |stream| stream.matched);
        self.settled_and_durable().max(matched.min(self.durable))
    }

    /// Returns the highest LSN that is settled, durable and not blocked by a hold.
    pub(crate) fn appliable(&self) -> Lsn {
        self.held.map_or(self.settled_and_durable(), |held| self.settled_and_durable().min(held))
    }

    /// Returns the commit LSN that recovery would learn after a crash.
    pub(crate) fn known(&self) -> Lsn {
        if mutant::active(Mutant::AppliesAheadOfLog) { self.settled } else { self.known }
    }

    /// Returns the cap on the applied LSN, if a hold is in place.
    pub(crate) fn held(&self) -> Option<Lsn> {
        self.held
    }

    /// Whether a hold keeps any settled record from being applied.
    pub(crate) fn is_held_back(&self) -> bool {
        self.held().is_some_and(|held| held < self.settled())
    }

    /// Returns the highest LSN at which reads can be served.
    pub(crate) fn readable(&self) -> Lsn {
        let matched = self.stream.map_or(Lsn::ZERO, |stream| stream.matched);
        self.settled.max(matched.min(self.last()))
    }

    pub(crate) fn record(&self, lsn: Lsn) -> Option<&LogRecord> {
        let at = lsn.get().checked_sub(self.applied.get() + 1)?;
        self.records.get(at as usize)
    }

    pub(crate) fn record_mut(&mut self, lsn: Lsn) -> Option<&mut LogRecord> {
        let at = lsn.get().checked_sub(self.applied.get() + 1)?;
        self.records.get_mut(at as usize)
    }

    /// Reduces the capacity to `records` if that at least halves it, and returns whether it did.
    pub(crate) fn shrink_to(&mut self, records: usize) -> bool {
        let is_oversized = self.records.capacity() >= 2 * records;
        if is_oversized {
            self.records.shrink_to(records);
        }
        is_oversized
    }

    /// The unapplied records with their LSNs.
    pub(crate) fn records(&self) -> impl Iterator<Item = (Lsn, &LogRecord)> {
        let first = self.applied.get() + 1;
        self.records.iter().enumerate().map(move |(i, record)| (Lsn::new(first + i as u64), record))
    }

    /// Epoch of the record at `lsn`; `None` when there is none, or it is too old
    /// for the epoch history.
    pub(crate) fn epoch_at(&self, lsn: Lsn) -> Option<Epoch> {
        if lsn == Lsn::ZERO {
            return Some(Epoch::ZERO);
        }
        if lsn > self.last() {
            return None;
        }
        match self.epochs.partition_point(|span| span.first <= lsn) {
            0 => (lsn == self.applied).then_some(self.applied_epoch),
            n => Some(self.epochs[n - 1].epoch),
        }
    }

    pub(crate) fn mismatch(&self) -> Refusal {
        Refusal::Mismatch { last: self.last(), last_epoch: self.last_epoch() }
    }

    /// Validates a whole append without changing anything.
    pub(crate) fn accept(&self, held: HistoryId, append: &Append) -> Result<Accepted, Refusal> {
        if !history_matches(held, append.history) {
            return Err(Refusal::History { held });
        }
        if append.epoch != self.promised {
            return Err(Refusal::Fenced { promised: self.promised });
        }
        let stale = self.stream.is_some_and(|stream| append.session < stream.session);
        let prev = self.epoch_at(append.prev_lsn);
        let other_prev = prev != Some(append.prev_epoch);
        if stale || prev.is_none() || other_prev && !mutant::active(Mutant::PrevEpochIgnored) {
            return Err(self.mismatch());
        }
        let (mut lsn, mut epoch, mut known) = (append.prev_lsn, append.prev_epoch, 0);
        let mut blocks = self.blocks;
        for record in &append.records {
            lsn = lsn.next();
            let follows =
                record.lsn == lsn && record.epoch >= epoch && record.epoch <= append.epoch;
            // A record that the log already holds was validated when it first arrived.
            let is_known = lsn <= self.last();
            let fits = match is_known {
                true => self.epoch_at(lsn) == Some(record.epoch),
                false => is_well_formed(record, &mut blocks),
            };
            if !follows || !fits {
                return Err(self.mismatch());
            }
            epoch = record.epoch;
            known += usize::from(is_known);
        }
        Ok(Accepted { known, last: lsn })
    }

    /// Whether the log may be truncated to `last` for the engine of `epoch`.
    pub(crate) fn accept_truncate(&self, epoch: Epoch, last: Lsn) -> Result<(), Refusal> {
        if epoch != self.promised {
            return Err(Refusal::Fenced { promised: self.promised });
        }
        // Settled records are committed, so an engine that recovered correctly never truncates
        // them.
        if last < self.settled { Err(self.mismatch()) } else { Ok(()) }
    }

    /// Removes the newest record, in preparation for [`LogTransition::Truncate`].
    pub(crate) fn pop(&mut self) -> Option<(Lsn, LogRecord)> {
        let lsn = self.last();
        self.records.pop_back().map(|record| (lsn, record))
    }

    /// Removes the oldest record, in preparation for [`LogTransition::Applied`].
    pub(crate) fn pop_applied(&mut self) -> Option<(Lsn, LogRecord)> {
        let record = self.records.pop_front()?;
        self.applied = self.applied.next();
        self.applied_epoch = record.epoch;
        if let LogOp::Resize { blocks } = record.op {
            self.applied_blocks = blocks;
        }
        Some((self.applied, record))
    }

    /// Applies a state change and checks the order of the watermarks.
    ///
    /// # Panics
    /// If the step violates that order. The caller must first validate it with [`Self::accept`],
    /// [`Self::accept_truncate`] or the watermarks.
    #[inline(always)]
    pub(crate) fn step(&mut self, step: LogTransition) {
        match step {
            LogTransition::Match(session, lsn) => {
                assert!(lsn <= self.last(), "the matched LSN is beyond the end of the log");
                let matched = self.stream.map_or(lsn, |stream| stream.matched.max(lsn));
                self.stream = Some(AppendStream { session, matched });
                self.settle();
            }
            LogTransition::Push(record) => {
                assert!(record.epoch >= self.last_epoch(), "epochs never go back");
                if self.epochs.last().is_none_or(|span| span.epoch < record.epoch) {
                    let first = self.last().next();
                    self.epochs.push(EpochSpan { epoch: record.epoch, first });
                }
                if let LogOp::Resize { blocks } = record.op {
                    self.blocks = blocks;
                }
                self.records.push_back(record);
            }
            LogTransition::Commit(lsn) => {
                self.commit = self.commit.max(lsn);
                self.settle();
            }
            LogTransition::Durable(lsn) => {
                assert!(lsn >= self.durable, "the durable LSN went back");
                self.durable = lsn;
            }
            LogTransition::Known { committed, above_cut } => {
                self.known = self.known.max(committed);
                if above_cut {
                    self.known_above_cut = self.known_above_cut.max(committed);
                }
            }
            LogTransition::Cut => self.known_above_cut = self.applied,
            LogTransition::Start => self.known = self.known_above_cut.max(self.applied),
            LogTransition::Floor(lsn) => {
                assert!(lsn >= self.floor && lsn <= self.appliable(), "only settled is applied");
                let before = std::mem::replace(&mut self.floor, lsn);
                if self.changes.is_active() {
                    self.add_changes(before);
                }
            }
            LogTransition::Applied(lsn) => {
                assert!(
                    lsn == self.applied && lsn == self.floor,
                    "an apply pass must reach the floor"
                );
                let keep = self.epochs.partition_point(|span| span.first <= lsn);
                let excess = keep.saturating_sub(EPOCHS_KEPT);
                self.epochs.drain(..excess);
            }
            LogTransition::Truncate(last) => {
                assert!(
                    last >= self.settled && last >= self.last(),
                    "the truncated records must already be removed"
                );
                self.durable = self.durable.min(last).min(self.last());
                self.epochs.retain(|span| span.first <= last);
                self.blocks = self.blocks_at(last);
                if let Some(stream) = &mut self.stream {
                    stream.matched = stream.matched.min(last);
                }
            }
            LogTransition::Promise(epoch) => {
                let back = mutant::active(Mutant::PromiseRegresses);
                assert!(epoch >= self.promised || back, "promises never go back");
                if epoch > self.promised || back {
                    self.promised = epoch;
                    self.stream = None;
                }
            }
            LogTransition::Begin(epoch) => {
                assert!(epoch >= self.promised, "promises never go back");
                (self.promised, self.stream) = (epoch, None);
                self.changes.clear();
                // Cap the commit LSN at the end of the log, because the new history reuses the LSNs
                // of committed records that never reached this replica.
                self.commit = self.commit.min(self.last());
            }
            LogTransition::Hold(held) => {
                assert!(
                    held.is_none_or(|held| held >= self.floor),
                    "a hold must not be below the floor"
                );
                self.held = held;
            }
            LogTransition::Jump(Jump { applied, applied_epoch, epochs, blocks }) => {
                assert!(
                    self.records.is_empty() && applied >= self.applied,
                    "a jump needs an empty log and must not go backwards"
                );
                // End any hold, because the jump replaces the state that it kept readable.
                self.held = None;
                self.changes.clear();
                (self.applied, self.applied_epoch) = (applied, applied_epoch);
                (self.floor, self.durable, self.settled) = (applied, applied, applied);
                (self.known, self.known_above_cut) = (applied, applied);
                self.commit = self.commit.max(applied);
                self.epochs = epochs;
                (self.blocks, self.applied_blocks) = (blocks, blocks);
            }
        }
        self.check();
    }

    /// Sets the watermarks after recovery. Every recovered record is durable, and the WAL recorded
    /// that those up to `settled` are committed.
    pub(crate) fn recovered(&mut self, settled: Lsn) {
        self.durable = self.last();
        self.settled = self.settled.max(settled.min(self.last()));
        self.commit = self.commit.max(self.settled);
        self.known = self.settled;
        let entries =
            || self.records().map(|(lsn, record)| (lsn, record.logged.map(|it| it.entry)));
        let out_of_order = entries().zip(entries().skip(1)).filter(|(it, next)| it.1 > next.1);
        self.carried = out_of_order.last().map_or(self.applied, |((lsn, _), _)| lsn);
        self.check();
    }

    /// Tracks the blocks that change after the applied LSN.
    pub(crate) fn track_changes(&mut self) {
        self.changes.begin(self.applied);
        self.add_changes(self.applied);
    }

    /// Adds the records between `above` and the floor to the tracker.
    fn add_changes(&mut self, above: Lsn) {
        let [from, to] = [above, self.floor].map(|lsn| (lsn.get() - self.applied.get()) as usize);
        for LogRecord { op, .. } in self.records.range(from..to) {
            match op {
                // A revert may change any block, so stop tracking.
                LogOp::Snapshot(SnapshotOp::Revert { .. }) => self.changes.clear(),
                op => op.range().into_iter().for_each(|range| self.changes.add(range)),
            }
        }
    }

    fn settle(&mut self) {
        if let Some(stream) = self.stream {
            let early = mutant::active(Mutant::ApplyBeforeCommit);
            let commit = if early { self.last() } else { self.commit };
            self.settled = self.settled.max(commit.min(stream.matched).min(self.last()));
        }
    }

    fn check(&self) {
        let last = self.last();
        let is_ordered = (self.applied <= self.floor && self.floor <= self.settled)
            && (self.floor <= self.known() && self.known <= self.settled)
            && (self.floor <= self.durable && self.durable <= last)
            && self.settled <= last;
        if !is_ordered {
            self.panic_unordered();
        }
    }

    #[cold]
    fn panic_unordered(&self) -> ! {
        panic!("the log's watermarks are out of order: {self:?}")
    }
}

/// Number of applied epoch spans to retain, which is as many as a volume page of the store holds.
pub(crate) const EPOCHS_KEPT: usize = 160;

/// Whether a replica of history `held` may accept an engine of history `other`.
pub(crate) fn history_matches(held: HistoryId, other: HistoryId) -> bool {
    held == other || mutant::active(Mutant::OldHistoryLetIn)
}

#[cfg(test)]
#[path = "log_tests.rs"]
mod tests;
