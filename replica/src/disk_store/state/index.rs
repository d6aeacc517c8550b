//! The index of unapplied records by slot. Each slot has a chain of nodes, newest first. A node
//! records only which blocks of the slot a record covers. The location of the data is stored once,
//! in the record.
//!
//! Each node also has a skip link to the first older node that it does not fully cover. A block
//! that is rewritten many times between apply passes builds a long chain, and the link lets a
//! lookup for a neighbouring block skip it.
//!
//! Nodes live in a slab shared by all volumes on the disk, so appending and applying reuse nodes
//! instead of allocating them.
//!
//! A discard of a whole slot has no node. It is a bit in `discards`, and a lookup merges both.

mod discards;

use discards::{DiscardCursor, SlotDiscards, partial_slots};
use holdfast_types::{BlockMask, BlockRange, IdMap, Lsn, SlotNo};
use smallvec::SmallVec;
use std::hint::black_box;

const NIL: u32 = u32::MAX;
/// The number of chains to prefetch together. A CPU has about this many cache misses in flight.
pub(crate) const PREFETCHED: usize = 16;

/// What a record does to a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotEffect {
    /// Stores blocks whose payload is in the log.
    Write,
    /// Stores blocks in a fresh slot, which must be freed once it is no longer referenced.
    Fresh,
    /// Discards blocks.
    Discard,
}

impl SlotEffect {
    /// Returns whether the record stores data.
    fn stores_data(self) -> bool {
        matches!(self, Self::Write | Self::Fresh)
    }
}

/// The effect of one record on one slot.
#[derive(Clone, Copy, Debug)]
struct IndexNode {
    lsn: Lsn,
    next: u32,
    /// Like `next`, but skips older records that this one fully overwrites.
    uncovered: u32,
    mask: BlockMask,
    effect: SlotEffect,
}

/// The slab that nodes live in.
#[derive(Debug, Default)]
pub(crate) struct IndexNodes {
    slab: Vec<IndexNode>,
    /// The unused nodes. An apply pass frees them in random order, so a list through the nodes
    /// themselves would cost every append a CPU cache miss.
    free: Vec<u32>,
}

impl IndexNodes {
    /// Nodes in use.
    #[cfg(test)]
    pub(crate) fn used(&self) -> usize {
        self.slab.len() - self.free.len()
    }

    fn take(&mut self, node: IndexNode) -> u32 {
        if let Some(at) = self.free.pop() {
            self.slab[at as usize] = node;
            return at;
        }
        let at = self.slab.len() as u32;
        assert!(at < NIL, "the charge per node bounds the slab");
        self.slab.push(node);
        // The list grows with the slab, so that freeing never allocates.
        self.free.reserve(self.slab.capacity());
        at
    }

    /// Returns the first node from `at` onward that a newer node with `mask` does not cover. A
    /// discard covers nothing, because the slot's fate depends on whether data was stored below it.
    /// A fresh slot is never covered, because it must be found in order to be freed.
    fn uncovered(&self, mut at: u32, mask: BlockMask, effect: SlotEffect) -> u32 {
        while at != NIL && effect.stores_data() {
            let below = &self.slab[at as usize];
            if below.effect == SlotEffect::Fresh || below.mask & !mask != 0 {
                break;
            }
            // The new node also covers every node that `below` covers.
            at = below.uncovered;
        }
        at
    }

    fn release(&mut self, at: u32) -> IndexNode {
        self.free.push(at);
        self.slab[at as usize]
    }
}

/// The index's state for one slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotEntry {
    head: u32,
    /// Cached from the head node, so that adding the next record avoids a CPU cache miss.
    newest_lsn: Lsn,
    newest_mask: BlockMask,
    /// Unapplied records that store data in the slot.
    pub(crate) writes: u32,
    /// Writes that were granted space ahead of their append.
    pub(crate) grants: u32,
    /// The number of free physical slots that are reserved for this slot.
    pub(crate) reserved: u32,
}

impl SlotEntry {
    const EMPTY: Self = Self {
        head: NIL,
        newest_lsn: Lsn::ZERO,
        newest_mask: 0,
        writes: 0,
        grants: 0,
        reserved: 0,
    };

