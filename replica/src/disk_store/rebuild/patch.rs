//! Stores *patches*, the fetched slots of which a source sent only the changed blocks (ADR 0014).
//!
//! A patch is written in place without the WAL, so a crash can leave its blocks at odds with the
//! map. Two rules make that harmless:
//!
//! - A checkpoint first stores a fetched LSN that covers the patch. The replica serves nothing
//!   until its log has reached that LSN.
//! - Only blocks whose content changes are overwritten. A record up to that LSN writes each of
//!   them, so any way of reaching it replaces them.
//!
//! If a snapshot shares the slot, the blocks are redirected (ADR 0077). A patch that fits neither
//! way is merged into a fresh slot.

use crate::disk_store::{
    api::FillError,
    read::find::bits,
    rebuild::fill::{FillHandler, FillTask, SlotFillPlan},
    rebuild::slot_copy::{BufCursor, blocks_in, record_of},
    state::{apply_phase::ApplyPhase, replica::ReplicaNo},
    token::{IoPurpose, token},
};
use crate::store::{MapId, MapRecord, PhysSlot, Redirect, Redirects};
use holdfast_io::{Buf, DiskError, Op, OpResult};
use holdfast_types::{
    BLOCK_BYTES, BlockMask, Lsn, SLOT_BLOCKS,
    mutant::{self, Mutant},
};
use holdfast_wire::{Refusal, catchup::SlotCopy};

/// The kept blocks of a patch that is being merged into a fresh slot.
#[derive(Debug)]
pub(super) struct KeptBlocks {
    /// The kept blocks in the old physical slot, which one read covers.
    together: BlockMask,
    data: [Option<Buf>; SLOT_BLOCKS],
}

/// Returns the physical slot of the record whose blocks `copy` keeps, if it keeps any.
pub(super) fn base_of(
    copy: &SlotCopy,
    here: Option<MapRecord>,
) -> Result<Option<PhysSlot>, FillError> {
    match here {
        _ if copy.kept == 0 => Ok(None),
        Some(here) if copy.kept & !here.mask == 0 => Ok(here.phys),
        _ => Err(FillError::NoBase),
    }
}

