//! Moves scattered blocks from the WAL to their slots in *log order* (ADR 0020).
//!
//! The blocks of one slot lie far apart in the WAL, so applying slot by slot takes a read for each
//! block. A slot that needs no other data is therefore only planned when its turn comes. Once
//! all slots of the batch are planned, the WAL is read in large requests, and each block is written
//! as it arrives. The slot's map record is updated after its last block.
//!
//! Redirected blocks can go anywhere. They get their pool blocks in the order of arrival, so that one
//! write stores blocks of many slots.
//!
//! The order of these writes is irrelevant to recovery and to readers. Each block is written once,
//! with its newest version in the batch, and the index serves it from the WAL until the update.

use crate::disk_store::{
    apply::log_run::{LogRun, READ_BLOCKS_MAX},
    apply::slot::{Applier, SlotUpdate},
    state::health::ApplyFailure,
    token::{IoPurpose, token},
};
use crate::store::PhysBlock;
use holdfast_io::{Buf, DiskError, Op, OpResult};
use holdfast_types::BLOCK_BYTES;
use slab::Slab;
use smallvec::SmallVec;
use std::{
    cmp::Ordering,
    collections::{BinaryHeap, VecDeque},
};

/// Runs that are read ahead for each write that may be in flight, so that writes do not wait.
const READ_AHEAD: usize = 2;

/// Maximum size of one write of redirected blocks.
const PACKED_BLOCKS_MAX: usize = 32;
/// The token part that marks a write of redirected blocks.
const PACKED: u32 = 1;

/// A slot whose blocks have yet to be written.
#[derive(Debug)]
struct PlannedSlot {
    update: SlotUpdate,
    /// The number of the slot's unwritten runs, or of its unwritten blocks if they are redirected.
    left: u32,
    is_redirected: bool,
}

/// A run of blocks and the key of its slot in [`Readback::slots`].
type Transfer = (LogRun, u32);

/// Orders transfers so that the lowest offset is the greatest. No two have the same offset, and a
/// comparison of one field has no branch to mispredict.
#[derive(Debug, PartialEq, Eq)]
struct LowestFirst(Transfer);

impl Ord for LowestFirst {
    fn cmp(&self, other: &Self) -> Ordering {
        other.0.0.offset.cmp(&self.0.0.offset)
    }
}

impl PartialOrd for LowestFirst {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The planned slots of the current batch, and the progress of their blocks.
#[derive(Debug, Default)]
pub(crate) struct Readback {
    slots: Slab<PlannedSlot>,
    unread: BinaryHeap<LowestFirst>,
    /// The reads in flight.
    reads: Slab<SmallVec<Transfer, READ_BLOCKS_MAX>>,
    /// Verified data that waits to be written.
    ready: VecDeque<(Transfer, Buf)>,
    /// Verified blocks to redirect, each with its slot's key and its index within the slot.
    to_pack: VecDeque<(u32, usize, Buf)>,
    /// One pool block for each redirected block whose write has not started.
    pool_blocks: VecDeque<PhysBlock>,
    /// The writes of redirected blocks in flight, with the key of each block's slot.
    packed: Slab<SmallVec<u32, PACKED_BLOCKS_MAX>>,
    /// Runs in `reads` and `ready`, and blocks in `to_pack`.
    ahead: usize,
    writes: usize,
    /// The number of slots and runs added since readback was last idle.
    added: (usize, usize),
}

impl Readback {
    /// Takes over a slot. Its new blocks are read from `runs` and written in place, unless they are
    /// `redirected`. That lists a pool block for each, with its index and data if it is cached and
    /// therefore not in `runs`.
    pub(super) fn add(
        &mut self,
        update: SlotUpdate,
        runs: &[LogRun],
        redirected: impl IntoIterator<Item = (PhysBlock, Option<(usize, Buf)>)>,
    ) {
        if self.is_empty() {
            self.added = (0, 0);
        }
        self.added = (self.added.0 + 1, self.added.1 + runs.len());
        let (key, mut blocks) = (self.slots.vacant_key() as u32, 0);
        for (pool_block, cached) in redirected {
            blocks += 1;
            self.pool_blocks.push_back(pool_block);
            if let Some((i, data)) = cached {
                self.to_pack.push_back((key, i, data));
                self.ahead += 1;
                self.added.1 += 1;
            }
        }
        let (left, is_redirected) = (blocks.max(runs.len()) as u32, blocks > 0);
        self.slots.insert(PlannedSlot { update, left, is_redirected });
        runs.iter().for_each(|run| self.unread.push(LowestFirst((*run, key))));
    }

    /// Whether so many redirected blocks are in memory that planning should wait for their writes.
    pub(super) fn has_enough_to_pack(&self, at_a_time: usize) -> bool {
        self.to_pack.len() >= PACKED_BLOCKS_MAX.max(READ_AHEAD * at_a_time)
    }

    /// Whether any redirected block has yet to be written.
    pub(super) fn has_redirects(&self) -> bool {
        !self.pool_blocks.is_empty() || !self.packed.is_empty()
    }

    /// Returns the number of slots that are not completely written.
    pub(super) fn slots(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns the number of reads and writes in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.reads.len() + self.writes
    }

