//! Lookups and updates in the maps, which translate a volume's slots to physical slots.

use super::{
    LeafFormat, LeafNo, MapRecord, PhysSlot, SlotStore, StoreEvent, StoreIoPurpose,
    cache::LeafKey,
    forest::{MapId, Unreadable},
    key_detail,
    page::{PAGE_BYTES, check},
    read_result,
    slots::SlotState,
    token,
    volume::StoredReplica,
};
use holdfast_io::{DiskError, IoQueue, Op, OpResult};
use holdfast_types::{Lsn, SLOT_BLOCKS, SlotNo, VolumeId};
use holdfast_wire::BlockAuth;

/// What the store knows about a slot of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MapLookup {
    /// The slot's map record, which may be a tombstone.
    Record(MapRecord),
    /// The slot was never written.
    Absent,
    /// The map leaf is not in memory. Call [`SlotStore::load`] and wait for [`StoreEvent::LeafLoaded`].
    Miss,
}

impl SlotStore {
    /// Returns the leaf layout of the map with this catalogue index.
    pub(super) fn leaf_format(&self, index: u32) -> LeafFormat {
        LeafFormat::of(self.volumes.get(index).is_some_and(|volume| volume.state.encrypted))
    }

    pub(super) fn key(&self, map: impl Into<MapId>, slot: SlotNo) -> LeafKey {
        let map = map.into();
        let Some(index) = self.volumes.index(map) else {
            unreachable!("{map:?} is not on this disk")
        };
        (index, self.leaf_format(index).locate(slot).0.0)
    }

    /// Returns the leaf that holds a slot's record.
    pub(crate) fn leaf_no(&self, map: MapId, slot: SlotNo) -> LeafNo {
        LeafNo(self.key(map, slot).1)
    }

    pub(super) fn has_leaf(&self, (volume, leaf): LeafKey) -> bool {
        self.volumes.get(volume).is_some_and(|volume| !volume.map.leaf(leaf).is_none())
    }

    /// Looks up a slot in the volume's map, without allocating or doing I/O.
    ///
    /// # Panics
    /// If the volume is not here.
    pub(crate) fn lookup(&mut self, volume: impl Into<MapId>, slot: SlotNo) -> MapLookup {
        let key = self.key(volume, slot);
        let at = self.leaf_format(key.0).record_at(slot);
        if let Some(frozen) = self.volumes.frozen_mut(key.0) {
            frozen.used_ms = self.now_ms;
            if !self.is_loaded(key.0) {
                return MapLookup::Miss;
            }
        }
        if let Some(page) = self.cache.get(key) {
            return MapRecord::decode(&page[at]).map_or(MapLookup::Absent, MapLookup::Record);
        }
        if self.has_leaf(key) { MapLookup::Miss } else { MapLookup::Absent }
    }

    /// Whether [`Self::lookup`] would find a record whose physical slot may be overwritten.
    pub(crate) fn is_known_writable(&mut self, volume: VolumeId, slot: SlotNo) -> bool {
        let key = self.key(volume, slot);
        let bit = self.leaf_format(key.0).bit_of(slot);
        let is_allocated = self.cache.allocated(key).is_some_and(|allocated| *allocated & bit != 0);
        if !is_allocated || self.volumes.get(key.0).is_some_and(|head| head.copy_upto == Lsn::ZERO)
        {
            return is_allocated;
        }
        matches!(self.lookup(volume, slot), MapLookup::Record(record) if self.is_writable(volume, &record))
    }

    /// Whether a head's record has a physical slot that no snapshot shares.
    pub(crate) fn is_writable(&self, volume: VolumeId, record: &MapRecord) -> bool {
        record.phys.is_some() && record.birth > self.copy_upto(volume)
    }

    /// Returns the authentication metadata of each block in an encrypted slot. The iterator is
    /// empty if the slot's leaf does not exist.
    ///
    /// # Panics
    /// If [`Self::lookup`] would say [`MapLookup::Miss`].
    pub(crate) fn auth(
        &self,
        volume: impl Into<MapId>,
        slot: SlotNo,
    ) -> impl Iterator<Item = BlockAuth> {
        let key = self.key(volume, slot);
        let page = self.cache.peek(key);
        assert!(page.is_some() || !self.has_leaf(key), "leaf {key:?} is not in memory");
        BlockAuth::all_in(page.map_or(&[], |page| &page[self.leaf_format(key.0).auth_at(slot)]))
    }

    /// Replaces a slot's authentication metadata. Call this directly after [`Self::update`].
    pub(crate) fn set_auth(
        &mut self,
        volume: impl Into<MapId>,
        slot: SlotNo,
        auths: &[BlockAuth; SLOT_BLOCKS],
    ) {
        let key = self.key(volume, slot);
        let at = self.leaf_format(key.0).auth_at(slot);
        let Some(page) = self.cache.get_mut(key) else { unreachable!("it was just updated") };
        page[at].copy_from_slice(auths.map(|block_auth| block_auth.0).as_flattened());
    }

