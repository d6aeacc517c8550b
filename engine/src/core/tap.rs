//! Copies committed writes and discards for continuous protection (ADR 0054).
//!
//! The buffer is bounded and the engine never waits for its reader. When it overflows, or the
//! volume is reverted, its contents are dropped, and the reader sees that by a jump in the LSNs.
//!
//! The engines of a striped volume share one buffer. Each adds a change before it acknowledges it, so
//! every prefix is a state that a crash could have left. The LSNs here are then
//! [positions](StripePlace::position), summed over the stripes (ADR 0098).

use super::{EncryptionState, EngineCore};
use holdfast_replica::{MemoryClaim, MemoryShare};
use holdfast_types::{
    BLOCK_BYTES, BlockNo, BlockRange, Lsn, StripePlace,
    mutant::{Mutant, active},
};
use holdfast_wire::{Record, RecordOp, snapshot::SnapshotOp};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    task::{Context, Poll, Waker},
};

/// The reader is woken at this much data, or at a proportional number of changes.
const WAKE_BYTES: usize = 4 << 20;
/// The buffer is dropped when it exceeds this size, which is twice the largest commit.
const BYTES_MAX: usize = 128 << 20;
/// A buffer may exceed its part of the node's memory for this long. A loss costs a new base backup, so
/// one large commit or a briefly delayed reader must not cause it.
const EXCESS_MS: u64 = 250;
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
#[derive(Debug, Default)]
pub struct Commits {
    /// The exclusive lower bound of the covered LSNs.
    pub after: Lsn,
    /// The commit LSN.
    pub last: Lsn,
    /// The changes in LSN order.
    pub changes: Vec<TappedChange>,
    /// The plaintext of all writes in `changes`.
    pub data: Vec<u8>,
    /// The volume's size in blocks at `last`.
    pub blocks: u64,
}

impl Commits {
    /// Returns the changes so far, and continues after them.
    fn take(&mut self) -> Self {
        let rest =
            Self { after: self.last, last: self.last, blocks: self.blocks, ..Self::default() };
        std::mem::replace(self, rest)
    }

    fn bytes(&self) -> usize {
        self.data.len() + self.changes.len() * CHANGE_BYTES
    }
}

/// The buffer between a volume's engines and their reader. It outlives the engines, and they stop
/// copying when its last clone is dropped.
#[derive(Clone, Debug, Default)]
pub struct CommitTap(Arc<Mutex<Buffer>>);

#[derive(Debug, Default)]
struct Buffer {
    commits: Commits,
    /// The engines that have not drained, and the time at which the first of the others did.
    running: usize,
    drained_ms: Option<u64>,
    reader: Option<Waker>,
    memory: MemoryClaim,
    excessive_since_ms: Option<u64>,
}

/// One engine's end of a [`CommitTap`].
#[derive(Debug, Default)]
pub(super) struct TapWriter {
    buffer: Weak<Mutex<Buffer>>,
    /// The last LSN and the time of each turn whose records are not all committed.
    turns: VecDeque<(Lsn, u64)>,
    pub(super) memory: MemoryShare,
}

impl CommitTap {
    /// Removes and returns what has been committed.
    #[must_use]
    pub fn take(&self) -> Commits {
        self.0.lock().take()
    }

    /// Returns the time at which the engines stopped cleanly, with a valid lease and all records
    /// committed. Otherwise returns `None`.
    #[must_use]
    pub fn drained_ms(&self) -> Option<u64> {
        let buffer = self.0.lock();
        buffer.drained_ms.filter(|_| buffer.running == 0)
    }

    /// Returns `Ready` when the buffer should be emptied without delay.
    pub fn poll_filling(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut buffer = self.0.lock();
        if buffer.commits.bytes() >= WAKE_BYTES || buffer.excessive_since_ms.is_some() {
            return Poll::Ready(());
        }
        buffer.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}

fn plus(lsn: Lsn, positions: u64) -> Lsn {
    Lsn::new(lsn.get() + positions)
}

impl Buffer {
    fn take(&mut self) -> Commits {
        self.memory.set(0);
        self.excessive_since_ms = None;
        self.commits.take()
    }

