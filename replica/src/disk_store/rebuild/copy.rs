//! Reads slots and records for catch-up and comparison. Every block read from the device is
//! verified against its checksum before it is returned.
//!
//! As in any read, data may move between the lookup and the read, so a mismatch restarts the whole
//! lookup, with a smaller batch. A block is reported as corrupt if it fails twice with the same
//! location and checksum, or if the retries run out.

use crate::disk_store::{
    Event, ReadError, Tag,
    api::COPY_BYTES_MAX,
    read::copy_run::{CopyCrcMismatch, CopyRun},
    read::find::BlockLocator,
    rebuild::digest::DigestTask,
    rebuild::source::{RecordsTask, SlotsTask},
    scheduler::background::{BackgroundPacer, Grant},
    state::{
        health::DiskStoreHealth, output::OutputQueues, replica::ReplicaNo, replicas::ReplicaTable,
        storage::Storage, waiters::Waiter,
    },
    token::{IoPurpose, token},
};
use crate::store::MapId;
use holdfast_io::{Buf, DiskError, Op, OpResult};
use holdfast_types::{BLOCK_BYTES, SLOT_BYTES, SlotNo, block_crc};
use holdfast_wal::Ring;
use holdfast_wire::{BYTES_PER_REQUEST, Refusal};
use slab::Slab;
use std::collections::VecDeque;

/// A digest of a head is paced only for this long, because its hold keeps the log from being applied.
const HELD_PACING_MS: u64 = 1000;
/// Maximum number of requests in progress, which bounds their payload to 64 MiB.
const COPY_TASKS_MAX: usize = 16;
/// Maximum number of their disk reads in flight, in addition to up to 256 client reads.
const COPY_READS_MAX: usize = 16;
/// Maximum number of retries after data has moved (see `read/blocks.rs`).
const COPY_RETRIES_MAX: u8 = 16;

/// A request that needs disk reads.
#[derive(Debug)]
struct CopyTask {
    tag: Tag,
    replica_no: ReplicaNo,
    what: CopyKind,
    began_ms: u64,
    /// When the current batch may start, and its size.
    grant: Grant,
    runs: Vec<CopyRun>,
    /// Runs queued or in flight.
    waiting: u32,
    retries: u8,
    /// The mismatches of the previous attempt.
    before: Vec<CopyCrcMismatch>,
    error: Option<ReadError>,
}

#[derive(Debug)]
pub(crate) enum CopyKind {
    Slots(SlotsTask),
    Digest(DigestTask),
    Records(RecordsTask),
}

/// All catch-up and digest reads in progress on one disk.
#[derive(Debug)]
pub(crate) struct Copies {
    tasks: Slab<CopyTask>,
    /// Queued disk reads, as task number and run index.
    queue: VecDeque<(usize, u32)>,
    in_flight: usize,
    /// The units of work of those reads.
    depth: usize,
    /// The tasks whose grant is not due yet, in the order of their grants.
    delayed: VecDeque<usize>,
    /// Maximum slot data in one reply. A single slot may exceed it.
    slots_bytes_max: usize,
}

impl Copies {
    pub(crate) fn new(slots_bytes_max: usize) -> Self {
        let (queue, delayed) = (VecDeque::new(), VecDeque::new());
        Self { tasks: Slab::default(), queue, in_flight: 0, depth: 0, delayed, slots_bytes_max }
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }
}

/// Returns the cost of reading a run, in small requests.
fn units(run: &CopyRun) -> usize {
    1 + run.crcs.len() * BLOCK_BYTES / BYTES_PER_REQUEST
}

/// Serves the requests that need disk reads. The lookups are in `source` and `digest`.
pub(crate) struct Copier<'a> {
    pub(crate) copies: &'a mut Copies,
    pub(crate) storage: &'a mut Storage,
    pub(crate) out: &'a mut OutputQueues,
    pub(crate) replicas: &'a ReplicaTable,
    pub(crate) ring: &'a Ring,
    pub(crate) pacer: &'a mut BackgroundPacer,
    pub(crate) health: &'a DiskStoreHealth,
}

