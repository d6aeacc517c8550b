//! Derives the space of replicas and snapshots from the block counts, without I/O (ADR 0073).
//! A result is `None` while one of its maps lacks counts.

use super::{
    SlotStore,
    counts::BlockCounts,
    forest::{MapId, Retention, Volumes},
    snapshot::ALL_LSNS,
};
use holdfast_types::{IdMap, ReplicaId, SLOT_BLOCKS, SnapshotId, StripeId};
use std::cell::LazyCell;

/// The maximum number of layers reported for a replica. Newer layers count as the replica's own
/// data.
const LAYERS_MAX: usize = 64;

impl Volumes {
    fn counts(&self, index: u32) -> Option<BlockCounts> {
        self.get(index)?.counts.known()
    }

    fn volume_of(&self, index: u32) -> Option<StripeId> {
        Some(self.get(index)?.state.stripe)
    }

    /// Sums the blocks that a volume's frozen maps own.
    fn frozen_blocks(&self, stripe: StripeId) -> Option<i64> {
        self.frozen_of(stripe, ALL_LSNS).map(|it| Some(self.counts(it)?.owned)).sum()
    }

    /// Iterates over a clone's ancestors up to the first one whose volume is on this disk.
    fn absent_origins(&self, stripe: StripeId) -> impl Iterator<Item = u32> {
        let ancestors = self.index(stripe).into_iter().flat_map(move |head| self.ancestors(head));
        ancestors
            .filter(move |it| self.volume_of(*it) != Some(stripe))
            .take_while(move |it| self.volume_of(*it).is_some_and(|id| self.index(id).is_none()))
    }

    /// Whether a frozen map is a *fork point*, at which a clone or a reverted volume branches off.
    pub(super) fn is_fork_point(&self, index: u32) -> bool {
        let (Some(entry), Some(frozen)) = (self.get(index), self.frozen(index)) else {
            return false;
        };
        let branches = |child: &u32| {
            self.get(*child).is_some_and(|it| it.lineage.since >= entry.state.applied)
        };
        frozen.is_kept()
            && (frozen.retention == Retention::Origin
                || frozen.children.len() > 1
                || frozen.children.iter().any(branches))
    }

    /// Returns the blocks that a fork point adds to the fork point above it.
    fn layer_blocks(&self, fork: u32) -> Option<i64> {
        let mut child = self.counts(fork)?;
        let mut blocks = child.owned;
        for index in self.ancestors(fork).take_while(|it| !self.is_fork_point(*it)) {
            let counts = self.counts(index)?;
            blocks += (counts.owned - child.dropped).max(-blocks);
            child = counts;
        }
        Some(blocks)
    }
}

impl SlotStore {
    /// Returns the limit of the leaf cache and its current size, in pages.
    pub(crate) fn cache_pages(&self) -> (u64, u64) {
        (self.cache.limit() as u64, self.cache.pages() as u64)
    }

    /// Lists the blocks of each volume's replica and snapshots. Clones take equal shares of an origin
    /// whose volume is not on this disk, so that the replicas add up to the disk's data.
    pub(crate) fn used_blocks(&self, stripes: &[StripeId]) -> Vec<(ReplicaId, u64)> {
        let maps = &self.volumes;
        let sharers = LazyCell::new(|| {
            let mut sharers: IdMap<u32, i64> = IdMap::default();
            let origins = self.volumes().flat_map(|it| maps.absent_origins(it.stripe));
            origins.for_each(|index| *sharers.entry(index).or_default() += 1);
            sharers
        });
        let used = |stripe: &StripeId| {
            let mut blocks =
                maps.counts(maps.index(*stripe)?)?.owned + maps.frozen_blocks(*stripe)?;
            for index in maps.absent_origins(*stripe) {
                blocks += maps.counts(index)?.owned / *sharers.get(&index)?;
            }
            Some((self.volume(*stripe)?.replica, unsigned(blocks)))
        };
        stripes.iter().filter_map(used).collect()
    }

    /// Returns a lower bound on the slots that a replica shares with no snapshot.
    pub(crate) fn writable_slots(&self, stripe: StripeId) -> u64 {
        let Some(head) = self.volumes.named(stripe) else { return 0 };
        let owned = head.counts.known().map_or(0, |it| unsigned(it.owned));
        owned.saturating_sub(head.redirected) / SLOT_BLOCKS as u64
    }

    /// Returns the blocks that are new in a snapshot since its parent.
    pub(crate) fn written_blocks(&self, snapshot: SnapshotId) -> Option<u64> {
        Some(unsigned(self.volumes.counts(self.volumes.index(MapId::Frozen(snapshot))?)?.owned))
    }

    /// Returns the blocks that only a replica's snapshots name. With clones, this is an estimate.
    pub(crate) fn snapshot_blocks(&self, stripe: StripeId) -> Option<u64> {
        let maps = &self.volumes;
        let (mut child, mut live) = (maps.index(stripe)?, 0);
        let is_own = |index: &u32| maps.volume_of(*index) == Some(stripe);
        for index in maps.ancestors(child).take_while(is_own) {
            let users = maps.children(index).iter().filter(|it| **it == child || !is_own(it));
            let dropped = users.filter_map(|it| Some(maps.counts(*it)?.dropped)).min()?;
            live += maps.counts(index)?.owned - dropped;
            child = index;
        }
        // Each redirected block of the head supersedes a block in a shared slot, which only
        // snapshots still read.
        let head = maps.named(stripe).filter(|it| it.lineage.parent.is_some());
        let replaced = head.filter(|_| maps.parent(child).is_none()).map_or(0, |it| it.redirected);
        Some(unsigned(maps.frozen_blocks(stripe)? - live.max(0)) + replaced)
    }

    /// Splits the blocks that a new copy of a replica needs into its own, and a *layer* for each fork
    /// point. Returns `None` if the replica has no layers.
    pub(crate) fn layers(&self, stripe: StripeId) -> Option<(u64, Vec<(SnapshotId, u64)>)> {
        let maps = &self.volumes;
        let head = maps.index(stripe)?;
        let is_foreign = |index: &u32| maps.volume_of(*index) != Some(stripe);
        let foreign: Vec<u32> = maps.ancestors(head).filter(is_foreign).collect();
        let oldest_first = foreign.into_iter().rev().chain(maps.frozen_of(stripe, ALL_LSNS));
        let (mut own, mut layers) =
            (maps.counts(head)?.owned + maps.frozen_blocks(stripe)?, Vec::new());
        for fork in oldest_first.filter(|it| maps.is_fork_point(*it)) {
            let blocks = maps.layer_blocks(fork)?;
            if is_foreign(&fork) {
                own += blocks;
            }
            if blocks > 0 && layers.len() < LAYERS_MAX {
                own -= blocks;
                layers.push((maps.frozen(fork)?.id, unsigned(blocks)));
            }
        }
        (!layers.is_empty()).then_some((unsigned(own), layers))
    }
}

fn unsigned(blocks: i64) -> u64 {
    blocks.try_into().unwrap_or(0)
}
