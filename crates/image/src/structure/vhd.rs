//! Microsoft's formats ("Virtual Hard Disk Image Format Specification" and MS-VHDX).

use super::{Layout, ensure, no_backing_file};
use crate::file::{Fields as _, SECTOR};
use std::io;

const FIXED: u64 = 2;
const DIFFERENCING: u64 = 4;
const VHDX_REGION_TABLE: u64 = 192 << 10;

pub(super) fn vhd(file: &mut Layout<'_>) -> io::Result<()> {
    let footer = file.table(file.length.saturating_sub(SECTOR), SECTOR)?;
    ensure(footer.has(0, b"conectix"), "it is truncated before the end of its footer")?;
    ensure(has_checksum(&footer, 64), "the checksum of its footer is wrong")?;
    no_backing_file(footer.big(60, 4) == DIFFERENCING)?;
    // QEMU prefers a copy of the footer in the first sector, so refuse one that disagrees.
    let first = file.read(0, SECTOR)?;
    if footer.big(60, 4) == FIXED {
        ensure(!first.has(0, b"conectix"), "it is a fixed image with a header")?;
        return file.claim(0, footer.big(48, 8));
    }
    ensure(first[48..64] == footer[48..64], "its header and its footer differ")?;
    file.claim(0, SECTOR)?;
    let header = file.table(first.big(16, 8), 2 * SECTOR)?;
    ensure(has_checksum(&header, 36), "the checksum of its header is wrong")?;
    let block = header.big(32, 4);
    let bitmap = (block / SECTOR / 8).next_multiple_of(SECTOR);
    let table = file.table(header.big(16, 8), header.big(28, 4) * 4)?;
    let mut sectors = table.chunks(4).map(|it| it.big(0, 4)).filter(|it| *it != 0xffff_ffff);
    sectors.try_for_each(|sector| file.claim(sector * SECTOR, bitmap + block))
}

/// The checksum is the complement of the sum of all other bytes.
fn has_checksum(data: &[u8], offset: usize) -> bool {
    let sum: u32 = data[..offset].iter().chain(&data[offset + 4..]).map(|it| u32::from(*it)).sum();
    data.big(offset, 4) == u64::from(!sum)
}

/// Checks only the regions, and that the file ends on a sector boundary. QEMU verifies the
/// checksums, refuses a parent, and compares each block with the file's length, which it rounds up
/// to a sector.
pub(super) fn vhdx(file: &mut Layout<'_>) -> io::Result<()> {
    let regions = file.read(VHDX_REGION_TABLE, 16)?.little(8, 4);
    for region in file.read(VHDX_REGION_TABLE + 16, regions * 32)?.chunks(32) {
        file.claim(region.little(16, 8), region.little(24, 4))?;
    }
    file.need(0, file.length.next_multiple_of(SECTOR))
}