impl Copier<'_> {
    pub(crate) fn finder(&mut self) -> BlockLocator<'_> {
        BlockLocator { store: &mut self.storage.store, replicas: self.replicas, ring: self.ring }
    }

    /// Starts serving a request, or rejects it if too many are in progress.
    pub(crate) fn start_copy(&mut self, tag: Tag, replica_no: ReplicaNo, what: CopyKind) {
        if self.copies.tasks.len() >= COPY_TASKS_MAX {
            return self.out.emit(what.answer_error(tag, Refusal::Full.into()));
        }
        let number = self.copies.tasks.insert(CopyTask {
            tag,
            replica_no,
            what,
            began_ms: self.pacer.now_ms(),
            grant: Grant::default(),
            runs: Vec::new(),
            waiting: 0,
            retries: 0,
            before: Vec::new(),
            error: None,
        });
        self.schedule_batch(number);
    }

    /// Starts a task's next batch, now or when the pacer allows it.
    fn schedule_batch(&mut self, number: usize) {
        let task = &mut self.copies.tasks[number];
        let (is_paced, bytes) = match &task.what {
            CopyKind::Slots(slots) => (slots.is_bulk(), self.copies.slots_bytes_max),
            CopyKind::Digest(digest) => {
                let is_early = self.pacer.now_ms() < task.began_ms + HELD_PACING_MS;
                (is_early || digest.frozen_map().is_some(), COPY_BYTES_MAX)
            }
            CopyKind::Records(_) => (false, COPY_BYTES_MAX),
        };
        // A batch that takes longer than an apply pass would find moved data in every attempt.
        let bytes =
            (bytes.min(self.pacer.batch_bytes_max()) >> task.retries).max(bytes.min(SLOT_BYTES));
        task.grant = if is_paced { self.pacer.grant(bytes) } else { Grant { start_ms: 0, bytes } };
        match self.pacer.is_due(task.grant) {
            true => self.resume_copy(number),
            false => self.copies.delayed.push_back(number),
        }
    }

    /// Starts the delayed batches whose time has come.
    pub(crate) fn start_due_copies(&mut self) {
        while let Some(&number) = self.copies.delayed.front()
            && self.pacer.is_due(self.copies.tasks[number].grant)
        {
            self.copies.delayed.pop_front();
            self.resume_copy(number);
        }
    }

    /// Looks up and reads the next blocks. Suspends if a map leaf must be loaded.
    pub(crate) fn resume_copy(&mut self, number: usize) {
        let Some(mut task) = self.copies.tasks.try_remove(number) else { return };
        if self.replicas.get(task.replica_no).is_none_or(|replica| replica.closing) {
            return self.out.emit(task.what.answer_error(task.tag, Refusal::Unknown.into()));
        }
        let (replica_no, runs) = (task.replica_no, &mut task.runs);
        let looked = match &mut task.what {
            CopyKind::Slots(slots) => self.look_up_slots(replica_no, slots, runs, task.grant.bytes),
            CopyKind::Digest(digest) => {
                self.look_up_digest(replica_no, digest, runs, task.grant.bytes)
            }
            CopyKind::Records(records) => {
                Ok(self.look_up_records(replica_no, records, runs, task.grant.bytes))
            }
        };
        let missing = match looked {
            Ok(missing) => missing,
            Err(error) => return self.out.emit(task.what.answer_error(task.tag, error)),
        };
        task.waiting = if missing.is_none() { task.runs.len() as u32 } else { 0 };
        let waiting = task.waiting;
        let map = task.what.map();
        // A slab reuses the key that was freed last.
        let again = self.copies.tasks.insert(task);
        assert_eq!(again, number, "a reinserted task keeps its slab key");
        match missing {
            Some(slot) => match map {
                Some(map) => self.storage.wait_for_map_leaf(map, slot, Waiter::Copy(number)),
                None => self.storage.wait_for_leaf(
                    self.replicas,
                    replica_no,
                    slot,
                    Waiter::Copy(number),
                ),
            },
            None if waiting == 0 => self.copy_is_read(number),
            None => {
                self.copies.queue.extend((0..waiting).map(|run| (number, run)));
                self.start_copy_reads();
            }
        }
    }

    fn start_copy_reads(&mut self) {
        while self.copies.in_flight < COPY_READS_MAX && self.pacer.has_room(self.copies.depth) {
            let Some((number, at)) = self.copies.queue.pop_front() else { return };
            let task = self.copies.tasks.get_mut(number);
            let Some(run) = task.and_then(|task| task.runs.get(at as usize)) else {
                unreachable!("a task stays until its runs are read")
            };
            let (file, offset) = (run.file, run.offset);
            let buf = self.out.pool.alloc(run.crcs.len() * BLOCK_BYTES);
            self.copies.in_flight += 1;
            self.copies.depth += units(run);
            self.out.ops.push(token(IoPurpose::Copy, number, at), Op::Read { file, offset, buf });
        }
    }

    pub(crate) fn copy_read(
        &mut self,
        number: usize,
        at: u32,
        result: Result<OpResult, DiskError>,
    ) {
        self.copies.in_flight -= 1;
        let Some(task) = self.copies.tasks.get_mut(number) else {
            unreachable!("a read completed without a task")
        };
        self.copies.depth -= units(&task.runs[at as usize]);
        task.waiting -= 1;
        match result {
            Ok(OpResult::Read(buf)) => {
                let is_digest = matches!(task.what, CopyKind::Digest(_));
                task.runs[at as usize].verify(buf.freeze(), is_digest);
            }
            Ok(other) => unreachable!("a read ended as {other:?}"),
            Err(error) => task.error = Some(error.into()),
        }
        let ended = task.waiting == 0;
        if ended {
            self.copy_is_read(number);
        }
        self.start_copy_reads();
    }

    /// After all reads have completed, replies, continues with the next batch, or retries a
    /// mismatch.
    fn copy_is_read(&mut self, number: usize) {
        let Some(mut task) = self.copies.tasks.try_remove(number) else { return };
        let bad: Vec<CopyCrcMismatch> = task.runs.iter().filter_map(|run| run.bad).collect();
        if task.error.is_none() && !bad.is_empty() {
            if self.truncate_if_applied(&mut task) {
                // The reply is cut short, and the sink requests the rest again.
            } else if let Some(same) = bad.iter().find(|bad| task.before.contains(bad)) {
                task.error = Some(ReadError::Corrupt { block: same.block });
            } else if task.retries >= COPY_RETRIES_MAX {
                task.error = Some(ReadError::Corrupt { block: bad[0].block });
            }
        }
        if let Some(error) = task.error {
            return self.out.emit(task.what.answer_error(task.tag, error));
        }
        if self.replicas.get(task.replica_no).is_none_or(|replica| replica.closing) {
            return self.out.emit(task.what.answer_error(task.tag, Refusal::Unknown.into()));
        }
        if bad.is_empty() {
            (task.retries, task.before) = (0, Vec::new());
            if let Some(event) = self.answer_copy(&mut task) {
                return self.out.emit(event);
            }
        } else {
            task.retries += 1;
            task.before = bad;
            match &mut task.what {
                CopyKind::Slots(slots) => slots.rewind(),
                CopyKind::Digest(digest) => digest.rewind(),
                CopyKind::Records(records) => records.rewind(),
            }
        }
        task.runs.clear();
        let again = self.copies.tasks.insert(task);
        assert_eq!(again, number, "a reinserted task keeps its slab key");
        self.schedule_batch(number);
    }

    /// Handles a mismatch in a record that is applied or being applied, and so may have been
    /// overwritten legitimately. Returns whether the reply was cut short before that record.
    fn truncate_if_applied(&self, task: &mut CopyTask) -> bool {
        let Some(replica) = self.replicas.get(task.replica_no) else { return false };
        let CopyKind::Records(records) = &mut task.what else { return false };
        let bad = task.runs.iter().find(|run| run.bad.is_some());
        bad.is_some_and(|bad| records.truncate_if_applied(bad.item, replica.log.floor()))
    }

    fn answer_copy(&mut self, task: &mut CopyTask) -> Option<Event> {
        let tag = task.tag;
        let runs = std::mem::take(&mut task.runs);
        match &mut task.what {
            CopyKind::Slots(slots) => {
                let (copies, next) = slots.take_answer(runs);
                Some(Event::SourceSlots { tag, result: Ok((copies, next, slots.newest)) })
            }
            CopyKind::Records(records) => {
                let settled = self.replicas.get(task.replica_no)?.log.settled();
                let (records, prev_epoch) = records.take_answer(&self.out.pool, runs);
                Some(Event::SourceRecords { tag, result: Ok((records, prev_epoch, settled)) })
            }
            CopyKind::Digest(digest) => {
                digest.add_batch(&runs);
                let slots = digest.take_answer()?;
                Some(Event::Digest { tag, result: Ok(slots) })
            }
        }
    }

    /// Fails a request whose map leaf could not be loaded.
    pub(crate) fn fail_copy(&mut self, number: usize, slot: SlotNo, error: Option<DiskError>) {
        let map = self.copies.tasks.get(number).and_then(|task| task.what.map());
        if map.is_some_and(|map| !self.storage.store.has_map(map)) {
            // The snapshot was deleted while its leaf was read. Repeat the lookup instead of
            // reporting corruption.
            return self.resume_copy(number);
        }
        let Some(task) = self.copies.tasks.try_remove(number) else { return };
        let gone = self.replicas.get(task.replica_no).is_none();
        let error = match error {
            Some(error) => error.into(),
            None if gone => Refusal::Unknown.into(),
            None => ReadError::Corrupt { block: slot.first_block().get() },
        };
        self.out.emit(task.what.answer_error(task.tag, error));
    }
}

