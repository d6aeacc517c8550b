//! The calls that keep a disk store within the node's memory budget (ADR 0099).

use crate::MemoryShare;
use crate::disk_store::{DiskStore, StoreError};
use holdfast_io::{Disk, IoQueue};

impl DiskStore {
    /// Changes the limit on unapplied data. A running apply pass ends under the old limit.
    pub fn limit_unapplied(&mut self, bytes_max: u64) {
        self.journal.next_limit = Some(bytes_max);
    }

    /// Withholds credits while this much payload is not durable yet.
    pub fn limit_unwritten(&mut self, bytes_max: u64) {
        self.journal.wal_queue.unwritten.bytes_max = bytes_max;
    }

    /// Counts the changed block tracking of later catch-ups against `share`.
    pub fn limit_tracking(&mut self, share: MemoryShare) {
        self.peers.awaited.tracking_memory = share;
    }

    /// Whether unwritten payload limits the credits although the log accepts every record.
    #[must_use]
    pub fn is_short_of_memory(&self) -> bool {
        self.journal.wal_queue.unwritten.is_scarce() && self.journal.wal_queue.wait.is_none()
    }

    /// Whether the log holds more than this store would admit, and so was written under a higher limit.
    pub(crate) fn exceeds_unapplied_limit(&self) -> bool {
        self.replicas.totals().settled > self.journal.limits().admitted_max()
    }

    /// Runs ordinary apply passes until they can do no more. No operation is in flight afterwards, so
    /// the disk can be opened again. This call blocks.
    pub(crate) fn apply_and_close(mut self, disk: &mut dyn Disk) -> Result<(), StoreError> {
        let (mut queue, mut done) = (IoQueue::new(), Vec::new());
        self.drain();
        loop {
            self.flush(&mut queue);
            disk.submit(&mut queue);
            if disk.in_flight() > 0 {
                disk.wait(&mut done);
                done.drain(..).for_each(|completion| self.complete(completion));
            } else if !self.wants_turn() {
                return self.failure().map_or(Ok(()), |it| Err(StoreError::Disk(it.clone())));
            }
        }
    }
}
