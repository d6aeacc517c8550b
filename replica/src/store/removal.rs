//! Background removal of replicas. The map is walked a few leaves at a time, freeing each leaf and
//! its slots. The volume's page is flagged as being removed, so a restart resumes from the last
//! checkpoint. The page itself is dropped after the last leaf.

use super::{
    SlotStore, StoreIoPurpose,
    cache::LeafKey,
    forest::{MapId, Volumes},
    page::{PAGE_BYTES, PageRef},
    read_result,
};
use holdfast_io::{BufMut, DiskError, IoQueue, OpResult};
use std::collections::BTreeMap;

/// Maximum number of leaves being read or waiting to be freed. It is low so that removal leaves the
/// device to foreground I/O.
const READS_MAX: usize = 8;
/// Leaves freed per turn at most, so that a turn stays short.
pub(super) const LEAVES_PER_TURN: usize = 32;
/// Skipping this many shared leaves takes about as long as freeing one leaf.
pub(super) const SHARED_LEAVES_PER_LEAF: usize = 32;
/// Removal pauses when this many slots are waiting for a checkpoint (8 MiB of memory).
pub(super) const DEFERRED_MAX: usize = 1 << 20;

struct Removal {
    /// All leaves below this one are freed or being read.
    next: u64,
    reads: usize,
    /// The map is fully freed, so the next checkpoint drops the volume.
    finished: bool,
    /// Whether a leaf could not be read. Its slots are unknown, so nothing more is freed until the
    /// disk is reopened.
    stuck: bool,
}

/// The replicas being removed, by their index in the catalogue.
pub(super) struct Removals {
    running: BTreeMap<u32, Removal>,
    /// Leaves that were read while a checkpoint ran.
    waiting: Vec<(LeafKey, BufMut)>,
    /// Whether the last step left shared leaves, which need no I/O, for the next turn.
    pub(super) has_more: bool,
}

impl Removals {
    /// Resumes the removals that were unfinished at the last checkpoint.
    pub(super) fn new(volumes: &Volumes) -> Self {
        let mut this = Self { running: BTreeMap::new(), waiting: Vec::new(), has_more: false };
        for (index, volume) in volumes.iter() {
            if volume.removing {
                this.add(index);
            }
        }
        this
    }

    pub(super) fn add(&mut self, index: u32) {
        let removal = Removal { next: 0, reads: 0, finished: false, stuck: false };
        self.running.insert(index, removal);
    }

    pub(super) fn forget(&mut self, index: u32) {
        self.running.remove(&index);
    }

    pub(super) fn is_finished(&self, index: u32) -> bool {
        self.running.get(&index).is_some_and(|removal| removal.finished)
    }

    /// Whether no read is in flight and no leaf is waiting to be freed.
    pub(super) fn is_idle(&self) -> bool {
        self.reads() == 0 && self.waiting.is_empty()
    }

    fn reads(&self) -> usize {
        self.running.values().map(|removal| removal.reads).sum()
    }
}

impl SlotStore {
    /// Whether any removal is in progress. Removal needs checkpoints: it pauses when
    /// [`Self::dirty_bytes`] reaches [`Self::dirty_limit`] or too many slots await one, and its
    /// last step is a checkpoint.
    pub(crate) fn is_removing(&self) -> bool {
        self.removals.running.values().any(|removal| !removal.stuck) || self.collector.is_busy()
    }

    /// Frees leaves and queues reads. During a checkpoint it only reads ahead, because maps must
    /// not change.
    pub(super) fn flush_removals(&mut self, queue: &mut IoQueue) {
        self.removals.has_more = false;
        if self.removals.running.is_empty() {
            return;
        }
        if self.checkpoint.is_none() {
            self.step_removals();
        }
        let mut turn = LEAVES_PER_TURN;
        let indexes: Vec<u32> = self.removals.running.keys().copied().collect();
        for index in indexes {
            while turn > 0
                && self.dirty_bytes() < self.dirty_limit()
                && self.deferred_count() < DEFERRED_MAX
                && self.remove_next(index, queue)
            {
                turn -= 1;
            }
        }
    }

    /// Frees the leaves that have been read, and finishes removals that have none left. Every
    /// checkpoint starts with this, so that back-to-back checkpoints cannot starve a removal.
    pub(super) fn step_removals(&mut self) {
        for (key, page) in std::mem::take(&mut self.removals.waiting) {
            self.free_read_leaf(key, &page);
        }
        self.free_cached_leaves();
        for (index, removal) in &mut self.removals.running {
            let Some(volume) = self.volumes.get(*index) else { continue };
            let is_done = volume.map.next_leaf(removal.next).is_none()
                && removal.reads == 0
                // Wait for loads in flight, which still refer to the map by its index.
                && !self.loads.keys().any(|key| key.0 == *index);
            if is_done && !removal.stuck && !removal.finished {
                removal.finished = true;
                self.volumes.dirty.insert(*index);
            }
        }
    }

    /// Frees the next leaves if they are cached. They need no read, and with back-to-back
    /// checkpoints this is the only opportunity to free them.
    fn free_cached_leaves(&mut self) {
        let mut turn = LEAVES_PER_TURN;
        let indexes: Vec<u32> = self.removals.running.keys().copied().collect();
        for index in indexes {
            self.drop_shared_leaves(index);
            while turn > 0
                && self.dirty_bytes() < self.dirty_limit()
                && self.deferred_count() < DEFERRED_MAX
                && self.free_cached_leaf(index)
            {
                turn -= 1;
            }
        }
    }

