//! The log's epoch history: the first LSN of each epoch, including this engine's own.

use holdfast_types::{Epoch, EpochSpan, Lsn};
use holdfast_wire::Promise;

#[derive(Debug, Default)]
pub(super) struct EpochHistory {
    /// The first LSN of each epoch in the log, including the current epoch once it has started.
    spans: Vec<EpochSpan>,
    /// Spans that start below this LSN were copied from members that lag behind the best log's
    /// whole history.
    spans_from: Lsn,
    epoch_start: Lsn,
    /// The last of the epoch's initial records. The volume is served once it has committed.
    start_last: Lsn,
}

impl EpochHistory {
    /// Adopts the best log's history. This epoch starts at the following LSN.
    pub(super) fn adopt(&mut self, best: &Promise) {
        self.spans.clone_from(&best.epochs);
        self.spans_from = best.epochs.first().map_or(best.last_lsn.next(), |span| span.first);
        self.epoch_start = best.last_lsn.next();
    }

    /// Records that the epoch's initial records, up to `last`, have been appended.
    pub(super) fn started(&mut self, epoch: Epoch, last: Lsn) {
        self.spans.push(EpochSpan { epoch, first: self.epoch_start });
        self.start_last = last;
    }

    /// Returns the first LSN of this epoch, or zero until the best log is known.
    pub(super) fn epoch_start(&self) -> Lsn {
        self.epoch_start
    }

    pub(super) fn start_last(&self) -> Lsn {
        self.start_last
    }

    /// Returns the spans that can be used to compare logs. Spans copied from lagging members are
    /// excluded, because their ends are unknown.
    pub(super) fn known(&self) -> &[EpochSpan] {
        &self.spans[self.spans.partition_point(|span| span.first < self.spans_from)..]
    }

    /// Epoch of the record `lsn`; zero before the first.
    pub(super) fn epoch_at(&self, lsn: Lsn) -> Epoch {
        let span = self.spans.iter().rev().find(|span| span.first <= lsn);
        span.map_or(Epoch::ZERO, |span| span.epoch)
    }

    /// Merges in the history of a member that shares no epoch with the engine, and returns its
    /// applied LSN as the last LSN that the two logs are known to share.
    ///
    /// Applied records are committed, so the member's history up to that LSN is also the engine's.
    /// The copied spans only supply the epoch of the member's last record. Epochs may be missing
    /// between them and the engine's own history.
    pub(super) fn take_history(&mut self, promise: &Promise) -> Lsn {
        let spans = &mut self.spans;
        for span in promise.epochs.iter().filter(|span| span.first <= promise.applied_lsn) {
            let at = spans.partition_point(|held| held.first < span.first);
            let before = spans[..at].last().is_none_or(|held| held.epoch < span.epoch);
            if before && spans.get(at).is_none_or(|held| span.epoch < held.epoch) {
                spans.insert(at, *span);
            }
        }
        promise.applied_lsn
    }
}
