//! The window: the in-memory tail of this epoch's log. It holds the uncommitted records, and the
//! committed ones that some member has not acknowledged.

use holdfast_types::Lsn;
use holdfast_wire::{Credits, Record, RecordOp};
use std::collections::VecDeque;

/// Records in LSN order without gaps.
#[derive(Debug)]
pub(super) struct LogWindow {
    /// The LSN of the first record held, or the next LSN if the window is empty.
    first: Lsn,
    records: VecDeque<CostedRecord>,
    bytes: usize,
    /// The total cost of the records below `first`.
    spent: Credits,
}

/// A record with the cumulative cost up to and including it.
#[derive(Debug)]
struct CostedRecord {
    record: Record,
    spent: Credits,
}

impl LogWindow {
    /// Creates an empty window whose next record follows `last`.
    pub(super) fn new(last: Lsn) -> Self {
        let spent = Credits::NONE;
        Self { first: last.next(), records: VecDeque::new(), bytes: 0, spent }
    }

    pub(super) fn first(&self) -> Lsn {
        self.first
    }

    /// LSN of the last record ever pushed.
    pub(super) fn last(&self) -> Lsn {
        Lsn::new(self.first.get() + self.records.len() as u64 - 1)
    }

    /// Payload bytes held.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns the cumulative cost up to `lsn`. For an LSN below the window, it returns the cost of
    /// all dropped records.
    pub(super) fn spent_at(&self, lsn: Lsn) -> Credits {
        match lsn.get().checked_sub(self.first.get()) {
            None => self.spent,
            Some(at) => self.records.get(at as usize).map_or(self.spent(), |costed| costed.spent),
        }
    }

    /// Returns the cumulative cost of all records.
    pub(super) fn spent(&self) -> Credits {
        self.records.back().map_or(self.spent, |costed| costed.spent)
    }

    /// Appends a record.
    ///
    /// # Panics
    ///
    /// Panics if `record` does not have the next LSN.
    #[inline]
    pub(super) fn push(&mut self, record: Record) {
        assert_eq!(record.lsn, self.last().next(), "LSNs have no gaps");
        self.bytes += payload_bytes(&record);
        let spent = self.spent().plus(Credits::of(&record.op));
        self.records.push_back(CostedRecord { record, spent });
    }

    /// Iterates over the records starting at `from`, each with its cumulative cost.
    ///
    /// # Panics
    ///
    /// Panics if `from` is below the window.
    pub(super) fn from(&self, from: Lsn) -> impl Iterator<Item = (&Record, Credits)> {
        assert!(from >= self.first, "LSN {from} left the window, which starts at {}", self.first);
        let records = self.records.range((from.get() - self.first.get()) as usize..);
        records.map(|costed| (&costed.record, costed.spent))
    }

    /// The records from `from` to `last`, both included.
    #[inline]
    pub(super) fn between(&self, from: Lsn, last: Lsn) -> impl Iterator<Item = &Record> {
        self.from(from).take((last.get() - from.get() + 1) as usize).map(|(record, _)| record)
    }

    pub(super) fn pop(&mut self) {
        if let Some(CostedRecord { record, spent }) = self.records.pop_front() {
            self.bytes -= payload_bytes(&record);
            self.first = self.first.next();
            self.spent = spent;
        }
    }
}

pub(super) fn payload_bytes(record: &Record) -> usize {
    match &record.op {
        RecordOp::Write { range, .. } => range.bytes() as usize,
        RecordOp::Discard { .. }
        | RecordOp::EpochStart
        | RecordOp::Resize { .. }
        | RecordOp::Snapshot(_) => 0,
    }
}
