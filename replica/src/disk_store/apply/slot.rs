//! Applies records to one slot. The newest settled version of each block, merged from any number of
//! records, becomes the slot's data and map record.
//!
//! Data is written in place, to the physical slot in the map. If one of the versions is a
//! fresh-slot write, the data goes to that slot instead, and it replaces the mapped one. Writing in
//! place is safe because the new content of every overwritten block is durable in the WAL, and
//! reads are served from the WAL until the map record is updated.
//!
//! A slot with scattered blocks in the WAL is only planned here, and written by `readback`.
//!
//! A physical slot that a snapshot shares is never written. `readback` redirects a few written
//! blocks to the block pool (ADR 0077). With more of them, the slot is merged into a new physical
//! slot, and a slot that is no longer shared folds its redirected blocks back. `copy` reads the
//! blocks that move, which keep their old checksums so that damage stays detectable.

mod copy;

use crate::disk_store::{
    apply::batch::ApplyBatch,
    apply::log_run::{self, LogRun, LogRuns},
    apply::merge::{MapUpdate, Merge},
    apply::pace::{APPLY_IN_TURN_MAX, COPIES_IN_FLIGHT_MAX, PLANNED_PER_APPLIED},
    apply::readback::Readback,
    read::find::{BlockLocator, bits},
    state::{
        health::ApplyFailure, output::OutputQueues, record::LogOp, replica::ReplicaNo,
        replicas::ReplicaTable, storage::Storage, waiters::Waiter,
    },
    token::{IoPurpose, token},
};
use crate::store::{MapLookup, MapRecord, PhysBlock, PhysSlot, Redirect};
use holdfast_io::{Buf, DiskError, DiskErrorKind, Op, OpResult};
use holdfast_types::{
    BLOCK_BYTES, BlockMask, BlockNo, Lsn, SLOT_BLOCKS, SlotNo, StripeId, block_crc, bound_crc,
    mutant::{self, Mutant},
};
use holdfast_wal::Ring;
use slab::Slab;
use smallvec::SmallVec;

/// The relative costs of requests. Flash prefers reads, but a cloud disk counts both alike. `readback`
/// needs almost no reads, and writes each WAL run separately.
const READ_COST: usize = 4;
const WRITE_COST: usize = 5;

/// A slot that is being applied.
#[derive(Debug)]
pub(crate) struct SlotTask {
    update: SlotUpdate,
    /// Payload to be written, by block.
    data: [Option<Buf>; SLOT_BLOCKS],
    /// Runs of payload to be read from the log first.
    reads: LogRuns,
    /// The blocks to copy, and the record that locates them.
    copied: Option<(BlockMask, MapRecord)>,
    /// The fresh slots that newer records have superseded.
    superseded: SmallVec<PhysSlot, 8>,
    /// Operations in flight.
    waiting: u32,
}

/// The change of a slot's map record that follows once its data is written.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotUpdate {
    replica_no: ReplicaNo,
    slot: SlotNo,
    target: Lsn,
    /// The volume id to which the checksums in `outcome` are bound.
    family: StripeId,
    outcome: MapUpdate,
    /// Whether the batch has records for the slot, which is otherwise only folded.
    has_records: bool,
}

impl SlotUpdate {
    /// Returns the physical slot that receives the data.
    pub(super) fn phys(&self) -> Option<PhysSlot> {
        match &self.outcome {
            MapUpdate::Becomes(record) => record.phys,
            MapUpdate::Stays(_) => None,
        }
    }

    /// Records that block `i` is written to `block`.
    pub(super) fn redirect(&mut self, i: usize, block: PhysBlock) {
        let MapUpdate::Becomes(map) = &mut self.outcome else {
            unreachable!("a redirected slot has a new map record")
        };
        map.redirects.insert(i, Redirect { block, birth: map.lsn });
    }

    /// Checks `data`, which was read from the WAL for `run`, against the new map record.
    pub(super) fn verify(&self, run: LogRun, data: &[u8]) -> Result<(), ApplyFailure> {
        let MapUpdate::Becomes(map) = &self.outcome else {
            unreachable!("a slot that receives data has a physical slot")
        };
        for (k, (i, bytes)) in run.blocks().zip(data.chunks_exact(BLOCK_BYTES)).enumerate() {
            let block = BlockNo::new(self.slot.first_block().get() + i as u64);
            if bound_crc(block_crc(bytes), self.family, block) != map.crcs[i] {
                return Err(ApplyFailure::Payload(run.offset + (k * BLOCK_BYTES) as u64));
            }
        }
        Ok(())
    }
}

impl SlotTask {
    fn new(update: SlotUpdate) -> Self {
        Self {
            update,
            data: [const { None }; SLOT_BLOCKS],
            reads: SmallVec::new(),
            copied: None,
            superseded: SmallVec::new(),
            waiting: 0,
        }
    }
}