impl CopyRun {
    /// Verifies the data of a run. With `drop_data`, the data is discarded afterwards.
    fn verify(&mut self, read: Buf, drop_data: bool) {
        let blocks = read.chunks_exact(BLOCK_BYTES).zip(&self.crcs);
        let bad = blocks.enumerate().find(|(_, (block, crc))| block_crc(block) != **crc);
        self.bad = bad.map(|(i, (_, crc))| CopyCrcMismatch {
            block: self.block + i as u64,
            file: self.file,
            offset: self.offset + (i * BLOCK_BYTES) as u64,
            crc: *crc,
        });
        if !drop_data {
            self.data = Some(read.slice(0..self.crcs.len() * BLOCK_BYTES));
        }
    }
}

impl CopyKind {
    /// Returns the map that the last lookup used, unless that was certainly the head.
    fn map(&self) -> Option<MapId> {
        match self {
            Self::Slots(slots) => Some(slots.map),
            Self::Digest(digest) => digest.frozen_map(),
            Self::Records(_) => None,
        }
    }

    fn answer_error(&self, tag: Tag, error: ReadError) -> Event {
        match self {
            Self::Slots(_) => Event::SourceSlots { tag, result: Err(error) },
            Self::Digest(_) => Event::Digest { tag, result: Err(error) },
            Self::Records(_) => Event::SourceRecords { tag, result: Err(error) },
        }
    }
}
