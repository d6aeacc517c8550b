//! Stores *patches*, the fetched slots of which a source sent only the changed blocks (ADR 0071).
//!
//! A patch is written in place without the WAL, so a crash can leave its blocks at odds with the
//! map. Two rules make that harmless:
//!
//! - A checkpoint first stores a fetched LSN that covers the patch. The replica serves nothing
//!   until its log has reached that LSN.
//! - Only blocks whose content changes are overwritten. A record up to that LSN writes each of
//!   them, so any way of reaching it replaces them.
//!
//! Otherwise, and if a snapshot shares the slot, the patch is merged into a fresh slot.

use crate::disk_store::{
    apply::pass::ApplyPhase,
    read::find::bits,
    rebuild::calls::FillError,
    rebuild::fill::{FillHandler, FillTask, SlotFillPlan},
    rebuild::slot_copy::{BufCursor, record_of},
    replica::VolIx,
    token::{IoPurpose, token},
};
use crate::store::{MapId, MapRecord, PhysSlot};
use holdfast_io::{DiskError, Op, OpResult};
use holdfast_types::{
    BLOCK_BYTES, BlockMask, Lsn,
    mutant::{self, Mutant},
};
use holdfast_wire::{Refusal, catchup::SlotCopy};

/// Returns the physical slot that holds the blocks which `copy` keeps, if it keeps any.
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
    pub(super) fn check_exclusive(&self, at: VolIx, has_patches: bool) -> Result<(), Refusal> {
        let log = &self.replicas.get(at).ok_or(Refusal::Unknown)?.log;
        let is_written = self.fills.is_filling(at) || log.applied() < log.last();
        if self.fills.is_patching(at) || has_patches && is_written {
            Err(Refusal::Full)
        } else {
            Ok(())
        }
    }

    /// Whether a patch may overwrite the slot of the record `here`.
    pub(super) fn fits_in_place(&self, map: MapId, copy: &SlotCopy, here: MapRecord) -> bool {
        let (MapId::Head(volume), store) = (map, &self.storage.store) else { return false };
        let new = record_of(store.family(map), copy, None, None);
        (store.is_writable(volume, &here) || mutant::active(Mutant::SharedSlotPatched))
            && bits(copy.mask & here.mask).all(|i| new.crcs[i] != here.crcs[i])
    }

    /// Returns whether a patch as of `lsn` may be written now. If the stored fetched LSN does not
    /// cover it, this raises that LSN for the next checkpoint.
    pub(super) fn prepare_overwrite(&mut self, task: &FillTask, lsn: Lsn) -> bool {
        let Some(volume) = self.replicas.get_mut(task.volume) else { return false };
        let phase = self.apply_pass.phase();
        if volume.fetched_stored >= lsn || mutant::active(Mutant::PatchedBeforeMarked) {
            // A barrier waits for the patches in flight.
            return !matches!(phase, ApplyPhase::Barrier(_));
        }
        if phase != ApplyPhase::Checkpoint {
            volume.raise_fetched(task.applied, &mut self.storage.store);
            self.fills.request_checkpoint();
        }
        false
    }

    /// Starts reading the kept blocks of the task's `nth` slot from `base`.
    pub(super) fn read_kept(&mut self, number: usize, nth: usize, base: PhysSlot, kept: BlockMask) {
        let (file, offset) = self.storage.store.location(base);
        let buf =
            self.out.pool.alloc((BlockMask::BITS - kept.leading_zeros()) as usize * BLOCK_BYTES);
        self.out
            .ops
            .push(token(IoPurpose::FillRead, number, nth as u32), Op::Read { file, offset, buf });
    }

    /// Writes the kept and the fetched blocks to their fresh slot.
    pub(crate) fn kept_read(
        &mut self,
        number: usize,
        nth: u32,
        result: Result<OpResult, DiskError>,
    ) {
        let task = &mut self.fills.tasks[number];
        let (copy, plan) = (&task.slots[nth as usize], task.plans[nth as usize]);
        match (result, plan) {
            (Ok(_), _) if self.health.has_failed() => {}
            (Ok(OpResult::Read(old)), SlotFillPlan::Move(phys)) => {
                let (old, mut fetched) = (old.freeze(), BufCursor::new(&copy.data));
                let (mask, mut data) = (copy.mask | copy.kept, Vec::new());
                for i in bits(mask) {
                    match copy.kept & 1 << i {
                        0 => data.extend(fetched.take(BLOCK_BYTES)),
                        _ => data.push(old.slice(i * BLOCK_BYTES..(i + 1) * BLOCK_BYTES)),
                    }
                }
                self.fills.tasks[number].in_flight += self.write_blocks(number, phys, mask, &data);
            }
            (Ok(other), plan) => unreachable!("a read for {plan:?} ended as {other:?}"),
            (Err(_), _) => task.failed = Some(FillError::NoBase),
        }
        self.fill_io_done(number);
    }
}
