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
//! Any other entry with its highest bit set names the slot that holds the position's [`SlotList`].

use super::{
    EXTENT_BYTES, EXTENT_SLOTS,
    free::FreeSpace,
    list::{self, SlotList},
    page::{self, HOLE, PAGE_BYTES},
};
use crate::{BufPool, Completion, Disk, FileId, IoQueue, Op, OpResult, Token};
use holdfast_types::{DiskId, DriveId};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// The entries of a page. The device has page *n* of every part in its *n*th group of this many extents,
/// so the tables grow with it.
pub(super) const GROUP_EXTENTS: u32 = 1000;
const MAGIC: &[u8] = b"HFEXTNT1";
/// Release 0.7 takes such an entry for an extent beyond the device's end, and refuses the drive.
const FRAGMENTED: u32 = 1 << 31;
/// The slot lists that are read concurrently when a drive opens.
const LIST_READS_MAX: usize = 128;

/// The space behind one position of a part's address space.
#[derive(Clone)]
pub(super) enum Backing {
    Hole,
    Whole(u32),
    Fragmented(SlotList),
}

impl Backing {
    fn entry(&self) -> u32 {
        match self {
            Self::Hole => HOLE,
            Self::Whole(extent) => *extent,
            Self::Fragmented(list) => FRAGMENTED | list.home,
        }
    }
}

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
    /// The stored entry of each position of the part's address space.
    entries: Vec<u32>,
    lists: BTreeMap<u64, SlotList>,
    /// The pages whose second copy is in force.
    on_second_copy: BTreeSet<u32>,
    /// Names the first page that the part has written, and of which no copy is intact.
    pub(super) lost: Option<String>,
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
        lists: BTreeMap::new(),
        lost: None,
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
    tables.iter_mut().for_each(|table| table.load_lists(device, file, &pool));
    tables
}

impl ExtentTable {
    fn entry(&self, position: u64) -> u32 {
        self.entries.get(position as usize).copied().unwrap_or(HOLE)
    }

    fn set_entry(&mut self, position: u64, entry: u32) {
        self.entries.resize(self.entries.len().max(position as usize + 1), HOLE);
        self.entries[position as usize] = entry;
    }

    pub(super) fn get(&self, position: u64) -> Backing {
        match self.entry(position) {
            HOLE => Backing::Hole,
            extent @ ..FRAGMENTED => Backing::Whole(extent),
            _ => Backing::Fragmented(self.lists[&position].clone()),
        }
    }

    pub(super) fn apply(&mut self, changes: BTreeMap<u64, Backing>) {
        for (position, backing) in changes {
            self.set_entry(position, backing.entry());
            match backing {
                Backing::Fragmented(list) => self.lists.insert(position, list),
                Backing::Hole | Backing::Whole(_) => self.lists.remove(&position),
            };
        }
    }

    /// Where `offset` is on the device, and for how many bytes that run or hole continues in its position.
    pub(super) fn locate(&self, offset: u64) -> (Option<u64>, u64) {
        let (position, at) = (offset / EXTENT_BYTES, offset % EXTENT_BYTES);
        match self.entry(position) {
            extent @ ..FRAGMENTED => {
                (Some(u64::from(extent) * EXTENT_BYTES + at), EXTENT_BYTES - at)
            }
            HOLE => (None, EXTENT_BYTES - at),
            _ => self.lists[&position].locate(at),
        }
    }

    /// Divides `bytes` into contiguous pieces, each with its offset on the device unless it is a hole.
    pub(super) fn pieces(
        &self,
        mut bytes: Range<u64>,
    ) -> impl Iterator<Item = (Range<u64>, Option<u64>)> {
        std::iter::from_fn(move || {
            let (found, len) = (!bytes.is_empty()).then(|| self.locate(bytes.start))?;
            let piece = bytes.start..bytes.end.min(bytes.start + len);
            bytes.start = piece.end;
            Some((piece, found))
        })
    }

