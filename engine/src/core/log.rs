//! The engine's view of the log: its last LSN, commit LSN, epoch history and volume size. Only the
//! records in the window are held in memory.

use super::window::{LogWindow, payload_bytes};
use super::{CommandBuffer, EngineCommand, epoch_history::EpochHistory, size::SizeTracker};
use holdfast_replica::MemoryClaim;
use holdfast_types::{BLOCK_BYTES, Epoch, Lsn};
use holdfast_wire::{Promise, Record, RecordOp, snapshot::SnapshotOp};

/// The maximum number of uncommitted records per volume. It bounds what is left in doubt if the
/// quorum is lost.
pub const UNCOMMITTED_RECORDS_MAX: u64 = 8192;
/// The maximum payload of uncommitted records: twice the largest request.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;
/// No further discard is sequenced while uncommitted ones cover this much. A replica that paces its
/// writers takes as long for them as for 256 small writes, and all its volumes queue behind them.
const UNCOMMITTED_DISCARD_BLOCKS_MAX: u64 = (2 << 30) / BLOCK_BYTES as u64;
/// The maximum payload in the window, including uncommitted records. Beyond it, committed records
/// are dropped even if a slow member has not acknowledged them, and that member must catch up.
pub const WINDOW_BYTES_MAX: usize = 2 * UNCOMMITTED_BYTES_MAX;
/// The maximum number of records in the window.
pub const WINDOW_RECORDS_MAX: usize = 4 * UNCOMMITTED_RECORDS_MAX as usize;

#[derive(Debug)]
pub(super) struct Log {
    window: LogWindow,
    /// The committed payload in the window.
    claim: MemoryClaim,
    /// The uncommitted payload. Its clients are charged for it too, but only until they leave or
    /// time out.
    uncommitted_claim: MemoryClaim,
    commit: Lsn,
    /// The records up to here are committed, and the volume's minimum number of members has stored
    /// them. It trails `commit` only while a commit quorum is smaller than that minimum.
    acknowledged: Lsn,
    uncommitted_bytes: usize,
    uncommitted_discard_blocks: u64,
    /// The discard and revert records that this engine has committed. Both deallocate blocks.
    discards: u64,
    /// The last snapshot record that this engine has committed.
    last_snapshot: Lsn,
    epoch_history: EpochHistory,
    size: SizeTracker,
}

impl Log {
    /// Creates the state before the best log is known. `blocks` is the desired volume size.
    pub(super) fn new(blocks: u64) -> Self {
        Self {
            window: LogWindow::new(Lsn::ZERO),
            claim: MemoryClaim::default(),
            uncommitted_claim: MemoryClaim::default(),
            commit: Lsn::ZERO,
            acknowledged: Lsn::ZERO,
            uncommitted_bytes: 0,
            uncommitted_discard_blocks: 0,
            discards: 0,
            last_snapshot: Lsn::ZERO,
            epoch_history: EpochHistory::default(),
            size: SizeTracker::of(blocks),
        }
    }

    pub(super) fn share_memory(&mut self, committed: MemoryClaim, uncommitted: MemoryClaim) {
        (self.claim, self.uncommitted_claim) = (committed, uncommitted);
    }

    pub(super) fn window(&self) -> &LogWindow {
        &self.window
    }

    /// The payload that the window can count on keeping for a member that lags.
    pub(super) fn window_capacity(&self) -> usize {
        self.claim.assured_bytes().min(WINDOW_BYTES_MAX)
    }

    pub(super) fn epoch_history(&self) -> &EpochHistory {
        &self.epoch_history
    }

    pub(super) fn size(&self) -> &SizeTracker {
        &self.size
    }

    pub(super) fn last(&self) -> Lsn {
        self.window.last()
    }

    pub(super) fn commit(&self) -> Lsn {
        self.commit
    }

    pub(super) fn acknowledged(&self) -> Lsn {
        self.acknowledged
    }

    /// Allows replies for the records up to `held`, which must be committed.
    pub(super) fn acknowledge_up_to(&mut self, held: Lsn) {
        self.acknowledged = self.acknowledged.max(held);
    }

    pub(super) fn discards(&self) -> u64 {
        self.discards
    }

    pub(super) fn last_snapshot(&self) -> Lsn {
        self.last_snapshot
    }

    /// Returns whether every sequenced record is committed.
    pub(super) fn all_is_committed(&self) -> bool {
        self.last() <= self.commit
    }

    /// Continues from the end of the best log.
    pub(super) fn adopt(&mut self, best: &Promise) {
        self.epoch_history.adopt(best);
        self.size.adopt(best.blocks);
        self.window = LogWindow::new(best.last_lsn);
    }

    /// See [`EpochHistory::take_history`].
    pub(super) fn take_history(&mut self, promise: &Promise) -> Lsn {
        self.epoch_history.take_history(promise)
    }

