//! What is on its way into the write-ahead log.

use super::append::{Outgoing, Pending};
use holdfast_wal::{EntryId, Placed};
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct Intake {
    /// Data for fresh slots that has not started, oldest first.
    pub(super) fresh_runs: VecDeque<super::fresh::FreshRun>,
    /// The meta of the entry that is being logged.
    pub(super) meta: Vec<u8>,
    pub(super) outbox: VecDeque<Outgoing>,
    /// In the log, but not durable yet.
    pub(super) pending: VecDeque<(EntryId, Pending)>,
    pub(super) placed: Vec<Placed>,
    pub(super) placed_upto: EntryId,
    /// Entries that are not copies, since the last round's cut.
    pub(super) entries_since_cut: u64,
    /// Fresh slots that data was put into, since then.
    pub(super) fresh_since_cut: u64,
    /// The ring had no room for the outbox.
    pub(super) blocked: bool,
    /// The log is damaged and takes no entries.
    pub(super) damaged: bool,
}

impl super::Shelf {
    /// Entries of the log that are not durable yet.
    #[must_use]
    pub fn entries_under_way(&self) -> usize {
        self.intake.pending.len()
    }
}