    /// Returns the work that has not started, in slots.
    pub(super) fn slots_left(&self) -> f64 {
        let (slots, runs) = self.added;
        slots as f64 * (self.unread.len() + self.ahead) as f64 / runs.max(1) as f64
    }

    /// Removes the lowest unread runs that one request can cover.
    fn next_read(&mut self) -> SmallVec<Transfer, READ_BLOCKS_MAX> {
        let mut read = SmallVec::<Transfer, READ_BLOCKS_MAX>::new();
        while let Some(LowestFirst((next, _))) = self.unread.peek() {
            if let (Some((first, _)), Some((last, _))) = (read.first(), read.last())
                && !next.joins(*first, *last)
            {
                break;
            }
            read.extend(self.unread.pop().map(|lowest| lowest.0));
        }
        read
    }
}

impl Applier<'_> {
    /// Starts writes until `at_a_time` are in flight, and the reads that keep them supplied.
    pub(super) fn read_back(&mut self, at_a_time: usize) {
        self.write_redirected(at_a_time);
        let Self { readback, out, storage, ring, .. } = self;
        while readback.writes < at_a_time
            && let Some(((run, key), data)) = readback.ready.pop_front()
        {
            let Some(phys) = readback.slots[key as usize].update.phys() else {
                unreachable!("a slot with read-back data has a physical slot")
            };
            let (file, base) = storage.store.location(phys);
            let offset = base + (run.blocks().start * BLOCK_BYTES) as u64;
            let mut bufs = out.bufs();
            bufs.push(data);
            readback.ahead -= 1;
            readback.writes += 1;
            out.ops.push(
                token(IoPurpose::ReadbackWrite, key as usize, 0),
                Op::Write { file, offset, bufs, durable: false },
            );
        }
        while readback.ahead < READ_AHEAD * at_a_time {
            let read = readback.next_read();
            let (Some((first, _)), Some((last, _))) = (read.first(), read.last()) else { break };
            let offset = first.offset;
            let buf = out.pool.alloc((last.end() - offset) as usize);
            readback.ahead += read.len();
            out.ops.push(
                token(IoPurpose::Readback, readback.reads.insert(read), 0),
                Op::Read { file: ring.file, offset, buf },
            );
        }
    }

    /// Starts one write for each run of adjacent pool blocks, until `at_a_time` are in flight.
    pub(super) fn write_redirected(&mut self, at_a_time: usize) {
        let Self { readback, out, storage, .. } = self;
        while readback.writes < at_a_time && !readback.to_pack.is_empty() {
            let (first, mut keys, mut bufs) =
                (readback.pool_blocks[0], SmallVec::new(), out.bufs());
            for block in (first.0..).map(PhysBlock).take(PACKED_BLOCKS_MAX) {
                if readback.pool_blocks.front() != Some(&block) {
                    break;
                }
                let Some((key, i, data)) = readback.to_pack.pop_front() else { break };
                readback.pool_blocks.pop_front();
                readback.slots[key as usize].update.redirect(i, block);
                keys.push(key);
                bufs.push(data);
            }
            readback.ahead -= bufs.len();
            readback.writes += 1;
            let (file, offset) = storage.store.block_location(first);
            out.ops.push(
                token(IoPurpose::ReadbackWrite, readback.packed.insert(keys), PACKED),
                Op::Write { file, offset, bufs, durable: false },
            );
        }
    }

    /// Verifies the runs of a completed read, and queues them to be written.
    pub(crate) fn readback_read(
        &mut self,
        number: usize,
        result: Result<OpResult, DiskError>,
    ) -> Result<(), ApplyFailure> {
        let read = match result? {
            OpResult::Read(buf) => buf.freeze(),
            other => unreachable!("a read ended as {other:?}"),
        };
        let transfers = self.readback.reads.remove(number);
        let start = transfers[0].0.offset;
        for (run, key) in transfers {
            let data = run.within(&read, start);
            let slot = &self.readback.slots[key as usize];
            slot.update.verify(run, &data)?;
            if slot.is_redirected {
                let block = |(k, i)| (key, i, data.slice(k * BLOCK_BYTES..(k + 1) * BLOCK_BYTES));
                self.readback.to_pack.extend(run.blocks().enumerate().map(block));
                self.readback.ahead += run.blocks().len() - 1;
            } else {
                self.readback.ready.push_back(((run, key), data));
            }
        }
        Ok(())
    }

    pub(crate) fn readback_written(
        &mut self,
        number: usize,
        part: u32,
        result: Result<OpResult, DiskError>,
    ) -> Result<(), DiskError> {
        self.out.written(result)?;
        self.readback.writes -= 1;
        match part {
            PACKED => self
                .readback
                .packed
                .remove(number)
                .iter()
                .for_each(|key| self.count_written(*key as usize)),
            _ => self.count_written(number),
        }
        Ok(())
    }

    fn count_written(&mut self, key: usize) {
        let slot = &mut self.readback.slots[key];
        slot.left -= 1;
        if slot.left == 0 {
            let slot = self.readback.slots.remove(key);
            self.update_map(&slot.update);
        }
    }
}
