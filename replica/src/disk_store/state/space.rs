//! Reserves slots for unapplied records. `credits` computes what can be promised beyond that, and
//! `reserve` handles explicit requests when the credits run out.
//!
//! Applying never runs out of space, because one of these holds for every slot with an unapplied
//! write:
//! - The map has a physical slot for it that no snapshot shares, which is overwritten in place.
//! - One of its records is in a fresh slot, which becomes its physical slot.
//! - A free physical slot is *reserved* for it.
//!
//! An unapplied snapshot or revert is a *barrier*: every slot is shared after it. The rule therefore
//! holds separately for the records between each pair of barriers.
//!
//! When a record is logged, its map leaf is often not cached. A slot is then reserved as a
//! precaution, and released when the apply pass has read the leaf.

use crate::disk_store::{
    Event,
    state::{
        index::{SlotEntry, SlotIndex},
        output::OutputQueues,
        record::{LogOp, LogRecord},
        replica::ReplicaNo,
        replicas::ReplicaTable,
    },
};
use crate::store::{PhysSlot, SlotStore};
use holdfast_types::{DISCARD_SLOTS_MAX, SLOT_BLOCKS, SlotNo};
use holdfast_wal::EntryId;
use holdfast_wire::{Credits, Refusal};

/// The credit levels below which the disk store reports increases. The slots cover 32 of the
/// largest client requests, and the WAL bytes cover one such request.
const SHORT_SLOTS: u64 = 16384;
const SHORT_WAL_BYTES: u64 = 32 << 20;
/// With fewer WAL bytes than two of the largest records take, a writer may have to wait although
/// it has nothing in flight. Every increase is then reported. Otherwise an increase must be as
/// large as this, because each commit causes a small one.
const LACKING_WAL_BYTES: u64 =
    2 * Credits::discard_wal_bytes(DISCARD_SLOTS_MAX * SLOT_BLOCKS as u64);

/// Slots that are reserved or cannot be reused yet.
#[derive(Debug, Default)]
pub(crate) struct SlotReservations {
    /// The number of free physical slots that are reserved for index entries.
    reserved: u64,
    /// The map pages that unapplied snapshots and reverts will share.
    pages: u64,
    /// Fresh slots of records that were dropped without being applied. They can be freed once
    /// recovery starts after the entry that dropped them.
    held: Vec<(EntryId, PhysSlot)>,
    /// Whether an append was rejected for lack of slots and will be retried.
    refused: bool,
    /// The credits at the last comparison.
    advertised: Option<Credits>,
    /// Whether a volume's WAL quota was low and has grown since the last turn.
    wal_quota_grew: bool,
}

impl SlotReservations {
    /// Returns the number of reserved slots.
    pub(crate) fn reserved(&self) -> u64 {
        self.reserved
    }

    /// Returns the map pages that unapplied snapshots and reverts will share.
    pub(crate) fn pages(&self) -> u64 {
        self.pages
    }

    /// Accounts for a record that will share `pages` map pages once it is applied.
    pub(crate) fn expect_pages(&mut self, pages: u64) {
        self.pages += pages;
    }

    /// Undoes [`Self::expect_pages`] when the record leaves the log.
    pub(crate) fn forget_pages(&mut self, pages: u64) {
        self.pages -= pages;
    }

    /// Reserves one more free physical slot for an index entry.
    pub(crate) fn reserve(&mut self, entry: &mut SlotEntry) {
        self.set(entry, entry.reserved + 1);
    }

    fn set(&mut self, entry: &mut SlotEntry, slots: u32) {
        self.reserved = self.reserved + u64::from(slots) - u64::from(entry.reserved);
        entry.reserved = slots;
    }

    /// Releases what a slot's records and grants do not need. `has_phys` means that its mapped
    /// physical slot is known to be writable.
    pub(crate) fn release_unwanted(
        &mut self,
        replicas: &mut ReplicaTable,
        replica_no: ReplicaNo,
        slot: SlotNo,
        has_phys: bool,
    ) {
        let wanted = replicas.slots_wanted(replica_no, slot, has_phys);
        let Some(replica) = replicas.get_mut(replica_no) else { return };
        let Some(entry) = replica.index.get_mut(slot) else { return };
        self.set(entry, entry.reserved.min(wanted));
        replica.index.forget_if_empty(slot);
    }

    /// Releases all reservations of an index that is about to be cleared.
    pub(crate) fn release_all(&mut self, index: &SlotIndex) {
        self.reserved -= index.slots().map(|(_, entry)| u64::from(entry.reserved)).sum::<u64>();
    }

