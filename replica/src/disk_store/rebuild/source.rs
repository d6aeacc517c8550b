//! The source side of a catch-up, which reads slots and records. `waiters` reports its state.
//!
//! Slots are served as of the *floor*, so records that a pass is applying count as applied. They
//! are settled, and their slots may be partly overwritten, so their data comes from the WAL until
//! the map is updated. Every slot served is therefore exact as of its LSN and contains only
//! committed data (invariant I7).

use crate::disk_store::{
    Event, ReadError, Tag,
    read::copy_run::{CopyRun, add_block},
    read::view::{SlotItem, ViewError},
    rebuild::copy::{Copier, CopyKind},
    state::{record::LogOp, replica::ReplicaNo},
};
use crate::store::{MapId, PhysSlot};
use holdfast_io::{Buf, BufPool, FileId};
use holdfast_types::{
    BLOCK_BYTES, BlockRange, Epoch, Lsn, SLOT_BLOCKS, SLOT_BYTES, SlotNo, StripeId,
};
use holdfast_wire::{
    BlockCrcs, Record, RecordOp, Refusal,
    catchup::SlotCopy,
    snapshot::{SnapshotOp, SourceMap},
};
use std::iter::Peekable;

/// Maximum number of map records examined, or log records returned, per reply. It keeps a turn
/// short.
const EXAMINED_MAX: usize = 4096;

/// A request for slots.
#[derive(Debug)]
pub(crate) struct SlotsTask {
    /// The map that was requested, or `None` for the head of a source that listed no maps.
    wanted: Option<SourceMap>,
    /// The map that was read last.
    pub(crate) map: MapId,
    /// The highest LSN of the states that were read. No slot is newer.
    pub(crate) newest: Lsn,
    above: Lsn,
    accepts_partial: bool,
    /// Whether the sink accepts partial slots, and the changes since `above` were tracked.
    is_partial: bool,
    from: SlotNo,
    /// The slot to resume from, or `None` at the end.
    next: Option<SlotNo>,
    looked: usize,
    items: Vec<SlotItem>,
}

impl SlotsTask {
    /// Whether the request may be paced. A pass over recent client writes is not paced, because it
    /// must outrun those writes.
    pub(crate) fn is_bulk(&self) -> bool {
        self.above == Lsn::ZERO
            || !self.is_partial && matches!(self.wanted, Some(SourceMap::Frozen(_)))
    }

    pub(crate) fn rewind(&mut self) {
        self.next = Some(self.from);
        self.looked = 0;
        self.items.clear();
    }

    pub(crate) fn take_answer(&mut self, runs: Vec<CopyRun>) -> (Vec<SlotCopy>, Option<SlotNo>) {
        let mut runs = runs.into_iter().peekable();
        let copies = self.items.drain(..).zip(0..).map(|(item, number)| {
            let SlotItem { slot, lsn, mask, kept, auth: auths } = item;
            let mut copy = SlotCopy {
                slot,
                lsn,
                mask,
                kept,
                crcs: BlockCrcs::new().with_auth(auths),
                data: smallvec::SmallVec::new(),
            };
            while let Some(run) = next_of(&mut runs, number) {
                copy.crcs.extend(run.crcs.iter().copied());
                copy.data.extend(run.data);
            }
            copy
        });
        (copies.collect(), self.next)
    }
}

/// Returns the total size of `runs` in bytes.
pub(crate) fn bytes_of(runs: &[CopyRun]) -> usize {
    runs.iter().map(|run| run.crcs.len() * BLOCK_BYTES).sum()
}

/// The next run, if it belongs to this item.
fn next_of(runs: &mut Peekable<impl Iterator<Item = CopyRun>>, item: u32) -> Option<CopyRun> {
    runs.next_if(|run| run.item == item)
}

/// A request for records.
#[derive(Debug)]
pub(crate) struct RecordsTask {
    from: Lsn,
    /// Records from here on can no longer be read.
    end: Option<Lsn>,
    prev_epoch: Epoch,
    items: Vec<RecordItem>,
}

#[derive(Debug)]
struct RecordItem {
    lsn: Lsn,
    epoch: Epoch,
    /// The operation, with empty data if that must be read from disk.
    op: RecordOp,
}

impl RecordsTask {
    pub(crate) fn rewind(&mut self) {
        self.items.clear();
    }

    /// Whether the unreadable item `number` is applied or being applied. If so, the reply ends
    /// before it.
    pub(crate) fn truncate_if_applied(&mut self, number: u32, floor: Lsn) -> bool {
        let lsn = self.items[number as usize].lsn;
        if lsn <= floor {
            self.end = Some(lsn);
        }
        lsn <= floor
    }

