//! Formats a disk that is empty or may be overwritten.
//!
//! The durable steps are ordered as follows:
//! 1. In a directory, create `superblock` and zero both copies. On a device, clear what
//!    `blank_check` requires.
//! 2. Allocate the WAL ring.
//! 3. In a directory, allocate the first extent of the data file.
//! 4. Write superblock copy A.
//! 5. Write superblock copy B.
//!
//! After a crash in steps 1 to 3, the disk opens as unformatted, or is marked as being overwritten.
//! A torn copy A next to a blank copy B also counts as unformatted. Once copy A is intact, the disk
//! is formatted. An interrupted format can therefore be repeated.
//!
//! Foreign data is never overwritten without permission. The format rejects a non-empty device, and
//! a directory that has `wal` or `data` but no superblock.

use super::{
    StoreError, StoreOptions, blank_check,
    growth::{EXTENT_SLOTS, first_slots},
    image::{DATA_FILE, SUPERBLOCK_FILE},
    log_location::{LogLocation, WAL_FILES},
    page::PAGE_BYTES,
    superblock::{SUPERBLOCK_BYTES, Superblock, TreeRoot},
};
use crate::FormatOptions;
use holdfast_io::{
    Buf, BufPool, Disk, DiskErrorKind, EXTENT_BYTES, FileId, Op, OpenMode,
    signature::{HeadAndTail, TAIL_BYTES, WipeConsent},
};
use holdfast_types::{DiskId, DriveId, SLOT_BYTES};
use holdfast_wal::{Ring, RingConfig, StreamId, Wal};
use std::io;

/// Alignment of the areas on a device, so that they share no erase block.
pub(super) const AREA_ALIGN: u64 = 1 << 20;
/// Minimum number of slots (8 MiB), enough for a checkpoint's pages and some data.
const SLOTS_MIN: u64 = 128;

/// The area offsets of a new disk, and its initial and maximum number of slots.
struct FormatPlan {
    wal_base: u64,
    data_base: u64,
    slots: u64,
    slot_capacity: u64,
}

/// Formats the disk. A device need not be empty if `consent` permits overwriting it.
pub(super) fn format(
    disk: &mut dyn Disk,
    options: &StoreOptions,
    consent: &WipeConsent,
) -> Result<DiskId, StoreError> {
    let config = RingConfig { segment_bytes: options.segment_bytes, segments: options.segments };
    let config = config.validate().map_err(|error| StoreError::Options(error.to_string()))?;
    let pool = BufPool::new(0);
    let superblock_file = open_superblock(disk)?;
    let is_whole_device = disk.is_device() && !disk.is_thin();
    let permit = blank_check::inspect(disk, superblock_file, consent)?;
    let plan = plan(disk, superblock_file, config, options)?;

    // Step 1: clear the superblock area.
    blank_check::clear(disk, permit).map_err(too_small_if_full)?;
    // Step 2: allocate the WAL ring.
    let wal = create(disk, WAL_FILES[0])?;
    let stream = StreamId::from_bytes(DiskId::random().to_bytes());
    let ring = Ring { file: wal, base: plan.wal_base, config, stream, indexed: true };
    let start = Wal::create(disk, ring)?;
    // Step 3: allocate the data file. The plan is recomputed, because a ring left by an interrupted
    // format may have had holes, which the first plan counted as allocated.
    let plan = self::plan(disk, superblock_file, config, options)?;
    let data = create(disk, DATA_FILE)?;
    if !is_whole_device {
        disk.run(Op::Allocate {
            file: data,
            offset: 0,
            len: plan.data_base + plan.slots * SLOT_BYTES as u64,
        })?;
        disk.run(Op::Sync { file: data })?;
    }
    // Steps 4 and 5: write both superblock copies.
    let superblock = Superblock {
        disk: options.id,
        generation: 1,
        device: disk.is_device(),
        wal_base: plan.wal_base,
        data_base: plan.data_base,
        stream,
        config,
        log: LogLocation { second: false, apart: false },
        indexed: true,
        slot_capacity: plan.slot_capacity,
        slots: plan.slots,
        catalogue: TreeRoot::EMPTY,
        states: TreeRoot::EMPTY,
        start,
        snapshots: None,
        block_pool: None,
    };
    let page = superblock.encode();
    for copy in 0..2 {
        let mut buf = pool.alloc(PAGE_BYTES);
        buf.copy_from_slice(&page[..]);
        write(disk, superblock_file, copy * PAGE_BYTES as u64, buf.freeze())?;
    }
    Ok(superblock.disk)
}

/// Opens or creates the superblock's file.
fn open_superblock(disk: &mut dyn Disk) -> Result<FileId, StoreError> {
    let existing = match disk.open(SUPERBLOCK_FILE, OpenMode::Existing) {
        Ok(file) => Some(file),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(StoreError::io("cannot open the superblock")(error)),
    };
    let Some(file) = existing else {
        for name in [WAL_FILES[0], DATA_FILE] {
            // Holdfast creates these files after the superblock, so an existing one is foreign.
            if disk.open(name, OpenMode::ReadOnly).is_ok() {
                return Err(StoreError::Foreign(format!(
                    "the directory has a file named {name} but no superblock"
                )));
            }
        }
        return disk
            .open(SUPERBLOCK_FILE, OpenMode::CreateNew)
            .map_err(StoreError::io("cannot create the superblock"));
    };
    Ok(file)
}

