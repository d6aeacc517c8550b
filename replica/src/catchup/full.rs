//! When a replica's disk is too full to catch up, frees the data that its source has already
//! deleted.
//!
//! A catch-up can fill the disk before it reaches the deletions and discards that would free space.
//! The replica therefore drops the deleted snapshots, and scans the rest of the pass for
//! tombstones. The catch-up still fails, and the next one finds the space (ADR 0070).

use super::{DiskStoreCall, Puller, PullerAction};
use holdfast_types::Lsn;

/// The pause after a scan, as a multiple of the scan's duration. Scans are expensive because they
/// also transfer the data that they skip.
const PAUSE_PER_SCAN: u64 = 10;

/// The state of the scan for tombstones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiscardScan {
    Paused,
    Allowed,
    Running { since_ms: u64 },
}

impl Puller {
    /// Lets the catch-up scan for tombstones if the disk turns out to be full.
    pub(crate) fn allow_discard_scan(&mut self) {
        self.discard_scan = DiscardScan::Allowed;
    }

    /// Returns the earliest time for the replica's next scan, if this catch-up has begun one.
    pub(crate) fn next_discard_scan_ms(&self, now_ms: u64) -> Option<u64> {
        let DiscardScan::Running { since_ms } = self.discard_scan else { return None };
        Some(now_ms + PAUSE_PER_SCAN * now_ms.saturating_sub(since_ms))
    }

    pub(super) fn scans_for_discards(&self) -> bool {
        matches!(self.discard_scan, DiscardScan::Running { .. })
    }

    /// Drops the snapshots that the source has deleted. Returns whether the catch-up should keep
    /// reading from the source, skipping data and applying only discards.
    pub(super) fn handle_full_disk(&mut self, now_ms: u64) -> bool {
        if let Some(opened) = self.opened.clone().filter(|_| !self.scans_for_discards()) {
            self.out.push(PullerAction::DiskStore(DiskStoreCall::DropDeleted(opened)));
        }
        // Skip the scan for a new replica, which would have to scan the whole volume.
        if self.discard_scan == DiscardScan::Allowed && self.above > Lsn::ZERO {
            self.discard_scan = DiscardScan::Running { since_ms: now_ms };
        }
        self.scans_for_discards()
    }
}