    pub(crate) fn take_answer(
        &mut self,
        pool: &BufPool,
        runs: Vec<CopyRun>,
    ) -> (Vec<Record>, Epoch) {
        let mut runs = runs.into_iter().peekable();
        let records = self.items.drain(..).zip(0..).map(|(item, number)| {
            let RecordItem { lsn, epoch, mut op } = item;
            if let RecordOp::Write { range, data, .. } = &mut op
                && data.is_empty()
            {
                *data = joined(pool, range.bytes() as usize, &mut runs, number);
            }
            Record { lsn, epoch, op }
        });
        (records.collect(), self.prev_epoch)
    }
}

/// The data of an item in one buffer.
fn joined(
    pool: &BufPool,
    bytes: usize,
    runs: &mut Peekable<impl Iterator<Item = CopyRun>>,
    item: u32,
) -> Buf {
    let first = next_of(runs, item).and_then(|run| run.data).unwrap_or_else(no_data);
    if first.len() == bytes {
        return first;
    }
    let mut all = pool.alloc(bytes);
    all[..first.len()].copy_from_slice(&first);
    let mut at = first.len();
    while let Some(data) = next_of(runs, item).and_then(|run| run.data) {
        all[at..at + data.len()].copy_from_slice(&data);
        at += data.len();
    }
    assert_eq!(at, bytes, "every block of the record was read");
    all.freeze()
}