/// Applies the slots of a batch. Any error is a disk failure that the caller must handle.
pub(crate) struct Applier<'a> {
    pub(crate) batch: &'a mut ApplyBatch,
    pub(crate) tasks: &'a mut Slab<SlotTask>,
    pub(crate) readback: &'a mut Readback,
    pub(crate) replicas: &'a mut ReplicaTable,
    pub(crate) storage: &'a mut Storage,
    pub(crate) out: &'a mut OutputQueues,
    pub(crate) ring: &'a Ring,
}

impl Applier<'_> {
    fn finder(&mut self) -> BlockLocator<'_> {
        BlockLocator { store: &mut self.storage.store, replicas: self.replicas, ring: self.ring }
    }

    /// Starts applying further slots until `at_a_time` are in progress.
    pub(crate) fn apply_more(&mut self, at_a_time: usize) -> Result<(), DiskError> {
        let (mut started, planned_before) = (0, self.readback.slots());
        let mut planned = 0;
        while self.tasks.len() < at_a_time
            && self.batch.copies < COPIES_IN_FLIGHT_MAX
            && !self.awaits_redirects()
            && !self.readback.has_enough_to_pack(at_a_time)
            && started - planned + planned / PLANNED_PER_APPLIED < APPLY_IN_TURN_MAX
        {
            if let Some((replica_no, slots)) = self.batch.slots_to_prefetch() {
                self.replicas.prefetch_records(replica_no, &slots);
            }
            let Some((replica_no, slot)) = self.batch.next_slot() else { break };
            started += 1;
            let Some(replica) = self.replicas.get(replica_no) else {
                unreachable!("no volume is removed while a batch is applied")
            };
            let target = self.batch.target(replica_no);
            // Most slots of a trim were never written, so only the index changes.
            if replica.index.get(slot).is_none()
                && matches!(self.storage.store.lookup(replica.stripe, slot), MapLookup::Absent)
            {
                self.replicas.slot_applied(replica_no, slot, target);
                continue;
            }
            let family = self.storage.store.family(replica.stripe);
            let outcome = MapUpdate::Stays(false);
            let update =
                SlotUpdate { replica_no, slot, target, family, outcome, has_records: false };
            let task = self.tasks.insert(SlotTask::new(update));
            self.start_apply(task)?;
            planned = self.readback.slots() - planned_before;
        }
        if self.batch.is_fully_started() || self.awaits_redirects() {
            self.read_back(at_a_time.saturating_sub(self.tasks.len()));
        } else if self.readback.has_enough_to_pack(at_a_time) {
            self.write_redirected(at_a_time.saturating_sub(self.tasks.len()));
        }
        Ok(())
    }

    /// Whether planning pauses for lack of space. Writing the planned redirects releases the
    /// reservations of their slots, whereas the next slot would have to be copied now.
    fn awaits_redirects(&self) -> bool {
        self.readback.has_redirects() && !self.storage.can_redirect()
    }

    /// Merges the slot's settled records and starts the I/O. Suspends if the map leaf must be
    /// loaded.
    pub(crate) fn start_apply(&mut self, number: usize) -> Result<(), DiskError> {
        let Some(task) = self.tasks.get_mut(number) else { return Ok(()) };
        let SlotUpdate { replica_no, slot, target, family, .. } = task.update;
        let Some(replica) = self.replicas.get(replica_no) else {
            unreachable!("no volume is removed while a batch is applied")
        };
        let id = replica.stripe;
        let map = match self.storage.store.lookup(id, slot) {
            MapLookup::Miss => {
                self.storage.wait_for_leaf(self.replicas, replica_no, slot, Waiter::Apply(number));
                return Ok(());
            }
            MapLookup::Absent => None,
            MapLookup::Record(record) => Some(record),
        };
        self.storage.store.pin(id, slot);
        let is_shared = map.is_some_and(|map| !self.storage.store.is_writable(id, &map));
        let mut merge =
            Merge::over(map, is_shared && !mutant::active(Mutant::FrozenSlotOverwritten));
        // The blocks whose payload is in the WAL, and those of them that are not cached.
        let (mut logged, mut uncached): (BlockMask, BlockMask) = (0, 0);
        let mut offsets = [0; SLOT_BLOCKS];
        // The cached records that no later slot needs. Each supplies a block, so the list is short.
        let mut used_up = SmallVec::<Lsn, SLOT_BLOCKS>::new();
        for (lsn, covers) in self.replicas.chain(replica, slot, target) {
            let Some(record) = replica.log.record(lsn) else {
                unreachable!("the index refers only to records in the log")
            };
            task.update.has_records = true;
            let take = merge.take(lsn, covers);
            match &record.op {
                LogOp::Write { range, crcs, payload } => {
                    merge.stores_data = true;
                    let Some(payload_at) = record.logged.and_then(|at| at.payload_at) else {
                        unreachable!("only durable records are applied")
                    };
                    logged |= take;
                    let slot_end = slot.first_block().get() + SLOT_BLOCKS as u64;
                    if payload.is_some() && take != 0 && range.end().get() <= slot_end {
                        used_up.push(lsn);
                    }
                    uncached |= if payload.is_none() { take } else { 0 };
                    for i in bits(take) {
                        let block = BlockNo::new(slot.first_block().get() + i as u64);
                        let nth = (block.get() - range.start.get()) as usize;
                        let bytes = nth * BLOCK_BYTES;
                        merge.set(i, bound_crc(crcs[nth], family, block));
                        offsets[i] = self.ring.offset(payload_at.plus(bytes as u64));
                        task.data[i] =
                            payload.as_ref().map(|all| all.slice(bytes..bytes + BLOCK_BYTES));
                    }
                }
                LogOp::Fresh { range, crcs, slots, .. } => {
                    merge.stores_data = true;
                    let first = slot.first_block();
                    let nth = (first.get() - range.start.get()) as usize;
                    let phys = PhysSlot(slots[nth / SLOT_BLOCKS]);
                    if take == 0 {
                        if merge.old_phys() != Some(phys) {
                            task.superseded.push(phys);
                        }
                        continue;
                    }
                    merge.new_phys = Some(phys);
                    for i in bits(take) {
                        let block = BlockNo::new(first.get() + i as u64);
                        merge.set(i, bound_crc(crcs[nth + i], family, block));
                    }
                }
                LogOp::Discard { .. } => {
                    if mutant::active(Mutant::DiscardOverNewer) && uncached == 0 {
                        merge.mask &= !covers;
                        logged &= !covers;
                        bits(covers).for_each(|i| task.data[i] = None);
                    }
                }
                LogOp::EpochStart | LogOp::Resize { .. } | LogOp::Snapshot(_) => {
                    unreachable!("this kind of record covers no block")
                }
            }
        }
        used_up.iter().for_each(|lsn| self.replicas.evict(replica_no, *lsn));
        if merge.needs_phys() {
            if task.superseded.is_empty() && merge.fits_redirects() && self.storage.can_redirect() {
                task.update.outcome = merge.outcome();
                task.reads = LogRun::find(uncached, &offsets);
                let store = &mut self.storage.store;
                store.prepare_update(id, slot);
                self.readback.add(
                    task.update,
                    &task.reads,
                    bits(logged)
                        .map(|i| (store.alloc_block(), task.data[i].take().map(|it| (i, it)))),
                );
                self.tasks.remove(number);
                return Ok(());
            }
            // Reuse a superseded fresh slot before allocating a new one.
            let spare = task.superseded.pop();
            let taken = spare
                .or_else(|| self.storage.store.alloc_run(1).map(|run| run.start))
                .or_else(|| self.storage.store.alloc_punched());
            if taken.is_none() {
                return Err(no_space(slot));
            }
            merge.new_phys = taken;
        }
        // Only a batch with folds excludes catch-ups, which also write to mapped slots.
        if self.batch.has_folds {
            self.storage.store.vacate_leaf(id, slot);
            if let Some(old) = merge.movable().filter(|_| self.storage.can_exchange()) {
                merge.new_phys = self.storage.store.alloc_replacement(old);
            }
        }
        if merge.moved() != 0 {
            task.copied = map.map(|map| (merge.moved(), map));
        }
        let is_only_logged = task.superseded.is_empty() && task.copied.is_none();
        let is_new = merge.new_phys.is_some();
        task.update.outcome = merge.outcome();
        task.reads = LogRun::find(logged, &offsets);
        let writes = (logged & !(logged << 1)).count_ones() as usize;
        let cost_alone =
            || READ_COST * log_run::requests(&task.reads).count() + WRITE_COST * writes;
        if is_only_logged && uncached != 0 && WRITE_COST * task.reads.len() < cost_alone() {
            if is_new {
                // The slot would otherwise count as allocated and as reserved until it is written.
                self.storage.space.release_unwanted(self.replicas, replica_no, slot, true);
            }
            self.storage.store.prepare_update(id, slot);
            self.readback.add(task.update, &task.reads, []);
            self.tasks.remove(number);
            return Ok(());
        }
        task.reads.retain(|run| run.blocks().any(|i| uncached & 1 << i != 0));
        task.waiting = log_run::requests(&task.reads).count() as u32;
        if task.copied.is_some() {
            self.batch.copies += 1;
            task.read_kept(number, &self.storage.store, self.out);
        }
        if task.waiting == 0 {
            self.write_slot(number);
            return Ok(());
        }
        let file = self.ring.file;
        for (i, bytes) in log_run::requests(&task.reads) {
            let buf = self.out.pool.alloc((bytes.end - bytes.start) as usize);
            self.out.ops.push(
                token(IoPurpose::ApplyRead, number, i as u32),
                Op::Read { file, offset: bytes.start, buf },
            );
        }
        Ok(())
    }

    /// Takes payload from the WAL or a shared slot, and writes the slot once all of it has arrived.
    pub(crate) fn apply_read(
        &mut self,
        number: usize,
        nth: u32,
        result: Result<OpResult, DiskError>,
    ) -> Result<(), ApplyFailure> {
        let read = result.map(|result| match result {
            OpResult::Read(buf) => buf.freeze(),
            other => unreachable!("a read ended as {other:?}"),
        });
        let Some(task) = self.tasks.get_mut(number) else {
            unreachable!("a read completed without a task")
        };
        if nth >= copy::COPY_READ {
            task.shared_slot_read(number, nth, read, &self.storage.store, self.out)?;
        } else {
            let (runs, read) = (log_run::request(&task.reads, nth as usize), read?);
            for run in runs {
                let data = run.within(&read, runs[0].offset);
                task.update.verify(*run, &data)?;
                for (k, i) in run.blocks().enumerate() {
                    task.data[i] = Some(data.slice(k * BLOCK_BYTES..(k + 1) * BLOCK_BYTES));
                }
            }
        }
        task.waiting -= 1;
        if task.waiting == 0 {
            self.write_slot(number);
        }
        Ok(())
    }

    /// Writes the slot's new blocks, merging adjacent ones into one operation.
    fn write_slot(&mut self, number: usize) {
        let Some(task) = self.tasks.get_mut(number) else { return };
        if let Some(phys) = task.update.phys() {
            let (file, base) = self.storage.store.location(phys);
            let mut i = 0;
            while i < SLOT_BLOCKS {
                if task.data[i].is_none() {
                    i += 1;
                    continue;
                }
                let offset = base + (i * BLOCK_BYTES) as u64;
                let mut bufs = self.out.bufs();
                // Reserve the maximum at once, so that a reused list never has to grow for a longer
                // run.
                bufs.reserve(SLOT_BLOCKS);
                while let Some(data) = task.data.get_mut(i).and_then(Option::take) {
                    bufs.push(data);
                    i += 1;
                }
                task.waiting += 1;
                self.out.ops.push(
                    token(IoPurpose::ApplyWrite, number, 0),
                    Op::Write { file, offset, bufs, durable: false },
                );
            }
        }
        if task.waiting == 0 {
            self.slot_applied(number);
        }
    }

    pub(crate) fn apply_written(
        &mut self,
        number: usize,
        result: Result<OpResult, DiskError>,
    ) -> Result<(), DiskError> {
        self.out.written(result)?;
        let Some(task) = self.tasks.get_mut(number) else {
            unreachable!("a write completed without a task")
        };
        task.waiting -= 1;
        if task.waiting == 0 {
            self.slot_applied(number);
        }
        Ok(())
    }

    fn slot_applied(&mut self, number: usize) {
        let Some(task) = self.tasks.try_remove(number) else { return };
        self.batch.copies -= usize::from(task.copied.is_some());
        self.update_map(&task.update);
        for phys in task.superseded {
            self.storage.store.free_deferred(phys);
        }
    }

    /// Updates the map and the index together, once the slot's data has been written.
    pub(super) fn update_map(&mut self, update: &SlotUpdate) {
        let SlotUpdate { replica_no, slot, target, .. } = *update;
        let auths = self
            .replicas
            .is_encrypted(replica_no)
            .then(|| self.finder().slot_auth(replica_no, target, slot));
        let Some(replica) = self.replicas.get(replica_no) else {
            unreachable!("no volume is removed while a batch is applied")
        };
        let has_phys = match update.outcome {
            MapUpdate::Stays(has_phys) => has_phys,
            MapUpdate::Becomes(record) => {
                self.storage.store.update(replica.stripe, slot, Some(record));
                if let Some(auths) = &auths {
                    self.storage.store.set_auth(replica.stripe, slot, auths);
                }
                self.storage.store.is_writable(replica.stripe, &record)
            }
        };
        self.storage.store.unpin(replica.stripe, slot);
        if update.has_records {
            self.replicas.slot_applied(replica_no, slot, target);
            self.storage.space.settle(self.replicas, replica_no, slot, has_phys);
        }
    }
}

fn no_space(slot: SlotNo) -> DiskError {
    DiskError {
        op: "allocate",
        file: "data".to_owned(),
        offset: 0,
        len: holdfast_types::SLOT_BYTES as u64,
        kind: DiskErrorKind::NoSpace,
        message: format!("no free slot for slot {slot}, though one was reserved"),
    }
}
