//! Which epochs the log is of, and where this engine's own begins.

use holdfast_types::{Epoch, EpochSpan, Lsn};
use holdfast_wire::Promise;

#[derive(Debug, Default)]
pub(super) struct Past {
    /// First LSN of each epoch of the log, this one's included once it has started.
    spans: Vec<EpochSpan>,
    /// Those that begin below were taken over from members that lag behind all history.
    spans_from: Lsn,
    epoch_start: Lsn,
    /// The volume is served once all up to here is committed.
    start_last: Lsn,
}

impl Past {
    /// The history is that of the best log; this epoch begins behind it.
    pub(super) fn adopt(&mut self, best: &Promise) {
        self.spans.clone_from(&best.epochs);
        self.spans_from = best.epochs.first().map_or(best.last_lsn.next(), |span| span.first);
        self.epoch_start = best.last_lsn.next();
    }

    /// The epoch's first records are written, up to `last`.
    pub(super) fn started(&mut self, epoch: Epoch, last: Lsn) {
        self.spans.push(EpochSpan { epoch, first: self.epoch_start });
        self.start_last = last;
    }

    /// Zero until the best log is known.
    pub(super) fn epoch_start(&self) -> Lsn {
        self.epoch_start
    }

    pub(super) fn start_last(&self) -> Lsn {
        self.start_last
    }

    /// The spans to compare logs by. What was taken over from others does not say where it ends.
    pub(super) fn known(&self) -> &[EpochSpan] {
        &self.spans[self.spans.partition_point(|span| span.first < self.spans_from)..]
    }

    /// Epoch of the record `lsn`; zero before the first.
    pub(super) fn epoch_at(&self, lsn: Lsn) -> Epoch {
        let span = self.spans.iter().rev().find(|span| span.first <= lsn);
        span.map_or(Epoch::ZERO, |span| span.epoch)
    }

    /// What a member has applied is committed, so its history up to there is ours as well:
    /// it is all that the logs are known to share. It says the epoch of the member's last
    /// record, and no more: between it and the history that is left, others are missing.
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
