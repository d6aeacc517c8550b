//! Lookups and updates in the maps, which translate a volume's slots to physical slots.

use super::{
    LeafFormat, LeafNo, MapRecord, Redirects, SlotStore, StoreEvent, StoreIoPurpose,
    cache::LeafKey,
    forest::{MapId, Unreadable},
    key_detail,
    page::{BadPage, PAGE_BYTES, PageRef, check_with_annex, is_annex},
    read_result,
    record::Allocation,
    slots::SlotState,
    token,
    volume::StoredReplica,
};
use holdfast_io::{DiskError, IoQueue, Op, OpResult, Token};
use holdfast_types::{
    Lsn, SLOT_BLOCKS, SlotNo, StripeId,
    mutant::{self, Mutant},
};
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
        let format = self.leaf_format(key.0);
        if let Some(frozen) = self.volumes.frozen_mut(key.0) {
            frozen.used_ms = self.now_ms;
            if !self.is_loaded(key.0) {
                return MapLookup::Miss;
            }
        }
        if let Some(page) = self.cache.get(key) {
            return format.record(slot, page).map_or(MapLookup::Absent, MapLookup::Record);
        }
        if self.has_leaf(key) { MapLookup::Miss } else { MapLookup::Absent }
    }

    /// Whether [`Self::lookup`] would find a record whose physical slot may be overwritten.
    pub(crate) fn is_known_writable(&mut self, stripe: StripeId, slot: SlotNo) -> bool {
        let key = self.key(stripe, slot);
        let bit = self.leaf_format(key.0).bit_of(slot);
        let is_allocated = self.cache.allocated(key).is_some_and(|allocated| *allocated & bit != 0);
        if !is_allocated || self.volumes.get(key.0).is_some_and(|head| head.copy_upto == Lsn::ZERO)
        {
            return is_allocated;
        }
        matches!(self.lookup(stripe, slot), MapLookup::Record(record) if self.is_writable(stripe, &record))
    }

    /// Whether a head's record has a physical slot that no snapshot shares.
    pub(crate) fn is_writable(&self, stripe: StripeId, record: &MapRecord) -> bool {
        record.phys.is_some() && record.birth > self.copy_upto(stripe)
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
        self.edit_leaf(key)[at]
            .copy_from_slice(auths.map(|block_auth| block_auth.0).as_flattened());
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
        assert!(misses, "a leaf was loaded without a cache miss");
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
    pub(super) fn push_leaf_read(
        &mut self,
        queue: &mut IoQueue,
        work: StoreIoPurpose,
        key: LeafKey,
    ) {
        let leaf = self.volumes.get(key.0).map_or(PageRef::NONE, |volume| volume.map.leaf(key.1));
        let (token, annex) = (token(work, key_detail(key)), leaf.annex.checked_sub(1));
        if annex.is_some() {
            self.half_read.insert(token.0, None);
        }
        for page in [leaf.page].into_iter().chain(annex) {
            let (file, offset) = (self.files.data, self.superblock.page_offset(page));
            queue.push(token, Op::Read { file, offset, buf: self.pool.alloc(PAGE_BYTES) });
        }
    }

    /// Returns the result of an operation. The two reads of a leaf with an annex have one result,
    /// so the first of them to complete yields `None`.
    pub(super) fn join_reads(
        &mut self,
        token: Token,
        result: Result<OpResult, DiskError>,
    ) -> Option<Result<OpResult, DiskError>> {
        let Some(earlier) = self.half_read.remove(&token.0) else { return Some(result) };
        let Some(earlier) = earlier else {
            self.half_read.insert(token.0, Some(result));
            return None;
        };
        Some(earlier.and_then(|earlier| {
            let mut pages = [earlier, result?].map(read_result);
            pages.sort_by_key(|page| is_annex(page));
            let mut leaf = self.pool.alloc(2 * PAGE_BYTES);
            leaf[..PAGE_BYTES].copy_from_slice(&pages[0]);
            leaf[PAGE_BYTES..].copy_from_slice(&pages[1]);
            Ok(OpResult::Read(leaf))
        }))
    }

    pub(super) fn loaded(
        &mut self,
        key: LeafKey,
        result: Result<OpResult, DiskError>,
    ) -> Option<StoreEvent> {
        let Some(map) = self.loads.remove(&key) else {
            unreachable!("a load completed that was never started")
        };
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

    /// Returns the event for a finished load of the map at `index`. If `map` now refers to a
    /// different index, a failure is not reported, and the waiters repeat their lookup.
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
    pub(super) fn check_leaf(&self, key: LeafKey, page: &[u8]) -> Result<(), BadPage> {
        let Some(here) = self.volumes.get(key.0) else {
            unreachable!("a map is not removed while its leaves are read")
        };
        check_with_annex(page, &here.map.identity(0, key.1), here.map.leaf(key.1))?;
        let holds_data = |(space, _): (Allocation, Lsn)| match space {
            Allocation::Slot(slot) => self.slots.get(slot) == Some(SlotState::Data),
            Allocation::Block(block) => self.blocks.mapped(block.slot()) & block.bit() != 0,
        };
        let mut records = self.leaf_format(key.0).decode(key.1, page);
        match records.find(|(_, it)| !it.is_sound() || !it.allocations().all(holds_data)) {
            Some((slot, _)) => Err(BadPage::Dangling(slot)),
            None => Ok(()),
        }
    }

    /// Marks the pinned leaf of `slot` dirty ahead of an [`Self::update`]. Leaves are marked fastest
    /// in address order.
    pub(crate) fn prepare_update(&mut self, stripe: StripeId, slot: SlotNo) {
        let key = self.key(stripe, slot);
        self.edit_leaf(key);
    }

    /// Pins the leaf of `slot` in memory. The leaf must be cached or nonexistent. Pins are counted.
    pub(crate) fn pin(&mut self, stripe: StripeId, slot: SlotNo) {
        let key = self.key(stripe, slot);
        self.make_resident(key);
        self.cache.pin(key);
    }

    /// Releases one [`Self::pin`].
    pub(crate) fn unpin(&mut self, stripe: StripeId, slot: SlotNo) {
        let key = self.key(stripe, slot);
        self.cache.unpin(key);
    }

    #[inline]
    fn make_resident(&mut self, key: LeafKey) {
        if !self.cache.contains(key) {
            assert!(!self.has_leaf(key), "leaf {key:?} is not in memory");
            self.cache.insert(key, None, false);
        }
    }

    /// Replaces the map record of a slot. Space that it no longer names is freed after the next
    /// checkpoint unless a snapshot names it. New space must come from [`Self::alloc_run`],
    /// [`Self::alloc_block`] or [`Self::mark_used`].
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
        assert!(self.checkpoint.is_none(), "a map cannot change during a checkpoint");
        let key = self.key(volume, slot);
        self.make_resident(key);
        let format = self.leaf_format(key.0);
        let page = self.edit_leaf(key);
        let before = format.record(slot, page);
        match &record {
            Some(record) => record.encode(&mut page[format.record_at(slot)]),
            None => page[format.record_at(slot)].fill(0),
        }
        let [old, new] = [&before, &record].map(|it| it.as_ref().and_then(|it| it.phys));
        if old != new {
            let Some(allocated) = self.cache.allocated(key) else {
                unreachable!("the leaf is in memory")
            };
            let bit = format.bit_of(slot);
            assert_eq!(
                *allocated & bit != 0,
                old.is_some(),
                "the bitmap of leaf {key:?} is inconsistent"
            );
            *allocated = if new.is_some() { *allocated | bit } else { *allocated & !bit };
            if let Some(new) = new {
                assert_eq!(self.slots.get(new), Some(SlotState::Held), "{new:?} was not taken");
                self.slots.set(new, SlotState::Data);
                self.volumes.count(key, SLOT_BLOCKS as i64, 0);
            }
            if let Some(MapRecord { phys: Some(old), birth, .. }) = before {
                self.unmap(key, Allocation::Slot(old), birth);
            }
        }
        let [old, new] =
            [&before, &record].map(|it| it.as_ref().map_or(&Redirects::NONE, |it| &it.redirects));
        if old.mask() | new.mask() != 0 {
            self.cache.set_redirects(key, format.redirects_at(slot), new);
            self.replace_redirects(key, old, new);
        }
    }

    fn replace_redirects(&mut self, key: LeafKey, old: &Redirects, new: &Redirects) {
        for (_, added) in new.entries().filter(|(i, it)| old.get(*i) != Some(*it)) {
            self.set_block_mapped(added.block, true);
            self.volumes.count(key, 1, 0);
        }
        for (_, mut dropped) in old.entries().filter(|(i, it)| new.get(*i) != Some(*it)) {
            if mutant::active(Mutant::SharedBlockFreed) {
                dropped.birth = Lsn::new(u64::MAX);
            }
            self.unmap(key, Allocation::Block(dropped.block), dropped.birth);
        }
        if let Some(head) = self.volumes.get_mut(key.0) {
            let [old, new] = [old, new].map(|it| u64::from(it.mask().count_ones()));
            head.redirected = (head.redirected + new).saturating_sub(old);
        }
    }

    /// Accounts for space that a head no longer names, and frees it if the head owns it.
    fn unmap(&mut self, key: LeafKey, space: Allocation, birth: Lsn) {
        if birth > self.volumes.inherited_upto(key.0, key.1).0 {
            self.free_mapped(space);
            self.volumes.count(key, -space.blocks(), 0);
        } else {
            self.volumes.count(key, 0, space.blocks());
        }
    }

    /// Replaces a damaged leaf with an empty one. The data that it mapped is lost, and its slots
    /// stay allocated until the disk is reformatted.
    ///
    /// # Panics
    /// If the volume is not here.
    pub(crate) fn blank_leaf(&mut self, stripe: StripeId, slot: SlotNo) {
        let key = self.key(stripe, slot);
        if !self.cache.contains(key) {
            self.cache.insert(key, None, false);
            self.edit_leaf(key);
        }
    }

    /// Returns a cached leaf for modification. The next checkpoint writes it.
    fn edit_leaf(&mut self, key: LeafKey) -> &mut [u8] {
        let (Some((page, was_clean)), Some(volume)) =
            (self.cache.get_mut(key), self.volumes.get_mut(key.0))
        else {
            unreachable!("leaf {key:?} is not in memory")
        };
        if was_clean {
            let before = volume.map.dirty_pages();
            volume.map.touch(key.1);
            self.map_dirty += (volume.map.dirty_pages() - before) as u64;
            self.volumes.dirty.insert(key.0);
        }
        page
    }

    /// Frees space that no map names any more, once the next checkpoint is durable.
    pub(super) fn free_mapped(&mut self, space: Allocation) {
        match space {
            Allocation::Slot(slot) => {
                self.slots.set(slot, SlotState::Held);
                self.free_deferred(slot);
            }
            Allocation::Block(block) => self.set_block_mapped(block, false),
        }
    }
}
