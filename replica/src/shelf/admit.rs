//! What an append must be to be taken, beside following the log: records that an
//! engine can make, and no more of them than there is room for. Both are questions to
//! a remote peer's message, so both are answered by a refusal.

use super::{
    append::Appender,
    index::SlotEntry,
    record::charge_on_arrival,
    replica::{Replica, VolIx},
};
use crate::store::Lookup;
use holdfast_types::{BlockRange, DISCARD_SLOTS_MAX, RECORD_BLOCKS_MAX, SLOT_BLOCKS};
use holdfast_wire::{ENCRYPTED_DISCARD_SLOTS_MAX, Record, RecordOp, Refusal};
use std::collections::BTreeSet;

/// What may be unapplied beyond twice the limit: memory, for what several engines sent on
/// the same credits.
const OVERRUN_BYTES_MAX: u64 = 64 << 20;
/// What may be unsettled, as parts of the limit: more than one engine is told of, less
/// than what makes others wait.
const UNSETTLED_MAX: (u64, u64) = (3, 2);
/// Data goes into fresh slots while so many others are free, or a part of them on a small disk:
/// what an engine has under way at most, in records.
const SPARE_SLOTS: u64 = 8192;
const SPARE_PART: u64 = 8;
/// Records that an epoch begins with: its start, and the volume's new size.
const BEGIN_RECORDS_MAX: usize = 2;

impl Appender<'_> {
    /// Whether there is room for new records. Engines on several nodes may each have been
    /// told of the same room, so even one that minds its credits can be refused.
    pub(super) fn may_take(
        &self,
        at: VolIx,
        volume: &Replica,
        new: &[Record],
    ) -> Result<(), Refusal> {
        let Some(first) = new.first() else { return Ok(()) };
        if !new.iter().all(|record| suits(record, volume.encrypted)) {
            return Err(Refusal::Encryption);
        }
        // The store is about to say that the log goes on elsewhere.
        if self.jumps.is_jumping(at) {
            return Err(volume.log.mismatch());
        }
        // What begins an epoch settles all before it, so it must pass; and it comes
        // once an epoch.
        let begins = matches!(first.op, RecordOp::EpochStart)
            && first.epoch > volume.log.last_epoch()
            && new.len() <= BEGIN_RECORDS_MAX;
        let charge: u64 = new.iter().map(|record| charge_on_arrival(&record.op)).sum();
        let (counts, limits) = (self.replicas.counts(), self.journal.limits());
        let memory = counts.unapplied + charge > 2 * limits.unapplied_max + OVERRUN_BYTES_MAX;
        let unsettled = counts.unapplied - counts.settled;
        let (parts, of) = UNSETTLED_MAX;
        let limit = (limits.unapplied_max * parts / of).min(limits.unsettled_max());
        // However small the limit, what comes alone passes.
        let ring = unsettled > 0 && unsettled + charge > limit;
        if !begins && (memory || ring) { Err(Refusal::Full) } else { Ok(()) }
    }

    /// Whether there are slots for the data of new records: applying must never lack one. An
    /// engine sends also to those of its members that have no room for what the others have.
    ///
    /// True: so many that data may go into fresh ones too. On a nearly full disk it goes where the
    /// slot has its place: an engine counts on that for what it overwrites, and on the slots
    /// that are free for other records. They may all come at once and from another
    /// engine, that has to bring a quorum what one replica alone holds.
    pub(super) fn may_place(&mut self, at: VolIx, new: &[Record]) -> Result<bool, Refusal> {
        let available = self.storage.available();
        let writes = || {
            new.iter().filter_map(|record| match &record.op {
                RecordOp::Write { range, .. } => Some(*range),
                _ => None,
            })
        };
        let spare = SPARE_SLOTS.min(self.storage.store.slots() / SPARE_PART);
        if writes().map(|range| range.slots().count() as u64).sum::<u64>() + spare <= available {
            return Ok(true);
        }
        let Some(volume) = self.replicas.get(at) else {
            return Err(Refusal::Unknown);
        };
        let mut lacking = BTreeSet::new();
        for (slot, _) in writes().flat_map(|range| range.slots()) {
            let spoken_for = |entry: &SlotEntry| entry.reserved || entry.wants_space();
            if volume.index.get(slot).is_some_and(spoken_for) {
                continue;
            }
            match self.storage.store.lookup(volume.id, slot) {
                Lookup::Record(map) if map.phys.is_some() => continue,
                // It may well have a place: that is known when it is asked again.
                Lookup::Miss => self.storage.store.load(volume.id, slot),
                Lookup::Record(_) | Lookup::Absent => {}
            }
            lacking.insert(slot);
        }
        if lacking.len() as u64 > available {
            self.storage.review_reserved(self.replicas);
            if lacking.len() as u64 > self.storage.available() {
                return Err(self.storage.space.refuse());
            }
        }
        Ok(false)
    }
}

/// Whether a record is one that an engine may make; `blocks` is the volume's size.
pub(super) fn is_well_formed(record: &Record, blocks: &mut u64) -> bool {
    match &record.op {
        RecordOp::Write { range, data, crcs } => {
            range.count > 0
                && range.count <= RECORD_BLOCKS_MAX as u64
                && data.len() as u64 == range.bytes()
                && crcs.len() as u64 == range.count
                && ends_within(*range, *blocks)
        }
        RecordOp::Discard { range } => {
            range.count > 0
                && range.count <= DISCARD_SLOTS_MAX * SLOT_BLOCKS as u64
                && ends_within(*range, *blocks)
        }
        RecordOp::EpochStart => true,
        RecordOp::Resize { blocks: new } => {
            // A volume that shrinks would leave data behind its end, to be seen when it grows.
            let grows = *new >= *blocks;
            *blocks = (*blocks).max(*new);
            grows
        }
    }
}

/// Whether a record is one of an encrypted volume, or of a plain one.
fn suits(record: &Record, encrypted: bool) -> bool {
    match &record.op {
        RecordOp::Write { crcs, .. } => crcs.suit(encrypted),
        RecordOp::Discard { range } => {
            !encrypted || range.count <= ENCRYPTED_DISCARD_SLOTS_MAX * SLOT_BLOCKS as u64
        }
        RecordOp::EpochStart | RecordOp::Resize { .. } => true,
    }
}

fn ends_within(range: BlockRange, blocks: u64) -> bool {
    range.start.get().checked_add(range.count).is_some_and(|end| end <= blocks)
}
