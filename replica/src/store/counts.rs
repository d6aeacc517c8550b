//! Keeps exact block counts for each map (ADR 0073).
//!
//! Map updates and the collector adjust the counts, and checkpoints store them. A map that an
//! earlier release wrote has none, so a background scan counts it once.

use super::{
    NotReady, SlotStore,
    codec::{put, u64_at},
    forest::Volumes,
};
use holdfast_types::Lsn;
use std::collections::BTreeSet;

/// The scan reads this many leaves and then pauses, so that it leaves the device to clients.
const SCAN_LEAVES: u32 = 128;
const SCAN_PAUSE_MS: u64 = 10;
/// A count is stored plus this bias, so that zero means none. It exceeds the blocks of any disk.
const BIAS: i64 = 1 << 48;

/// How a map differs from its parent. While the parent is being collected, only the sums over both
/// maps are meaningful, and a count can be negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct BlockCounts {
    /// The blocks that the map names and its parent does not.
    pub(super) owned: i64,
    /// The blocks that the parent names and the map does not.
    pub(super) dropped: i64,
    /// Until the scan has finished, the counts cover only the leaves below this one.
    next_leaf: Option<u64>,
}

impl BlockCounts {
    pub(super) const UNKNOWN: Self = Self { owned: 0, dropped: 0, next_leaf: Some(0) };

    pub(super) fn known(self) -> Option<Self> {
        self.next_leaf.is_none().then_some(self)
    }

    pub(super) fn encode(self, into: &mut [u8]) {
        put(into, 0, &(self.owned + BIAS).to_le_bytes());
        put(into, 8, &(self.dropped + BIAS).to_le_bytes());
    }

    pub(super) fn decode(from: &[u8]) -> Self {
        let stored = [0, 8].map(|at| u64_at(from, at).cast_signed());
        match stored.iter().all(|it| (BIAS / 2..2 * BIAS).contains(it)) {
            true => Self { owned: stored[0] - BIAS, dropped: stored[1] - BIAS, next_leaf: None },
            false => Self::UNKNOWN,
        }
    }
}

/// The state of the scan.
#[derive(Default)]
pub(super) struct CountScan {
    /// The maps that may lack counts.
    pub(super) waiting: BTreeSet<u32>,
    leaves: u32,
    paused_until_ms: u64,
}

impl Volumes {
    /// Records a change to one of a map's leaves.
    pub(super) fn count(&mut self, (index, leaf): (u32, u64), owned: i64, dropped: i64) {
        let Some(counts) = self.get_mut(index).map(|it| &mut it.counts) else { return };
        if counts.next_leaf.is_none_or(|next| leaf < next) {
            counts.owned += owned;
            counts.dropped += dropped;
        }
    }

    /// Passes the counts of a collected map to its child.
    pub(super) fn merge_counts(&mut self, index: u32, child: Option<u32>) {
        let passed = self.get_mut(index).and_then(|it| std::mem::take(&mut it.counts).known());
        let Some((child, heir)) = child.and_then(|it| Some((it, self.get_mut(it)?))) else {
            return;
        };
        match heir.counts.known().and(passed) {
            Some(passed) => self.count((child, 0), passed.owned, passed.dropped),
            None => {
                heir.counts = BlockCounts::UNKNOWN;
                self.scan.waiting.insert(child);
            }
        }
    }
}

impl SlotStore {
    /// Does one turn's worth of the scan.
    pub(super) fn scan_counts(&mut self) {
        while let Some(&index) = self.volumes.scan.waiting.first()
            && self.volumes.scan.paused_until_ms <= self.now_ms
            && self.checkpoint.is_none()
            && self.dirty_bytes() < self.dirty_limit()
        {
            match self.scan_leaf(index) {
                Ok(true) => {}
                Err(NotReady::Loading) => return,
                // An unreadable map is tried again when the disk is next opened.
                Ok(false) | Err(NotReady::Unreadable(_)) => {
                    self.volumes.scan.waiting.remove(&index);
                }
            }
            let scan = &mut self.volumes.scan;
            scan.leaves = (scan.leaves + 1) % SCAN_LEAVES;
            if scan.leaves == 0 {
                scan.paused_until_ms = self.now_ms + SCAN_PAUSE_MS;
            }
        }
    }

    /// Counts a map's next leaf, and returns whether to continue with that map.
    fn scan_leaf(&mut self, index: u32) -> Result<bool, NotReady> {
        let parent = self.volumes.parent(index);
        let maps: Vec<u32> = [index].into_iter().chain(parent).collect();
        // Skip the map while it or its parent is being freed. A finished merge queues the child
        // again.
        let is_intact = maps.iter().all(|map| self.volumes.is_intact(*map));
        let next = self.volumes.get(index).and_then(|it| it.counts.next_leaf);
        let Some(from) = next.filter(|_| is_intact) else { return Ok(false) };
        self.tree_of(index)?;
        let leaf = self.own_leaf(index, from);
        let (mut owned, mut dropped) = (0, 0);
        if let Some(leaf) = leaf {
            self.leaves_of(&maps, leaf)?;
            owned = self.unshared_blocks((index, leaf), Lsn::ZERO, &maps[1..]);
            dropped = parent.map_or(0, |it| self.unshared_blocks((it, leaf), Lsn::ZERO, &[index]));
        } else {
            self.volumes.dirty.insert(index);
        }
        if let Some(entry) = self.volumes.get_mut(index) {
            entry.counts.next_leaf = leaf.map(|leaf| leaf + 1);
        }
        self.volumes.count((index, from), owned, dropped);
        Ok(leaf.is_some())
    }

    /// Returns the counts of all maps and forgets them, as if an earlier release had written them.
    #[cfg(test)]
    pub(crate) fn take_counts(&mut self) -> Vec<Option<(i64, i64)>> {
        let maps: Vec<u32> = self.volumes.iter().map(|(index, _)| index).collect();
        self.volumes.scan.waiting.extend(&maps);
        let take = |index| {
            let counts = &mut self.volumes.get_mut(index)?.counts;
            std::mem::replace(counts, BlockCounts::UNKNOWN).known().map(|it| (it.owned, it.dropped))
        };
        maps.into_iter().map(take).collect()
    }
}
