//! Computes credits, the slots and WAL bytes that engines may use. They provide backpressure.

use crate::disk_store::state::{
    cache::UnappliedTotals, health::DiskStoreHealth, journal::Journal, replica::ReplicaNo,
    replicas::ReplicaTable, storage::Storage,
};
use holdfast_types::{DISCARD_SLOTS_MAX, SLOT_BLOCKS, StripeId};
use holdfast_wire::Credits;

/// The minimum WAL quota of a volume, if that much is available at all. It fits the record with the
/// highest charge, or a few of the largest writes.
const PART_WAL_BYTES_MIN: u64 = Credits::discard_wal_bytes(DISCARD_BLOCKS_MAX);
const _: () = assert!(PART_WAL_BYTES_MIN >= 1 << 20);

/// The size of the largest discard, which is the record with the highest charge.
const DISCARD_BLOCKS_MAX: u64 = DISCARD_SLOTS_MAX * SLOT_BLOCKS as u64;

/// The most charge that waits in the outbox while writers are paced. Its payload is in memory, and a
/// replica that the quorum does not wait for could otherwise collect a whole log of it.
const PACED_OUTBOX_MAX: u64 = 32 << 20;

/// Computes the credits of a disk and of each volume.
pub(crate) struct CreditCalculator<'a> {
    pub(crate) replicas: &'a ReplicaTable,
    pub(crate) journal: &'a Journal,
    pub(crate) storage: &'a Storage,
    pub(crate) health: &'a DiskStoreHealth,
}

impl CreditCalculator<'_> {
    pub(crate) fn credits_now(&self) -> Credits {
        let UnappliedTotals { unapplied, settled, carry, outgoing, .. } = *self.replicas.totals();
        let limit = self.journal.limits().unapplied_max.saturating_sub(unapplied);
        let limit =
            limit.min(self.journal.limits().unsettled_max().saturating_sub(unapplied - settled));
        // An unsettled record must fit in the ring a second time, so that it can be carried
        // forward.
        let twice = self.journal.wal.free_reserved_bytes().saturating_sub(carry + 2 * outgoing) / 2;
        let ring = self.journal.wal.free_bytes().saturating_sub(outgoing).min(twice);
        // Halve the space, because each payload block may need a header block of its own.
        let mut wal_bytes = limit.min(ring) / 2;
        if self.journal.wal_queue.is_paced() {
            wal_bytes = wal_bytes.min(PACED_OUTBOX_MAX.saturating_sub(outgoing) / 2);
        }
        if unapplied == 0 {
            // If nothing is unapplied, the credits cover the largest record however small the limit
            // is.
            wal_bytes = wal_bytes.max(Credits::discard_wal_bytes(DISCARD_BLOCKS_MAX));
        }
        let dead = self.health.is_dead();
        Credits {
            slots: if self.grants_slots() { self.storage.available() } else { 0 },
            wal_bytes: if dead { 0 } else { wal_bytes },
        }
    }

    /// Whether the disk can use its free slots.
    pub(crate) fn grants_slots(&self) -> bool {
        !self.health.is_dead() && !self.health.full.is_starved(self.replicas.totals().unapplied)
    }

    /// Returns the credits of one volume, within the memory for unwritten payload. A volume that has
    /// none may always send a few records, so that the others cannot starve it.
    pub(crate) fn credits_of_volume(&self, replica_no: ReplicaNo) -> Credits {
        let mut credits = self.log_credits_of(replica_no);
        let free_bytes = self.journal.wal_queue.unwritten.free_bytes();
        if free_bytes < credits.wal_bytes {
            let is_written =
                self.replicas.get(replica_no).is_some_and(|it| it.log.durable() >= it.log.last());
            let least = if is_written { PART_WAL_BYTES_MIN } else { 0 };
            credits.wal_bytes = credits.wal_bytes.min(free_bytes.max(least));
        }
        credits
    }

    /// Returns a volume's part of the log. Several engines may spend theirs concurrently, so the WAL
    /// bytes are divided among the volumes with unapplied records.
    ///
    /// Unsettled or held records can remain indefinitely if their engine stalls. A volume may
    /// therefore have only as much of them as remains free for all volumes. One stalled volume
    /// takes at most half of the limit and two take a third each, so some is always left. Settled
    /// records are applied soon and do not count.
    fn log_credits_of(&self, replica_no: ReplicaNo) -> Credits {
        let mut credits = self.credits_now();
        let is_active =
            self.replicas.get(replica_no).is_some_and(|replica| replica.totals.unapplied > 0);
        let active = self.replicas.totals().active + u64::from(!is_active);
        let part = (credits.wal_bytes / active).max(PART_WAL_BYTES_MIN);
        credits.wal_bytes =
            credits.wal_bytes.min(part).min(self.outbox_left(replica_no, credits, active));
        if let Some(bytes) = self.replicas.wal_quota_left(replica_no, self.journal.limits()) {
            credits.wal_bytes = credits.wal_bytes.min(bytes);
        }
        credits
    }

    /// Paced records use up the `credits` of all `active` volumes. Each may therefore have only its part
    /// of them, which a replica outside its quorum would otherwise exceed.
    fn outbox_left(&self, replica_no: ReplicaNo, credits: Credits, active: u64) -> u64 {
        let own = self.replicas.get(replica_no).map_or(0, |replica| replica.outgoing);
        if own == 0 || !self.journal.wal_queue.is_paced() {
            return u64::MAX;
        }
        let part = (self.replicas.totals().outgoing + 2 * credits.wal_bytes) / active;
        part.max(PART_WAL_BYTES_MIN).saturating_sub(own) / 2
    }

    /// Returns the volumes whose hold leaves too few credits for the next record. Abandoning the
    /// comparison is better than stalling clients or dropping the replica from its set.
    pub(crate) fn blocking_holds(&self) -> Vec<StripeId> {
        // Credits are normally at most half of the limit, so a small limit needs a lower threshold.
        let least = PART_WAL_BYTES_MIN.min(self.journal.limits().unapplied_max / 4);
        let held = self
            .replicas
            .held
            .iter()
            .filter_map(|replica_no| Some((*replica_no, self.replicas.get(*replica_no)?)));
        let in_the_way = held.filter(|(replica_no, replica)| {
            replica.log.is_held_back() && self.log_credits_of(*replica_no).wal_bytes < least
        });
        in_the_way.map(|(_, replica)| replica.stripe).collect()
    }
}
