//! Returns free space to the underlying storage, by punching holes in a file or discarding ranges
//! of a device.
//!
//! Only *free* slots are returned. A released slot becomes free once the checkpoint that frees it
//! is durable in both superblocks and recovery starts after every record that refers to it
//! ([`SlotStore::free_deferred`]). Its contents are irrelevant from then on.
//!
//! The slot is *held* during the operation, so that the punch cannot destroy a new write. It stays
//! held afterwards as a *punched* slot. A write to it could fail for lack of space, so it does not
//! count as free until growth ([`SlotStore::flush_growth`]) allocates it again.
//!
//! None of this state is persisted. Opening a disk asks the file system where the holes are.

use super::{
    PhysRun, PhysSlot, SLOT_BYTES, SlotStore, StoreIoPurpose, growth::EXTENT_SLOTS,
    slots::SlotAllocator, slots::SlotState, token,
};
use holdfast_io::{Disk, DiskError, IoQueue, Op, OpResult, Token};
use holdfast_types::mutant::{self, Mutant};

/// Maximum number of slots per operation (16 MiB), because the file system locks the file for its
/// duration.
const RUN_SLOTS_MAX: u32 = EXTENT_SLOTS as u32;
/// Minimum run length to return (256 KiB). Shorter runs would fragment the file for little gain,
/// and small writes use single slots first.
const RUN_SLOTS_MIN: u32 = 4;
/// Growth steps to keep free in addition to the checkpoint headroom. This is one more than growth
/// maintains, so that growing and shrinking do not oscillate.
const STEPS_KEPT: u64 = 3;
/// Slot-state pages scanned per turn for a run to return, which takes about 0.1 ms.
const PAGES_IN_TURN: u32 = 4;

/// The operation in flight and the scan position.
#[derive(Default)]
pub(super) struct ReclaimState {
    /// Whether holes can be detected when the disk is opened. Space is returned only if they can.
    possible: bool,
    /// Whether all free space is kept, because any of it may turn out to be earmarked.
    is_paused: bool,
    running: Option<PhysRun>,
    /// Slot-state pages below this one may contain a run to return. The scan goes downwards,
    /// because data is allocated from the lowest slots.
    below: u64,
    /// Whether the warning that space cannot be returned has been logged.
    has_logged: bool,
}

impl ReclaimState {
    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether the scan has found nothing more to return.
    pub(super) fn is_exhausted(&self) -> bool {
        self.below == 0 && !self.is_running()
    }

    /// Restarts the scan after more slots have become free.
    pub(super) fn rescan(&mut self, slots: &SlotAllocator) {
        self.below = slots.pages();
    }
}

impl SlotStore {
    /// The most free slots that a part does not return to its exhausted drive: its smallest steps, and
    /// the rest of an extent.
    pub(crate) const UNRETURNED_SLOTS: u64 = (STEPS_KEPT + 1) * EXTENT_SLOTS;

    /// Finds the free slots that have no backing space. Call this after recovery has marked the
    /// slots of the surviving records, and before any allocation.
    pub(crate) fn find_holes(&mut self, disk: &mut dyn Disk) {
        let Some(holes) = disk.holes(self.files.data) else {
            tracing::info!(
                disk = %self.disk_id(),
                "space freed by discards and deletions is not returned to the file system, \
                 because it does not report holes in files"
            );
            return;
        };
        self.reclaim_state.possible = true;
        self.reclaim_state.rescan(&self.slots);
        let (base, bytes) = (self.superblock.slot_offset(PhysSlot(0)), SLOT_BYTES as u64);
        for hole in holes {
            let first = hole.start.saturating_sub(base) / bytes;
            let end = hole.end.saturating_sub(base).div_ceil(bytes).min(self.slots.count());
            for slot in (first..end).map(PhysSlot) {
                // The extent of an emptied metadata slot can be returned before a checkpoint records
                // the slot as free. Another part may own that extent now.
                if self.superblock.is_thin() && self.pages.is_empty_slot(slot.0) {
                    self.pages.remove_slot(slot.0);
                    self.slots.set(slot, SlotState::Free);
                }
                // Only free slots count as punched. A slot that is in use can have holes too, for
                // example after a sparse copy of the file.
                if self.slots.get(slot) == Some(SlotState::Free) {
                    self.slots.set(slot, SlotState::Held);
                    self.punched.add(PhysRun { start: slot, count: 1 });
                }
            }
        }
    }

