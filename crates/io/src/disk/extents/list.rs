//! The list that locates each slot of a *fragmented* position (docs/format/store.md, "Divided drives").
//!
//! ```text
//!    0  magic "HFSLOTS1"    8
//!    8  part id            16
//!   24  position            4
//!   28  slots         256 × 4   all bits set for a hole
//! 4092  crc                 4   of the bytes before it
//! ```
//!
//! A list has a slot of its own, with two copies that are read and updated like those of a table page.

use super::{
    EXTENT_SLOTS, SLOT_BYTES,
    page::{self, HOLE},
};
use crate::{BufPool, FileId, Op};
use holdfast_types::DiskId;

/// A table entry has 31 bits for the slot of a list, which reach this many extents (128 TiB).
pub(super) const LISTABLE_EXTENTS: u32 = (1 << 31) / EXTENT_SLOTS - 1;
const MAGIC: &[u8] = b"HFSLOTS1";

#[derive(Clone)]
pub(super) struct SlotList {
    /// The slot of the device that stores this list.
    pub(super) home: u32,
    pub(super) is_on_second_copy: bool,
    runs: Box<[Run]>,
}

/// Slots that are adjacent on the device, or are all holes.
#[derive(Clone, Copy)]
struct Run {
    first: u32,
    /// The indexes within the position.
    start: u16,
    end: u16,
}

impl Run {
    fn slot(self, index: u16) -> Option<u32> {
        (self.first != HOLE).then(|| self.first.saturating_add(u32::from(index - self.start)))
    }
}

pub(super) fn copy_offset(home: u32, copy: u64) -> u64 {
    u64::from(home) * SLOT_BYTES + copy * SLOT_BYTES / 2
}

impl SlotList {
    pub(super) fn new(home: u32, slots: &[Option<u32>]) -> Self {
        assert_eq!(slots.len(), EXTENT_SLOTS as usize, "a list covers one position");
        let mut runs: Vec<Run> = Vec::new();
        for (index, slot) in (0..).zip(slots) {
            match runs.last_mut() {
                Some(run) if run.slot(index) == *slot => run.end += 1,
                _ => runs.push(Run { first: slot.unwrap_or(HOLE), start: index, end: index + 1 }),
            }
        }
        Self { home, is_on_second_copy: false, runs: runs.into() }
    }

    /// The next version of this list.
    pub(super) fn with(&self, slots: &[Option<u32>]) -> Self {
        Self { is_on_second_copy: self.is_on_second_copy, ..Self::new(self.home, slots) }
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = Option<u32>> {
        self.runs.iter().flat_map(|run| (run.start..run.end).map(|index| run.slot(index)))
    }

    /// Where byte `at` of the position is on the device, and how many bytes its run has from there.
    pub(super) fn locate(&self, at: u64) -> (Option<u64>, u64) {
        let index = (at / SLOT_BYTES) as u16;
        let run = self.runs[self.runs.partition_point(|run| run.end <= index)];
        let found = run.slot(index).map(|slot| u64::from(slot) * SLOT_BYTES + at % SLOT_BYTES);
        (found, u64::from(run.end) * SLOT_BYTES - at)
    }

    /// Returns `None` unless `bytes` are an intact copy of this position's list.
    pub(super) fn decode(part: DiskId, position: u64, home: u32, bytes: &[u8]) -> Option<Self> {
        let slots = page::entries(bytes).take(EXTENT_SLOTS as usize);
        page::is_intact(bytes, &page::header(MAGIC, part, position as u32))
            .then(|| Self::new(home, &Vec::from_iter(slots.map(|it| (it != HOLE).then_some(it)))))
    }

    /// The writes that store this list, in order.
    pub(super) fn updates(
        &mut self,
        file: FileId,
        part: DiskId,
        position: u64,
        pool: &BufPool,
    ) -> [Op; 2] {
        let header = page::header(MAGIC, part, position as u32);
        let buf = page::encode(&header, self.slots().map(|it| it.unwrap_or(HOLE)), pool);
        let offsets = [0, 1].map(|copy| copy_offset(self.home, copy));
        page::writes(file, &buf, offsets, std::mem::take(&mut self.is_on_second_copy))
    }
}
