//! The log as its engine knows it: where it ends, how far it is committed, which epochs it is of and what size
//! it gives the volume. Of its records, those in the window are here.

use super::window::{Window, payload_bytes};
use super::{Command, Output, past::Past, size::Size};
use holdfast_types::{Epoch, Lsn};
use holdfast_wire::{Promise, Record, RecordOp};

/// Records with an LSN and without a commit, in one volume: what a quorum that
/// is about to be lost can leave undecided.
pub const UNCOMMITTED_RECORDS_MAX: u64 = 8192;
/// Their payload: two of the largest requests.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;
/// Committed records are kept for members that have not confirmed them up to
/// this much payload in all, uncommitted ones included; then the slow member is left behind.
pub const WINDOW_BYTES_MAX: usize = 2 * UNCOMMITTED_BYTES_MAX;
/// And up to this many.
pub const WINDOW_RECORDS_MAX: usize = 4 * UNCOMMITTED_RECORDS_MAX as usize;

#[derive(Debug)]
pub(super) struct Log {
    window: Window,
    commit: Lsn,
    uncommitted_bytes: usize,
    /// Records of discards that this engine has committed.
    discards: u64,
    past: Past,
    size: Size,
}

impl Log {
    /// Before the best log is known; the volume is to have so many blocks.
    pub(super) fn new(blocks: u64) -> Self {
        Self {
            window: Window::new(Lsn::ZERO),
            commit: Lsn::ZERO,
            uncommitted_bytes: 0,
            discards: 0,
            past: Past::default(),
            size: Size::of(blocks),
        }
    }

    pub(super) fn window(&self) -> &Window {
        &self.window
    }

    pub(super) fn past(&self) -> &Past {
        &self.past
    }

    pub(super) fn size(&self) -> &Size {
        &self.size
    }

    pub(super) fn last(&self) -> Lsn {
        self.window.last()
    }

    pub(super) fn commit(&self) -> Lsn {
        self.commit
    }

    pub(super) fn discards(&self) -> u64 {
        self.discards
    }

    /// All that was given an LSN is committed.
    pub(super) fn all_is_committed(&self) -> bool {
        self.last() <= self.commit
    }

    /// Goes on from the end of the best log.
    pub(super) fn adopt(&mut self, best: &Promise) {
        self.past.adopt(best);
        self.size.adopt(best.blocks);
        self.window = Window::new(best.last_lsn);
    }

    /// See [`Past::take_history`].
    pub(super) fn take_history(&mut self, promise: &Promise) -> Lsn {
        self.past.take_history(promise)
    }

    /// Writes the epoch's first records.
    pub(super) fn start_epoch(&mut self, epoch: Epoch) {
        self.window.push(Record { lsn: self.past.epoch_start(), epoch, op: RecordOp::EpochStart });
        if self.size.is_to_grow() {
            self.append_size(epoch);
        }
        self.past.started(epoch, self.last());
    }

    /// Whether one more record, of so many bytes, may be without a commit.
    pub(super) fn takes(&self, bytes: u64) -> bool {
        let records = self.last().get() - self.commit.get();
        records < UNCOMMITTED_RECORDS_MAX
            && self.uncommitted_bytes + bytes as usize <= UNCOMMITTED_BYTES_MAX
    }

    /// Gives out the next LSN.
    pub(super) fn append(&mut self, epoch: Epoch, op: RecordOp) -> Lsn {
        let lsn = self.last().next();
        let record = Record { lsn, epoch, op };
        self.uncommitted_bytes += payload_bytes(&record);
        self.window.push(record);
        lsn
    }

    /// Takes the records of earlier epochs for committed up to `lsn`.
    pub(super) fn inherit_commit(&mut self, lsn: Lsn) {
        self.commit = self.commit.max(lsn);
    }

    /// A quorum holds all up to `held`, which is of this epoch. Returns the first record that is committed by that.
    pub(super) fn commit_up_to(&mut self, held: Lsn) -> Lsn {
        let from = self.commit.next().max(self.past.epoch_start());
        for record in self.window.between(from, held) {
            self.uncommitted_bytes -= payload_bytes(record);
            self.discards += u64::from(matches!(record.op, RecordOp::Discard { .. }));
        }
        self.commit = held;
        from
    }

    /// Lets go of committed records: those up to `confirmed`, and more while the window is too large.
    pub(super) fn trim(&mut self, confirmed: Lsn) {
        while self.window.first() <= self.commit
            && (self.window.first() <= confirmed
                || self.window.bytes() > WINDOW_BYTES_MAX
                || self.window.len() > WINDOW_RECORDS_MAX)
        {
            self.window.pop();
        }
    }

    /// Lets go of all records.
    pub(super) fn close(&mut self) {
        self.window = Window::new(self.last());
    }

    /// The volume is to have so many blocks. One that is served and has them says so at once.
    pub(super) fn resize(&mut self, blocks: u64, serves: bool, out: &mut Output) {
        if serves && blocks <= self.size.committed() {
            out.push(Command::Resized { blocks: self.size.committed() });
        }
        self.size.want(blocks);
    }

    /// Gives the size that is wanted an LSN.
    pub(super) fn append_size(&mut self, epoch: Epoch) {
        let blocks = self.size.wanted();
        let lsn = self.append(epoch, RecordOp::Resize { blocks });
        self.size.logged(lsn, blocks);
    }

    /// Tells of the sizes that are committed by now.
    pub(super) fn announce_sizes(&mut self, out: &mut Output) {
        while let Some(blocks) = self.size.next_committed(self.commit) {
            out.push(Command::Resized { blocks });
        }
    }
}
