//! Applies records to one slot. The newest settled version of each block, merged from any number of
//! records, becomes the slot's data and map record.
//!
//! Data is written in place, to the physical slot in the map. If one of the versions is a
//! fresh-slot write, the data goes to that slot instead, and it replaces the mapped one. Writing in
//! place is safe because the new content of every overwritten block is durable in the WAL, and
//! reads are served from the WAL until the map record is updated.
//!
//! A physical slot that a snapshot shares is never written. Its remaining blocks are copied to a new
//! one with their old checksums, so that damage stays detectable.

use crate::disk_store::{
    apply::batch::ApplyBatch,
    apply::pace::{APPLY_IN_TURN_MAX, COPIES_IN_FLIGHT_MAX},
    health::ApplyFailure,
    output::OutputQueues,
    read::find::{BlockLocator, bits},
    read::waiters::Waiter,
    record::LogOp,
    replica::VolIx,
    replicas::ReplicaTable,
    storage::Storage,
    token::{IoPurpose, token},
};
use crate::store::{MapLookup, MapRecord, PhysSlot};
use holdfast_io::{Buf, DiskError, DiskErrorKind, Op, OpResult};
use holdfast_types::{
    BLOCK_BYTES, BlockMask, BlockNo, Lsn, SLOT_BLOCKS, SlotNo, block_crc, bound_crc,
    mutant::{self, Mutant},
};
use holdfast_wal::Ring;
use slab::Slab;
use smallvec::SmallVec;

/// The token part of the read from a shared slot. Lower ones number the reads from the WAL.
const COPY_READ: u32 = SLOT_BLOCKS as u32;

/// A slot that is being applied.
#[derive(Debug)]
pub(crate) struct SlotTask {
    volume: VolIx,
    slot: SlotNo,
    target: Lsn,
    outcome: MapUpdate,
    /// Payload to be written, by block.
    data: [Option<Buf>; SLOT_BLOCKS],
    /// Runs of payload to be read from the log first.
    reads: SmallVec<[LogRead; SLOT_BLOCKS]>,
    /// The blocks to copy from a shared slot, and that slot.
    copied: Option<(BlockMask, PhysSlot)>,
    /// Fresh slots that nothing needs any more.
    superseded: SmallVec<[PhysSlot; 8]>,
    /// Operations in flight.
    waiting: u32,
}

/// The effect of applying on the slot's map record.
#[derive(Clone, Copy, Debug)]
enum MapUpdate {
    /// The record is unchanged. The flag tells whether it has a writable physical slot.
    Stays(bool),
    Becomes(MapRecord),
}

/// A run of blocks whose payload is only in the log.
#[derive(Clone, Copy, Debug)]
struct LogRead {
    /// First block in the slot.
    first: usize,
    count: usize,
    /// Byte offset in the log's file.
    offset: u64,
}

impl SlotTask {
    fn new(volume: VolIx, slot: SlotNo, target: Lsn) -> Self {
        Self {
            volume,
            slot,
            target,
            outcome: MapUpdate::Stays(false),
            data: [const { None }; SLOT_BLOCKS],
            reads: SmallVec::new(),
            copied: None,
            superseded: SmallVec::new(),
            waiting: 0,
        }
    }

    /// Records that block `i` must be read from `offset` in the WAL's file.
    fn read_from_log(&mut self, i: usize, offset: u64) {
        if let Some(last) = self.reads.last_mut()
            && last.first + last.count == i
            && last.offset + (last.count * BLOCK_BYTES) as u64 == offset
        {
            last.count += 1;
            return;
        }
        self.reads.push(LogRead { first: i, count: 1, offset });
    }
}

