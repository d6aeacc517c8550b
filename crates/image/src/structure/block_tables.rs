//! The formats that consist of a header, one table and blocks.

use super::{Layout, ensure, no_backing_file, used_bytes};
use crate::file::{Fields as _, SECTOR};
use std::io;

/// Reads a table of 32-bit entries, and returns each with its index.
fn entries(
    file: &mut Layout<'_>,
    offset: u64,
    count: u64,
) -> io::Result<impl Iterator<Item = (u64, u64)> + use<>> {
    let table = file.table(offset, count * 4)?;
    Ok((0..count).map(move |index| (index, table.little(index as usize * 4, 4))))
}

pub(super) fn vdi(file: &mut Layout<'_>) -> io::Result<()> {
    /// The table entry of a discarded block. The next higher value marks an unallocated block.
    const DISCARDED: u64 = 0xffff_fffe;
    let header = file.table(0, SECTOR)?;
    let [kind, table, data, block, count] =
        [0x4c, 0x154, 0x158, 0x178, 0x180].map(|at| header.little(at, 4));
    // Types 3 and 4 are undo and differencing images.
    no_backing_file(matches!(kind, 3 | 4))?;
    for (index, entry) in entries(file, table, count)?.filter(|it| it.1 < DISCARDED) {
        file.claim(data + entry * block, used_bytes(index, block, header.little(0x170, 8)))?;
    }
    Ok(())
}

pub(super) fn parallels(file: &mut Layout<'_>) -> io::Result<()> {
    let header = file.table(0, 64)?;
    let (block, count) = (header.little(28, 4) * SECTOR, header.little(32, 4));
    let (unit, sectors) = match header.has(0, b"WithoutFreeSpace") {
        true => (SECTOR, header.little(36, 4)),
        false => (block, header.little(36, 8)),
    };
    let disk = sectors.saturating_mul(SECTOR);
    ensure(count.saturating_mul(block) >= disk, "its table is too short")?;
    for (index, entry) in entries(file, 64, count)?.filter(|it| it.1 != 0) {
        file.claim(entry.saturating_mul(unit), used_bytes(index, block, disk))?;
    }
    Ok(())
}

pub(super) fn bochs(file: &mut Layout<'_>) -> io::Result<()> {
    let header = file.table(0, SECTOR)?;
    no_backing_file(header.has(48, b"Undoable") || header.has(48, b"Volatile"))?;
    let [table, count, bitmap, extent] = [68, 72, 76, 80].map(|at| header.little(at, 4));
    let block = bitmap.next_multiple_of(SECTOR) + extent.next_multiple_of(SECTOR);
    for (_, entry) in entries(file, table, count)?.filter(|it| it.1 != 0xffff_ffff) {
        file.claim(entry.saturating_mul(block).saturating_add(table + count * 4), block)?;
    }
    Ok(())
}

/// The table's last entry is the end of the last block.
pub(super) fn cloop(file: &mut Layout<'_>) -> io::Result<()> {
    let count = file.read(132, 4)?.big(0, 4);
    let end = file.read(136 + count * 8, 8)?.big(0, 8);
    file.need(0, end)
}