    /// Appends the epoch's first record, and a resize record if the volume is to grow.
    pub(super) fn start_epoch(&mut self, epoch: Epoch) {
        self.window.push(Record {
            lsn: self.epoch_history.epoch_start(),
            epoch,
            op: RecordOp::EpochStart,
        });
        if self.size.needs_resize() {
            self.append_size(epoch);
        }
        self.epoch_history.started(epoch, self.last());
    }

    /// Returns whether the limits on uncommitted records allow another with `bytes` of payload.
    pub(super) fn has_capacity_for(&self, bytes: u64) -> bool {
        let records = self.last().get() - self.commit.get();
        records < UNCOMMITTED_RECORDS_MAX
            && self.uncommitted_bytes + bytes as usize <= UNCOMMITTED_BYTES_MAX
            && (bytes == 0 || !self.uncommitted_claim.is_overdrawn())
    }

    pub(super) fn has_capacity_for_discard(&self) -> bool {
        self.uncommitted_discard_blocks < UNCOMMITTED_DISCARD_BLOCKS_MAX
    }

    /// Appends a record and returns its LSN.
    pub(super) fn append(&mut self, epoch: Epoch, op: RecordOp) -> Lsn {
        let lsn = self.last().next();
        let record = Record { lsn, epoch, op };
        self.uncommitted_bytes += payload_bytes(&record);
        self.uncommitted_claim.set(self.uncommitted_bytes);
        if let RecordOp::Discard { range } = &record.op {
            self.uncommitted_discard_blocks += range.count;
        }
        self.window.push(record);
        lsn
    }

    /// Marks the records of earlier epochs as committed up to `lsn`.
    pub(super) fn inherit_commit(&mut self, lsn: Lsn) {
        self.commit = self.commit.max(lsn);
    }

    /// Commits up to `held`, which must belong to this epoch and be on a quorum. Returns the first
    /// newly committed LSN of this epoch.
    pub(super) fn commit_up_to(&mut self, held: Lsn) -> Lsn {
        let from = self.commit.next().max(self.epoch_history.epoch_start());
        for record in self.window.between(from, held) {
            self.uncommitted_bytes -= payload_bytes(record);
            match &record.op {
                RecordOp::Discard { range } => {
                    self.discards += 1;
                    self.uncommitted_discard_blocks -= range.count;
                }
                RecordOp::Snapshot(op) => {
                    self.discards += u64::from(matches!(op, SnapshotOp::Revert { .. }));
                    self.last_snapshot = record.lsn;
                }
                RecordOp::Write { .. } | RecordOp::EpochStart | RecordOp::Resize { .. } => {}
            }
        }
        self.uncommitted_claim.set(self.uncommitted_bytes);
        self.commit = held;
        from
    }

    /// Drops committed records up to `confirmed`, and further committed ones while the window
    /// exceeds its limits or its part of the node's memory.
    pub(super) fn trim(&mut self, confirmed: Lsn) {
        while self.window.first() <= self.commit
            && (self.window.first() <= confirmed
                || self.window.bytes() > WINDOW_BYTES_MAX
                || self.window.len() > WINDOW_RECORDS_MAX)
        {
            self.window.pop();
        }
        self.update_claim();
        while self.exceeds_share() {
            self.window.pop();
            self.update_claim();
        }
    }

    fn update_claim(&mut self) {
        self.claim.set(self.window.bytes().saturating_sub(self.uncommitted_bytes));
    }

    /// Whether the node needs the memory of the oldest record. A record stays while its client waits.
    pub(super) fn exceeds_share(&self) -> bool {
        self.claim.is_excessive() && self.window.first() <= self.acknowledged.min(self.commit)
    }

    /// Drops all records from the window.
    pub(super) fn close(&mut self) {
        self.window = LogWindow::new(self.last());
        self.uncommitted_claim.set(0);
        self.update_claim();
    }

    /// Sets the desired size. If the volume is being served and is already that large, it reports
    /// the size immediately.
    pub(super) fn resize(&mut self, blocks: u64, serves: bool, out: &mut CommandBuffer) {
        if serves && blocks <= self.size.committed() {
            out.push(EngineCommand::Resized { blocks: self.size.committed() });
        }
        self.size.want(blocks);
    }

    /// Appends a resize record for the desired size.
    pub(super) fn append_size(&mut self, epoch: Epoch) {
        let blocks = self.size.wanted();
        let lsn = self.append(epoch, RecordOp::Resize { blocks });
        self.size.logged(lsn, blocks);
    }

    /// Emits `EngineCommand::Resized` for each newly committed size.
    pub(super) fn announce_sizes(&mut self, out: &mut CommandBuffer) {
        while let Some(blocks) = self.size.next_committed(self.commit) {
            out.push(EngineCommand::Resized { blocks });
        }
    }
}
