//! The sink side of a catch-up, which stores the slots fetched from a source.
//!
//! Fetched slots bypass the WAL. Except for a partial one (`patch`), each slot's data is written to
//! a *fresh* physical slot, and the map record is then switched to it. The next checkpoint makes
//! the new slot durable and frees the old one. That checkpoint also stores the source's applied LSN
//! (*fetched*), so after a crash the store knows how far ahead of its own log some slots may be.
//!
//! A slot that is already as new locally is skipped. A discarded slot gets a tombstone even if it
//! was never written here, because this replica may later be the source for one that has data
//! there.
//!
//! Fetched slots wait while a pass is applying or a checkpoint is running, because maps must not
//! change then.

use crate::disk_store::{
    Event, ReadError, Tag,
    api::FillError,
    rebuild::jump::Jumps,
    rebuild::pass::{FillTarget, Passes},
    rebuild::patch::{KeptBlocks, base_of},
    rebuild::slot_copy::{auth_of, blocks_in, fault_of, record_of},
    scheduler::background::{BackgroundPacer, Grant},
    state::{
        apply_phase::ApplyPhase,
        clock::TickClock,
        health::DiskStoreHealth,
        output::OutputQueues,
        replica::ReplicaNo,
        replicas::ReplicaTable,
        storage::{RESERVE_CHECKPOINTS, Storage},
        waiters::Waiter,
    },
};
use crate::store::{MapId, MapLookup, PhysSlot, Redirects};
use holdfast_io::DiskError;
use holdfast_types::{
    BLOCK_BYTES, IdMap, Lsn, SLOT_BYTES, SlotNo, StripeId,
    mutant::{self, Mutant},
};
use holdfast_wire::{Refusal, catchup::SlotCopy};
use slab::Slab;

/// Maximum number of calls in progress. Each holds one reply from a source, up to 4 MiB.
const FILLS_MAX: usize = 16;
/// Maximum number of slots in one call. A source examines at most 4096 per reply.
const FILL_SLOTS_MAX: usize = 8192;

/// A call starts no further slot with this many operations in flight, whose reads take up to 16 MiB.
const IN_FLIGHT_MAX: u32 = 256;

/// A call of [`DiskStore::fill`](crate::disk_store::DiskStore::fill).
#[derive(Debug)]
pub(super) struct FillTask {
    tag: Tag,
    pub(super) replica_no: ReplicaNo,
    target: FillTarget,
    /// The source's applied LSN.
    pub(super) applied: Lsn,
    pub(super) slots: Vec<SlotCopy>,
    has_patches: bool,
    /// The plans made so far, for a prefix of `slots`.
    pub(super) plans: Vec<SlotFillPlan>,
    /// The blocks that have been read for merges, by the number of their plan.
    pub(super) kept: IdMap<usize, KeptBlocks>,
    /// Number of plans that have been applied to the map.
    mapped: usize,
    /// Number of disk operations in flight. Planning and map updates pause until they complete.
    pub(super) in_flight: u32,
    /// When the next writes may start, and how many bytes they may have.
    grant: Grant,
    /// Whether the task is waiting for a map leaf.
    on_leaf: bool,
    /// Whether the task is waiting for a free slot.
    is_short: bool,
    /// A slot was skipped for lack of space. The rest is still tried, because it may free some.
    is_incomplete: bool,
    /// Number of checkpoints since the task last made progress.
    checkpoints: u8,
    pub(super) failed: Option<FillError>,
}

/// What to do with one fetched slot.
#[derive(Clone, Copy, Debug)]
pub(super) enum SlotFillPlan {
    /// The local slot is already as new.
    Keep,
    Tombstone,
    Move(PhysSlot),
    /// The mapped slot is overwritten in place.
    Patch(PhysSlot),
    /// The mapped slot stays shared, and the fetched blocks get these redirects.
    Redirect(PhysSlot, Redirects),
}

/// The calls in progress that store fetched slots.
#[derive(Debug, Default)]
pub(crate) struct Fills {
    pub(super) tasks: Slab<FillTask>,
    /// Whether a map has changed since the last checkpoint began.
    unsaved: bool,
    /// Whether a patch is waiting for the next checkpoint.
    awaits_checkpoint: bool,
}

impl Fills {
    pub(crate) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Whether any call is waiting for free slots.
    pub(crate) fn is_short(&self) -> bool {
        self.tasks.iter().any(|(_, task)| task.is_short)
    }

