//! The calls that measure the drive, and divide it between volumes and background work.

use crate::disk_store::{
    DiskStore,
    scheduler::{DriveLoads, meter::Queue},
    state::wal_queue::OutboxItem,
};
use holdfast_types::StripeId;
use holdfast_wire::{ClientLoad, DiskShare, DriveReport};
use parking_lot::Mutex;
use std::sync::Arc;

impl DiskStore {
    /// Makes the volumes and the background work of this part compete with those of the other parts.
    pub(crate) fn share_loads(&mut self, drive: Arc<Mutex<DriveLoads>>) {
        let part = self.disk_id().part_index();
        self.scheduler.join(drive, part);
    }

    /// Records the load of a volume, and returns its share of the disk.
    pub fn report_load(&mut self, stripe: StripeId, load: ClientLoad, now_ms: u64) -> DiskShare {
        // Reads that wait for a revert gain nothing if other volumes yield to them.
        if self.snapshots.queries.iter().any(|query| query.stripe == stripe) {
            return DiskShare {
                background_bytes_per_s: self.background_rate(),
                ..DiskShare::default()
            };
        }
        self.scheduler.report(stripe, load, now_ms)
    }

    /// Returns what the drive tells engines about itself.
    #[must_use]
    pub fn drive_report(&self) -> DriveReport {
        self.scheduler.describe()
    }

    /// Lets the volumes of the paced records take turns. A control entry must follow all earlier records.
    #[cold]
    pub(crate) fn order_outbox(&mut self) {
        let (queue, replicas) = (&mut self.journal.wal_queue, &self.replicas);
        if queue.has_control || replicas.totals().active < 2 {
            return;
        }
        self.scheduler.order(&mut queue.outbox, |item| match item {
            OutboxItem::Record { replica_no, charge, .. } => (
                replicas.get(*replica_no).map(|it| it.stripe.volume()).unwrap_or_default(),
                *charge,
            ),
            OutboxItem::Control(_) => unreachable!("the outbox has only records"),
        });
    }

    /// Measures the drive's queue. Call this after [`Self::complete`], and before new operations
    /// start. `in_flight` returns [`holdfast_io::Disk::in_flight`], at most once in a millisecond.
    #[inline]
    pub fn sample_queue(&mut self, now_ms: u64, in_flight: impl FnOnce() -> usize) {
        if self.scheduler.meter.is_sample_due(now_ms) {
            let operations = in_flight();
            let reads = self.readers.reads.waiting_for_disk(operations);
            let is_paced = self.journal.wal_queue.wait.is_some();
            let transfers = self.peers.copies.in_flight().min(operations);
            self.scheduler.meter.sample(now_ms, Queue { operations, reads, transfers, is_paced });
        }
    }

    /// Advances the clock of rebuilds and scrubs, which is finer than that of [`Self::tick`].
    /// Returns whether paced work is due, which the next [`Self::flush`] starts.
    pub fn pace_background(&mut self, now_ms: u64) -> bool {
        self.scheduler.background.advance(now_ms)
    }

    /// Returns the time at which [`Self::pace_background`] must be called, if any work waits.
    #[must_use]
    pub fn background_due_ms(&self) -> Option<u64> {
        self.scheduler.background.due_ms()
    }

    /// Returns the current limit on rebuilds, scrubs and backups, in bytes per second.
    #[must_use]
    pub fn background_rate(&self) -> Option<u64> {
        self.scheduler.background.rate()
    }
}
