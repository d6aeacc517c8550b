//! Finds the unallocated ranges of a file with FIEMAP (`Documentation/filesystems/fiemap.rst`).
//!
//! `SEEK_HOLE` is unsuitable, because it reports preallocated but unwritten extents as holes.
#![allow(unsafe_code)]

use super::{FileId, root::DiskRoot};
use std::{
    mem,
    ops::Range,
    os::fd::{AsRawFd, BorrowedFd},
};

/// `FS_IOC_FIEMAP` of `linux/fs.h`.
const FS_IOC_FIEMAP: libc::Ioctl = 0xC020_660B_u32 as libc::Ioctl;
/// `FIEMAP_EXTENT_LAST` of `linux/fiemap.h`, which marks the file's last extent.
const EXTENT_LAST: u32 = 1;
/// Extents that one call returns at most (14 KiB). ext4 has 8192 of them in a TiB without holes.
const EXTENTS: usize = 256;

/// `struct fiemap_extent`.
#[derive(Clone, Copy)]
#[repr(C)]
struct FiemapExtent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved64: [u64; 2],
    flags: u32,
    reserved: [u32; 3],
}

/// `struct fiemap`, with room for extents.
#[repr(C)]
struct Fiemap {
    start: u64,
    length: u64,
    flags: u32,
    mapped_extents: u32,
    extent_count: u32,
    reserved: u32,
    extents: [FiemapExtent; EXTENTS],
}

/// Returns the holes in the first `bytes` of a file, or `None` if FIEMAP fails.
fn holes_of(file: BorrowedFd<'_>, bytes: u64) -> Option<Vec<Range<u64>>> {
    let mut holes = Vec::new();
    let mut at = 0;
    while at < bytes {
        // SAFETY: all fields are integers, for which zero is valid.
        let mut map: Box<Fiemap> = Box::new(unsafe { mem::zeroed() });
        (map.start, map.length, map.extent_count) = (at, bytes - at, EXTENTS as u32);
        // SAFETY: the descriptor is open, and `map` has space for `extent_count` extents.
        if unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP, &raw mut *map) } != 0 {
            return None;
        }
        let found = &map.extents[..(map.mapped_extents as usize).min(EXTENTS)];
        let from = at;
        for extent in found {
            if extent.logical > at {
                holes.push(at..extent.logical.min(bytes));
            }
            at = at.max(extent.logical.saturating_add(extent.length));
        }
        let is_last = found.last().is_none_or(|extent| extent.flags & EXTENT_LAST != 0);
        if is_last || at == from {
            break;
        }
    }
    if at < bytes {
        holes.push(at..bytes);
    }
    Some(holes)
}

impl DiskRoot {
    /// See [`Disk::holes`](super::Disk::holes). A device has no holes. None are reported for a
    /// copy-on-write file either, because all its writes need space, which is monitored separately.
    pub(super) fn holes(&self, mut file: FileId) -> Option<Vec<Range<u64>>> {
        if self.device_of(file).is_some() || self.file(file).is_cow {
            return Some(Vec::new());
        }
        let mut holes = Vec::new();
        let mut start = 0;
        loop {
            let part = self.file(file);
            let bytes = part.next.map_or_else(|| part.len().ok(), |next| Some(next.end))?;
            let found = holes_of(part.fd(), bytes)?;
            holes.extend(found.into_iter().map(|hole| start + hole.start..start + hole.end));
            let Some(next) = part.next else { return Some(holes) };
            (start, file) = (start + next.end, next.file);
        }
    }
}