    /// Updates a slot's reservation after some of its records were applied. The reservation rises
    /// if the physical slot was just freed. This pass's checkpoint makes that space available
    /// again.
    pub(crate) fn settle(
        &mut self,
        replicas: &mut ReplicaTable,
        replica_no: ReplicaNo,
        slot: SlotNo,
        has_phys: bool,
    ) {
        let wanted = replicas.slots_wanted(replica_no, slot, has_phys);
        let Some(replica) = replicas.get_mut(replica_no) else { return };
        let Some(entry) = replica.index.get_mut(slot) else { return };
        self.set(entry, wanted);
        replica.index.forget_if_empty(slot);
    }

    pub(crate) fn take_grant_back(
        &mut self,
        replicas: &mut ReplicaTable,
        replica_no: ReplicaNo,
        slot: SlotNo,
    ) {
        let Some(replica) = replicas.get_mut(replica_no) else { return };
        let Some(entry) = replica.index.get_mut(slot) else { return };
        entry.grants = entry.grants.saturating_sub(1);
        self.release_unwanted(replicas, replica_no, slot, false);
    }

    /// Releases the space granted to an engine that has been fenced.
    pub(crate) fn drop_grants(&mut self, replicas: &mut ReplicaTable, replica_no: ReplicaNo) {
        let Some(replica) = replicas.get_mut(replica_no) else { return };
        let granted: Vec<(SlotNo, u32)> = replica
            .index
            .slots()
            .filter(|(_, entry)| entry.grants > 0)
            .map(|(slot, entry)| (slot, entry.grants))
            .collect();
        for (slot, grants) in granted {
            for _ in 0..grants {
                self.take_grant_back(replicas, replica_no, slot);
            }
        }
    }

    /// Prevents reuse of the fresh slots of a record that the WAL entry `entry` dropped.
    pub(crate) fn hold_fresh(&mut self, entry: EntryId, record: &LogRecord) {
        if let LogOp::Fresh { slots, .. } = &record.op {
            self.held.extend(slots.iter().map(|slot| (entry, PhysSlot(*slot))));
        }
    }

    /// As [`Self::hold_fresh`], for one slot.
    pub(crate) fn hold(&mut self, entry: EntryId, slot: PhysSlot) {
        self.held.push((entry, slot));
    }

    /// Hands held slots to the store to be freed by the next checkpoint, whose WAL start is after
    /// entry `upto`.
    pub(crate) fn release_held(&mut self, store: &mut SlotStore, upto: EntryId) {
        self.held.retain(|(entry, slot)| {
            let stays = *entry > upto;
            if !stays {
                store.free_deferred(*slot);
            }
            stays
        });
    }

    /// Whether any slots of dropped records are waiting for a checkpoint to free them.
    pub(crate) fn holds(&self) -> bool {
        !self.held.is_empty()
    }

    /// Records a rejection for lack of slots, so that an apply pass frees space. An engine that
    /// keeps retrying would otherwise prevent the idle period that triggers one.
    pub(crate) fn refuse(&mut self) -> Refusal {
        self.refused = true;
        Refusal::Full
    }

    /// Whether an append was rejected for lack of slots since the last checkpoint.
    pub(crate) fn has_refused(&self) -> bool {
        self.refused
    }

    /// Clears the recorded rejection after a checkpoint.
    pub(crate) fn forget_refusal(&mut self) {
        self.refused = false;
    }

    /// Records that a volume's WAL quota has grown from `bytes`.
    pub(crate) fn wal_quota_grew_from(&mut self, bytes: u64) {
        self.wal_quota_grew |= bytes < LACKING_WAL_BYTES;
    }

    /// Records that a volume's WAL quota was low and has grown.
    pub(crate) fn short_wal_quota_grew(&mut self) {
        self.wal_quota_grew = true;
    }

    /// Whether a writer may be waiting for the WAL bytes that a commit frees.
    pub(crate) fn lacks_credits(&self) -> bool {
        self.wal_quota_grew || self.advertised.is_none_or(|it| it.wal_bytes < LACKING_WAL_BYTES)
    }

    /// Emits `Event::CreditsGrew` if credits were low and have increased.
    pub(crate) fn compare_credits(&mut self, now: Credits, out: &mut OutputQueues) {
        let mut grew = std::mem::take(&mut self.wal_quota_grew);
        if let Some(advertised) = self.advertised.replace(now) {
            let slots = advertised.slots < SHORT_SLOTS && now.slots > advertised.slots;
            let least =
                if advertised.wal_bytes < LACKING_WAL_BYTES { 1 } else { LACKING_WAL_BYTES };
            let bytes = advertised.wal_bytes < SHORT_WAL_BYTES
                && now.wal_bytes >= advertised.wal_bytes + least;
            grew |= slots || bytes;
        }
        if grew {
            out.emit(Event::CreditsGrew);
        }
    }
}