    fn set_head(&mut self, nodes: &IndexNodes, head: u32) {
        let node = (head != NIL).then(|| &nodes.slab[head as usize]);
        self.head = head;
        (self.newest_lsn, self.newest_mask) =
            node.map_or((Lsn::ZERO, 0), |node| (node.lsn, node.mask));
    }

    /// Whether an unapplied write or a granted append may need a physical slot.
    pub(crate) fn wants_space(&self) -> bool {
        self.writes > 0 || self.grants > 0
    }
}

/// Unapplied records of one volume, by slot.
#[derive(Debug, Default)]
pub(crate) struct SlotIndex {
    slots: IdMap<SlotNo, SlotEntry>,
    discards: SlotDiscards,
}

impl SlotIndex {
    /// Returns the entry for a slot, creating it if necessary.
    pub(crate) fn entry(&mut self, slot: SlotNo) -> &mut SlotEntry {
        self.slots.entry(slot).or_insert(SlotEntry::EMPTY)
    }

    pub(crate) fn get(&self, slot: SlotNo) -> Option<&SlotEntry> {
        self.slots.get(&slot)
    }

    pub(crate) fn get_mut(&mut self, slot: SlotNo) -> Option<&mut SlotEntry> {
        self.slots.get_mut(&slot)
    }

    /// Loads the entries of `slots` into the CPU cache. The misses overlap in this short loop, but
    /// would follow each other between the longer steps that use the entries.
    pub(crate) fn prefetch(&self, slots: impl Iterator<Item = SlotNo>) {
        for slot in slots {
            black_box(self.slots.get(&slot).map(|entry| entry.head));
        }
    }

    /// Walks the chains of `slots` side by side, so that their cache misses overlap.
    pub(crate) fn prefetch_chains(
        &self,
        nodes: &IndexNodes,
        slots: &[SlotNo],
        mut visit: impl FnMut(Lsn),
    ) {
        let mut cursors: SmallVec<u32, PREFETCHED> =
            slots.iter().filter_map(|slot| Some(self.slots.get(slot)?.head)).collect();
        while !cursors.is_empty() {
            cursors.retain_mut(|at| {
                let Some(node) = nodes.slab.get(*at as usize) else { return false };
                visit(node.lsn);
                *at = node.uncovered;
                true
            });
        }
    }

