//! Loads the interior pages of frozen maps on demand, and drops them again when they are unused.
//!
//! Background work polls for pages with [`SlotStore::tree_of`] and [`SlotStore::leaf_of`]. It needs
//! no wake-up, because every completion is followed by a flush.

use super::{
    LeafNo, SlotStore, StoreEvent, StoreIoPurpose,
    cache::LeafKey,
    forest::{Residency, Unreadable},
    image::PageToRead,
    page::{PAGE_BYTES, SLOT_PAGES, check},
    read_result, token,
};
use holdfast_io::{DiskError, IoQueue, Op, OpResult};
use holdfast_types::IdMap;
use slab::Slab;
use std::collections::VecDeque;

/// The maximum number of interior pages being read.
const READS_MAX: usize = 32;
/// A frozen map's interior pages, up to 12 MB per TiB, leave memory after this long without use.
const UNUSED_MS: u64 = 2000;

/// Why something that needs map pages has no result yet.
#[derive(Clone, Debug)]
pub(crate) enum NotReady {
    /// The pages are being read. Ask again after the next completion.
    Loading,
    Unreadable(Unreadable),
}

/// The loads of interior pages, and the failures of polled loads.
#[derive(Default)]
pub(super) struct FrozenLoads {
    queue: VecDeque<(u32, PageToRead)>,
    reading: Slab<(u32, PageToRead)>,
    /// The requested leaves whose interior pages are still being loaded.
    parked: Vec<LeafKey>,
    /// The maps that are not `Unloaded`.
    pub(super) resident: Vec<u32>,
    /// The leaves whose last load failed.
    pub(super) unreadable: IdMap<LeafKey, Unreadable>,
}

impl FrozenLoads {
    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.reading.is_empty()
    }
}

impl SlotStore {
    /// Whether a map's interior pages are in memory, as those of a head always are.
    pub(super) fn is_loaded(&self, index: u32) -> bool {
        let is_empty = || self.volumes.get(index).is_some_and(|entry| entry.map.root().is_none());
        self.volumes
            .frozen(index)
            .is_none_or(|frozen| matches!(frozen.residency, Residency::Loaded) || is_empty())
    }

    /// Whether no read for the map is in flight.
    pub(super) fn is_quiescent(&self, index: u32) -> bool {
        let loading = self
            .volumes
            .frozen(index)
            .is_some_and(|frozen| matches!(frozen.residency, Residency::Loading { .. }));
        !loading && !self.loads.keys().any(|key| key.0 == index)
    }

    /// Succeeds if a map's interior pages are in memory, and starts loading them otherwise.
    pub(super) fn tree_of(&mut self, index: u32) -> Result<(), NotReady> {
        let Some(entry) = self.volumes.get_mut(index) else {
            unreachable!("the caller passes the index of an existing map")
        };
        let Some(frozen) = &mut entry.frozen else { return Ok(()) };
        frozen.used_ms = self.now_ms;
        match &frozen.residency {
            Residency::Loaded => return Ok(()),
            Residency::Loading { .. } => return Err(NotReady::Loading),
            Residency::Failed(why) => return Err(NotReady::Unreadable(why.clone())),
            Residency::Unloaded => self.frozen_loads.resident.push(index),
        }
        let root = entry.map.root();
        if root.is_none() {
            frozen.residency = Residency::Loaded;
            return Ok(());
        }
        frozen.residency = Residency::Loading { pending: 1, failure: None };
        self.frozen_loads.queue.push_back((index, (entry.map.height(), 0, root)));
        Err(NotReady::Loading)
    }

    /// Succeeds if a leaf is cached or does not exist, and starts loading it otherwise.
    pub(super) fn leaf_of(&mut self, key: LeafKey) -> Result<(), NotReady> {
        self.tree_of(key.0)?;
        if self.cache.contains(key) || !self.has_leaf(key) {
            return Ok(());
        }
        if let Some(why) = self.frozen_loads.unreadable.get(&key) {
            return Err(NotReady::Unreadable(why.clone()));
        }
        self.request_leaf(key);
        Err(NotReady::Loading)
    }