    /// Whether surplus slots can go back to the underlying storage.
    pub(crate) fn can_reclaim(&self) -> bool {
        self.reclaim_state.possible
    }

    /// Stops or resumes the return of free space.
    pub(crate) fn pause_reclaim(&mut self, is_paused: bool) {
        self.reclaim_state.is_paused = is_paused;
    }

    /// Returns the number of free slots beyond the reserve, which includes the caller's
    /// `reserved_slots`.
    pub(crate) fn surplus(&self, reserved_slots: u64) -> u64 {
        if mutant::active(Mutant::GivenBackBeforeCheckpoint) && !self.deferred.is_empty() {
            return u64::from(RUN_SLOTS_MAX);
        }
        let kept = STEPS_KEPT * self.growth_step()
            + self.kept_free()
            + reserved_slots
            + self.growth.earmarked_slots;
        match self.reclaim_state.possible && !self.reclaim_state.is_paused {
            true => self.slots.total(SlotState::Free).saturating_sub(kept),
            false => 0,
        }
    }

    /// Starts returning one run of surplus slots, unless one is already in flight.
    pub(crate) fn reclaim(&mut self, queue: &mut IoQueue, reserved_slots: u64) {
        let max = self.surplus(reserved_slots).min(u64::from(RUN_SLOTS_MAX)) as u32;
        let min = if self.superblock.is_thin() { EXTENT_SLOTS as u32 } else { RUN_SLOTS_MIN };
        if self.reclaim_state.is_running() || self.failure.is_some() || max < min {
            return;
        }
        let Some(run) = self.take_surplus(max) else {
            return self.return_fragments(queue, reserved_slots);
        };
        self.reclaim_state.running = Some(run);
        self.punch(run, token(StoreIoPurpose::Reclaim, 0), queue);
    }

    /// Starts to return a run of free slots.
    pub(super) fn punch(&mut self, run: PhysRun, token: Token, queue: &mut IoQueue) {
        self.slots.set_run(run, SlotState::Held);
        let (file, offset) = self.location(run.start);
        queue.push(token, Op::Discard { file, offset, len: run.bytes() });
    }

    fn take_surplus(&mut self, max: u32) -> Option<PhysRun> {
        if mutant::active(Mutant::GivenBackBeforeCheckpoint)
            && let Some(start) = self.deferred.pop()
        {
            return Some(PhysRun { start, count: 1 });
        }
        for _ in 0..PAGES_IN_TURN {
            let page = self.reclaim_state.below.checked_sub(1)?;
            let run = match self.superblock.is_thin() {
                true => self.slots.highest_aligned_run(page, EXTENT_SLOTS),
                false => self.slots.highest_run(page, RUN_SLOTS_MIN, max),
            };
            if run.is_some() {
                return run;
            }
            self.reclaim_state.below = page;
        }
        None
    }

    pub(super) fn on_reclaimed(&mut self, result: Result<OpResult, DiskError>) {
        let Some(run) = self.reclaim_state.running.take() else {
            unreachable!("a discard completed without a reclaim in progress")
        };
        self.on_punched(run, result);
    }

    pub(super) fn on_punched(&mut self, run: PhysRun, result: Result<OpResult, DiskError>) {
        let why = match result {
            Ok(OpResult::Ignored) => {
                "neither the file system nor the device supports discard".to_owned()
            }
            Ok(_) => return self.punched.add(run),
            // Only warn: a failed discard loses no data, and a broken device will fail the next
            // write.
            Err(error) => error.to_string(),
        };
        // Stop the scan until more slots are freed.
        self.reclaim_state.below = 0;
        self.slots.set_run(run, SlotState::Free);
        if !std::mem::replace(&mut self.reclaim_state.has_logged, true) {
            tracing::warn!(disk = %self.disk_id(), "cannot return free space to the underlying storage: {why}");
        }
    }
}