    /// Iterates over the LSNs of a slot's records that store data, newest first.
    pub(crate) fn stores<'a>(
        &self,
        nodes: &'a IndexNodes,
        slot: SlotNo,
    ) -> impl Iterator<Item = Lsn> + use<'a> {
        let node = |at: u32| (at != NIL).then(|| &nodes.slab[at as usize]);
        let head = self.slots.get(&slot).and_then(|entry| node(entry.head));
        std::iter::successors(head, move |newer| node(newer.next))
            .filter(|node| node.effect.stores_data())
            .map(|node| node.lsn)
    }

    /// Returns the number of entries.
    pub(crate) fn slot_count(&self) -> u64 {
        self.slots.len() as u64
    }

    /// Iterates over the entries. A slot has none if its only records discard all of it.
    pub(crate) fn slots(&self) -> impl Iterator<Item = (SlotNo, &SlotEntry)> {
        self.slots.iter().map(|(slot, entry)| (*slot, entry))
    }

    /// Adds a record as the slot's newest.
    ///
    /// # Panics
    /// If the slot already has a record at or above `lsn`.
    pub(crate) fn push(
        &mut self,
        nodes: &mut IndexNodes,
        slot: SlotNo,
        lsn: Lsn,
        mask: BlockMask,
        effect: SlotEffect,
    ) -> &mut SlotEntry {
        let entry = self.slots.entry(slot).or_insert(SlotEntry::EMPTY);
        let next = entry.head;
        assert!(entry.newest_lsn < lsn, "records are indexed in LSN order");
        let is_covered = entry.newest_mask & !mask == 0;
        let uncovered = if is_covered { nodes.uncovered(next, mask, effect) } else { next };
        entry.head = nodes.take(IndexNode { lsn, next, uncovered, mask, effect });
        (entry.newest_lsn, entry.newest_mask) = (lsn, mask);
        entry.writes += u32::from(effect.stores_data());
        entry
    }

    /// Adds a discard as the newest record of its slots.
    pub(crate) fn push_discard(&mut self, nodes: &mut IndexNodes, lsn: Lsn, range: BlockRange) {
        self.discards.push(lsn, range);
        for (slot, mask) in partial_slots(range) {
            self.push(nodes, slot, lsn, mask, SlotEffect::Discard);
        }
    }

    /// Removes the volume's newest record during truncation, and adds the slots whose entries have
    /// changed to `touched`.
    pub(crate) fn pop_record(
        &mut self,
        nodes: &mut IndexNodes,
        lsn: Lsn,
        range: BlockRange,
        effect: SlotEffect,
        touched: &mut Vec<SlotNo>,
    ) {
        let before = touched.len();
        if effect == SlotEffect::Discard {
            self.discards.pop_newest(lsn, range);
            touched.extend(partial_slots(range).map(|(slot, _)| slot));
        } else {
            touched.extend(range.slots().map(|(slot, _)| slot));
        }
        touched[before..].iter().for_each(|slot| self.pop_newest(nodes, *slot, lsn));
    }

    /// Removes the newest node of a slot, which must belong to record `lsn`.
    fn pop_newest(&mut self, nodes: &mut IndexNodes, slot: SlotNo, lsn: Lsn) {
        let Some(entry) = self.slots.get_mut(&slot) else {
            unreachable!("an unapplied record is in the index")
        };
        let node = nodes.release(entry.head);
        assert_eq!(node.lsn, lsn, "the newest record of a slot is truncated first");
        entry.set_head(nodes, node.next);
        entry.writes -= u32::from(node.effect.stores_data());
    }

    /// Removes every record at or below `upto` from the slot's chain.
    pub(crate) fn remove_upto(&mut self, nodes: &mut IndexNodes, slot: SlotNo, upto: Lsn) {
        self.discards.remove_upto(slot, upto);
        let Some(entry) = self.slots.get_mut(&slot) else { return };
        let mut last_kept = NIL;
        let mut at = entry.head;
        while at != NIL && nodes.slab[at as usize].lsn > upto {
            let uncovered = nodes.slab[at as usize].uncovered;
            if uncovered != NIL && nodes.slab[uncovered as usize].lsn <= upto {
                nodes.slab[at as usize].uncovered = NIL;
            }
            last_kept = at;
            at = nodes.slab[at as usize].next;
        }
        match last_kept {
            NIL => entry.set_head(nodes, NIL),
            kept => nodes.slab[kept as usize].next = NIL,
        }
        while at != NIL {
            let node = nodes.release(at);
            entry.writes -= u32::from(node.effect.stores_data());
            at = node.next;
        }
    }

    #[cfg(test)]
    pub(crate) fn bitmaps_used(&self) -> usize {
        self.discards.used()
    }

    pub(crate) fn shrink_to(&mut self, slots: usize) {
        self.slots.shrink_to(slots);
    }

    /// Forgets a slot that has neither records nor grants.
    pub(crate) fn forget_if_empty(&mut self, slot: SlotNo) {
        if self.slots.get(&slot).is_some_and(|e| e.head == NIL && e.grants == 0) {
            self.slots.remove(&slot);
        }
    }

    /// Empties the index and returns all its nodes to the slab.
    pub(crate) fn clear(&mut self, nodes: &mut IndexNodes) {
        self.discards = SlotDiscards::default();
        for (_, entry) in self.slots.drain() {
            let mut at = entry.head;
            while at != NIL {
                at = nodes.release(at).next;
            }
        }
    }

    /// Iterates over a slot's records at or below `seen`, newest first, yielding each LSN and block
    /// mask. Writes that a newer write fully covers are skipped.
    pub(crate) fn chain<'a>(&'a self, nodes: &'a IndexNodes, slot: SlotNo, seen: Lsn) -> Chain<'a> {
        let at = self.slots.get(&slot).map_or(NIL, |entry| entry.head);
        Chain { nodes, seen, at, discards: self.discards.of(slot, seen) }
    }
}

/// An iterator over one slot's records, newest first.
pub(crate) struct Chain<'a> {
    nodes: &'a IndexNodes,
    seen: Lsn,
    at: u32,
    discards: DiscardCursor<'a>,
}

