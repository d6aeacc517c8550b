//! The table that maps a part's addresses to extents (docs/format/store.md, "Divided drives").
//!
//! ```text
//!    0  magic "HFEXTNT1"    8
//!    8  part id            16
//!   24  page number         4
//!   28  extents      1000 × 4   all bits set for a hole
//! 4092  crc                 4   of the bytes before it
//! ```
//!
//! Each page has two copies, and the first intact one counts. An update writes that one last, so a
//! torn write never leaves an outdated copy in force.

use super::EXTENT_BYTES;
use crate::{BufPool, Disk, FileId, Op, OpResult};
use holdfast_types::{DiskId, DriveId};
use std::collections::BTreeSet;

/// The entries of a page. The device has page *n* of every part in its *n*th group of this many extents,
/// so the tables grow with it.
pub(super) const GROUP_EXTENTS: u32 = 1000;
const MAGIC: &[u8] = b"HFEXTNT1";
const PAGE_BYTES: usize = 4096;
const HEADER_BYTES: usize = 28;
const CRC_AT: usize = PAGE_BYTES - 4;
const HOLE: u32 = u32::MAX;

/// The extent that holds the table pages of a group. In the first group, it follows the first extent of
/// each part.
pub(super) fn table_extent(drive: DriveId, group: u32) -> u32 {
    if group == 0 { drive.parts().len() as u32 } else { group * GROUP_EXTENTS }
}

fn page_offset(part: DiskId, page: u32, copy: u64) -> u64 {
    u64::from(table_extent(part.drive(), page)) * EXTENT_BYTES
        + copy * EXTENT_BYTES / 2
        + (part.part_index() * PAGE_BYTES) as u64
}

pub(super) struct ExtentTable {
    part: DiskId,
    /// The extent at each position of the part's address space.
    entries: Vec<u32>,
    /// The pages whose second copy is in force.
    on_second_copy: BTreeSet<u32>,
    /// The first page that the part has written, and of which no copy is intact.
    pub(super) lost_page: Option<u32>,
}

/// Reads the tables of all parts from a device of `count` extents. [`super::ExtentPool::load`]
/// explains `reached_bytes`.
pub(super) fn load(
    device: &mut dyn Disk,
    file: FileId,
    drive: DriveId,
    count: u32,
    reached_bytes: &[u64],
) -> Vec<ExtentTable> {
    // A part's first extent is fixed, which puts the first part's superblocks at the start of the device.
    let new = |part: DiskId| ExtentTable {
        part,
        entries: vec![part.part_index() as u32],
        on_second_copy: BTreeSet::new(),
        lost_page: None,
    };
    let (mut tables, pool) = (Vec::from_iter(drive.parts().map(new)), BufPool::new(0));
    for page in 0..count.div_ceil(GROUP_EXTENTS) {
        let copies = [0, 1].map(|copy| {
            let (offset, buf) = (
                page_offset(drive.first_part(), page, copy),
                pool.alloc(tables.len() * PAGE_BYTES),
            );
            device.run(Op::Read { file, offset, buf })
        });
        for (index, table) in tables.iter_mut().enumerate() {
            let copies = copies.each_ref().map(|read| match read {
                Ok(OpResult::Read(pages)) => Some(&pages[index * PAGE_BYTES..][..PAGE_BYTES]),
                _ => None,
            });
            let start = u64::from(page * GROUP_EXTENTS) * EXTENT_BYTES;
            table.decode(page, copies, reached_bytes.get(index).is_some_and(|end| *end > start));
        }
    }
    tables
}

impl ExtentTable {
    pub(super) fn get(&self, position: u64) -> Option<u32> {
        self.entries.get(position as usize).copied().filter(|extent| *extent != HOLE)
    }

    pub(super) fn set(&mut self, position: u64, extent: Option<u32>) {
        self.entries.resize(self.entries.len().max(position as usize + 1), HOLE);
        self.entries[position as usize] = extent.unwrap_or(HOLE);
    }

    /// The position after the last one that has had an extent since the table was loaded.
    pub(super) fn end(&self) -> u64 {
        self.entries.len() as u64
    }

    pub(super) fn extents(&self) -> impl Iterator<Item = u32> {
        (0..self.end()).filter_map(|position| self.get(position))
    }

    fn header(&self, page: u32) -> Vec<u8> {
        [MAGIC, &self.part.to_bytes(), &page.to_le_bytes()].concat()
    }

    /// A copy is `None` if it is unreadable.
    fn decode(&mut self, page: u32, copies: [Option<&[u8]>; 2], was_written: bool) {
        let header = self.header(page);
        let is_intact = |it: &&[u8]| {
            it.starts_with(&header) && it[CRC_AT..] == crc32fast::hash(&it[..CRC_AT]).to_le_bytes()
        };
        let bytes = match copies.map(|copy| copy.filter(is_intact)) {
            [Some(first), _] => first,
            [None, Some(second)] => {
                self.on_second_copy.insert(page);
                second
            }
            // No update of this page has reached its first copy.
            _ if !was_written
                && copies[0].or(copies[1]).is_some_and(|it| !it.starts_with(&header)) =>
            {
                return;
            }
            _ => {
                self.lost_page.get_or_insert(page);
                return;
            }
        };
        for (position, entry) in positions(page).zip(bytes[HEADER_BYTES..].as_chunks().0) {
            let extent = u32::from_le_bytes(*entry);
            if extent != HOLE {
                self.set(position, Some(extent));
            }
        }
    }

    /// The writes that store the table with `changes`, which are sorted by position. Each must complete
    /// before the next one starts.
    pub(super) fn updates(
        &mut self,
        file: FileId,
        changes: &[(u64, Option<u32>)],
        pool: &BufPool,
    ) -> Vec<Op> {
        let page_of = |position: u64| (position / u64::from(GROUP_EXTENTS)) as u32;
        let mut writes = Vec::new();
        for changes in changes.chunk_by(|a, b| page_of(a.0) == page_of(b.0)) {
            let (page, mut buf) = (page_of(changes[0].0), pool.alloc_zeroed(PAGE_BYTES));
            buf[..HEADER_BYTES].copy_from_slice(&self.header(page));
            let entries = buf[HEADER_BYTES..].as_chunks_mut().0;
            for (position, extent) in
                positions(page).map(|it| (it, self.get(it))).chain(changes.iter().copied())
            {
                entries[position as usize % GROUP_EXTENTS as usize] =
                    extent.unwrap_or(HOLE).to_le_bytes();
            }
            let crc = crc32fast::hash(&buf[..CRC_AT]);
            buf[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
            let (buf, order) =
                (buf.freeze(), if self.on_second_copy.remove(&page) { [0, 1] } else { [1, 0] });
            writes.extend(order.map(|copy| Op::Write {
                file,
                offset: page_offset(self.part, page, copy),
                bufs: vec![buf.clone()],
                durable: true,
            }));
        }
        writes
    }
}

fn positions(page: u32) -> impl Iterator<Item = u64> {
    (page * GROUP_EXTENTS..(page + 1) * GROUP_EXTENTS).map(u64::from)
}
