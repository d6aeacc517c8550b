//! Estimates how much of a catch-up is left, including the writes that arrive in the meantime.

use holdfast_types::{BLOCK_BYTES, Lsn, SLOT_BLOCKS};
use holdfast_wire::{
    catchup::{SlotCopy, SourceState},
    snapshot::SourceMap,
};

/// The cap on the estimated size of a pass relative to the previous pass. Above this ratio, the
/// engine throttles writes or reports that the replica cannot keep up.
const PASS_RATIO_MAX: f64 = 2.0 / 3.0;

/// What a replica has fetched since it fell behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CatchUpProgress {
    /// The start of the catch-up on the server's clock, after any wait for other catch-ups.
    pub began_ms: Option<u64>,
    /// The number of replies to requests for slots. It also grows while a scan finds no changes.
    pub replies: u64,
    /// The bytes of block data in those replies.
    pub bytes: u64,
    /// The number of records fetched.
    pub records: u64,
    /// The estimated final value of `bytes`. The estimate is zero while only records are needed,
    /// and otherwise always exceeds `bytes`.
    pub expected_bytes: u64,
}

/// Extrapolates from the part of the current pass that is done.
///
/// A pass scans one map after another. The *weight* of a map, which stands for its unknown amount of
/// data, is the number of its records or of the volume's slots, whichever is lower.
#[derive(Debug, Default)]
pub(super) struct ProgressMeter {
    pub(super) total: CatchUpProgress,
    /// The bytes of earlier passes.
    bytes_before: u64,
    /// The log's last LSN before and after this pass.
    span: (Lsn, Lsn),
    /// The newest LSN that a source has reported.
    newest: Lsn,
    slots: u64,
    /// The weights of the finished maps, the current map and the remaining maps, in that order.
    weights: [f64; 3],
}

impl ProgressMeter {
    pub(super) fn after(total: CatchUpProgress) -> Self {
        Self { total, ..Self::default() }
    }

    pub(super) fn pass_begins(&mut self, last: Lsn) {
        (self.bytes_before, self.span.0, self.weights) = (self.total.bytes, last, [0.0; 3]);
        self.total.expected_bytes = self.total.expected_bytes.max(1);
    }

    /// Makes an estimate from an earlier pass cover the records between `last` and `commit`.
    pub(super) fn lacks(&mut self, last: Lsn, commit: Lsn) {
        if self.total.expected_bytes > 0 {
            let left = records(last, commit).max(1.0) * BLOCK_BYTES as f64 / (1.0 - PASS_RATIO_MAX);
            self.total.expected_bytes = self.total.bytes.saturating_add(left as u64);
        }
    }

    pub(super) fn map_begins(
        &mut self,
        opened: &SourceState,
        map: Option<SourceMap>,
        mut above: Lsn,
    ) {
        (self.span.1, self.slots) =
            (opened.applied, opened.blocks.div_ceil(SLOT_BLOCKS as u64).max(1));
        let frozen =
            opened.maps.frozen.iter().skip_while(|it| map != Some(SourceMap::Frozen(it.id)));
        let mut weights = frozen.map(|it| it.lsn).chain([opened.applied]).map(|lsn| {
            records(std::mem::replace(&mut above, lsn), lsn).clamp(1.0, self.slots as f64)
        });
        self.weights =
            [self.weights[0] + self.weights[1], weights.next().unwrap_or(1.0), weights.sum()];
    }

    /// Counts a reply from a source whose applied LSN is `applied`. `scanned` is the number of the
    /// map's slots that are now done.
    pub(super) fn slots_received(&mut self, slots: &[SlotCopy], scanned: u64, applied: Lsn) {
        let blocks: u64 = slots.iter().map(|slot| u64::from(slot.mask.count_ones())).sum();
        self.total.replies += 1;
        self.total.bytes += blocks * BLOCK_BYTES as u64;
        self.newest = self.newest.max(applied);

        let [before, current, after] = self.weights;
        let done = (before + current * scanned.max(1) as f64 / self.slots as f64)
            / (before + current + after);
        let fetched = (self.total.bytes - self.bytes_before) as f64;
        // The next pass fetches the records written during the current pass. The first pass gives
        // no estimate of record size, so assume one block per record.
        let covered = match self.bytes_before {
            0 => fetched / BLOCK_BYTES as f64,
            _ => records(self.span.0, self.span.1) * done,
        };
        let ratio = (records(self.span.1, self.newest) / covered.max(1.0)).min(PASS_RATIO_MAX);
        let expected = self.bytes_before.saturating_add((fetched / done / (1.0 - ratio)) as u64);
        self.total.expected_bytes = expected.max(self.total.bytes + 1);
    }
}

fn records(above: Lsn, last: Lsn) -> f64 {
    last.get().saturating_sub(above.get()) as f64
}
