//! Changed block tracking on a catch-up source (ADR 0014).
//!
//! A map records only the LSN of each 64 KiB slot. While a replica is a source, it also remembers
//! which blocks its records change, so that the sink's next pass costs no more than those writes.
//! The tracker is in memory only. A source that has lost it sends whole slots.

use crate::MemoryClaim;
use holdfast_types::{
    BlockMask, BlockRange, Lsn, SlotNo,
    mutant::{self, Mutant},
};
use std::collections::BTreeMap;

/// The number of adjacent slots in one entry, which then covers 1 MiB with about 64 bytes.
const ENTRY_SLOTS: u64 = 16;
const ENTRY_BYTES: usize = 64;
/// Beyond this size, or its part of the node's memory, a tracker forgets its oldest interval.
const BYTES_MAX: usize = 128 << 20;
/// Beyond this many intervals, the oldest two are merged. Each sink needs two.
const INTERVALS_MAX: usize = 4;

/// The blocks that changed between the start of one pass and the start of the next.
#[derive(Debug)]
struct Interval {
    since: Lsn,
    entries: BTreeMap<u64, [BlockMask; ENTRY_SLOTS as usize]>,
}

/// The change intervals of one replica, oldest first. The list is empty unless the replica is a
/// catch-up source.
#[derive(Debug, Default)]
pub(crate) struct ChangeTracker {
    intervals: Vec<Interval>,
    memory: MemoryClaim,
}

impl ChangeTracker {
    pub(crate) fn share_memory(&mut self, claim: MemoryClaim) {
        self.memory = claim;
        self.update_claim();
    }

    /// Returns the size of all intervals.
    fn update_claim(&mut self) -> usize {
        let bytes = self.intervals.iter().map(|it| it.entries.len() * ENTRY_BYTES).sum();
        self.memory.set(bytes);
        bytes
    }

    pub(crate) fn is_active(&self) -> bool {
        !self.intervals.is_empty()
    }

    /// Starts an interval. The caller must add every record above `since`.
    pub(crate) fn begin(&mut self, since: Lsn) {
        if self.intervals.last().is_some_and(|last| last.since == since) {
            return;
        }
        if self.intervals.len() == INTERVALS_MAX {
            for (key, masks) in self.intervals.remove(1).entries {
                let merged = self.intervals[0].entries.entry(key).or_default();
                merged.iter_mut().zip(masks).for_each(|(merged, mask)| *merged |= mask);
            }
        }
        self.intervals.push(Interval { since, entries: BTreeMap::new() });
    }

    pub(crate) fn add(&mut self, range: BlockRange) {
        let Some(Interval { entries, .. }) = self.intervals.last_mut() else { return };
        for (slot, mask) in range.slots() {
            let (key, at) = position(slot);
            entries.entry(key).or_default()[at] |= mask;
        }
        while self.update_claim() > BYTES_MAX || self.memory.is_excessive() {
            self.intervals.remove(0);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.intervals.clear();
        self.memory.set(0);
    }

    /// Returns a superset of the changes after `above`, if the tracker reaches back that far.
    pub(crate) fn since(&self, above: Lsn) -> Option<Changes<'_>> {
        let mut first = self.intervals.iter().rposition(|it| it.since <= above)?;
        if mutant::active(Mutant::ChangedBlocksForgotten) {
            first = self.intervals.len() - 1;
        }
        Some(Changes(&self.intervals[first..]))
    }
}

/// The union of consecutive intervals, up to the newest.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Changes<'a>(&'a [Interval]);

impl Changes<'_> {
    /// Returns the first changed slot at or after `from`.
    pub(crate) fn next_slot(self, from: SlotNo) -> Option<SlotNo> {
        let first = |interval: &Interval| {
            let entries = interval.entries.range(position(from).0..);
            let mut slots = entries.flat_map(|(key, masks)| (key * ENTRY_SLOTS..).zip(*masks));
            slots.find(|(slot, mask)| *slot >= from.get() && *mask != 0)
        };
        self.0.iter().filter_map(first).map(|(slot, _)| SlotNo::new(slot)).min()
    }

    pub(crate) fn blocks(self, slot: SlotNo) -> BlockMask {
        let (key, at) = position(slot);
        self.0.iter().filter_map(|it| it.entries.get(&key)).fold(0, |all, masks| all | masks[at])
    }
}

fn position(slot: SlotNo) -> (u64, usize) {
    (slot.get() / ENTRY_SLOTS, (slot.get() % ENTRY_SLOTS) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryShare;
    use holdfast_types::BlockNo;

    #[test]
    fn the_trackers_of_a_node_share_one_limit() {
        let share = MemoryShare::new(1 << 20);
        let trackers = [(); 2].map(|()| {
            let mut tracker = ChangeTracker::default();
            tracker.share_memory(share.claim());
            tracker.begin(Lsn::ZERO);
            (0..16384).for_each(|mib| tracker.add(BlockRange::new(BlockNo::new(mib * 256), 1)));
            tracker
        });
        assert_eq!(trackers.map(|it| it.since(Lsn::ZERO).is_some()), [true, false]);
    }
}