/// Applies the slots of a piece. Any error is a disk failure that the caller must handle.
pub(crate) struct Applier<'a> {
    pub(crate) batch: &'a mut ApplyBatch,
    pub(crate) tasks: &'a mut Slab<SlotTask>,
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
        let mut in_turn = APPLY_IN_TURN_MAX;
        while self.tasks.len() < at_a_time
            && self.batch.copies < COPIES_IN_FLIGHT_MAX
            && in_turn > 0
        {
            let Some((at, slot)) = self.batch.next_slot() else { break };
            in_turn -= 1;
            let target = self.batch.target(at);
            let task = self.tasks.insert(SlotTask::new(at, slot, target));
            self.start_apply(task)?;
        }
        Ok(())
    }

    /// Merges the slot's settled records and starts the I/O. Suspends if the map leaf must be
    /// loaded.
    pub(crate) fn start_apply(&mut self, number: usize) -> Result<(), DiskError> {
        let Some(task) = self.tasks.get_mut(number) else { return Ok(()) };
        let (at, slot) = (task.volume, task.slot);
        let Some(volume) = self.replicas.get(at) else {
            unreachable!("no volume is forgotten while a piece is applied")
        };
        let id = volume.id;
        let map = match self.storage.store.lookup(id, slot) {
            MapLookup::Miss => {
                self.storage.wait_for_leaf(self.replicas, at, slot, Waiter::Apply(number));
                return Ok(());
            }
            MapLookup::Absent => None,
            MapLookup::Record(record) => Some(record),
        };
        self.storage.store.pin(id, slot);
        let family = self.storage.store.family(id);
        let is_shared = map.is_some_and(|map| !self.storage.store.is_writable(id, &map));
        let mut merge =
            Merge::over(map, is_shared && !mutant::active(Mutant::FrozenSlotOverwritten));
        for (lsn, covers) in self.replicas.chain(volume, slot, task.target) {
            let Some(record) = volume.log.record(lsn) else {
                unreachable!("the index names records of the log")
            };
            let take = merge.take(lsn, covers);
            match &record.op {
                LogOp::Write { range, crcs, payload } => {
                    merge.stores_data = true;
                    for i in bits(take) {
                        let block = BlockNo::new(slot.first_block().get() + i as u64);
                        let nth = (block.get() - range.start.get()) as usize;
                        let bytes = nth * BLOCK_BYTES;
                        merge.set(i, bound_crc(crcs[nth], family, block));
                        match payload {
                            Some(payload) => {
                                task.data[i] = Some(payload.slice(bytes..bytes + BLOCK_BYTES));
                            }
                            None => {
                                let logged = record.logged.and_then(|logged| logged.payload_at);
                                let Some(payload_at) = logged else {
                                    unreachable!("payload leaves memory when it is durable")
                                };
                                let offset = self.ring.offset(payload_at.plus(bytes as u64));
                                task.read_from_log(i, offset);
                            }
                        }
                    }
                }
                LogOp::Fresh { range, crcs, slots, .. } => {
                    merge.stores_data = true;
                    let first = slot.first_block();
                    let nth = (first.get() - range.start.get()) as usize;
                    let place = PhysSlot(slots[nth / SLOT_BLOCKS]);
                    if take == 0 {
                        if merge.old_phys() != Some(place) {
                            task.superseded.push(place);
                        }
                        continue;
                    }
                    merge.new_phys = Some(place);
                    for i in bits(take) {
                        let block = BlockNo::new(first.get() + i as u64);
                        merge.set(i, bound_crc(crcs[nth + i], family, block));
                    }
                }
                LogOp::Discard { .. } => {
                    if mutant::active(Mutant::DiscardOverNewer) && task.reads.is_empty() {
                        merge.mask &= !covers;
                        bits(covers).for_each(|i| task.data[i] = None);
                    }
                }
                LogOp::EpochStart | LogOp::Resize { .. } | LogOp::Snapshot(_) => {
                    unreachable!("it covers no block")
                }
            }
        }
        if merge.needs_phys() {
            // A fresh slot that is not needed for its data is as good as a new one.
            let spare = task.superseded.pop();
            let taken = spare
                .or_else(|| self.storage.store.alloc_run(1).map(|run| run.start))
                .or_else(|| self.storage.store.alloc_punched());
            if taken.is_none() {
                return Err(no_space(slot));
            }
            merge.new_phys = taken;
            task.copied = merge
                .old_phys()
                .map(|shared| (merge.kept(), shared))
                .filter(|(kept, _)| *kept != 0);
        }
        task.outcome = merge.outcome();
        task.waiting = task.reads.len() as u32 + u32::from(task.copied.is_some());
        if task.waiting == 0 {
            self.write_slot(number);
            return Ok(());
        }
        if let Some((kept, shared)) = task.copied {
            self.batch.copies += 1;
            let (file, base) = self.storage.store.location(shared);
            let offset = base + u64::from(kept.trailing_zeros()) * BLOCK_BYTES as u64;
            let span = BlockMask::BITS - kept.leading_zeros() - kept.trailing_zeros();
            let buf = self.out.pool.alloc(span as usize * BLOCK_BYTES);
            self.out.ops.push(
                token(IoPurpose::ApplyRead, number, COPY_READ),
                Op::Read { file, offset, buf },
            );
        }
        let file = self.ring.file;
        for (i, read) in task.reads.iter().enumerate() {
            let buf = self.out.pool.alloc(read.count * BLOCK_BYTES);
            self.out.ops.push(
                token(IoPurpose::ApplyRead, number, i as u32),
                Op::Read { file, offset: read.offset, buf },
            );
        }
        Ok(())
    }

    /// Verifies payload read back from the WAL, and writes the slot once all of it has arrived.
    pub(crate) fn apply_read(
        &mut self,
        number: usize,
        nth: u32,
        result: Result<OpResult, DiskError>,
    ) -> Result<(), ApplyFailure> {
        let read = match result? {
            OpResult::Read(buf) => buf.freeze(),
            other => unreachable!("a read ended as {other:?}"),
        };
        if nth == COPY_READ {
            self.shared_slot_read(number, &read);
            return Ok(());
        }
        let Some(task) = self.tasks.get_mut(number) else {
            unreachable!("a read without a task ended")
        };
        let Some(volume) = self.replicas.get(task.volume) else {
            unreachable!("no volume is forgotten while a piece is applied")
        };
        let MapUpdate::Becomes(map) = &task.outcome else {
            unreachable!("data is read to be written")
        };
        let (run, family) = (task.reads[nth as usize], self.storage.store.family(volume.id));
        for k in 0..run.count {
            let i = run.first + k;
            let bytes = read.slice(k * BLOCK_BYTES..(k + 1) * BLOCK_BYTES);
            let block = BlockNo::new(task.slot.first_block().get() + i as u64);
            if bound_crc(block_crc(&bytes), family, block) != map.crcs[i] {
                return Err(ApplyFailure::Payload(run.offset + (k * BLOCK_BYTES) as u64));
            }
            task.data[i] = Some(bytes);
        }
        task.waiting -= 1;
        if task.waiting == 0 {
            self.write_slot(number);
        }
        Ok(())
    }

    /// Takes the blocks to copy from a shared slot.
    fn shared_slot_read(&mut self, number: usize, read: &Buf) {
        let Some(task) = self.tasks.get_mut(number) else {
            unreachable!("a read without a task ended")
        };
        let Some((kept, _)) = task.copied else { unreachable!("it was read to be copied") };
        for i in bits(kept) {
            let at = (i - kept.trailing_zeros() as usize) * BLOCK_BYTES;
            task.data[i] = Some(read.slice(at..at + BLOCK_BYTES));
        }
        task.waiting -= 1;
        if task.waiting == 0 {
            self.write_slot(number);
        }
    }

    /// Writes the slot's new blocks, merging adjacent ones into one operation.
    fn write_slot(&mut self, number: usize) {
        let Some(task) = self.tasks.get_mut(number) else { return };
        if let MapUpdate::Becomes(MapRecord { phys: Some(place), .. }) = task.outcome {
            let (file, base) = self.storage.store.location(place);
            let mut i = 0;
            while i < SLOT_BLOCKS {
                if task.data[i].is_none() {
                    i += 1;
                    continue;
                }
                let offset = base + (i * BLOCK_BYTES) as u64;
                let mut bufs = self.out.bufs();
                // Once in a list's life, and not whenever more neighbours come together.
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
            unreachable!("a write without a task ended")
        };
        task.waiting -= 1;
        if task.waiting == 0 {
            self.slot_applied(number);
        }
        Ok(())
    }

    /// Updates the map and the index together, once the slot's data has been written.
    fn slot_applied(&mut self, number: usize) {
        let Some(task) = self.tasks.try_remove(number) else { return };
        self.batch.copies -= usize::from(task.copied.is_some());
        let (at, slot) = (task.volume, task.slot);
        let stamps =
            self.replicas.is_encrypted(at).then(|| self.finder().slot_auth(at, task.target, slot));
        let Some(volume) = self.replicas.get(at) else {
            unreachable!("no volume is forgotten while a piece is applied")
        };
        let has_place = match task.outcome {
            MapUpdate::Stays(has_place) => has_place,
            MapUpdate::Becomes(record) => {
                self.storage.store.update(volume.id, slot, Some(record));
                if let Some(stamps) = &stamps {
                    self.storage.store.set_auth(volume.id, slot, stamps);
                }
                self.storage.store.is_writable(volume.id, &record)
            }
        };
        self.storage.store.unpin(volume.id, slot);
        for place in task.superseded {
            self.storage.store.free_deferred(place);
        }
        self.replicas.slot_applied(at, slot, task.target);
        self.storage.space.settle(self.replicas, at, slot, has_place);
    }
}

