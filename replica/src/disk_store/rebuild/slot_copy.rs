//! Validates a fetched slot, and converts it to disk writes and a map record.

use crate::disk_store::{
    read::block_auth::SlotAuth,
    read::find::bits,
    rebuild::fill::FillHandler,
    rebuild::jump::LSN_MAX,
    token::{IoPurpose, token},
};
use crate::store::{MAP_SLOTS_MAX, MapRecord, PhysBlock, PhysSlot, Redirects};
use holdfast_io::{Buf, Op};
use holdfast_types::{BLOCK_BYTES, BlockMask, BlockNo, Lsn, SLOT_BLOCKS, StripeId, bound_crc};
use holdfast_wire::{BlockAuth, catchup::SlotCopy};
use smallvec::SmallVec;

/// Iterates over the blocks `mask` of a physical slot.
pub(super) fn blocks_in(phys: PhysSlot, mask: BlockMask) -> impl Iterator<Item = PhysBlock> {
    bits(mask).map(move |i| phys.block(i))
}

impl FillHandler<'_> {
    /// Starts writing `data` to `blocks`, and returns the number of writes.
    pub(super) fn write_blocks(
        &mut self,
        number: usize,
        blocks: impl Iterator<Item = PhysBlock>,
        data: &[Buf],
    ) -> u32 {
        let blocks: SmallVec<PhysBlock, SLOT_BLOCKS> = blocks.collect();
        let (mut left, mut writes) = (BufCursor::new(data), 0);
        for run in blocks.chunk_by(|a, b| a.0 + 1 == b.0) {
            let (file, offset) = self.storage.store.block_location(run[0]);
            let bufs = left.take(run.len() * BLOCK_BYTES);
            self.out.ops.push(
                token(IoPurpose::Fill, number, 0),
                Op::Write { file, offset, bufs, durable: false },
            );
            writes += 1;
        }
        writes
    }
}

/// Returns the record that replaces `old`. Kept blocks keep their checksums, so that damage to them
/// stays detectable.
pub(super) fn record_of(
    stripe: StripeId,
    copy: &SlotCopy,
    old: Option<MapRecord>,
    phys: Option<PhysSlot>,
) -> MapRecord {
    let mut crcs = [0; SLOT_BLOCKS];
    if let Some(old) = old {
        bits(copy.kept).for_each(|i| crcs[i] = old.crcs[i]);
    }
    let present = (0..SLOT_BLOCKS).filter(|i| copy.mask & (1 << i) != 0);
    for (i, crc) in present.zip(&copy.crcs) {
        let block = BlockNo::new(copy.slot.first_block().get() + i as u64);
        crcs[i] = bound_crc(*crc, stripe, block);
    }
    MapRecord {
        phys,
        lsn: copy.lsn,
        birth: copy.lsn,
        mask: copy.mask | copy.kept,
        crcs,
        redirects: Redirects::NONE,
    }
}

pub(super) fn auth_of(copy: &SlotCopy, old: impl Iterator<Item = BlockAuth>) -> SlotAuth {
    let mut auths = [BlockAuth::HOLE; SLOT_BLOCKS];
    for (i, block_auth) in old.enumerate().filter(|(i, _)| copy.kept & 1 << i != 0) {
        auths[i] = block_auth;
    }
    for (i, block_auth) in bits(copy.mask).zip(copy.crcs.auth().iter()) {
        auths[i] = *block_auth;
    }
    auths
}

/// Validates a slot from a source, and describes the problem if there is one.
pub(super) fn fault_of(copy: &SlotCopy, applied: Lsn, encrypted: bool) -> Option<&'static str> {
    let blocks = copy.mask.count_ones() as usize;
    let bytes: usize = copy.data.iter().map(|data| data.len()).sum();
    let whole = copy.data.iter().all(|data| data.len().is_multiple_of(BLOCK_BYTES));
    let SlotCopy { slot, lsn, crcs, .. } = copy;
    let faults = [
        (slot.get() >= MAP_SLOTS_MAX, "a slot number beyond the maximum volume size"),
        (applied > LSN_MAX, "an applied LSN beyond the maximum"),
        (*lsn == Lsn::ZERO || *lsn > applied, "a slot that is newer than its source"),
        (copy.mask & copy.kept != 0, "a block that is both sent and kept"),
        (crcs.len() != blocks, "the number of checksums differs from the number of blocks"),
        (!crcs.suit(encrypted), "block authentication metadata that does not match the volume"),
        (
            bytes != blocks * BLOCK_BYTES || !whole,
            "the data does not match the blocks marked present",
        ),
    ];
    faults.into_iter().find_map(|(is_so, fault)| is_so.then_some(fault))
}

/// Takes data off the front of a list of buffers.
pub(super) struct BufCursor<'a> {
    bufs: &'a [Buf],
    /// The number of bytes already taken from the first buffer.
    at: usize,
}

impl<'a> BufCursor<'a> {
    pub(super) fn new(bufs: &'a [Buf]) -> Self {
        Self { bufs, at: 0 }
    }

    pub(super) fn take(&mut self, mut bytes: usize) -> Vec<Buf> {
        let mut taken = Vec::new();
        while bytes > 0
            && let Some((first, rest)) = self.bufs.split_first()
        {
            let count = bytes.min(first.len() - self.at);
            taken.push(first.slice(self.at..self.at + count));
            (bytes, self.at) = (bytes - count, self.at + count);
            if self.at == first.len() {
                (self.bufs, self.at) = (rest, 0);
            }
        }
        taken
    }
}
