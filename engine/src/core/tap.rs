//! Copies committed writes and discards for continuous protection (ADR 0054).
//!
//! The buffer is bounded and the engine never waits for its reader. When it overflows, or the
//! volume is reverted, its contents are dropped, and the reader sees that by a jump in the LSNs.

use super::{EncryptionState, EngineCore};
use holdfast_types::{BlockRange, Lsn};
use holdfast_wire::{Record, RecordOp, snapshot::SnapshotOp};
use std::{
    cell::RefCell,
    collections::VecDeque,
    rc::Rc,
    task::{Context, Poll, Waker},
};

/// The reader is woken at this much data, or at a proportional number of changes.
const WAKE_BYTES: usize = 4 << 20;
/// The buffer is dropped when it exceeds this size, which is twice the largest commit.
const BYTES_MAX: usize = 128 << 20;
/// The overhead charged for each change, which limits the buffer to half a million discards.
const CHANGE_BYTES: usize = 256;

/// A committed write or discard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TappedChange {
    /// The LSN of the change's log record.
    pub lsn: Lsn,
    /// The boot clock time at which the record was sequenced. For a committed record, this always
    /// precedes the time at which any later engine served. Its acknowledgements may arrive after
    /// that.
    pub boot_ms: u64,
    /// The blocks that were written or discarded.
    pub range: BlockRange,
    /// The offset of a write's plaintext in [`Commits::data`].
    pub data: Option<usize>,
}

/// Every change after `after`, up to and including `last`.
#[derive(Debug)]
pub struct Commits {
    /// The exclusive lower bound of the covered LSNs.
    pub after: Lsn,
    /// The commit LSN.
    pub last: Lsn,
    /// The changes in LSN order.
    pub changes: Vec<TappedChange>,
    /// The plaintext of all writes in `changes`.
    pub data: Vec<u8>,
}

impl Commits {
    fn after(lsn: Lsn) -> Self {
        Self { after: lsn, last: lsn, changes: Vec::new(), data: Vec::new() }
    }

    fn bytes(&self) -> usize {
        self.data.len() + self.changes.len() * CHANGE_BYTES
    }
}

/// The buffer between an engine and its reader. It outlives the engine, and the engine stops
/// copying when it is dropped.
#[derive(Debug)]
pub struct CommitTap {
    commits: Commits,
    /// The last LSN and the time of each turn whose records are not all committed.
    turns: VecDeque<(Lsn, u64)>,
    drained_ms: Option<u64>,
    reader: Option<Waker>,
}

impl CommitTap {
    /// Removes and returns what has been committed.
    pub fn take(&mut self) -> Commits {
        let empty = Commits::after(self.commits.last);
        std::mem::replace(&mut self.commits, empty)
    }

    /// Returns the time at which the engine stopped cleanly, with a valid lease and all records
    /// committed. Otherwise returns `None`.
    #[must_use]
    pub fn drained_ms(&self) -> Option<u64> {
        self.drained_ms
    }

    /// Returns `Ready` when the buffer should be emptied without delay.
    pub fn poll_filling(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.commits.bytes() >= WAKE_BYTES {
            return Poll::Ready(());
        }
        self.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    fn push(&mut self, record: &Record, encryption: &mut EncryptionState, now_ms: u64) {
        while self.turns.pop_front_if(|(last, _)| *last < record.lsn).is_some() {}
        let (lsn, boot_ms) = (record.lsn, self.turns.front().map_or(now_ms, |(_, at_ms)| *at_ms));
        let commits = &mut self.commits;
        commits.last = lsn;
        let is_intact = match &record.op {
            // An engine without the key only repairs, which changes no contents.
            RecordOp::Write { .. } if encryption.is_locked() => true,
            &RecordOp::Write { range, ref data, ref crcs } => {
                let at = commits.data.len();
                commits.data.extend_from_slice(data);
                commits.changes.push(TappedChange { lsn, boot_ms, range, data: Some(at) });
                encryption.decrypt_own(range, crcs.auth(), &mut commits.data[at..])
            }
            &RecordOp::Discard { range } => {
                commits.changes.push(TappedChange { lsn, boot_ms, range, data: None });
                true
            }
            RecordOp::Snapshot(op) => !matches!(op, SnapshotOp::Revert { .. }),
            RecordOp::EpochStart | RecordOp::Resize { .. } => true,
        };
        if !is_intact || commits.bytes() > BYTES_MAX {
            *commits = Commits::after(lsn);
        }
        if let Some(reader) = self.reader.take_if(|_| commits.bytes() >= WAKE_BYTES) {
            reader.wake();
        }
    }
}

impl EngineCore {
    /// Starts to copy what this serving engine commits, in place of any earlier tap. With
    /// `unchanged`, the caller knows that the engine has had no request yet, so the tap covers its
    /// whole epoch.
    pub fn start_tap(&mut self, unchanged: bool) -> Rc<RefCell<CommitTap>> {
        let mut commits = Commits::after(self.log.commit());
        if let Some(before) = self.log.epoch_history().epoch_start().prev().filter(|_| unchanged) {
            commits.after = before;
        }
        let tap = CommitTap { commits, turns: VecDeque::new(), drained_ms: None, reader: None };
        let tap = Rc::new(RefCell::new(tap));
        self.tap = Rc::downgrade(&tap);
        self.tap_sequenced();
        tap
    }

    /// Notes the time of the records that this turn has sequenced.
    pub(super) fn tap_sequenced(&mut self) {
        let Some(tap) = self.tap.upgrade() else { return };
        let (turns, last) = (&mut tap.borrow_mut().turns, self.log.last());
        if turns.back().is_none_or(|(noted, _)| *noted < last) {
            turns.push_back((last, self.time.boot_ms));
        }
    }

    /// Copies the newly committed records, which start at `from`.
    pub(super) fn tap_committed(&mut self, from: Lsn) {
        let Some(tap) = self.tap.upgrade() else { return };
        let mut tap = tap.borrow_mut();
        for record in self.log.window().between(from, self.log.commit()) {
            tap.push(record, &mut self.encryption, self.time.boot_ms);
        }
    }

    /// Notes that the engine is about to release its leases with nothing in flight.
    pub(super) fn tap_drained(&mut self) {
        if let Some(tap) = self.tap.upgrade().filter(|_| self.has_lease(self.time.boot_ms)) {
            tap.borrow_mut().drained_ms = Some(self.time.boot_ms);
        }
    }
}