    /// Returns the lowest slot at or above `from` whose map leaf exists and is newer than
    /// `generation` ([`Self::generation_at`]). The slot may be unmapped.
    ///
    /// # Panics
    /// If the map is not here.
    pub(crate) fn next_leaf_after(
        &self,
        map: MapId,
        from: SlotNo,
        generation: u64,
    ) -> Option<SlotNo> {
        let (index, leaf) = self.key(map, from);
        if !self.is_loaded(index) {
            // The caller's lookup will miss, and the resulting load also reads the interior pages.
            return Some(from);
        }
        let next = self.volumes.get(index)?.map.next_leaf_after(leaf, generation)?;
        Some(from.max(self.leaf_format(index).slot(LeafNo(next), 0)))
    }

    /// Returns a generation up to which the map's leaves hold no record above `lsn`.
    pub(crate) fn generation_at(&self, map: MapId, lsn: Lsn) -> u64 {
        let ancestors =
            self.volumes.index(map).into_iter().flat_map(|index| self.volumes.ancestors(index));
        let mut frozen = ancestors.map(|index| self.volumes.frozen_at(Some(index)));
        frozen.find(|(at, _)| *at <= lsn).map_or(0, |(_, generation)| generation)
    }

    /// Requests the leaf of `slot`, which the next [`Self::flush`] starts reading. Concurrent
    /// requests for one leaf produce a single event.
    ///
    /// # Panics
    /// If [`Self::lookup`] would not say [`MapLookup::Miss`].
    pub(crate) fn load(&mut self, volume: impl Into<MapId>, slot: SlotNo) {
        let key = self.key(volume, slot);
        let misses = !self.is_loaded(key.0) || !self.cache.contains(key) && self.has_leaf(key);
        assert!(misses, "load of a leaf without a miss");
        self.request_leaf(key);
    }

    pub(super) fn request_leaf(&mut self, key: LeafKey) {
        let Some(name) = self.volumes.get(key.0).map(StoredReplica::name) else { return };
        match self.loads.insert(key, name) {
            Some(_) => {}
            None if self.is_loaded(key.0) => self.load_queue.push(key),
            None => self.park_load(key),
        }
    }

    pub(super) fn flush_loads(&mut self, queue: &mut IoQueue) {
        while let Some(key) = self.load_queue.pop() {
            self.push_leaf_read(queue, StoreIoPurpose::Load, key);
        }
    }

    /// Queues the read of a leaf. If the leaf no longer exists, the read returns an unrelated page,
    /// which then fails validation.
    pub(super) fn push_leaf_read(&self, queue: &mut IoQueue, work: StoreIoPurpose, key: LeafKey) {
        let page = self.volumes.get(key.0).map_or(0, |volume| volume.map.leaf(key.1).page);
        queue.push(
            token(work, key_detail(key)),
            Op::Read {
                file: self.files.data,
                offset: self.superblock.page_offset(page),
                buf: self.pool.alloc(PAGE_BYTES),
            },
        );
    }

    pub(super) fn loaded(
        &mut self,
        key: LeafKey,
        result: Result<OpResult, DiskError>,
    ) -> Option<StoreEvent> {
        let Some(map) = self.loads.remove(&key) else { unreachable!("load nobody asked for") };
        let failure = match result.map(read_result) {
            Err(error) => Some(Unreadable::Disk(error)),
            Ok(_) if self.cache.contains(key) => None,
            Ok(page) => match self.check_leaf(key, &page) {
                Ok(()) => {
                    let allocated = self.leaf_format(key.0).allocated(key.1, &page);
                    self.cache.insert(key, Some((&page, allocated)), true);
                    None
                }
                Err(why) => {
                    if self.volumes.is_named(key.0) {
                        tracing::warn!(?map, "{why}");
                    }
                    Some(Unreadable::Damaged)
                }
            },
        };
        if let Some(why) = &failure {
            self.frozen_loads.unreadable.insert(key, why.clone());
        }
        Some(self.load_event(map, key.0, LeafNo(key.1), failure))
    }

    /// Returns the event for a finished load of the map at `index`. If its name has passed to
    /// another map, a failure is not reported, and the waiters look again.
    pub(super) fn load_event(
        &self,
        map: MapId,
        index: u32,
        leaf: LeafNo,
        failure: Option<Unreadable>,
    ) -> StoreEvent {
        match failure.filter(|_| self.volumes.index(map).is_none_or(|now| now == index)) {
            None => StoreEvent::LeafLoaded { map, leaf },
            Some(Unreadable::Damaged) => StoreEvent::LeafFailed { map, leaf, error: None },
            Some(Unreadable::Disk(error)) => {
                StoreEvent::LeafFailed { map, leaf, error: Some(error) }
            }
        }
    }