impl FillHandler<'_> {
    /// Checks that a call with patches would be the only writer of the replica's slots.
    pub(super) fn check_exclusive(
        &self,
        replica_no: ReplicaNo,
        has_patches: bool,
    ) -> Result<(), Refusal> {
        let log = &self.replicas.get(replica_no).ok_or(Refusal::Unknown)?.log;
        let is_written = self.fills.is_filling(replica_no) || log.applied() < log.last();
        if self.fills.is_patching(replica_no) || has_patches && is_written {
            Err(Refusal::Full)
        } else {
            Ok(())
        }
    }

    /// Whether a patch may overwrite the slot of the record `here`.
    pub(super) fn fits_in_place(&self, map: MapId, copy: &SlotCopy, here: MapRecord) -> bool {
        let (MapId::Head(stripe), store) = (map, &self.storage.store) else { return false };
        let new = record_of(store.family(map), copy, None, None);
        (store.is_writable(stripe, &here) || mutant::active(Mutant::SharedSlotPatched))
            && here.redirects.mask() == 0
            && bits(copy.mask & here.mask).all(|i| new.crcs[i] != here.crcs[i])
    }

    /// Returns whether a patch as of `lsn` may be written now. If the stored fetched LSN does not
    /// cover it, this raises that LSN for the next checkpoint.
    pub(super) fn prepare_overwrite(&mut self, task: &FillTask, lsn: Lsn) -> bool {
        let Some(replica) = self.replicas.get_mut(task.replica_no) else { return false };
        let phase = self.apply_phase;
        if replica.fetched_stored >= lsn || mutant::active(Mutant::PatchedBeforeMarked) {
            // Start no patch during the barrier phase, which waits for the patches in flight.
            return !matches!(phase, ApplyPhase::Barrier(_));
        }
        if phase != ApplyPhase::Checkpoint {
            replica.raise_fetched(task.applied, &mut self.storage.store);
            self.fills.request_checkpoint();
        }
        false
    }

    /// Allocates pool blocks for a patch, if it can keep sharing the slot of the record `here`.
    pub(super) fn plan_redirects(
        &mut self,
        map: MapId,
        copy: &SlotCopy,
        here: MapRecord,
    ) -> Option<Redirects> {
        let fits = here.birth <= self.storage.store.copy_upto(map)
            && here.fits_redirects(copy.lsn, copy.kept, copy.mask)
            && (copy.mask == 0 || self.storage.unclaimed() > 0 && self.storage.can_redirect());
        let mut added = fits.then_some(Redirects::NONE)?;
        for i in bits(copy.mask) {
            added.insert(i, Redirect { block: self.storage.store.alloc_block(), birth: copy.lsn });
        }
        Some(added)
    }

    /// Starts reading the `kept` blocks of the task's `nth` slot, and returns the number of reads.
    pub(super) fn read_kept(
        &mut self,
        (number, nth): (usize, usize),
        here: MapRecord,
        kept: BlockMask,
    ) -> (KeptBlocks, u32) {
        let together = kept & !here.redirects.mask();
        let end = (BlockMask::BITS - together.leading_zeros()) as usize;
        let in_slot = bits(together).next().map(|first| (first, end - first));
        let mut reads = 0;
        for (i, blocks) in in_slot.into_iter().chain(bits(kept & !together).map(|i| (i, 1))) {
            let Some(block) = here.block(i) else { unreachable!("`base_of` checked the blocks") };
            let (file, offset) = self.storage.store.block_location(block);
            let op = Op::Read { file, offset, buf: self.out.pool.alloc(blocks * BLOCK_BYTES) };
            self.out
                .ops
                .push(token(IoPurpose::FillRead, number, (nth * SLOT_BLOCKS + i) as u32), op);
            reads += 1;
        }
        (KeptBlocks { together, data: Default::default() }, reads)
    }

    /// Takes the result of a read that [`Self::read_kept`] started.
    pub(crate) fn kept_read(
        &mut self,
        number: usize,
        part: u32,
        result: Result<OpResult, DiskError>,
    ) {
        match result {
            Ok(_) if self.health.has_failed() => {}
            Ok(OpResult::Read(read)) => self.merge_kept(number, part as usize, &read.freeze()),
            Ok(other) => unreachable!("a read ended as {other:?}"),
            Err(_) => self.fills.tasks[number].failed = Some(FillError::NoBase),
        }
        self.fill_io_done(number);
    }

    /// Writes the kept and the fetched blocks to their fresh slot, once all have been read.
    fn merge_kept(&mut self, number: usize, part: usize, read: &Buf) {
        let (task, nth, first) =
            (&mut self.fills.tasks[number], part / SLOT_BLOCKS, part % SLOT_BLOCKS);
        let (Some(kept), SlotFillPlan::Move(phys)) = (task.kept.get_mut(&nth), task.plans[nth])
        else {
            unreachable!("only a merge reads")
        };
        for i in bits(if kept.together & 1 << first == 0 { 1 << first } else { kept.together }) {
            kept.data[i] =
                Some(read.slice((i - first) * BLOCK_BYTES..(i - first + 1) * BLOCK_BYTES));
        }
        let copy = &task.slots[nth];
        if bits(copy.kept).any(|i| kept.data[i].is_none()) {
            return;
        }
        let (mask, mut fetched) = (copy.mask | copy.kept, BufCursor::new(&copy.data));
        let block = |i: usize| {
            kept.data[i]
                .take()
                .or_else(|| fetched.take(BLOCK_BYTES).into_iter().find(|it| !it.is_empty()))
        };
        let data: Vec<Buf> = bits(mask).filter_map(block).collect();
        task.kept.remove(&nth);
        self.fills.tasks[number].in_flight +=
            self.write_blocks(number, blocks_in(phys, mask), &data);
    }
}
