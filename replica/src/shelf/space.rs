//! Space: what is set aside for records that are not applied yet. What can be promised beyond that
//! is in `credits`; looking more closely when the answer is "nothing", in `reserve`.
//!
//! Of a slot that the index names one of these holds, so that applying never
//! lacks space:
//!
//! - the map has a place for it, which is written in place;
//! - one of its records lies in a fresh slot, which becomes its place;
//! - a free slot of the disk is *reserved* for it.
//!
//! Whether the map has a place is often not known when a record is logged (its
//! leaf is not in memory); then a slot is reserved, and given back when the
//! round that applies the record has looked.

use super::{
    Event,
    index::{SlotEntry, SlotIndex},
    out::Out,
    record::{LogOp, LogRecord},
    replica::VolIx,
    replicas::Replicas,
};
use crate::store::{PhysSlot, Store};
use holdfast_types::SlotNo;
use holdfast_wal::EntryId;
use holdfast_wire::{Credits, Refusal};

/// Below these credits the shelf says so when there is more: 32 requests of the
/// largest size a client can send, and one of them in the WAL.
const SHORT_SLOTS: u64 = 16384;
const SHORT_WAL_BYTES: u64 = 32 << 20;

/// Space that is spoken for.
#[derive(Debug, Default)]
pub(super) struct Space {
    /// Free slots set aside for slots of the index.
    reserved: u64,
    /// Fresh slots of records that left the log without being applied: free once
    /// recovery starts above the entry that removed them.
    held: Vec<(EntryId, PhysSlot)>,
    /// Records found too little, were refused, and will come again.
    refused: bool,
    /// Credits at the end of the last turn.
    told: Option<Credits>,
    /// A volume's own share was short and grew since.
    share_grew: bool,
}

impl Space {
    /// Free slots that are set aside.
    pub(super) fn reserved(&self) -> u64 {
        self.reserved
    }

    /// Sets a free slot aside for a slot of an index.
    pub(super) fn reserve(&mut self, entry: &mut SlotEntry) {
        entry.reserved = true;
        self.reserved += 1;
    }

    /// Gives back what was set aside for it.
    pub(super) fn release(&mut self, entry: &mut SlotEntry) {
        entry.reserved = false;
        self.reserved -= 1;
    }

    /// As [`Self::release`], if something was and nothing needs it any more.
    pub(super) fn release_unwanted(&mut self, entry: &mut SlotEntry) {
        if entry.reserved && !entry.wants_space() {
            self.release(entry);
        }
    }

    /// The index is about to be cleared.
    pub(super) fn release_all(&mut self, index: &SlotIndex) {
        self.reserved -= index.slots().filter(|(_, entry)| entry.reserved).count() as u64;
    }

    /// Sets right what is reserved for a slot after a part of its records was applied.
    pub(super) fn settle(
        &mut self,
        replicas: &mut Replicas,
        at: VolIx,
        slot: SlotNo,
        has_place: bool,
    ) {
        let Some(volume) = replicas.get_mut(at) else { return };
        let Some(entry) = volume.index.get_mut(slot) else { return };
        let wanted = entry.wants_space() && !has_place;
        if wanted != entry.reserved {
            match wanted {
                // Its place was freed just now and comes back with this round's checkpoint.
                true => self.reserve(entry),
                false => self.release(entry),
            }
        }
        volume.index.forget_if_empty(slot);
    }

    pub(super) fn take_grant_back(&mut self, replicas: &mut Replicas, at: VolIx, slot: SlotNo) {
        let Some(volume) = replicas.get_mut(at) else { return };
        let Some(entry) = volume.index.get_mut(slot) else { return };
        entry.grants = entry.grants.saturating_sub(1);
        self.release_unwanted(entry);
        volume.index.forget_if_empty(slot);
    }

    /// Forgets what was granted to an engine that is fenced off.
    pub(super) fn drop_grants(&mut self, replicas: &mut Replicas, at: VolIx) {
        let Some(volume) = replicas.get_mut(at) else { return };
        let granted: Vec<(SlotNo, u32)> = volume
            .index
            .slots()
            .filter(|(_, entry)| entry.grants > 0)
            .map(|(slot, entry)| (slot, entry.grants))
            .collect();
        for (slot, grants) in granted {
            for _ in 0..grants {
                self.take_grant_back(replicas, at, slot);
            }
        }
    }

    /// Keeps the fresh slots of a record that left the log with `entry` from being used again.
    pub(super) fn hold_fresh(&mut self, entry: EntryId, record: &LogRecord) {
        if let LogOp::Fresh { slots, .. } = &record.op {
            self.held.extend(slots.iter().map(|slot| (entry, PhysSlot(*slot))));
        }
    }

    /// As [`Self::hold_fresh`], for one slot.
    pub(super) fn hold(&mut self, entry: EntryId, slot: PhysSlot) {
        self.held.push((entry, slot));
    }

    /// A checkpoint is about to begin whose WAL start lies above the entries up to `upto`.
    pub(super) fn release_held(&mut self, store: &mut Store, upto: EntryId) {
        self.held.retain(|(entry, slot)| {
            let stays = *entry > upto;
            if !stays {
                store.free_deferred(*slot);
            }
            stays
        });
    }

    /// Whether slots wait for recovery to start above an entry.
    pub(super) fn holds(&self) -> bool {
        !self.held.is_empty()
    }

    /// Records found no slots. What is being freed has to come back by itself: an engine that sends
    /// them again and again keeps the disk from ever being at rest.
    pub(super) fn refuse(&mut self) -> Refusal {
        self.refused = true;
        Refusal::Full
    }

    /// Whether records have found no slots since the last checkpoint.
    pub(super) fn has_refused(&self) -> bool {
        self.refused
    }

    /// A checkpoint has ended.
    pub(super) fn forget_refusal(&mut self) {
        self.refused = false;
    }

    /// A volume's share has grown; it left the volume `bytes` before.
    pub(super) fn share_grew_from(&mut self, bytes: u64) {
        self.share_grew |= bytes < SHORT_WAL_BYTES;
    }

    /// A volume's share was short and has grown.
    pub(super) fn short_share_grew(&mut self) {
        self.share_grew = true;
    }

    /// Says when credits that were short have grown.
    pub(super) fn compare_credits(&mut self, now: Credits, out: &mut Out) {
        let mut grew = std::mem::take(&mut self.share_grew);
        if let Some(told) = self.told.replace(now) {
            let slots = told.slots < SHORT_SLOTS && now.slots > told.slots;
            let bytes = told.wal_bytes < SHORT_WAL_BYTES && now.wal_bytes > told.wal_bytes;
            grew |= slots || bytes;
        }
        if grew {
            out.say(Event::CreditsGrew);
        }
    }
}