    /// Checks that `page` is the current version of a leaf and refers only to data slots.
    pub(super) fn check_leaf(&self, key: LeafKey, page: &[u8]) -> Result<(), String> {
        let Some(here) = self.volumes.get(key.0) else {
            unreachable!("a map stays while its leaves are read")
        };
        check(page, &here.map.identity(0, key.1), here.map.leaf(key.1))?;
        let mut phys_slots =
            self.leaf_format(key.0).decode(key.1, page).filter_map(|(_, record)| record.phys);
        match phys_slots.find(|phys| self.slots.get(*phys) != Some(SlotState::Data)) {
            Some(phys) => Err(format!("the map names slot {}, which holds no data", phys.0)),
            None => Ok(()),
        }
    }

    /// Pins the leaf of `slot` in memory. The leaf must be cached or nonexistent. Pins are counted.
    pub(crate) fn pin(&mut self, volume: VolumeId, slot: SlotNo) {
        let key = self.key(volume, slot);
        self.make_resident(key);
        self.cache.pin(key);
    }

    /// Releases one [`Self::pin`].
    pub(crate) fn unpin(&mut self, volume: VolumeId, slot: SlotNo) {
        let key = self.key(volume, slot);
        self.cache.unpin(key);
    }

    fn make_resident(&mut self, key: LeafKey) {
        if !self.cache.contains(key) {
            assert!(!self.has_leaf(key), "leaf {key:?} is not in memory");
            self.cache.insert(key, None, false);
        }
    }

    /// Replaces the map record of a slot. If the physical slot changes, the old one is freed after
    /// the next checkpoint unless a snapshot names it. The new one must come from [`Self::alloc_run`] or
    /// [`Self::mark_used`].
    ///
    /// Discarding a slot that is [`MapLookup::Absent`] must not create a tombstone, because the space
    /// for map pages is budgeted by the slots that they map.
    ///
    /// # Panics
    /// If [`Self::lookup`] would return [`MapLookup::Miss`], or if a checkpoint is running.
    pub(crate) fn update(
        &mut self,
        volume: impl Into<MapId>,
        slot: SlotNo,
        record: Option<MapRecord>,
    ) {
        assert!(self.checkpoint.is_none(), "a checkpoint runs");
        let key = self.key(volume, slot);
        self.make_resident(key);
        let at = self.leaf_format(key.0).record_at(slot);
        let Some(page) = self.cache.get_mut(key) else { unreachable!("just made resident") };
        let at = &mut page[at];
        let before = MapRecord::decode(at);
        let old = before.and_then(|old| old.phys);
        match &record {
            Some(record) => record.encode(at),
            None => at.fill(0),
        }
        let (new, bit) =
            (record.and_then(|record| record.phys), self.leaf_format(key.0).bit_of(slot));
        let Some(allocated) = self.cache.allocated(key) else { unreachable!("just made resident") };
        assert_eq!(*allocated & bit != 0, old.is_some(), "what is kept beside leaf {key:?}");
        *allocated = if new.is_some() { *allocated | bit } else { *allocated & !bit };
        self.touch_leaf(key);
        if old == new {
            return;
        }
        if let Some(new) = new {
            assert_eq!(self.slots.get(new), Some(SlotState::Held), "slot {} was not taken", new.0);
            self.slots.set(new, SlotState::Data);
            self.volumes.count(key, 1, 0);
        }
        if let Some(MapRecord { phys: Some(old), birth, .. }) = before {
            match birth > self.volumes.inherited_upto(key.0, key.1).0 {
                true => {
                    self.free_mapped(old);
                    self.volumes.count(key, -1, 0);
                }
                false => self.volumes.count(key, 0, 1),
            }
        }
    }

    /// Replaces a damaged leaf with an empty one. The data that it mapped is lost, and its slots
    /// stay allocated until the disk is reformatted.
    ///
    /// # Panics
    /// If the volume is not here.
    pub(crate) fn blank_leaf(&mut self, volume: VolumeId, slot: SlotNo) {
        let key = self.key(volume, slot);
        if !self.cache.contains(key) {
            self.cache.insert(key, None, false);
            // Mark the leaf dirty, so that the next checkpoint writes it.
            self.cache.get_mut(key);
            self.touch_leaf(key);
        }
    }

    fn touch_leaf(&mut self, (index, leaf): LeafKey) {
        let Some(volume) = self.volumes.get_mut(index) else { unreachable!("keys name volumes") };
        let before = volume.map.dirty_pages();
        volume.map.touch(leaf);
        self.map_dirty += (volume.map.dirty_pages() - before) as u64;
        self.volumes.dirty.insert(index);
    }

    /// Frees a data slot that no map names any more, once the next checkpoint is durable.
    pub(super) fn free_mapped(&mut self, slot: PhysSlot) {
        self.slots.set(slot, SlotState::Held);
        self.free_deferred(slot);
    }
}