impl Copier<'_> {
    pub(crate) fn take_source_slots(
        &mut self,
        tag: Tag,
        id: StripeId,
        wanted: Option<SourceMap>,
        from: SlotNo,
        above: Lsn,
        accepts_partial: bool,
    ) {
        match self.replicas.find_trusted(self.health, id) {
            Err(refusal) => {
                self.out.emit(Event::SourceSlots { tag, result: Err(refusal.into()) });
            }
            Ok(replica_no) => {
                let (next, items) = (Some(from), Vec::new());
                let changes =
                    self.replicas.get(replica_no).and_then(|it| it.log.changes.since(above));
                let task = SlotsTask {
                    wanted,
                    map: id.into(),
                    newest: Lsn::ZERO,
                    above,
                    accepts_partial,
                    is_partial: accepts_partial && changes.is_some(),
                    from,
                    next,
                    looked: 0,
                    items,
                };
                self.start_copy(tag, replica_no, CopyKind::Slots(task));
            }
        }
    }

    /// Returns the map that answers a request now, and the LSN of its state.
    ///
    /// A sink must not store a slot that is newer than the next snapshot that it lacks, or it could
    /// never freeze that snapshot. The source therefore serves that snapshot instead of the head.
    fn map_to_serve(
        &mut self,
        replica_no: ReplicaNo,
        slots: &SlotsTask,
    ) -> Result<(MapId, Lsn), Refusal> {
        let Some(replica) = self.replicas.get(replica_no) else { return Err(Refusal::Unknown) };
        let store = &mut self.storage.store;
        let is_same_branch = match slots.wanted {
            Some(SourceMap::Frozen(id)) => {
                let lsn = store.frozen_state(id).ok_or(Refusal::NoSnapshot)?.applied;
                store.pin_frozen(id);
                return Ok((MapId::Frozen(id), lsn));
            }
            Some(SourceMap::Head { since }) => store.since(replica.stripe) == since,
            None => store.since(replica.stripe) <= slots.above,
        };
        if replica.fetched > replica.log.applied() {
            return Err(Refusal::Behind { wanted: replica.fetched });
        }
        if !is_same_branch {
            return Err(replica.log.mismatch());
        }
        let next = store.snapshot_after(replica.stripe, slots.above);
        Ok(next.map_or((replica.stripe.into(), replica.log.floor()), |(id, lsn)| {
            (MapId::Frozen(id), lsn)
        }))
    }

    /// Looks up the slots to send. Returns a slot if its map leaf must be loaded first.
    pub(crate) fn look_up_slots(
        &mut self,
        replica_no: ReplicaNo,
        slots: &mut SlotsTask,
        runs: &mut Vec<CopyRun>,
        bytes_max: usize,
    ) -> Result<Option<SlotNo>, ReadError> {
        let mut bytes = bytes_of(runs);
        let (map, lsn) = self.map_to_serve(replica_no, slots)?;
        (slots.map, slots.newest) = (map, slots.newest.max(lsn));
        let known = self.storage.store.generation_at(map, slots.above);
        let replica =
            self.replicas.get(replica_no).filter(|it| slots.is_partial && lsn <= it.log.floor());
        let changes = replica.and_then(|it| it.log.changes.since(slots.above));
        while let Some(from) = slots.next {
            slots.next = match changes {
                Some(changes) => changes.next_slot(from),
                None => self.storage.store.next_leaf_after(map, from, known),
            };
            let Some(slot) = slots.next else { break };
            if slots.looked >= EXAMINED_MAX || bytes > 0 && bytes + SLOT_BYTES > bytes_max {
                break;
            }
            let view = match map {
                MapId::Frozen(id) => self.finder().view_frozen(id, slot),
                _ => self.finder().view_slot(replica_no, lsn, slot),
            };
            match view {
                Err(ViewError::Gone) => return Err(Refusal::Unknown.into()),
                Err(ViewError::Miss) => return Ok(Some(slot)),
                Ok(Some(mut view)) if view.lsn > slots.above => {
                    if slots.accepts_partial {
                        // Sending only the newer blocks lets the sink share as many blocks with its
                        // snapshots as this replica does.
                        let newer = view.written_after(slots.above);
                        view.narrow(changes.map_or(newer, |changes| newer & changes.blocks(slot)));
                    }
                    let item = view.item(slot, slots.items.len() as u32, runs);
                    bytes += item.mask.count_ones() as usize * BLOCK_BYTES;
                    slots.items.push(item);
                }
                Ok(_) => {}
            }
            slots.looked += 1;
            slots.next = Some(SlotNo::new(slot.get() + 1));
        }
        Ok(None)
    }

    pub(crate) fn take_source_records(&mut self, tag: Tag, id: StripeId, from: Lsn) {
        match self.replicas.find_trusted(self.health, id) {
            Err(refusal) => {
                self.out.emit(Event::SourceRecords { tag, result: Err(refusal.into()) });
            }
            Ok(replica_no) => {
                let prev_epoch = Epoch::ZERO;
                let task = RecordsTask { from, end: None, prev_epoch, items: Vec::new() };
                self.start_copy(tag, replica_no, CopyKind::Records(task));
            }
        }
    }

    /// Looks up the records to send.
    pub(crate) fn look_up_records(
        &self,
        replica_no: ReplicaNo,
        records: &mut RecordsTask,
        runs: &mut Vec<CopyRun>,
        bytes_max: usize,
    ) -> Option<SlotNo> {
        let log = &self.replicas.get(replica_no)?.log;
        let mut lsn = records.from;
        records.prev_epoch = log.epoch_at(lsn.prev()?)?;
        let mut bytes = 0;
        while lsn <= log.followed() && records.end.is_none_or(|end| lsn < end) {
            let record = log.record(lsn)?;
            let op = match &record.op {
                LogOp::Write { range, crcs, payload }
                | LogOp::Fresh { range, crcs, payload, .. } => {
                    let (range, crcs) = (*range, crcs.clone());
                    bytes += range.bytes() as usize;
                    RecordOp::Write { range, data: payload.clone().unwrap_or_else(no_data), crcs }
                }
                LogOp::Discard { range } => RecordOp::Discard { range: *range },
                LogOp::EpochStart => RecordOp::EpochStart,
                LogOp::Snapshot(op) => {
                    // Count a snapshot label as two blocks, because it goes into the frame's body,
                    // whose size limit is lower than the payload's.
                    bytes += usize::from(matches!(op, SnapshotOp::Create { .. })) * 2 * BLOCK_BYTES;
                    RecordOp::Snapshot(op.clone())
                }
                LogOp::Resize { blocks } => RecordOp::Resize { blocks: *blocks },
            };
            let number = records.items.len();
            if number >= EXAMINED_MAX || number > 0 && bytes > bytes_max {
                break;
            }
            match &record.op {
                LogOp::Write { range, crcs, payload: None } => {
                    let Some(start) = record.logged.and_then(|logged| logged.payload_at) else {
                        unreachable!("a durable record has a log position")
                    };
                    let ring = self.ring;
                    add_blocks(runs, number as u32, *range, crcs, |nth| {
                        (ring.file, ring.offset(start.plus((nth * BLOCK_BYTES) as u64)))
                    });
                }
                LogOp::Fresh { range, crcs, slots, payload: None, .. } => {
                    add_blocks(runs, number as u32, *range, crcs, |nth| {
                        let (slot, i) = (slots[nth / SLOT_BLOCKS], nth % SLOT_BLOCKS);
                        let (file, base) = self.storage.store.location(PhysSlot(slot));
                        (file, base + (i * BLOCK_BYTES) as u64)
                    });
                }
                _ => {}
            }
            records.items.push(RecordItem { lsn, epoch: record.epoch, op });
            lsn = lsn.next();
        }
        None
    }
}

/// A placeholder for data that has yet to be read.
fn no_data() -> Buf {
    Buf::zeroes(0)
}

fn add_blocks(
    runs: &mut Vec<CopyRun>,
    item: u32,
    range: BlockRange,
    crcs: &[u32],
    location: impl Fn(usize) -> (FileId, u64),
) {
    for (nth, crc) in crcs.iter().enumerate() {
        add_block(runs, item, range.start.get() + nth as u64, location(nth), *crc);
    }
}
