//! Computes a slot's new map record from its old one and the records that are applied to it.

use crate::disk_store::read::find::bits;
use crate::store::{MapRecord, PhysSlot, Redirects};
use holdfast_types::{
    BlockMask, Lsn, SLOT_BLOCKS,
    mutant::{self, Mutant},
};

/// The effect of applying on the slot's map record.
#[derive(Clone, Copy, Debug)]
pub(super) enum MapUpdate {
    /// The record is unchanged. The flag tells whether it has a writable physical slot.
    Stays(bool),
    Becomes(MapRecord),
}

/// Merges records, newest first, over a slot's existing map record.
pub(super) struct Merge {
    map: Option<MapRecord>,
    /// Whether the mapped physical slot must not be written.
    is_shared: bool,
    wanted: BlockMask,
    newest: Lsn,
    pub(super) mask: BlockMask,
    crcs: [u32; SLOT_BLOCKS],
    /// The new physical slot, if the merge assigns one.
    pub(super) new_phys: Option<PhysSlot>,
    pub(super) stores_data: bool,
}

impl Merge {
    pub(super) fn over(map: Option<MapRecord>, is_shared: bool) -> Self {
        Self {
            is_shared,
            map,
            wanted: BlockMask::MAX,
            newest: Lsn::ZERO,
            mask: 0,
            crcs: [0; SLOT_BLOCKS],
            new_phys: None,
            stores_data: false,
        }
    }

    pub(super) fn old_phys(&self) -> Option<PhysSlot> {
        self.map.and_then(|map| map.phys)
    }

    /// Returns the blocks that the next older record supplies, or none if the map already includes
    /// it.
    pub(super) fn take(&mut self, lsn: Lsn, covers: BlockMask) -> BlockMask {
        if self.map.is_some_and(|map| lsn <= map.lsn) {
            return 0;
        }
        self.newest = self.newest.max(lsn);
        let take = self.wanted & covers;
        self.wanted &= !take;
        take
    }

    pub(super) fn set(&mut self, i: usize, crc: u32) {
        self.mask |= 1 << i;
        self.crcs[i] = crc;
    }

    /// Returns the blocks that keep their mapped content.
    pub(super) fn kept(&self) -> BlockMask {
        self.map.map_or(0, |map| map.mask & self.wanted)
    }

    pub(super) fn needs_phys(&self) -> bool {
        let is_too_old =
            |map: MapRecord| self.newest.get().saturating_sub(map.birth.get()) > MapRecord::AGE_MAX;
        let must_leave = self.is_shared && (self.mask != 0 || self.map.is_some_and(is_too_old));
        self.mask | self.kept() != 0
            && self.new_phys.is_none()
            && (self.old_phys().is_none() || must_leave)
    }

    /// Returns the physical slot if it stays in use, and no other map names it.
    pub(super) fn movable(&self) -> Option<PhysSlot> {
        let stays = self.new_phys.is_none() && self.mask | self.kept() != 0;
        self.old_phys().filter(|_| stays && !self.is_shared)
    }

    /// Whether the written blocks can be redirected instead of going to a new physical slot.
    pub(super) fn fits_redirects(&self) -> bool {
        self.map.is_some_and(|map| map.fits_redirects(self.newest, self.kept(), self.mask))
    }

    /// Whether the slot keeps a physical slot that it must not write.
    fn stays_shared(&self) -> bool {
        self.is_shared && self.new_phys.is_none()
    }

    /// Returns the kept blocks that must be copied: all of them to a new physical slot, and the
    /// redirected ones to a writable slot.
    pub(super) fn moved(&self) -> BlockMask {
        match &self.map {
            _ if self.new_phys.is_some() => self.kept(),
            Some(map) if !self.is_shared => self.kept() & map.redirects.mask(),
            _ => 0,
        }
    }

    /// Returns the new record. If written blocks are redirected, the caller adds their locations.
    pub(super) fn outcome(self) -> MapUpdate {
        let old = self.old_phys();
        let kept = self.kept();
        if self.newest == Lsn::ZERO && self.moved() == 0 {
            return MapUpdate::Stays(old.is_some() && !self.is_shared);
        }
        let mask = self.mask | kept;
        if mask == 0 {
            // Discarding a slot that was never written creates no tombstone.
            if self.map.is_none() && !self.stores_data {
                return MapUpdate::Stays(false);
            }
            let unmarked = mutant::active(Mutant::DiscardUnmarked);
            let mark = if unmarked { Lsn::ZERO } else { self.newest };
            return MapUpdate::Becomes(MapRecord::tombstone(mark));
        }
        let mut crcs = self.crcs;
        if let Some(map) = self.map {
            for i in bits(kept) {
                crcs[i] = map.crcs[i];
            }
        }
        let lsn = self.newest.max(self.map.as_ref().map_or(Lsn::ZERO, |map| map.lsn));
        let (birth, redirects) = match &self.map {
            Some(map) if self.stays_shared() => (map.birth, map.redirects.of(kept)),
            _ => (lsn, Redirects::NONE),
        };
        MapUpdate::Becomes(MapRecord {
            phys: self.new_phys.or(old),
            lsn,
            mask,
            birth,
            crcs,
            redirects,
        })
    }
}