    /// Wakes the reader if the node needs this buffer's memory, and drops the contents if that does
    /// not help.
    fn keep_within_share(&mut self, now_ms: u64) {
        self.memory.set(self.commits.bytes());
        if !self.memory.is_excessive() {
            self.excessive_since_ms = None;
        } else if now_ms >= *self.excessive_since_ms.get_or_insert(now_ms) + EXCESS_MS {
            self.take();
        } else if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    fn push(
        &mut self,
        stripe: StripePlace,
        record: &Record,
        encryption: &mut EncryptionState,
        boot_ms: u64,
    ) {
        let commits = &mut self.commits;
        let mut lsn = commits.last.next();
        commits.last = plus(commits.last, stripe.position(Lsn::new(1)));
        let is_intact = match &record.op {
            // An engine without the key only repairs, which changes no contents.
            RecordOp::Write { .. } if encryption.is_locked() => true,
            &RecordOp::Write { range, ref data, ref crcs } => {
                let at = commits.data.len();
                commits.data.extend_from_slice(data);
                commits.changes.push(TappedChange { lsn, boot_ms, range, data: Some(at) });
                encryption.decrypt_own(range, crcs.auth(), &mut commits.data[at..])
            }
            RecordOp::Discard { range } => {
                const BLOCK: u64 = BLOCK_BYTES as u64;
                let owner = if active(Mutant::StripeShipsForeignDiscard) {
                    StripePlace::at(0, 1)
                } else {
                    stripe
                };
                for part in owner.parts(range.start.get() * BLOCK..range.end().get() * BLOCK) {
                    let range = BlockRange::new(
                        BlockNo::new(part.start / BLOCK),
                        (part.end - part.start) / BLOCK,
                    );
                    commits.changes.push(TappedChange { lsn, boot_ms, range, data: None });
                    lsn = lsn.next();
                }
                true
            }
            RecordOp::Snapshot(op) => !matches!(op, SnapshotOp::Revert { .. }),
            RecordOp::Resize { blocks } => {
                commits.blocks = commits.blocks.max(*blocks);
                true
            }
            RecordOp::EpochStart => true,
        };
        if !is_intact || commits.bytes() > BYTES_MAX {
            commits.take();
        }
        if let Some(reader) = self.reader.take_if(|_| commits.bytes() >= WAKE_BYTES) {
            reader.wake();
        }
    }
}

impl EngineCore {
    /// Starts to copy what this serving engine commits to `tap`, in place of any earlier one. The tap
    /// may be read once the engine of every stripe has started. With `unchanged`, the caller knows
    /// that the engine has had no request yet, so the tap covers its whole epoch.
    pub fn start_tap(&mut self, tap: &CommitTap, unchanged: bool) {
        let (stripe, mut buffer) = (self.volume.id.place(), tap.0.lock());
        buffer.running += 1;
        buffer.memory = self.tap.memory.claim();
        let (commits, reached) = (&mut buffer.commits, stripe.position(self.log.commit()));
        commits.last = plus(commits.last, reached);
        commits.blocks = commits.blocks.max(self.log.size().committed());
        commits.changes.iter_mut().for_each(|change| change.lsn = plus(change.lsn, reached));
        match self.log.epoch_history().epoch_start().prev().filter(|_| unchanged) {
            Some(before) => commits.after = plus(commits.after, stripe.position(before)),
            None => drop(commits.take()),
        }
        self.tap.buffer = Arc::downgrade(&tap.0);
        self.tap.turns.clear();
        self.tap_sequenced();
    }

    /// Notes the time of the records that this turn has sequenced.
    pub(super) fn tap_sequenced(&mut self) {
        let (TapWriter { buffer, turns, .. }, last) = (&mut self.tap, self.log.last());
        if buffer.strong_count() > 0 && turns.back().is_none_or(|(noted, _)| *noted < last) {
            turns.push_back((last, self.time.boot_ms));
        }
    }

    /// Copies the newly committed records, which start at `from`.
    pub(super) fn tap_committed(&mut self, from: Lsn) {
        let Some(buffer) = self.tap.buffer.upgrade() else { return };
        let (mut buffer, turns) = (buffer.lock(), &mut self.tap.turns);
        for record in self.log.window().between(from, self.log.commit()) {
            while turns.pop_front_if(|(last, _)| *last < record.lsn).is_some() {}
            let boot_ms = turns.front().map_or(self.time.boot_ms, |(_, at_ms)| *at_ms);
            buffer.push(self.volume.id.place(), record, &mut self.encryption, boot_ms);
        }
        buffer.keep_within_share(self.time.boot_ms);
    }

    /// Notes that the engine is about to release its leases with nothing in flight.
    pub(super) fn tap_drained(&mut self) {
        let buffer = std::mem::take(&mut self.tap).buffer.upgrade();
        if let Some(buffer) = buffer.filter(|_| self.has_lease(self.time.boot_ms)) {
            let mut buffer = buffer.lock();
            buffer.running -= 1;
            buffer.drained_ms.get_or_insert(self.time.boot_ms);
        }
    }
}
