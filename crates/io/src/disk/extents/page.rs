//! The pages of extent tables and slot lists.
//!
//! Each page has two copies, and the first intact one counts. An update writes that one last, so a
//! torn write never leaves an outdated copy in force.

use crate::{Buf, BufPool, FileId, Op};
use holdfast_types::DiskId;

pub(super) const PAGE_BYTES: usize = 4096;
pub(super) const HOLE: u32 = u32::MAX;
const HEADER_BYTES: usize = 28;
const CRC_AT: usize = PAGE_BYTES - 4;

pub(super) fn header(magic: &[u8], part: DiskId, number: u32) -> Vec<u8> {
    [magic, &part.to_bytes(), &number.to_le_bytes()].concat()
}

pub(super) fn is_intact(page: &[u8], header: &[u8]) -> bool {
    page.starts_with(header) && page[CRC_AT..] == crc32fast::hash(&page[..CRC_AT]).to_le_bytes()
}

pub(super) fn entries(page: &[u8]) -> impl Iterator<Item = u32> {
    page[HEADER_BYTES..].as_chunks().0.iter().map(|it| u32::from_le_bytes(*it))
}

pub(super) fn encode(header: &[u8], entries: impl Iterator<Item = u32>, pool: &BufPool) -> Buf {
    let mut buf = pool.alloc_zeroed(PAGE_BYTES);
    buf[..HEADER_BYTES].copy_from_slice(header);
    for (bytes, entry) in buf[HEADER_BYTES..].as_chunks_mut().0.iter_mut().zip(entries) {
        *bytes = entry.to_le_bytes();
    }
    let crc = crc32fast::hash(&buf[..CRC_AT]);
    buf[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
    buf.freeze()
}

/// The writes of both copies. The first must complete before the second starts.
pub(super) fn writes(
    file: FileId,
    page: &Buf,
    [first, second]: [u64; 2],
    is_on_second_copy: bool,
) -> [Op; 2] {
    let order = if is_on_second_copy { [first, second] } else { [second, first] };
    order.map(|offset| Op::Write { file, offset, bufs: vec![page.clone()], durable: true })
}