impl Iterator for Chain<'_> {
    type Item = (Lsn, BlockMask);

    fn next(&mut self) -> Option<Self::Item> {
        while self.at != NIL {
            let node = &self.nodes.slab[self.at as usize];
            if node.lsn <= self.seen {
                if let Some(lsn) = self.discards.next_above(node.lsn) {
                    return Some((lsn, BlockMask::MAX));
                }
                self.at = node.uncovered;
                return Some((node.lsn, node.mask));
            }
            self.at = node.next;
        }
        self.discards.next_above(Lsn::ZERO).map(|lsn| (lsn, BlockMask::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::{BlockNo, Rng, SLOT_BLOCKS};

    fn lsns_at(index: &SlotIndex, nodes: &IndexNodes, slot: u64, seen: u64) -> Vec<u64> {
        let chain = index.chain(nodes, SlotNo::new(slot), Lsn::new(seen));
        chain.map(|(lsn, _)| lsn.get()).collect()
    }

    fn lsns(index: &SlotIndex, nodes: &IndexNodes, slot: u64) -> Vec<u64> {
        lsns_at(index, nodes, slot, u64::MAX)
    }

    #[test]
    fn a_chain_is_newest_first_and_drops_applied_records() {
        let (mut nodes, mut index) = (IndexNodes::default(), SlotIndex::default());
        let slot = SlotNo::new(9);
        for n in 1..=5 {
            let effect = if n == 2 { SlotEffect::Discard } else { SlotEffect::Write };
            index.push(&mut nodes, slot, Lsn::new(n), 1 << n, effect);
        }
        assert_eq!(lsns(&index, &nodes, 9), [5, 4, 3, 2, 1]);
        assert_eq!(lsns_at(&index, &nodes, 9, 3), [3, 2, 1]);
        assert_eq!(index.entry(slot).writes, 4);
        index.remove_upto(&mut nodes, slot, Lsn::new(3));
        assert_eq!(lsns(&index, &nodes, 9), [5, 4]);
        assert_eq!(index.entry(slot).writes, 2);
        index.forget_if_empty(slot);
        assert!(index.get(slot).is_some());
        index.remove_upto(&mut nodes, slot, Lsn::new(9));
        assert_eq!((nodes.used(), index.entry(slot).writes), (0, 0));
        index.forget_if_empty(slot);
        assert!(index.get(slot).is_none());
    }

    #[test]
    fn a_chain_skips_fully_overwritten_records() {
        let (mut nodes, mut index) = (IndexNodes::default(), SlotIndex::default());
        let slot = SlotNo::new(3);
        let mut push = |nodes: &mut IndexNodes, n, mask, effect| {
            index.push(nodes, slot, Lsn::new(n), mask, effect);
        };
        push(&mut nodes, 1, 0b100, SlotEffect::Write);
        for n in 2..=900 {
            push(&mut nodes, n, 0b001, SlotEffect::Write);
        }
        push(&mut nodes, 901, 0b001, SlotEffect::Fresh);
        push(&mut nodes, 902, 0b011, SlotEffect::Write);
        push(&mut nodes, 903, 0b011, SlotEffect::Discard);
        push(&mut nodes, 904, 0b001, SlotEffect::Write);
        assert_eq!(lsns(&index, &nodes, 3), [904, 903, 902, 901, 1]);
        assert_eq!(lsns_at(&index, &nodes, 3, 500), [500, 1], "a lookup works at any LSN");
        index.remove_upto(&mut nodes, slot, Lsn::new(1));
        assert_eq!(
            lsns_at(&index, &nodes, 3, 500),
            [500],
            "a lookup never returns a removed record"
        );
        index.remove_upto(&mut nodes, slot, Lsn::new(901));
        index.push(&mut nodes, SlotNo::new(4), Lsn::new(1), 1, SlotEffect::Write);
        assert_eq!(lsns(&index, &nodes, 3), [904, 903, 902]);
    }

    #[test]
    fn truncation_removes_the_newest_records_and_nodes_are_reused() {
        let (mut nodes, mut index) = (IndexNodes::default(), SlotIndex::default());
        let slot = SlotNo::new(0);
        index.push(&mut nodes, slot, Lsn::new(1), 1, SlotEffect::Write);
        index.push(&mut nodes, slot, Lsn::new(2), 1, SlotEffect::Write);
        index.pop_newest(&mut nodes, slot, Lsn::new(2));
        assert_eq!(lsns(&index, &nodes, 0), [1]);
        index.push(&mut nodes, slot, Lsn::new(2), 1, SlotEffect::Write);
        assert_eq!(nodes.slab.len(), 2, "the freed node was reused");
        index.clear(&mut nodes);
        assert_eq!(nodes.used(), 0);
    }

    #[test]
    #[should_panic(expected = "LSN order")]
    fn an_older_record_cannot_be_pushed_over_a_newer() {
        let (mut nodes, mut index) = (IndexNodes::default(), SlotIndex::default());
        index.push(&mut nodes, SlotNo::new(0), Lsn::new(2), 1, SlotEffect::Write);
        index.push(&mut nodes, SlotNo::new(0), Lsn::new(1), 1, SlotEffect::Write);
    }

    /// Drops the records for part of a slot that newer ones cover, because a chain may skip them.
    fn required(chain: impl Iterator<Item = (Lsn, BlockMask)>) -> Vec<(Lsn, BlockMask)> {
        let mut covered = 0;
        let is_required = |&(_, mask): &(Lsn, BlockMask)| {
            let visible = mask & !covered;
            covered |= mask;
            visible != 0 || mask == BlockMask::MAX
        };
        chain.filter(is_required).collect()
    }

    #[test]
    fn chains_match_a_model_through_discards_truncations_and_partial_applies() {
        const SLOTS: u64 = 200;
        const BLOCKS: u64 = SLOTS * SLOT_BLOCKS as u64;
        let (mut nodes, mut index) = (IndexNodes::default(), SlotIndex::default());
        let mut model: Vec<Vec<(Lsn, BlockMask)>> = vec![Vec::new(); SLOTS as usize];
        let mut rng = Rng(1);
        for n in 1..=2000 {
            let (lsn, start) = (Lsn::new(n), rng.below(BLOCKS));
            let longest = if rng.one_in(2) { 40 } else { BLOCKS };
            let count = 1 + rng.below(longest.min(BLOCKS - start));
            let range = BlockRange::new(BlockNo::new(start), count);
            let effect = if rng.one_in(2) { SlotEffect::Discard } else { SlotEffect::Fresh };
            if effect == SlotEffect::Discard {
                index.push_discard(&mut nodes, lsn, range);
            } else {
                for (slot, mask) in range.slots() {
                    index.push(&mut nodes, slot, lsn, mask, effect);
                }
            }
            if rng.one_in(4) {
                index.pop_record(&mut nodes, lsn, range, effect, &mut Vec::new());
            } else {
                range.slots().for_each(|(slot, mask)| model[slot.get() as usize].push((lsn, mask)));
            }
            for (slot, records) in (0..).map(SlotNo::new).zip(&mut model) {
                let [upto, seen] = [(); 2].map(|()| Lsn::new(n.saturating_sub(rng.below(8))));
                if rng.one_in(16) {
                    index.remove_upto(&mut nodes, slot, upto);
                    records.retain(|(lsn, _)| *lsn > upto);
                }
                let expected = records.iter().rev().copied().filter(|(lsn, _)| *lsn <= seen);
                let found = index.chain(&nodes, slot, seen);
                assert_eq!(required(found), required(expected), "slot {slot}, record {n}");
            }
        }
        (0..SLOTS).for_each(|n| index.remove_upto(&mut nodes, SlotNo::new(n), Lsn::new(u64::MAX)));
        assert_eq!((nodes.used(), index.bitmaps_used()), (0, 0));
    }

    #[test]
    fn an_entry_with_a_grant_stays() {
        let (mut nodes, mut index) = (IndexNodes::default(), SlotIndex::default());
        let slot = SlotNo::new(4);
        index.entry(slot).grants = 1;
        index.forget_if_empty(slot);
        assert!(index.get(slot).is_some_and(SlotEntry::wants_space));
        index.clear(&mut nodes);
    }
}
