//! Lookups and updates in the maps, which translate a volume's slots to physical slots.

use super::{
    LeafFormat, LeafNo, MapRecord, PhysSlot, SlotStore, StoreEvent, StoreIoPurpose,
    cache::LeafKey,
    key_detail,
    page::{PAGE_BYTES, check},
    read_result,
    slots::SlotState,
    token,
};
use holdfast_io::{DiskError, IoQueue, Op, OpResult};
use holdfast_types::{SLOT_BLOCKS, SlotNo, VolumeId};
use holdfast_wire::BlockAuth;

/// What the store knows about a slot of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MapLookup {
    /// The slot's map record, which may be a tombstone.
    Record(MapRecord),
    /// Never written.
    Absent,
    /// The map leaf is not in memory. Call [`SlotStore::load`] and wait for [`StoreEvent::LeafLoaded`].
    Miss,
}

impl SlotStore {
    /// The form of the map of the volume with this index.
    pub(super) fn leaf_format(&self, index: u32) -> LeafFormat {
        LeafFormat::of(self.volumes.get(index).is_some_and(|volume| volume.state.encrypted))
    }

    fn key(&self, volume: VolumeId, slot: SlotNo) -> LeafKey {
        let Some(index) = self.volumes.index(volume) else {
            unreachable!("volume {volume} is not on this disk");
        };
        (index, self.leaf_format(index).locate(slot).0.0)
    }

    fn has_leaf(&self, (volume, leaf): LeafKey) -> bool {
        self.volumes.get(volume).is_some_and(|volume| !volume.map.leaf(leaf).is_none())
    }

    /// Looks up a slot in the volume's map, without allocating or doing I/O.
    ///
    /// # Panics
    /// If the volume is not here.
    pub(crate) fn lookup(&mut self, volume: VolumeId, slot: SlotNo) -> MapLookup {
        let key = self.key(volume, slot);
        let at = self.leaf_format(key.0).record_at(slot);
        if let Some(page) = self.cache.get(key) {
            return MapRecord::decode(&page[at]).map_or(MapLookup::Absent, MapLookup::Record);
        }
        if self.has_leaf(key) { MapLookup::Miss } else { MapLookup::Absent }
    }

    /// Whether [`Self::lookup`] would find a record with a physical slot.
    pub(crate) fn is_known_allocated(&mut self, volume: VolumeId, slot: SlotNo) -> bool {
        let key = self.key(volume, slot);
        let bit = self.leaf_format(key.0).bit_of(slot);
        self.cache.allocated(key).is_some_and(|placed| *placed & bit != 0)
    }

    /// Returns the authentication metadata of each block in an encrypted slot. The iterator is
    /// empty if the slot's leaf does not exist.
    ///
    /// # Panics
    /// If [`Self::lookup`] would say [`MapLookup::Miss`].
    pub(crate) fn auth(&self, volume: VolumeId, slot: SlotNo) -> impl Iterator<Item = BlockAuth> {
        let key = self.key(volume, slot);
        let page = self.cache.peek(key);
        assert!(page.is_some() || !self.has_leaf(key), "leaf {key:?} is not in memory");
        BlockAuth::all_in(page.map_or(&[], |page| &page[self.leaf_format(key.0).auth_at(slot)]))
    }

    /// Replaces a slot's authentication metadata. Call this directly after [`Self::update`].
    pub(crate) fn set_auth(
        &mut self,
        volume: VolumeId,
        slot: SlotNo,
        stamps: &[BlockAuth; SLOT_BLOCKS],
    ) {
        let key = self.key(volume, slot);
        let at = self.leaf_format(key.0).auth_at(slot);
        let Some(page) = self.cache.get_mut(key) else { unreachable!("it was just updated") };
        page[at].copy_from_slice(stamps.map(|stamp| stamp.0).as_flattened());
    }

    /// Returns the lowest slot at or above `from` whose map leaf exists. The slot may be unmapped.
    ///
    /// # Panics
    /// If the volume is not here.
    pub(crate) fn next_leaf(&self, volume: VolumeId, from: SlotNo) -> Option<SlotNo> {
        let (index, leaf) = self.key(volume, from);
        let next = self.volumes.get(index)?.map.next_leaf(leaf)?;
        Some(from.max(self.leaf_format(index).slot(LeafNo(next), 0)))
    }

