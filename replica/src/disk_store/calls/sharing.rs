//! The calls that divide the disk between volumes and background work.

use crate::disk_store::{DiskStore, sharing::DriveLoads};
use holdfast_types::StripeId;
use holdfast_wire::{ClientLoad, DiskShare};
use parking_lot::Mutex;
use std::sync::Arc;

impl DiskStore {
    /// Makes the volumes and the background work of this part compete with those of the other parts.
    pub(crate) fn share_loads(&mut self, drive: Arc<Mutex<DriveLoads>>) {
        let part = self.disk_id().part_index();
        self.sharing.join(drive, part);
    }

    /// Records the load of a volume, and returns its share of the disk.
    pub fn report_load(&mut self, stripe: StripeId, load: ClientLoad, now_ms: u64) -> DiskShare {
        // Reads that wait for a revert gain nothing if other volumes yield to them.
        if self.snapshots.queries.iter().any(|query| query.stripe == stripe) {
            return DiskShare { depth: None, background_bytes_per_s: self.background_rate() };
        }
        self.sharing.report(stripe, load, now_ms)
    }

    /// Advances the clock of rebuilds and scrubs, which is finer than that of [`Self::tick`].
    /// Returns whether paced work is due, which the next [`Self::flush`] starts.
    pub fn pace_background(&mut self, now_ms: u64) -> bool {
        self.sharing.background.advance(now_ms)
    }

    /// Returns the time at which [`Self::pace_background`] must be called, if any work waits.
    #[must_use]
    pub fn background_due_ms(&self) -> Option<u64> {
        self.sharing.background.due_ms()
    }

    /// Returns the current limit on rebuilds, scrubs and backups, in bytes per second.
    #[must_use]
    pub fn background_rate(&self) -> Option<u64> {
        self.sharing.background.rate()
    }
}