/// Merges records, newest first, over a slot's existing map record.
struct Merge {
    map: Option<MapRecord>,
    /// Whether the mapped physical slot must not be written.
    is_shared: bool,
    wanted: BlockMask,
    newest: Lsn,
    mask: BlockMask,
    crcs: [u32; SLOT_BLOCKS],
    /// The new physical slot, if the merge assigns one.
    new_phys: Option<PhysSlot>,
    stores_data: bool,
}

impl Merge {
    fn over(map: Option<MapRecord>, is_shared: bool) -> Self {
        Self {
            is_shared,
            map,
            wanted: BlockMask::MAX,
            newest: Lsn::ZERO,
            mask: 0,
            crcs: [0; SLOT_BLOCKS],
            new_phys: None,
            stores_data: false,
        }
    }

    fn old_phys(&self) -> Option<PhysSlot> {
        self.map.and_then(|map| map.phys)
    }

    /// Returns the blocks that the next older record supplies, or none if the map already includes
    /// it.
    fn take(&mut self, lsn: Lsn, covers: BlockMask) -> BlockMask {
        if self.map.is_some_and(|map| lsn <= map.lsn) {
            return 0;
        }
        self.newest = self.newest.max(lsn);
        let take = self.wanted & covers;
        self.wanted &= !take;
        take
    }