fn plan(
    disk: &mut dyn Disk,
    superblock: FileId,
    config: RingConfig,
    &StoreOptions { id, capacity_bytes, .. }: &StoreOptions,
) -> Result<FormatPlan, StoreError> {
    if disk.is_thin() {
        return Ok(thin_plan(config));
    }
    let slot = SLOT_BYTES as u64;
    let log_bytes = log_bytes(config);
    let asked = capacity_bytes.map_or(u64::MAX, |bytes| bytes / slot);
    if disk.is_device() {
        let wal_base = AREA_ALIGN;
        let data_base = wal_base + log_bytes.next_multiple_of(AREA_ALIGN);
        let available = disk.len(superblock).map_err(StoreError::io("cannot size the device"))?;
        let slots = device_slots(available, data_base, capacity_bytes);
        if slots < SLOTS_MIN {
            let needed = data_base + SLOTS_MIN * slot + TAIL_BYTES;
            return Err(StoreError::TooSmall { available, needed });
        }
        return Ok(FormatPlan { wal_base, data_base, slots, slot_capacity: slots });
    }
    let mut available =
        disk.available().map_err(StoreError::io("cannot determine the free space"))?;
    for name in [SUPERBLOCK_FILE, WAL_FILES[0], DATA_FILE] {
        // Space that this format or an interrupted one has already allocated will be reused.
        if let Ok(file) = disk.open(name, OpenMode::ReadOnly) {
            available += disk.len(file).map_err(StoreError::io("cannot size a file"))?;
        }
    }
    let room = available.saturating_sub(SUPERBLOCK_BYTES + log_bytes) / slot;
    let slots =
        if id.drive().is_divided() { EXTENT_SLOTS } else { first_slots() }.min(asked).min(room);
    if slots < SLOTS_MIN {
        let needed = SUPERBLOCK_BYTES + log_bytes + SLOTS_MIN * slot;
        return Err(StoreError::TooSmall {
            available: available.min(capacity_bytes.unwrap_or(u64::MAX)),
            needed,
        });
    }
    Ok(FormatPlan { wal_base: 0, data_base: 0, slots, slot_capacity: asked })
}

fn log_bytes(config: RingConfig) -> u64 {
    config.ring_bytes() + config.index_bytes() * u64::from(config.segments)
}

fn thin_plan(config: RingConfig) -> FormatPlan {
    let data_base = (AREA_ALIGN + log_bytes(config)).next_multiple_of(EXTENT_BYTES);
    FormatPlan { wal_base: AREA_ALIGN, data_base, slots: EXTENT_SLOTS, slot_capacity: u64::MAX }
}

/// Checks that a device is empty, or that `consent` permits overwriting it. Changes nothing.
pub(crate) fn check_blank(device: &mut dyn Disk, consent: &WipeConsent) -> Result<(), StoreError> {
    let file = open_superblock(device)?;
    blank_check::inspect(device, file, consent).map(drop)
}

/// Checks that a whole disk may be formatted as the divided drive `id`, and erases a device.
pub(crate) fn prepare_for_parts(
    disk: &mut dyn Disk,
    id: DriveId,
    options: &FormatOptions,
    consent: &WipeConsent,
) -> Result<(), StoreError> {
    let file = open_superblock(disk)?;
    let permit = blank_check::inspect(disk, file, consent)?;
    if !disk.is_device() {
        return Ok(());
    }
    let part =
        thin_plan(RingConfig { segment_bytes: options.segment_bytes, segments: options.segments });
    let of_parts = (part.data_base + EXTENT_BYTES) * id.parts().len() as u64;
    // The extent tables take a thousandth of the device, and at least one extent.
    let needed = of_parts + of_parts / 999 + EXTENT_BYTES + TAIL_BYTES;
    let available = disk.len(file).map_err(StoreError::io("cannot size the device"))?;
    if available < needed {
        return Err(StoreError::TooSmall { available, needed });
    }
    blank_check::clear(disk, permit)
}

/// Returns how many slots fit on a device whose data area starts at `data_base`.
pub(super) fn device_slots(device_bytes: u64, data_base: u64, capacity_bytes: Option<u64>) -> u64 {
    // Other tools look for signatures at the end of a device, so no slot lies there. The host would
    // otherwise mistake a guest's RAID or pool metadata for its own.
    let bytes = HeadAndTail::tail_at(device_bytes).saturating_sub(data_base);
    bytes.min(capacity_bytes.unwrap_or(u64::MAX)) / SLOT_BYTES as u64
}

/// Creates a file, or opens the one that an interrupted format left.
fn create(disk: &mut dyn Disk, name: &str) -> Result<FileId, StoreError> {
    let mode = if disk.is_device() { OpenMode::Existing } else { OpenMode::CreateNew };
    let file = match disk.open(name, mode) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            disk.open(name, OpenMode::Existing)
        }
        other => other,
    };
    file.map_err(StoreError::io(format!("cannot create file {name}")))
}

fn write(disk: &mut dyn Disk, file: FileId, offset: u64, buf: Buf) -> Result<(), StoreError> {
    let written = disk.run(Op::Write { file, offset, bufs: vec![buf], durable: true });
    written.map(drop).map_err(|error| too_small_if_full(error.into()))
}

fn too_small_if_full(error: StoreError) -> StoreError {
    match error {
        StoreError::Disk(error) if error.kind == DiskErrorKind::NoSpace => {
            let needed = SUPERBLOCK_BYTES + SLOTS_MIN * SLOT_BYTES as u64;
            StoreError::TooSmall { available: 0, needed }
        }
        other => other,
    }
}
