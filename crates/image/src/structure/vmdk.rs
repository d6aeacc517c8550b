//! Hosted sparse extents (VMware's "Virtual Disk Format 5.0").

use super::{FLATTEN, Layout, ensure, no_backing_file, used_bytes};
use crate::{
    file::{Fields as _, SECTOR},
    refuse,
};
use std::io;

const HAS_REDUNDANT_TABLES: u64 = 1 << 1;
const HAS_MARKERS: u64 = 1 << 17;
/// A compressed grain begins with its address and its length.
const MARKER_BYTES: u64 = 12;

pub(super) fn vmdk(file: &mut Layout<'_>) -> io::Result<()> {
    let mut header = self_contained_header(file)?;
    if header.little(56, 8) == u64::MAX {
        // A streamed image has the offset of its directory in a footer.
        header = file.table(file.length.saturating_sub(2 * SECTOR), 2 * SECTOR)?;
        ensure(header.has(0, b"KDMV"), "it is truncated before its footer")?;
    }
    let [disk, grain, spare, directory, overhead] =
        [12, 20, 48, 56, 64].map(|at| bytes(&header, at));
    let (flags, entries) = (header.little(8, 4), header.little(44, 4));
    ensure(grain != 0 && (1..=512).contains(&entries), "its grain size is invalid")?;
    file.need(0, overhead)?;
    let directory_bytes = disk.div_ceil(grain).div_ceil(entries) * 4;
    let has_spare = flags & HAS_REDUNDANT_TABLES != 0 && spare != 0 && spare != directory;
    let spare = has_spare.then(|| file.table(spare, directory_bytes)).transpose()?;
    let grain_table = |file: &mut Layout<'_>, sector: u64| match sector {
        0 => Ok(Vec::new()),
        _ => file.table(sector * SECTOR, entries * 4),
    };
    for (number, entry) in file.table(directory, directory_bytes)?.chunks(4).enumerate() {
        let table = grain_table(file, entry.little(0, 4))?;
        if let Some(spare) = &spare {
            let copy = grain_table(file, spare.little(number * 4, 4))?;
            ensure(copy == table, "the two copies of a grain table differ")?;
        }
        let sectors = (number as u64 * entries..).zip(table.chunks(4).map(|it| it.little(0, 4)));
        // Sector 1 stands for a grain of zeroes.
        for (index, sector) in sectors.filter(|it| it.1 > 1) {
            let stored = match flags & HAS_MARKERS {
                0 => used_bytes(index, grain, disk),
                _ => MARKER_BYTES + file.read(sector * SECTOR, MARKER_BYTES)?.little(8, 4),
            };
            file.claim(sector * SECTOR, stored)?;
        }
    }
    Ok(())
}

/// Reads a header field that counts sectors, and converts it to bytes.
fn bytes(header: &[u8], offset: usize) -> u64 {
    header.little(offset, 8).saturating_mul(SECTOR)
}

/// Returns the header of an extent that is the whole disk.
fn self_contained_header(file: &mut Layout<'_>) -> io::Result<Vec<u8>> {
    if file.read(0, 4)? == b"KDMV" {
        let header = file.table(0, SECTOR)?;
        let descriptor = file.read(bytes(&header, 28), bytes(&header, 36))?;
        let descriptor = String::from_utf8_lossy(&descriptor).to_lowercase().replace(' ', "");
        no_backing_file(descriptor.contains("parentfilenamehint"))?;
        let is_type = |name| descriptor.contains(&format!("createtype=\"{name}\""));
        // Require a capacity, because QEMU otherwise opens the extents that the descriptor names.
        if bytes(&header, 12) != 0 && (is_type("monolithicsparse") || is_type("streamoptimized")) {
            return Ok(header);
        }
    }
    refuse(format!("it is part of a VMDK image with extents in other files, {FLATTEN}"))
}
