//! Relates the store to its files or device: how much of them it needs, and how it takes over the
//! new space of an enlarged device.
//!
//! A device grows in this order:
//!
//! 1. [`SlotStore::enlarge`] records the new slot count in memory;
//! 2. the next checkpoint writes that count into both superblocks;
//! 3. the new slots become allocatable.
//!
//! No log record or map can therefore name a slot that the superblock does not cover, and recovery
//! does not depend on the device's size.

use super::{
    SlotStore,
    format::device_slots,
    image::SUPERBLOCK_FILE,
    page::PAGE_BYTES,
    superblock::{SUPERBLOCK_BYTES, Superblock, choose, claimed_id},
};
use holdfast_io::{BackingFile, Disk, read_start};
use holdfast_types::{DiskId, SLOT_BYTES};
use std::{io, path::Path};

/// Returns the disk ids in the two superblock copies at `path`, a directory or a device. The list
/// is empty if there is no Holdfast disk. The disk may be in use. This call blocks.
///
/// # Errors
/// The superblocks exist but cannot be read.
pub fn disk_ids_at(path: &Path) -> io::Result<Vec<DiskId>> {
    match read_superblocks(path) {
        Ok(copies) => Ok(copies.chunks_exact(PAGE_BYTES).filter_map(claimed_id).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

pub(super) fn read_superblocks(path: &Path) -> io::Result<holdfast_io::BufMut> {
    let file = if path.is_dir() { &path.join(SUPERBLOCK_FILE) } else { path };
    read_start(file, SUPERBLOCK_BYTES as usize)
}

/// Returns the id and the limit on slots of the disk at `path`, if it has an intact superblock. This call blocks.
pub(crate) fn stored_capacity(path: &Path) -> Option<(DiskId, u64)> {
    let copies = read_superblocks(path).ok()?;
    let found = choose(
        Superblock::decode(&copies[..PAGE_BYTES]),
        Superblock::decode(&copies[PAGE_BYTES..]),
    )
    .ok()?;
    Some((found.disk, found.slot_capacity))
}

impl SlotStore {
    /// Lists the files that recovery needs, which excludes a log file that is no longer in use.
    pub(crate) fn backing(&self, disk: &dyn Disk) -> Vec<BackingFile> {
        let ring = self.files.ring(&self.superblock);
        let data_end = self.superblock.data_base + self.slots.count() * SLOT_BYTES as u64;
        let needed = [
            (self.files.data, data_end),
            (ring.file, ring.base + ring.bytes()),
            (self.files.superblock, SUPERBLOCK_BYTES),
        ];
        needed.into_iter().flat_map(|(file, bytes)| disk.backing(file, bytes)).collect()
    }

    /// Extends the data area of a device that now has `device_bytes`, up to `capacity_bytes`.
    /// Returns whether there are new slots, which need a checkpoint. A directory is not affected.
    pub(crate) fn enlarge(&mut self, device_bytes: u64, capacity_bytes: Option<u64>) -> bool {
        let slots = device_slots(device_bytes, self.superblock.data_base, capacity_bytes);
        let grows = self.superblock.has_fixed_size() && slots > self.slots_to_record();
        if grows {
            self.enlarged_slots = slots;
        }
        grows
    }

    /// Whether new slots of a device wait for a checkpoint.
    pub(crate) fn is_enlarging(&self) -> bool {
        self.enlarged_slots > self.slots.count()
    }

    /// The slot count that the next checkpoint records (step 2).
    pub(super) fn slots_to_record(&self) -> u64 {
        self.slots.count().max(self.enlarged_slots)
    }

    /// Makes the new slots allocatable, after both superblocks are durable (step 3).
    pub(super) fn adopt_recorded_slots(&mut self) {
        let slots = self.superblock.slots;
        if slots > self.slots.count() {
            self.slots.grow(slots);
            tracing::info!(disk = %self.disk_id(), slots, "the disk now uses its enlarged device");
        }
    }
}
