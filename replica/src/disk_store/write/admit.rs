//! Admission control for appends. Besides continuing the log, an append must contain only
//! well-formed records and must fit the available space. Appends come from remote peers, so a
//! failed check is a rejection and never a panic.

use crate::disk_store::{
    state::{
        record::charge_on_arrival,
        replica::{Replica, ReplicaNo},
        snapshot_ops::pages_shared_by,
    },
    write::append::Appender,
};
use crate::store::{MapId, MapLookup};
use holdfast_types::SLOT_BLOCKS;
use holdfast_wire::{
    Credits, ENCRYPTED_DISCARD_SLOTS_MAX, Record, RecordOp, Refusal, snapshot::SnapshotOp,
};
use std::collections::BTreeSet;

/// The cap on unsettled bytes, as a fraction of the unapplied limit. It is more than one engine's
/// credits, and less than would stall other volumes.
const UNSETTLED_MAX: (u64, u64) = (3, 2);
/// Writes use fresh slots only while this many other slots are free (or an eighth of a small disk).
/// It equals an engine's limit on records in flight.
const SPARE_SLOTS: u64 = 8192;
const SPARE_PART: u64 = 8;
/// Maximum number of records that open an epoch: the epoch start and a resize.
const BEGIN_RECORDS_MAX: usize = 2;

impl Appender<'_> {
    /// Checks that there is memory and WAL space for new records. Several engines may have been
    /// offered the same space, so even one that respects its credits can be rejected.
    pub(crate) fn may_take(
        &self,
        replica_no: ReplicaNo,
        replica: &Replica,
        new: &[Record],
    ) -> Result<(), Refusal> {
        let Some(first) = new.first() else { return Ok(()) };
        if !new.iter().all(|record| matches_encryption(record, replica.encrypted)) {
            return Err(Refusal::Encryption);
        }
        if replica.is_crossing() || self.peers.excludes_records(replica_no) {
            return Err(replica.log.mismatch());
        }
        // An epoch start settles all earlier records, so it is exempt from the limits. It occurs
        // only once per epoch.
        let begins = matches!(first.op, RecordOp::EpochStart)
            && first.epoch > replica.log.last_epoch()
            && new.len() <= BEGIN_RECORDS_MAX;
        let charge: u64 = new.iter().map(|record| charge_on_arrival(&record.op)).sum();
        let (counts, limits) = (self.replicas.totals(), self.journal.limits());
        let memory = counts.unapplied + charge > limits.admitted_max();
        let unsettled = counts.unapplied - counts.settled;
        let (parts, of) = UNSETTLED_MAX;
        let limit = (limits.unapplied_max * parts / of).min(limits.unsettled_max());
        // If nothing else is unsettled, an append passes this check however small the limit is.
        let ring = unsettled > 0 && unsettled + charge > limit;
        if !begins && (memory || ring) { Err(Refusal::Full) } else { Ok(()) }
    }

    /// Checks that there are slots for the new records, because applying must never run out. An
    /// engine also sends records to replicas that have less space than the rest.
    ///
    /// Returns `true` if there are enough to use fresh slots as well. A nearly full disk overwrites
    /// mapped slots in place instead. Engines rely on overwrites needing no space, and on the free
    /// slots remaining available for other records. Those may all arrive at once, from a new engine
    /// that must replicate what only one replica holds.
    pub(crate) fn has_slots_for(
        &mut self,
        replica_no: ReplicaNo,
        new: &[Record],
    ) -> Result<bool, Refusal> {
        self.may_share_pages(replica_no, new)?;
        let available = self.storage.available();
        let writes = || {
            new.iter().filter_map(|record| match &record.op {
                RecordOp::Write { range, .. } => Some(*range),
                _ => None,
            })
        };
        let spare = SPARE_SLOTS.min(self.storage.store.slots() / SPARE_PART);
        let needed: u64 = writes().map(|range| Credits::of_write(range).slots).sum();
        if needed + self.storage.store.own_spare_slots(spare) <= available {
            return Ok(true);
        }
        let Some(replica) = self.replicas.get(replica_no) else {
            return Err(Refusal::Unknown);
        };
        // A slot needs new space after each barrier, so count it once per interval between
        // barriers.
        let (mut lacking, mut barriers) = (BTreeSet::new(), 0);
        for record in new {
            let range = match &record.op {
                RecordOp::Write { range, .. } => *range,
                RecordOp::Snapshot(SnapshotOp::Create { .. } | SnapshotOp::Revert { .. }) => {
                    barriers += 1;
                    continue;
                }
                _ => continue,
            };
            for (slot, _) in range.slots() {
                if barriers == 0 && self.replicas.has_reserved_space(replica, slot) {
                    continue;
                }
                if barriers == 0 && replica.snapshot_ops.last_barrier().is_none() {
                    match self.storage.store.lookup(replica.stripe, slot) {
                        MapLookup::Record(map)
                            if self.storage.store.is_writable(replica.stripe, &map) =>
                        {
                            continue;
                        }
                        // The slot may be mapped. Load its leaf, so that a retry of the append can
                        // tell.
                        MapLookup::Miss => self.storage.store.load(replica.stripe, slot),
                        MapLookup::Record(_) | MapLookup::Absent => {}
                    }
                }
                lacking.insert((barriers, slot));
            }
        }
        let head = MapId::Head(replica.stripe);
        if lacking.len() as u64 > self.storage.unclaimed_for(head) {
            self.storage.review_reserved(self.replicas);
            if lacking.len() as u64 > self.storage.unclaimed_for(head) {
                return Err(self.storage.space.refuse());
            }
        }
        Ok(false)
    }

    /// Checks that there is space to copy the map pages that new snapshots and reverts will share.
    fn may_share_pages(&mut self, replica_no: ReplicaNo, new: &[Record]) -> Result<(), Refusal> {
        let (store, space) = (&self.storage.store, &self.storage.space);
        let shares = |record: &Record| match &record.op {
            RecordOp::Snapshot(op) => {
                Some(pages_shared_by(op, self.replicas.get(replica_no)?.stripe, store))
            }
            _ => None,
        };
        let pages: u64 = new.iter().filter_map(shares).sum();
        if pages == 0 || store.may_share_pages(space.pages() + pages, space.reserved()) {
            return Ok(());
        }
        self.storage.store.want_growth();
        Err(self.storage.space.refuse())
    }
}

/// Whether a record is valid for the volume's encryption setting.
fn matches_encryption(record: &Record, encrypted: bool) -> bool {
    match &record.op {
        RecordOp::Write { crcs, .. } => crcs.suit(encrypted),
        RecordOp::Discard { range } => {
            !encrypted || range.count <= ENCRYPTED_DISCARD_SLOTS_MAX * SLOT_BLOCKS as u64
        }
        RecordOp::EpochStart | RecordOp::Resize { .. } | RecordOp::Snapshot(_) => true,
    }
}