    /// Whether any call relies on map records that it has looked up.
    pub(crate) fn has_plans(&self) -> bool {
        self.tasks.iter().any(|(_, task)| task.mapped < task.plans.len())
    }

    /// Whether a call for this volume is in progress.
    pub(crate) fn is_filling(&self, replica_no: ReplicaNo) -> bool {
        self.tasks.iter().any(|(_, task)| task.replica_no == replica_no)
    }

    /// Whether a call of this volume has patches.
    pub(crate) fn is_patching(&self, replica_no: ReplicaNo) -> bool {
        !self.is_empty()
            && self.tasks.iter().any(|(_, task)| task.replica_no == replica_no && task.has_patches)
    }

    /// Whether a mapped slot is being overwritten. No checkpoint may begin then, because it could
    /// release the slot of a deleted replica for reuse.
    pub(crate) fn is_overwriting(&self) -> bool {
        let is_patch = |plan: &SlotFillPlan| matches!(plan, SlotFillPlan::Patch(_));
        self.tasks
            .iter()
            .any(|(_, it)| it.in_flight > 0 && it.plans[it.mapped..].iter().any(is_patch))
    }

    pub(super) fn request_checkpoint(&mut self) {
        self.awaits_checkpoint = true;
    }

    pub(crate) fn await_checkpoint(&self) -> bool {
        self.awaits_checkpoint
    }

    /// Whether any fetched slots still need a checkpoint.
    pub(crate) fn are_unsaved(&self) -> bool {
        self.unsaved
    }

    pub(crate) fn note_unsaved(&mut self) {
        self.unsaved = true;
    }

    /// Records that the checkpoint now starting includes all fetched slots.
    pub(crate) fn saved(&mut self) {
        (self.unsaved, self.awaits_checkpoint) = (false, false);
    }
}

/// Stores fetched slots, and completes the transfer (`jump`).
pub(crate) struct FillHandler<'a> {
    pub(crate) fills: &'a mut Fills,
    pub(crate) jumps: &'a mut Jumps,
    pub(crate) passes: &'a mut Passes,
    pub(crate) replicas: &'a mut ReplicaTable,
    pub(crate) storage: &'a mut Storage,
    pub(crate) clock: &'a mut TickClock,
    pub(crate) pacer: &'a mut BackgroundPacer,
    pub(crate) out: &'a mut OutputQueues,
    pub(crate) apply_phase: ApplyPhase,
    /// Whether the apply pass may write slots that have no records.
    pub(crate) is_folding: bool,
    pub(crate) health: &'a DiskStoreHealth,
}

