//! Raw images, which have no header. Only the disk's own contents can show that a part is missing.

use crate::{
    Format,
    compression::Reader,
    file::{Fields as _, SECTOR, read_chunk},
    input::{VERBATIM, identify},
    refuse_if,
    signature::Kind,
};
use std::io;

/// Fails if the image is shorter than its partition table or file system.
pub(crate) fn check(head: &[u8], length: u64) -> io::Result<()> {
    let Some((what, units, unit_bytes)) = stated_size(head) else { return Ok(()) };
    let needed = units.saturating_mul(unit_bytes);
    let cause = format!(
        "it is truncated: it has {length} bytes, but its {what} needs {needed}; download or copy it \
         again, {VERBATIM}"
    );
    refuse_if(needed > length, cause)
}

/// Whether the data begins with a known partition table or file system.
pub(crate) fn is_recognised(head: &[u8]) -> bool {
    stated_size(head).is_some()
}

/// Returns the sector size that a GUID partition table assumes, whose header is in sector 1.
pub(crate) fn gpt_sector_bytes(head: &[u8]) -> Option<usize> {
    [512, 4096].into_iter().find(|at| head.has(*at, b"EFI PART"))
}

/// Returns the kind of content that the disk's header describes, and the size that it states as a
/// count and a unit in bytes.
fn stated_size(head: &[u8]) -> Option<(&'static str, u64, u64)> {
    if let Some(sector) = gpt_sector_bytes(head) {
        Some(("partition table", head.little(sector + 32, 8).saturating_add(1), sector as u64))
    } else if head.has(0x8000, b"\x01CD001") {
        Some(("ISO 9660 file system", head.little(0x8050, 4), head.little(0x8080, 2)))
    } else if head.has(0, b"XFSB") {
        Some(("XFS file system", head.big(8, 8), head.big(4, 4)))
    } else if head.has(3, b"NTFS    ") {
        Some(("NTFS file system", head.little(40, 8), head.little(11, 2)))
    } else if head.has(54, b"FAT1") || head.has(82, b"FAT32") {
        Some(("FAT file system", head.little(19, 2).max(head.little(32, 4)), head.little(11, 2)))
    } else if head.has(0x1_0040, b"_BHRfS_M") {
        Some(("btrfs file system", head.little(0x1_00d1, 8), 1))
    } else if head.has(1080, b"\x53\xef") && head.little(1048, 4) <= 6 {
        let is_64bit = head.little(1120, 4) & 0x80 != 0;
        let high = if is_64bit { head.little(1360, 4) << 32 } else { 0 };
        Some(("ext file system", high | head.little(1028, 4), 1024 << head.little(1048, 4)))
    } else {
        let entries = head.get(446..510).filter(|_| head.has(510, b"\x55\xaa"))?.chunks(16);
        let is_mbr = entries.clone().all(|entry| matches!(entry[0], 0 | 0x80));
        let used = entries.filter(|entry| is_mbr && !matches!(entry[4], 0 | 0xee));
        let end = used.map(|entry| entry.little(8, 4) + entry.little(12, 4)).max()?;
        Some(("partition table", end, SECTOR))
    }
}

/// A raw image that is read once, without a temporary copy. It is checked when it ends.
pub struct RawStream {
    reader: Reader,
    /// The first chunk, unless the user has requested a byte-for-byte import.
    head: Option<Vec<u8>>,
    tail: Vec<u8>,
    length: u64,
}

impl RawStream {
    pub(crate) fn new(reader: Reader, head: Option<Vec<u8>>) -> Self {
        Self { reader, head, tail: Vec::new(), length: 0 }
    }

    /// Returns the next chunk with its offset. Only the last chunk can be short.
    ///
    /// # Errors
    /// The stream is damaged or is not a raw image, so the earlier chunks must be discarded.
    pub fn next_chunk(&mut self) -> io::Result<Option<(u64, Vec<u8>)>> {
        let (offset, chunk) = (self.length, read_chunk(&mut self.reader)?);
        self.length += chunk.len() as u64;
        self.tail.extend(&chunk[chunk.len().saturating_sub(SECTOR as usize)..]);
        self.tail.drain(..self.tail.len().saturating_sub(SECTOR as usize));
        if !chunk.is_empty() {
            return Ok(Some((offset, chunk)));
        }
        if let Some(head) = &self.head {
            identify(Some(Format::Raw), Kind::of(head, &self.tail))?;
            check(head, self.length)?;
        }
        Ok(None)
    }
}