    fn set(&mut self, i: usize, crc: u32) {
        self.mask |= 1 << i;
        self.crcs[i] = crc;
    }

    /// Returns the blocks that keep their mapped content.
    fn kept(&self) -> BlockMask {
        self.map.map_or(0, |map| map.mask & self.wanted)
    }

    fn needs_phys(&self) -> bool {
        let is_too_old =
            |map: MapRecord| self.newest.get().saturating_sub(map.birth.get()) > MapRecord::AGE_MAX;
        let must_leave = self.is_shared && (self.mask != 0 || self.map.is_some_and(is_too_old));
        self.mask | self.kept() != 0
            && self.new_phys.is_none()
            && (self.old_phys().is_none() || must_leave)
    }

    fn outcome(self) -> MapUpdate {
        let old = self.old_phys();
        let kept = self.kept();
        if self.newest == Lsn::ZERO {
            return MapUpdate::Stays(old.is_some() && !self.is_shared);
        }
        let mask = self.mask | kept;
        if mask == 0 {
            // A discard of what was never written leaves no trace.
            if self.map.is_none() && !self.stores_data {
                return MapUpdate::Stays(false);
            }
            let unmarked = mutant::active(Mutant::DiscardUnmarked);
            let mark = if unmarked { Lsn::ZERO } else { self.newest };
            return MapUpdate::Becomes(MapRecord::tombstone(mark));
        }
        let mut crcs = self.crcs;
        if let Some(map) = self.map {
            for i in bits(kept) {
                crcs[i] = map.crcs[i];
            }
        }
        MapUpdate::Becomes(MapRecord {
            phys: self.new_phys.or(old),
            lsn: self.newest,
            mask,
            birth: self
                .map
                .filter(|_| self.is_shared && self.new_phys.is_none())
                .map_or(self.newest, |map| map.birth),
            crcs,
        })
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