    /// The position after the last one that has had an extent since the table was loaded.
    pub(super) fn end(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Removes this part's space from `free`. The error is an extent in which some of it was not free.
    pub(super) fn claim(&self, free: &mut FreeSpace) -> Result<(), u32> {
        let mut extents = self.entries.iter().copied().filter(|it| *it < FRAGMENTED);
        let mut slots = self.lists.values().flat_map(|it| it.slots().flatten().chain([it.home]));
        let taken = extents.find(|it| !free.extents.remove(it));
        taken
            .or_else(|| Some(slots.find(|it| !free.claim_slot(*it))? / EXTENT_SLOTS))
            .map_or(Ok(()), Err)
    }

    fn load_lists(&mut self, device: &mut dyn Disk, file: FileId, pool: &BufPool) {
        let is_fragmented = |position: &u64| (FRAGMENTED..HOLE).contains(&self.entry(*position));
        let mut missing = Vec::from_iter((0..self.end()).filter(is_fragmented));
        for copy in 0..2 {
            missing
                .chunks(LIST_READS_MAX)
                .for_each(|it| self.read_lists(device, file, it, copy, pool));
            missing.retain(|position| !self.lists.contains_key(position));
        }
        if let Some(position) = missing.first() {
            self.lost.get_or_insert(format!("slot list {position}"));
        }
    }

    /// Reads one copy of the lists of `positions`, and keeps the intact ones.
    fn read_lists(
        &mut self,
        device: &mut dyn Disk,
        file: FileId,
        positions: &[u64],
        copy: u64,
        pool: &BufPool,
    ) {
        let home = |position: u64| self.entries[position as usize] & !FRAGMENTED;
        let (mut queue, mut done) = (IoQueue::new(), Vec::new());
        for &position in positions {
            let offset = list::copy_offset(home(position), copy);
            queue.push(Token(position), Op::Read { file, offset, buf: pool.alloc(PAGE_BYTES) });
        }
        device.submit(&mut queue);
        while done.len() < positions.len() {
            device.wait(&mut done);
        }
        for Completion { token: Token(position), result, .. } in done {
            if let Ok(OpResult::Read(bytes)) = result
                && let Some(mut list) =
                    SlotList::decode(self.part, position, home(position), &bytes)
            {
                list.is_on_second_copy = copy == 1;
                self.lists.insert(position, list);
            }
        }
    }

    /// A copy is `None` if it is unreadable.
    fn decode(&mut self, page: u32, copies: [Option<&[u8]>; 2], was_written: bool) {
        let header = page::header(MAGIC, self.part, page);
        let is_intact = |it: &&[u8]| page::is_intact(it, &header);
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
                self.lost.get_or_insert(format!("page {page}"));
                return;
            }
        };
        for (position, entry) in positions(page).zip(page::entries(bytes)) {
            if entry != HOLE {
                self.set_entry(position, entry);
            }
        }
    }

    /// The writes that store `changes`, which have not been applied yet. Each must complete before the
    /// next one starts, so that both copies of a new list are durable before a page names it.
    pub(super) fn updates(
        &mut self,
        file: FileId,
        changes: &mut BTreeMap<u64, Backing>,
        pool: &BufPool,
    ) -> Vec<Op> {
        let (mut writes, mut pages) = (Vec::new(), BTreeSet::new());
        for (&position, backing) in changes.iter_mut() {
            if let Backing::Fragmented(list) = backing {
                writes.extend(list.updates(file, self.part, position, pool));
            }
            if backing.entry() != self.entry(position) {
                pages.insert((position / u64::from(GROUP_EXTENTS)) as u32);
            }
        }
        for page in pages {
            let entries =
                positions(page).map(|it| changes.get(&it).map_or(self.entry(it), Backing::entry));
            let buf = page::encode(&page::header(MAGIC, self.part, page), entries, pool);
            let offsets = [0, 1].map(|copy| page_offset(self.part, page, copy));
            writes.extend(page::writes(file, &buf, offsets, self.on_second_copy.remove(&page)));
        }
        writes
    }
}

fn positions(page: u32) -> impl Iterator<Item = u64> {
    (page * GROUP_EXTENTS..(page + 1) * GROUP_EXTENTS).map(u64::from)
}