    fn free_cached_leaf(&mut self, index: u32) -> bool {
        let Some(removal) = self.removals.running.get_mut(&index) else { return false };
        let Some(volume) = self.volumes.get(index) else { return false };
        if removal.stuck || removal.finished {
            return false;
        }
        let Some(leaf) = volume.map.next_leaf(removal.next) else { return false };
        let key = (index, leaf);
        let Some(page) = self.cache.peek(key) else { return false };
        if self.cache.is_pinned(key) {
            return false;
        }
        let page = page.to_vec();
        removal.next = leaf + 1;
        self.free_leaf(key, &page);
        true
    }

    /// Frees a volume's next leaf if it is cached, or else queues its read. Returns `false` if the
    /// removal must wait or no leaf is left.
    fn remove_next(&mut self, index: u32, queue: &mut IoQueue) -> bool {
        let reads = self.removals.reads() + self.removals.waiting.len();
        let Some(removal) = self.removals.running.get_mut(&index) else { return false };
        let Some(volume) = self.volumes.get(index) else { return false };
        if removal.stuck || removal.finished {
            return false;
        }
        let Some(leaf) = volume.map.next_leaf(removal.next) else { return false };
        let key = (index, leaf);
        if !volume.map.is_leaf_dirty(leaf) && self.frozen_pages.contains(volume.map.leaf(leaf).page)
        {
            self.removals.has_more = self.checkpoint.is_none();
            return false;
        }
        if self.cache.peek(key).is_some() {
            return self.checkpoint.is_none() && self.free_cached_leaf(index);
        }
        if reads >= READS_MAX {
            return false;
        }
        removal.next = leaf + 1;
        removal.reads += 1;
        self.push_leaf_read(queue, StoreIoPurpose::ReadRemoved, key);
        true
    }

    pub(super) fn removed_leaf_read(&mut self, key: LeafKey, result: Result<OpResult, DiskError>) {
        let Some(removal) = self.removals.running.get_mut(&key.0) else {
            unreachable!("a removal outlives its reads")
        };
        removal.reads -= 1;
        match result {
            // Queue the leaf for `step_removals`, because maps must not change while a checkpoint
            // runs.
            Ok(result) => self.removals.waiting.push((key, read_result(result))),
            Err(error) => {
                removal.stuck = true;
                tracing::warn!("removal of a volume stopped: {error}");
            }
        }
    }

    fn free_read_leaf(&mut self, key: LeafKey, page: &[u8]) {
        match self.check_leaf(key, page) {
            Ok(()) => self.free_leaf(key, page),
            Err(why) => {
                // The damaged leaf's slots are unknown, so they stay allocated until the disk is
                // reformatted.
                let stripe = self.volumes.get(key.0).map(|replica| replica.state.stripe);
                tracing::warn!(volume = ?stripe, "cannot reclaim part of the volume's space: {why}");
                self.free_leaf(key, &[0; PAGE_BYTES]);
            }
        }
    }

    /// Drops the next leaves while the parent shares them, without reading them.
    fn drop_shared_leaves(&mut self, index: u32) {
        for _ in 0..LEAVES_PER_TURN * SHARED_LEAVES_PER_LEAF {
            let may_go = self.dirty_bytes() < self.dirty_limit();
            let Some(removal) = self.removals.running.get_mut(&index).filter(|_| may_go) else {
                return;
            };
            let Some(volume) = self.volumes.get(index).filter(|it| it.shared_pages > 0) else {
                return;
            };
            let Some(leaf) = volume.map.next_leaf(removal.next) else { return };
            if volume.map.is_leaf_dirty(leaf)
                || !self.frozen_pages.contains(volume.map.leaf(leaf).page)
            {
                return;
            }
            removal.next = leaf + 1;
            self.free_leaf((index, leaf), &[]);
        }
        self.removals.has_more = true;
    }

    /// Removes a leaf from its map, and frees the slots in `page` that no snapshot names.
    fn free_leaf(&mut self, key: LeafKey, page: &[u8]) {
        if !page.is_empty() {
            let (inherited, _) = self.volumes.inherited_upto(key.0, key.1);
            let all = self.leaf_format(key.0).decode(key.1, page).flat_map(|it| it.1.allocations());
            all.filter(|(_, birth)| *birth > inherited).for_each(|(it, _)| self.free_mapped(it));
        }
        self.cache.remove(key);
        let Some(volume) = self.volumes.get_mut(key.0) else {
            unreachable!("a removal refers to an existing volume")
        };
        let before = volume.map.dirty_pages() as u64;
        let old = volume.map.remove_leaf(key.1);
        self.map_dirty = self.map_dirty + volume.map.dirty_pages() as u64 - before;
        if !old.is_none() && self.drops_last_reference(key.0, old) {
            self.freed_pages.extend(old.pages());
        }
        self.volumes.dirty.insert(key.0);
    }

    /// Accounts for a page that a head no longer names. Returns whether it is to be freed.
    pub(super) fn drops_last_reference(&mut self, head: u32, page: PageRef) -> bool {
        let is_frozen = self.frozen_pages.contains(page.page);
        if is_frozen && let Some(head) = self.volumes.get_mut(head) {
            head.shared_pages -= page.pages().count() as u64;
            self.shared_pages -= page.pages().count() as u64;
        }
        !is_frozen
    }

    /// Starts removing a head or a staging head. Returns `false` if it does not exist.
    pub(crate) fn remove_head(&mut self, head: MapId) -> bool {
        self.volumes.start_removal(head).map(|index| self.removals.add(index)).is_some()
    }
}
