//! Finds what is left of a disk that has lost its first superblocks, and therefore looks unformatted.
//!
//! An interrupted format leaves neither a log frame nor a second checkpoint, so either one proves that
//! the disk has been in use.

use super::{
    StoreError,
    page::PAGE_BYTES,
    superblock::{SUPERBLOCK_BYTES, Superblock, choose},
};
use holdfast_io::{BufMut, BufPool, Disk, EXTENT_BYTES, FileId, Op, OpResult, OpenMode};
use holdfast_types::{DiskId, DriveId, SLOT_BYTES, STRIPES_MAX};
use std::{fs::File, io, os::unix::fs::FileExt as _, path::Path};

/// Reads as many bytes as the two superblock copies have, unless the file ends before them.
fn read(disk: &mut dyn Disk, file: FileId, offset: u64) -> Result<Option<BufMut>, StoreError> {
    if disk.len(file).map_err(StoreError::io("cannot size the disk"))? < offset + SUPERBLOCK_BYTES {
        return Ok(None);
    }
    let buf = BufPool::new(0).alloc(SUPERBLOCK_BYTES as usize);
    match disk.run(Op::Read { file, offset, buf })? {
        OpResult::Read(buf) => Ok(Some(buf)),
        other => unreachable!("a read ended as {other:?}"),
    }
}

fn decode(copies: &[u8]) -> Option<Superblock> {
    let (a, b) = copies.split_at(PAGE_BYTES);
    choose(Superblock::decode(a), Superblock::decode(b)).ok()
}

/// The part that these superblock copies belong to, if it has been in use.
fn used_part(copies: &[u8]) -> Option<DiskId> {
    decode(copies).filter(|it| it.generation > 1 && !it.disk.is_first()).map(|it| it.disk)
}

/// Where the superblocks of a device's further parts can be.
fn part_offsets() -> impl Iterator<Item = u64> {
    (1..u64::from(STRIPES_MAX)).map(|index| index * EXTENT_BYTES)
}

fn offset_of(part: DiskId) -> u64 {
    part.part_index() as u64 * EXTENT_BYTES
}

/// Whether a log that starts at `base` has ever been written.
pub(super) fn has_log(disk: &mut dyn Disk, file: FileId, base: u64) -> Result<bool, StoreError> {
    Ok(read(disk, file, base)?.is_some_and(|it| it.starts_with(&holdfast_wal::FRAME_MAGIC)))
}

/// Whether a file starts with anything but zeroes.
pub(super) fn is_written(disk: &mut dyn Disk, file: FileId) -> Result<bool, StoreError> {
    Ok(read(disk, file, 0)?.is_some_and(|it| it.iter().any(|byte| *byte != 0)))
}

/// The offsets of the superblocks of those further parts of a device that have been in use.
pub(super) fn used_parts(device: &mut dyn Disk, file: FileId) -> Result<Vec<u64>, StoreError> {
    let mut found = Vec::new();
    for offset in part_offsets() {
        let part = read(device, file, offset)?.and_then(|it| used_part(&it));
        found.extend(part.map(offset_of).filter(|it| *it == offset));
    }
    Ok(found)
}

/// The id of the divided drive at `path`, according to any used part but the first. The drive may be in
/// use. This call blocks.
#[must_use]
pub fn drive_of_further_parts(path: &Path) -> Option<DriveId> {
    let part_at = |file: &Path, offset| {
        let mut copies = [0; SUPERBLOCK_BYTES as usize];
        File::open(file).ok()?.read_exact_at(&mut copies, offset).ok()?;
        used_part(&copies)
    };
    let part = match path.read_dir() {
        Ok(entries) => entries
            .flatten()
            .find_map(|it| part_at(&it.path().join(super::image::SUPERBLOCK_FILE), 0)),
        Err(_) => part_offsets().find_map(|at| part_at(path, at).filter(|it| offset_of(*it) == at)),
    };
    part.map(DiskId::drive)
}

/// The size of each part of a formatted device at its last checkpoint. A part without a readable
/// superblock has at least its first extent.
pub(crate) fn part_sizes(device: &mut dyn Disk, drive: DriveId) -> io::Result<Vec<u64>> {
    let file = device.open(super::image::SUPERBLOCK_FILE, OpenMode::ReadOnly)?;
    let mut size = |part| {
        let found = decode(&read(device, file, offset_of(part)).ok()??)?;
        let bytes = found.slots.saturating_mul(SLOT_BYTES as u64).saturating_add(found.data_base);
        (found.disk == part).then_some(bytes)
    };
    Ok(drive.parts().map(|part| size(part).unwrap_or(EXTENT_BYTES)).collect())
}