    /// Holds a requested leaf back until its map's interior pages are loaded.
    pub(super) fn park_load(&mut self, key: LeafKey) {
        if let Some(frozen) = self.volumes.frozen_mut(key.0)
            && matches!(frozen.residency, Residency::Failed(_))
        {
            frozen.residency = Residency::Unloaded;
            self.frozen_loads.resident.retain(|index| *index != key.0);
        }
        let loading = self.tree_of(key.0).is_err();
        assert!(loading, "a lookup in an empty map never misses");
        self.frozen_loads.parked.push(key);
    }

    pub(super) fn flush_frozen_loads(&mut self, queue: &mut IoQueue) {
        while self.frozen_loads.reading.len() < READS_MAX
            && let Some((index, wanted)) = self.frozen_loads.queue.pop_front()
        {
            // Clamp a corrupt reference to the data area. The page that is read instead fails
            // validation.
            let page = wanted.2.page.min(self.slots.count() * SLOT_PAGES - 1);
            let number = self.frozen_loads.reading.insert((index, wanted));
            let (file, offset) = (self.files.data, self.superblock.page_offset(page));
            let read = Op::Read { file, offset, buf: self.pool.alloc(PAGE_BYTES) };
            queue.push(token(StoreIoPurpose::LoadInterior, number as u64), read);
        }
    }

    pub(super) fn interior_loaded(
        &mut self,
        number: usize,
        result: Result<OpResult, DiskError>,
        events: &mut Vec<StoreEvent>,
    ) {
        let (index, (level, at, reference)) = self.frozen_loads.reading.remove(number);
        let Some(entry) = self.volumes.get_mut(index) else {
            unreachable!("a map is not removed while it loads")
        };
        let Some(frozen) = &mut entry.frozen else { unreachable!("only frozen maps load") };
        let Residency::Loading { pending, failure } = &mut frozen.residency else {
            unreachable!("the map is being loaded")
        };
        match result.map(read_result) {
            Err(error) => *failure = Some(Unreadable::Disk(error)),
            Ok(page) => match check(&page, &entry.map.identity(level, at), reference) {
                Err(why) => {
                    tracing::warn!(snapshot = %frozen.id, "{why}");
                    *failure = Some(Unreadable::Damaged);
                }
                Ok(()) => {
                    let children = entry.map.insert_node(level, at, &page);
                    for (at, child) in children.into_iter().filter(|_| level > 1) {
                        *pending += 1;
                        self.frozen_loads.queue.push_back((index, (level - 1, at, child)));
                    }
                }
            },
        }
        *pending -= 1;
        if *pending > 0 {
            return;
        }
        let failure = failure.take();
        frozen.used_ms = self.now_ms;
        frozen.residency = failure.clone().map_or(Residency::Loaded, Residency::Failed);
        if failure.is_some() {
            entry.map = entry.map.unloaded();
        }
        let parked: Vec<LeafKey> =
            self.frozen_loads.parked.extract_if(.., |key| key.0 == index).collect();
        for key in parked {
            if failure.is_none() && self.has_leaf(key) && !self.cache.contains(key) {
                self.load_queue.push(key);
            } else if let Some(map) = self.loads.remove(&key) {
                events.push(self.load_event(map, key.0, LeafNo(key.1), failure.clone()));
            }
        }
    }

    /// Drops the interior pages of the frozen maps that have not been used recently, and forgets
    /// failed loads, so that they are tried again.
    pub(super) fn unload_unused(&mut self) {
        self.frozen_loads.unreadable.clear();
        for index in std::mem::take(&mut self.frozen_loads.resident) {
            let is_old =
                self.volumes.frozen(index).is_some_and(|it| it.used_ms + UNUSED_MS <= self.now_ms);
            if !is_old || !self.is_quiescent(index) {
                self.frozen_loads.resident.push(index);
            } else if let Some(entry) = self.volumes.get_mut(index)
                && let Some(frozen) = &mut entry.frozen
            {
                frozen.residency = Residency::Unloaded;
                entry.map = entry.map.unloaded();
            }
        }
    }
}
