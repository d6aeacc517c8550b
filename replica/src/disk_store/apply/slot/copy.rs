//! Reads the blocks that move when a slot is merged into a new one, or folds its redirects.
//!
//! After a read error, each block is read alone. A block that keeps failing is copied as zeroes. It
//! then fails its checksum, and is repaired from another replica like any damaged block.
//!
//! An outage of the whole device must not destroy blocks in that way. Between two attempts, a
//! *probe* therefore reads the start of the data file, and its failure is a failure of the disk.

use crate::disk_store::{
    apply::slot::SlotTask,
    read::find::bits,
    state::output::OutputQueues,
    token::{IoPurpose, token},
};
use crate::store::{MapRecord, SlotStore};
use holdfast_io::{Buf, DiskError, Op};
use holdfast_types::{
    BLOCK_BYTES, BlockMask, SLOT_BLOCKS,
    mutant::{self, Mutant},
};

/// The token part of a read is its step times this value, plus the number of its first block. Lower
/// parts number the reads from the WAL.
pub(super) const COPY_READ: u32 = SLOT_BLOCKS as u32;
/// Step 1 reads the physical slot. Even steps read one block, and odd steps are probes. Four attempts
/// let a marginal sector succeed, and each can take seconds on a hard disk.
const LAST_STEP: u32 = 8;

/// Returns the blocks of `kept` that are in the record's physical slot.
fn in_slot(kept: BlockMask, old: &MapRecord) -> BlockMask {
    kept & !old.redirects.mask()
}

impl SlotTask {
    /// Starts one read for the physical slot, and one for each redirected block.
    pub(super) fn read_kept(&mut self, number: usize, store: &SlotStore, out: &mut OutputQueues) {
        let Some((kept, old)) = &mut self.copied else { return };
        if mutant::active(Mutant::RedirectNotMerged) {
            old.redirects = old.redirects.of(0);
        }
        let together = in_slot(*kept, old);
        let first = bits(together).next().map(|first| (1, first));
        for (step, i) in first.into_iter().chain(bits(*kept & !together).map(|i| (2, i))) {
            self.start_step(number, step, i, store, out);
        }
    }

    fn start_step(
        &mut self,
        number: usize,
        step: u32,
        i: usize,
        store: &SlotStore,
        out: &mut OutputQueues,
    ) {
        let Some((kept, old)) = &self.copied else {
            unreachable!("only a slot that is being copied is read")
        };
        let Some(block) = old.block(i) else { unreachable!("kept blocks hold data") };
        let (file, offset) = store.block_location(block);
        let (offset, blocks) = match step {
            1 => (offset, (BlockMask::BITS - in_slot(*kept, old).leading_zeros()) as usize - i),
            _ if step.is_multiple_of(2) => (offset, 1),
            _ => (0, 1),
        };
        let op = Op::Read { file, offset, buf: out.pool.alloc(blocks * BLOCK_BYTES) };
        out.ops.push(token(IoPurpose::ApplyRead, number, step * COPY_READ + i as u32), op);
        self.waiting += 1;
    }

    /// Takes the data of the read with the token part `part`, or starts the next step.
    pub(super) fn shared_slot_read(
        &mut self,
        number: usize,
        part: u32,
        read: Result<Buf, DiskError>,
        store: &SlotStore,
        out: &mut OutputQueues,
    ) -> Result<(), DiskError> {
        let Some((kept, old)) = &self.copied else {
            unreachable!("only a slot that is being copied is read")
        };
        let (kept, step, nth) =
            (in_slot(*kept, old), part / COPY_READ, (part % COPY_READ) as usize);
        let is_of_block = step.is_multiple_of(2);
        match (step, read) {
            (1, Ok(read)) => {
                for i in bits(kept) {
                    let at = (i - nth) * BLOCK_BYTES;
                    self.data[i] = Some(read.slice(at..at + BLOCK_BYTES));
                }
            }
            (1, Err(_)) => bits(kept).for_each(|i| self.start_step(number, 2, i, store, out)),
            (LAST_STEP, Err(error)) => {
                tracing::warn!(%error, "cannot read a block in order to move it; the next read or scrub repairs it from another replica");
                self.data[nth] = Some(Buf::zeroes(BLOCK_BYTES));
            }
            (_, Ok(read)) if is_of_block => self.data[nth] = Some(read),
            (_, Err(error)) if !is_of_block => return Err(error),
            _ => self.start_step(number, step + 1, nth, store, out),
        }
        Ok(())
    }
}
