//! Reads the blocks that a head keeps when it leaves a slot that a snapshot shares.
//!
//! After a read error, each block is read alone. A block that keeps failing is copied as zeroes. It
//! then fails its checksum, and is repaired from another replica like any damaged block.
//!
//! An outage of the whole device must not destroy blocks in that way. Between two attempts, a
//! *probe* therefore reads the start of the data file, and its failure is a failure of the disk.

use super::SlotTask;
use crate::disk_store::{
    output::OutputQueues,
    read::find::bits,
    token::{IoPurpose, token},
};
use crate::store::SlotStore;
use holdfast_io::{Buf, DiskError, FileId, Op};
use holdfast_types::{BLOCK_BYTES, BlockMask, SLOT_BLOCKS};

/// The token part of the first read. Lower ones number the reads from the WAL, and the part of a
/// later read is its step times this value, plus the number of its block.
pub(super) const COPY_READ: u32 = SLOT_BLOCKS as u32;
/// Step 1 reads all blocks. Even steps then read one block, and odd steps are probes. Four attempts
/// let a marginal sector succeed, and each can take seconds on a hard disk.
const LAST_STEP: u32 = 8;

/// Starts one read that covers the `kept` blocks of the slot at `base`.
pub(super) fn read_kept(
    number: usize,
    kept: BlockMask,
    (file, base): (FileId, u64),
    out: &mut OutputQueues,
) {
    let offset = base + u64::from(kept.trailing_zeros()) * BLOCK_BYTES as u64;
    let span = BlockMask::BITS - kept.leading_zeros() - kept.trailing_zeros();
    let buf = out.pool.alloc(span as usize * BLOCK_BYTES);
    out.ops.push(token(IoPurpose::ApplyRead, number, COPY_READ), Op::Read { file, offset, buf });
}

impl SlotTask {
    /// Takes the data of the read with the token part `part`, or starts the next step.
    pub(super) fn shared_slot_read(
        &mut self,
        number: usize,
        part: u32,
        read: Result<Buf, DiskError>,
        store: &SlotStore,
        out: &mut OutputQueues,
    ) -> Result<(), DiskError> {
        let Some((kept, shared)) = self.copied else { unreachable!("it was read to be copied") };
        let (step, nth) = (part / COPY_READ, (part % COPY_READ) as usize);
        let (file, base) = store.location(shared);
        let is_of_block = step.is_multiple_of(2);
        let mut next_step = |i: usize| {
            let offset = if is_of_block { 0 } else { base + (i * BLOCK_BYTES) as u64 };
            let op = Op::Read { file, offset, buf: out.pool.alloc(BLOCK_BYTES) };
            out.ops
                .push(token(IoPurpose::ApplyRead, number, (step + 1) * COPY_READ + i as u32), op);
            self.waiting += 1;
        };
        match (step, read) {
            (1, Ok(read)) => {
                for i in bits(kept) {
                    let at = (i - kept.trailing_zeros() as usize) * BLOCK_BYTES;
                    self.data[i] = Some(read.slice(at..at + BLOCK_BYTES));
                }
            }
            (1, Err(_)) => bits(kept).for_each(next_step),
            (LAST_STEP, Err(error)) => {
                tracing::warn!(%error, "cannot copy a block that a snapshot shares; the next read or scrub repairs it from another replica");
                self.data[nth] = Some(Buf::zeroes(BLOCK_BYTES));
            }
            (_, Ok(read)) if is_of_block => self.data[nth] = Some(read),
            (_, Err(error)) if !is_of_block => return Err(error),
            _ => next_step(nth),
        }
        Ok(())
    }
}
