//! The disk reads of a catch-up or a digest.

use holdfast_io::{Buf, FileId};
use holdfast_types::BLOCK_BYTES;
use holdfast_wire::BlockCrcs;

/// Consecutive blocks of one item (a slot or a record) that are contiguous on disk.
#[derive(Debug)]
pub(crate) struct CopyRun {
    /// Number of the item in the answer.
    pub(crate) item: u32,
    /// The first block.
    pub(crate) block: u64,
    pub(crate) file: FileId,
    pub(crate) offset: u64,
    pub(crate) crcs: BlockCrcs,
    pub(crate) data: Option<Buf>,
    pub(crate) bad: Option<CopyCrcMismatch>,
}

impl CopyRun {
    pub(crate) fn new(item: u32, block: u64, (file, offset): (FileId, u64), crc: u32) -> Self {
        let crcs = BlockCrcs::from_iter([crc]);
        Self { item, block, file, offset, crcs, data: None, bad: None }
    }

    /// Extends the run with a block if it is next both in the volume and on the device.
    pub(crate) fn continues(
        &mut self,
        item: u32,
        block: u64,
        location: (FileId, u64),
        crc: u32,
    ) -> bool {
        let blocks = self.crcs.len() as u64;
        let next = (self.file, self.offset + blocks * BLOCK_BYTES as u64);
        let fits = self.item == item && self.block + blocks == block && next == location;
        if fits {
            self.crcs.push(crc);
        }
        fits
    }
}

/// A block that did not match its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CopyCrcMismatch {
    pub(crate) block: u64,
    pub(crate) file: FileId,
    pub(crate) offset: u64,
    pub(crate) crc: u32,
}

/// Adds a block to the read list, extending the last run if possible.
pub(crate) fn add_block(
    runs: &mut Vec<CopyRun>,
    item: u32,
    block: u64,
    location: (FileId, u64),
    crc: u32,
) {
    if !runs.last_mut().is_some_and(|last| last.continues(item, block, location, crc)) {
        runs.push(CopyRun::new(item, block, location, crc));
    }
}