    /// Requests the leaf of `slot`, which the next [`Self::flush`] starts reading. Concurrent
    /// requests for one leaf produce a single event.
    ///
    /// # Panics
    /// If [`Self::lookup`] would not say [`MapLookup::Miss`].
    pub(crate) fn load(&mut self, volume: VolumeId, slot: SlotNo) {
        let key = self.key(volume, slot);
        assert!(!self.cache.contains(key) && self.has_leaf(key), "load of a leaf without a miss");
        if self.loads.insert(key, volume).is_none() {
            self.load_queue.push(key);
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
        let Some(volume) = self.loads.remove(&key) else { unreachable!("load nobody asked for") };
        let leaf = LeafNo(key.1);
        let failed = |error| Some(StoreEvent::LeafFailed { volume, leaf, error });
        let page = match result {
            Ok(result) => read_result(result),
            Err(error) => return failed(Some(error)),
        };
        if !self.cache.contains(key) {
            if let Err(why) = self.check_leaf(key, volume, &page) {
                tracing::warn!(%volume, "{why}");
                return failed(None);
            }
            let placed = self.leaf_format(key.0).allocated(key.1, &page);
            self.cache.insert(key, Some((&page, placed)), true);
        }
        Some(StoreEvent::LeafLoaded { volume, leaf })
    }

    /// Checks that `page` is the current version of a leaf of `volume` and refers only to data
    /// slots.
    pub(super) fn check_leaf(
        &self,
        key: LeafKey,
        volume: VolumeId,
        page: &[u8],
    ) -> Result<(), String> {
        match self.volumes.get(key.0) {
            Some(here) if here.state.volume == volume => {
                check(page, &here.map.identity(0, key.1), here.map.leaf(key.1))?;
            }
            _ => return Err("the volume was removed while its map was read".to_owned()),
        }
        let mut places =
            self.leaf_format(key.0).decode(key.1, page).filter_map(|(_, record)| record.phys);
        match places.find(|phys| self.slots.get(*phys) != Some(SlotState::Data)) {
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

    /// Takes one [`Self::pin`] back.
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
    /// the next checkpoint, and the new one must come from [`Self::alloc_run`] or
    /// [`Self::mark_used`].
    ///
    /// Discarding a slot that is [`MapLookup::Absent`] must not create a tombstone, because the space
    /// for map pages is budgeted by the slots that they map.
    ///
    /// # Panics
    /// If [`Self::lookup`] would say [`MapLookup::Miss`]; while a checkpoint runs.
    pub(crate) fn update(&mut self, volume: VolumeId, slot: SlotNo, record: Option<MapRecord>) {
        assert!(self.checkpoint.is_none(), "a checkpoint runs");
        let key = self.key(volume, slot);
        self.make_resident(key);
        let at = self.leaf_format(key.0).record_at(slot);
        let Some(page) = self.cache.get_mut(key) else { unreachable!("just made resident") };
        let at = &mut page[at];
        let old = MapRecord::decode(at).and_then(|old| old.phys);
        match &record {
            Some(record) => record.encode(at),
            None => at.fill(0),
        }
        let (new, bit) =
            (record.and_then(|record| record.phys), self.leaf_format(key.0).bit_of(slot));
        let Some(placed) = self.cache.allocated(key) else { unreachable!("just made resident") };
        assert_eq!(*placed & bit != 0, old.is_some(), "what is kept beside leaf {key:?}");
        *placed = if new.is_some() { *placed | bit } else { *placed & !bit };
        self.touch_leaf(key);
        self.replace_phys(old, new);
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
            // From here on it is to be written.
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

    fn replace_phys(&mut self, old: Option<PhysSlot>, new: Option<PhysSlot>) {
        if old == new {
            return;
        }
        if let Some(new) = new {
            assert_eq!(self.slots.get(new), Some(SlotState::Held), "slot {} was not taken", new.0);
            self.slots.set(new, SlotState::Data);
        }
        if let Some(old) = old {
            self.slots.set(old, SlotState::Held);
            self.free_deferred(old);
        }
    }
}
