//! Checks that an image contains everything that its tables refer to, and refers to no other file.
//!
//! QEMU reads zeroes beyond the end of a file, so a missing table looks like unallocated space, and
//! `qemu-img check` overlooks a missing part of a cluster.

mod block_tables;
mod qcow;
mod vhd;
mod vmdk;

use crate::{Format, file::length, refuse, refuse_if};
use std::{fs::File, io, ops::Range, os::unix::fs::FileExt as _};

/// Bounds the memory for one table. QEMU's limit for qcow2 is 32 MiB.
const TABLE_BYTES_MAX: u64 = 256 << 20;
const FLATTEN: &str =
    "which Holdfast never opens; if you trust the image, flatten it with `qemu-img convert`";

/// The parts of a file that its format accounts for.
pub(crate) struct Layout<'a> {
    file: &'a File,
    length: u64,
    /// The end of the last part.
    pub(crate) end: u64,
    /// A table is all zeroes, which is valid, but is also how a gap in a download looks.
    pub(crate) has_blank_table: bool,
    claimed: Vec<Range<u64>>,
    claimed_bytes: u64,
}

pub(crate) fn check(file: &File, format: Format) -> io::Result<Layout<'_>> {
    let (length, claimed) = (length(file)?, Vec::new());
    let mut layout =
        Layout { file, length, end: 0, has_blank_table: false, claimed, claimed_bytes: 0 };
    match format {
        // The footer by which a DMG image was identified proves that it is complete.
        Format::Raw | Format::Dmg => layout.need(0, length),
        Format::Qcow2 => qcow::qcow2(&mut layout),
        Format::Qcow => qcow::qcow(&mut layout),
        Format::Qed => qcow::qed(&mut layout),
        Format::Vmdk => vmdk::vmdk(&mut layout),
        Format::Vhd => vhd::vhd(&mut layout),
        Format::Vhdx => vhd::vhdx(&mut layout),
        Format::Vdi => block_tables::vdi(&mut layout),
        Format::Parallels => block_tables::parallels(&mut layout),
        Format::Bochs => block_tables::bochs(&mut layout),
        Format::Cloop => block_tables::cloop(&mut layout),
    }?;
    layout.claimed.sort_unstable_by_key(|part| part.start);
    ensure(layout.claimed.is_sorted_by(|a, b| a.end <= b.start), "two of its parts overlap")?;
    Ok(layout)
}

impl Layout<'_> {
    /// Fails unless the file contains this range.
    fn need(&mut self, offset: u64, bytes: u64) -> io::Result<()> {
        self.end = self.end.max(offset.saturating_add(bytes));
        if self.end > self.length {
            return refuse(format!(
                "it is truncated or damaged: it has {} bytes, but needs at least {}; download or \
                 copy it again",
                self.length, self.end
            ));
        }
        Ok(())
    }

    /// Like [`Self::need`], for a range that no other part may share.
    fn claim(&mut self, offset: u64, bytes: u64) -> io::Result<()> {
        self.need(offset, bytes)?;
        match self.claimed.last_mut() {
            _ if bytes == 0 => {}
            Some(last) if last.end == offset => last.end += bytes,
            _ => self.claimed.push(offset..offset + bytes),
        }
        // This bounds the work for an image whose entries all name the same table.
        self.claimed_bytes += bytes;
        ensure(self.claimed_bytes <= self.length, "two of its parts overlap")
    }

    fn read(&mut self, offset: u64, bytes: u64) -> io::Result<Vec<u8>> {
        self.need(offset, bytes)?;
        ensure(bytes <= TABLE_BYTES_MAX, "a table is too large")?;
        let mut data = vec![0; bytes as usize];
        self.file.read_exact_at(&mut data, offset)?;
        Ok(data)
    }

    /// Claims and reads a header or a table.
    fn table(&mut self, offset: u64, bytes: u64) -> io::Result<Vec<u8>> {
        self.claim(offset, bytes)?;
        let table = self.read(offset, bytes)?;
        self.has_blank_table |= table.iter().all(|byte| *byte == 0);
        Ok(table)
    }
}

fn ensure(holds: bool, damage: &str) -> io::Result<()> {
    refuse_if(!holds, format_args!("it is damaged: {damage}; download or copy it again"))
}

fn no_backing_file(has_one: bool) -> io::Result<()> {
    refuse_if(has_one, format_args!("it refers to a backing file, {FLATTEN}"))
}

/// The bytes of block `index` that are inside the disk. A writer may omit the rest.
fn used_bytes(index: u64, block_bytes: u64, disk_bytes: u64) -> u64 {
    disk_bytes.saturating_sub(index.saturating_mul(block_bytes)).min(block_bytes)
}