impl FillHandler<'_> {
    pub(crate) fn take_fill(&mut self, tag: Tag, id: StripeId, slots: Vec<SlotCopy>, applied: Lsn) {
        let has_patches = slots.iter().any(|copy| copy.kept != 0);
        let taken = self.may_fill(id).and_then(|replica_no| {
            self.check_exclusive(replica_no, has_patches)?;
            self.note_fetching(replica_no)?;
            match slots
                .iter()
                .find_map(|slot| fault_of(slot, applied, self.replicas.is_encrypted(replica_no)))
            {
                Some(fault) => Err(FillError::Malformed(fault)),
                None if slots.len() > FILL_SLOTS_MAX => {
                    Err(FillError::Malformed("more slots than fit in one reply"))
                }
                None if self.fills.tasks.len() >= FILLS_MAX => Err(Refusal::Full.into()),
                None => Ok((replica_no, self.target_of(replica_no, applied)?)),
            }
        });
        let (replica_no, target) = match taken {
            Err(error) => {
                return self.out.emit(Event::Filled { tag, result: Err(error) });
            }
            Ok(taken) => taken,
        };
        let task = FillTask {
            tag,
            replica_no,
            target,
            applied,
            plans: Vec::with_capacity(slots.len()),
            slots,
            has_patches,
            kept: IdMap::default(),
            mapped: 0,
            in_flight: 0,
            grant: Grant::default(),
            on_leaf: false,
            is_short: false,
            is_incomplete: false,
            checkpoints: 0,
            failed: None,
        };
        self.clock.note_activity();
        let number = self.fills.tasks.insert(task);
        self.advance_fill(number);
    }

    /// The replica of a volume, if it can be a sink.
    pub(crate) fn may_fill(&self, id: StripeId) -> Result<ReplicaNo, FillError> {
        let replica_no = self.replicas.find_trusted(self.health, id)?;
        if self.health.has_failed() {
            return Err(Refusal::DiskFailed.into());
        }
        // Reject further slots, which could be newer than the LSN that the log is about to jump to.
        if self.jumps.is_jumping(replica_no) {
            return Err(FillError::Malformed("more slots after the end of the transfer"));
        }
        Ok(replica_no)
    }

    /// Advances every call that can make progress. `checkpointed` means that a checkpoint just
    /// ended.
    pub(crate) fn turn_fills(&mut self, checkpointed: bool) {
        if self.fills.tasks.is_empty() {
            return;
        }
        for number in 0..self.fills.tasks.capacity() {
            let Some(task) = self.fills.tasks.get_mut(number) else { continue };
            task.checkpoints = task.checkpoints.saturating_add(u8::from(checkpointed));
            // The checkpoint has stored the current fetched LSN, which is never raised during a
            // checkpoint. Since then, only this call could have raised it.
            if checkpointed
                && task.has_patches
                && let Some(replica) = self.replicas.get_mut(task.replica_no)
            {
                replica.fetched_stored = replica.fetched;
            }
            if !task.on_leaf {
                self.advance_fill(number);
            }
        }
    }

    pub(crate) fn resume_fill(&mut self, number: usize) {
        if let Some(task) = self.fills.tasks.get_mut(number) {
            task.on_leaf = false;
            self.advance_fill(number);
        }
    }

    /// Fails a call whose map leaf could not be loaded.
    pub(crate) fn fail_fill(&mut self, number: usize, slot: SlotNo, error: Option<DiskError>) {
        if let Some(task) = self.fills.tasks.get_mut(number) {
            task.on_leaf = false;
            if !self.storage.store.has_map(task.target.map) {
                return self.advance_fill(number);
            }
            if error.is_none() {
                self.storage.store.note_damage(task.target.map);
            }
            let block = slot.first_block().get();
            let error = error.map_or(ReadError::Corrupt { block }, ReadError::Disk);
            task.failed = Some(error.into());
            self.advance_fill(number);
        }
    }

    /// Records that an operation has completed. The caller has already handled any error.
    pub(crate) fn fill_io_done(&mut self, number: usize) {
        let Some(task) = self.fills.tasks.get_mut(number) else {
            unreachable!("an operation completed without a task")
        };
        task.in_flight -= 1;
        self.advance_fill(number);
    }

    fn advance_fill(&mut self, number: usize) {
        let Some(mut task) = self.fills.tasks.try_remove(number) else { return };
        if task.failed.is_none() {
            let gone = self.replicas.get(task.replica_no).is_none_or(|replica| replica.closing);
            if gone {
                task.failed = Some(Refusal::Unknown.into());
            } else if self.health.has_failed() {
                task.failed = Some(Refusal::DiskFailed.into());
            } else if self.target_of(task.replica_no, task.applied).ok() != Some(task.target) {
                task.failed = Some(Refusal::Full.into());
            }
        }
        let mut missing = None;
        while task.failed.is_none() && task.in_flight == 0 && missing.is_none() {
            let before = (task.plans.len(), task.mapped);
            missing = match task.mapped == task.plans.len() {
                true => self.allocate_slots(number, &mut task),
                false => self.map_written_slots(&mut task),
            };
            if before == (task.plans.len(), task.mapped) {
                break;
            }
            task.checkpoints = 0;
        }
        let done = task.failed.is_some() || task.mapped == task.slots.len();
        if done && task.in_flight == 0 {
            return self.end_fill(task);
        }
        let map = task.target.map;
        task.on_leaf = missing.is_some();
        // A slab reuses the key that was freed last.
        let again = self.fills.tasks.insert(task);
        assert_eq!(again, number, "a reinserted task keeps its slab key");
        if let Some(slot) = missing {
            self.storage.wait_for_map_leaf(map, slot, Waiter::Fill(number));
        }
    }

    /// Frees the space allocated for a plan that was never applied to the map.
    fn abandon(&mut self, plan: SlotFillPlan) {
        let store = &mut self.storage.store;
        match plan {
            SlotFillPlan::Move(phys) => store.free_unused(phys),
            SlotFillPlan::Redirect(_, added) => {
                added.entries().for_each(|(_, it)| store.release_block(it.block))
            }
            SlotFillPlan::Keep | SlotFillPlan::Tombstone | SlotFillPlan::Patch(_) => {}
        }
    }

    fn end_fill(&mut self, task: FillTask) {
        // A failed disk allocates nothing more, so the unused slots need not be freed.
        if !self.health.has_failed() {
            task.plans[task.mapped..].iter().for_each(|plan| self.abandon(*plan));
        }
        let result = match task.failed {
            Some(error) => Err(error),
            None if task.is_incomplete => Err(FillError::Full),
            None => Ok(()),
        };
        if let Some(replica) = self.replicas.get_mut(task.replica_no) {
            let is_refused = matches!(result, Err(FillError::Full));
            replica.sink_times.refused_ms = is_refused.then(|| self.clock.now_ms());
        }
        self.out.emit(Event::Filled { tag: task.tag, result });
    }

    /// Allocates physical slots and starts writing to them. Returns a slot if its map leaf must be
    /// loaded first.
    fn allocate_slots(&mut self, number: usize, task: &mut FillTask) -> Option<SlotNo> {
        if self.is_folding {
            return None;
        }
        task.is_short = false;
        if task.grant.bytes == 0 && task.plans.len() < task.slots.len() {
            task.grant = self.next_grant(task);
        }
        while let Some(copy) = task.slots.get(task.plans.len())
            && task.grant.bytes > 0
            && task.in_flight < IN_FLIGHT_MAX
            && self.pacer.has_room(task.in_flight as usize * (1 + self.fills.tasks.len()))
            && self.pacer.is_due(task.grant)
        {
            let here = match self.storage.store.lookup(task.target.map, copy.slot) {
                MapLookup::Miss => return Some(copy.slot),
                MapLookup::Absent => None,
                MapLookup::Record(map) => Some(map),
            };
            let frees = matches!((task.target.map, &here), (MapId::Head(id), Some(it)) if self.storage.store.is_writable(id, it));
            if here.map(|here| here.lsn).max(Some(self.storage.store.parent_lsn(task.target.map)))
                >= Some(copy.lsn)
            {
                task.plans.push(SlotFillPlan::Keep);
                continue;
            }
            let base = base_of(copy, here).map_err(|error| task.failed = Some(error)).ok()?;
            if let Some((base, here)) = base.zip(here)
                && self.fits_in_place(task.target.map, copy, here)
            {
                if !self.prepare_overwrite(task, copy.lsn) {
                    return None;
                }
                task.in_flight += self.write_blocks(number, blocks_in(base, copy.mask), &copy.data);
                task.plans.push(SlotFillPlan::Patch(base));
                task.grant.bytes = task.grant.bytes.saturating_sub(copy.crcs.len() * BLOCK_BYTES);
                continue;
            }
            if let Some((base, here)) = base.zip(here)
                && let Some(added) = self.plan_redirects(task.target.map, copy, here)
            {
                let blocks = added.entries().map(|(_, it)| it.block);
                task.in_flight += self.write_blocks(number, blocks, &copy.data);
                task.plans.push(SlotFillPlan::Redirect(base, added));
                task.grant.bytes = task.grant.bytes.saturating_sub(copy.crcs.len() * BLOCK_BYTES);
                continue;
            }
            // Even a tombstone may need space for a new map page.
            let has_slot = self.storage.unclaimed_for(task.target.map) > 0;
            let has_space = has_slot || self.storage.available() > 0 || here.is_some();
            let plan = match copy.mask | copy.kept {
                0 => has_space.then_some(SlotFillPlan::Tombstone),
                _ if has_slot || frees && self.storage.can_exchange() => {
                    self.storage.store.alloc_run(1).map(|run| SlotFillPlan::Move(run.start))
                }
                _ => None,
            };
            let Some(plan) = plan.or(task.is_incomplete.then_some(SlotFillPlan::Keep)) else {
                // Finish the slots that are already planned first, which frees those they replace.
                if task.mapped == task.plans.len() {
                    let applying = self.apply_phase.is_under_way(self.replicas);
                    task.is_short =
                        self.storage.may_free_space(self.health, applying, task.checkpoints);
                    if !task.is_short {
                        task.is_incomplete = true;
                        continue;
                    }
                }
                return None;
            };
            if let SlotFillPlan::Move(phys) = plan {
                task.in_flight += match base.and(here) {
                    Some(here) => {
                        let (kept, reads) =
                            self.read_kept((number, task.plans.len()), here, copy.kept);
                        task.kept.insert(task.plans.len(), kept);
                        reads
                    }
                    None => self.write_blocks(number, blocks_in(phys, copy.mask), &copy.data),
                };
                task.grant.bytes = task.grant.bytes.saturating_sub(copy.crcs.len() * BLOCK_BYTES);
            }
            task.plans.push(plan);
        }
        None
    }

    /// Paces the first pass of a rebuild, and frozen maps. Later passes must outrun the clients'
    /// writes.
    fn next_grant(&mut self, task: &FillTask) -> Grant {
        let blocks: usize = task.slots[task.plans.len()..].iter().map(|it| it.crcs.len()).sum();
        let bytes = (blocks * BLOCK_BYTES).max(SLOT_BYTES);
        let is_new =
            self.replicas.get(task.replica_no).is_some_and(|it| it.log.applied() == Lsn::ZERO);
        match is_new || matches!(task.target.map, MapId::Frozen(_)) {
            true => self.pacer.grant(bytes),
            false => Grant { start_ms: 0, bytes },
        }
    }

    /// Switches map records to the written slots, for as long as the map may be changed.
    fn map_written_slots(&mut self, task: &mut FillTask) -> Option<SlotNo> {
        while let Some(plan) = task.plans.get(task.mapped).copied() {
            let copy = &task.slots[task.mapped];
            let phase = self.apply_phase;
            if matches!(phase, ApplyPhase::Applying | ApplyPhase::Checkpoint) {
                return None;
            }
            if self.storage.store.dirty_bytes() >= self.storage.store.dirty_limit() {
                // The dirty limit triggers a checkpoint, which lets the task continue unless there
                // is no space for even one page.
                if task.checkpoints > RESERVE_CHECKPOINTS {
                    task.failed = Some(FillError::Full);
                }
                return None;
            }
            let (replica, map) = (self.replicas.get_mut(task.replica_no)?, task.target.map);
            let phys = match plan {
                SlotFillPlan::Keep => {
                    task.mapped += 1;
                    continue;
                }
                SlotFillPlan::Tombstone => None,
                SlotFillPlan::Move(phys)
                | SlotFillPlan::Patch(phys)
                | SlotFillPlan::Redirect(phys, _) => Some(phys),
            };
            let here = match self.storage.store.lookup(map, copy.slot) {
                MapLookup::Miss => return Some(copy.slot),
                MapLookup::Absent => None,
                MapLookup::Record(map) => Some(map),
            };
            // Check again that the kept blocks are mapped, because a damaged map leaf may have been
            // replaced with an empty one since planning.
            base_of(copy, here).map_err(|error| task.failed = Some(error)).ok()?;
            let is_shared = here.is_some_and(|it| it.birth <= self.storage.store.copy_upto(map));
            if matches!(plan, SlotFillPlan::Redirect(..)) && !is_shared {
                // The snapshot is gone, so the rest is planned again. A fold could otherwise
                // overwrite blocks that the last checkpoint names.
                task.plans.drain(task.mapped..).for_each(|plan| self.abandon(plan));
                return None;
            }
            task.mapped += 1;
            if here.map(|here| here.lsn).max(Some(self.storage.store.parent_lsn(map)))
                >= Some(copy.lsn)
            {
                // Records applied in the meantime have made the local slot at least as new.
                self.abandon(plan);
                continue;
            }
            let mut record = record_of(self.storage.store.family(map), copy, here, phys);
            if let (SlotFillPlan::Redirect(_, added), Some(here)) = (plan, here) {
                (record.birth, record.redirects) = (here.birth, here.redirects.of(copy.kept));
                added.entries().for_each(|(i, redirect)| record.redirects.insert(i, redirect));
            }
            self.storage.store.update(map, copy.slot, Some(record));
            if replica.encrypted && !mutant::active(Mutant::StampsNotFetched) {
                let auth = auth_of(copy, self.storage.store.auth(map, copy.slot));
                self.storage.store.set_auth(map, copy.slot, &auth);
            }
            self.fills.unsaved = true;
            if replica.pass.note_staged(task.applied) {
                continue;
            }
            // The fetched LSN must become durable no later than the slot.
            replica.raise_fetched(task.applied, &mut self.storage.store);
            let (replica_no, slot) = (task.replica_no, copy.slot);
            let has_phys = matches!(plan, SlotFillPlan::Move(_) | SlotFillPlan::Patch(_));
            self.storage.space.settle(self.replicas, replica_no, slot, has_phys);
        }
        None
    }
}
