//! The replica's read path. A read returns the newest version of each block at or below its LSN.
//!
//! Each block is looked up first in the index, for the newest record at or below max(`at`, floor)
//! that covers it, and then in the map. A block in neither reads as zeroes. The floor is the LSN
//! that the current apply pass is applying. It is committed, and in-place writes destroy older
//! versions, so no read is served below it.
//!
//! The lookup and the disk read are not atomic. In between, an apply pass may overwrite or free the
//! slot, or a checkpoint may recycle the WAL segment. The data then fails the checksum from the
//! lookup, so a mismatch triggers a new lookup and read. A block is reported as corrupt if it fails
//! twice with the same location and checksum, or if the retries run out.

use crate::disk_store::{
    Event, ReadError, ReadSegments, Tag,
    read::find::{BlockLocation, BlockLocator},
    read::runs::{READ_BLOCKS_MAX, ReadRun, ReadSource, join_requests},
    state::{
        output::OutputQueues, record::LogOp, replica::ReplicaNo, replicas::ReplicaTable,
        storage::Storage, waiters::Waiter,
    },
    token::{IoPurpose, token},
};
use holdfast_io::{Buf, DiskError, FileId, Op, OpResult};
use holdfast_types::{
    BLOCK_BYTES, BlockMask, BlockNo, BlockRange, Epoch, Lsn, SLOT_BLOCKS, SlotNo, StripeId,
    block_crc,
    mutant::{self, Mutant},
};
use holdfast_wal::Ring;
use holdfast_wire::{BlockAuths, Refusal};
use slab::Slab;
use smallvec::SmallVec;
use std::collections::VecDeque;

/// Maximum number of disk reads in flight per disk. Further reads queue in order. This is deep
/// enough for any NVMe device and bounds the buffers in use.
const READS_IN_FLIGHT_MAX: usize = 256;
/// Maximum number of retries after data has moved. Each retry requires an apply pass or a
/// checkpoint to finish during the read, so even a few are rare.
const READ_RETRIES_MAX: u8 = 16;

/// What a read returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadKind {
    /// The data, with authentication metadata if the volume is encrypted.
    Blocks,
    Auth,
}

/// The state of one read in progress.
#[derive(Debug)]
struct ReadTask {
    tag: Tag,
    replica_no: ReplicaNo,
    epoch: Epoch,
    at: Lsn,
    range: BlockRange,
    wanted: ReadKind,
    /// Number of blocks looked up so far.
    resolved: u64,
    runs: Vec<ReadRun>,
    /// For blocks that come from the disk: the checksum of the payload.
    crcs: Vec<u32>,
    auth: BlockAuths,
    /// Runs queued or in flight.
    waiting: u32,
    retries: u8,
    has_missed: bool,
    mismatches: Vec<ReadCrcMismatch>,
    /// The mismatches of the previous attempt.
    before: Vec<ReadCrcMismatch>,
    error: Option<DiskError>,
}

/// A block that did not match its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReadCrcMismatch {
    /// The block's index within the range.
    block: u32,
    file: FileId,
    offset: u64,
    crc: u32,
}

/// All reads in progress on one disk.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    tasks: Slab<Box<ReadTask>>,
    /// Finished tasks, kept to reuse their allocations.
    #[expect(clippy::vec_box, reason = "a task is moved four times in a read")]
    spare: Vec<Box<ReadTask>>,
    /// Queued disk reads, as task number and run index.
    queue: VecDeque<(usize, u32)>,
    in_flight: usize,
    /// Scratch space for [`join_requests`].
    order: Vec<(FileId, u64, usize)>,
    /// The number of reads that never waited for a map leaf.
    pub(crate) hits: u64,
    /// The number of reads that waited for one.
    pub(crate) misses: u64,
}

/// Maximum number of finished tasks kept for reuse.
const SPARE_TASKS_MAX: usize = READS_IN_FLIGHT_MAX;

impl Reads {
    pub(crate) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Reinserts the task that was removed last, under its old number.
    fn put_back(&mut self, number: usize, task: Box<ReadTask>) {
        assert_eq!(self.tasks.insert(task), number, "a slab reuses the last freed key first");
    }

    /// Returns the number of disk reads in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns the number of disk reads that wait for a disk with `operations` in flight. The others
    /// have completed, and wait for this thread.
    pub(crate) fn waiting_for_disk(&self, operations: usize) -> usize {
        let at_disk = self.in_flight.min(operations);
        at_disk + self.queue.len() * at_disk / self.in_flight.max(1)
    }
}

impl ReplicaTable {
    /// Checks that this replica can serve a read at LSN `at` for the engine of `epoch`.
    pub(crate) fn may_read(
        &self,
        id: StripeId,
        epoch: Epoch,
        at: Lsn,
    ) -> Result<ReplicaNo, Refusal> {
        let replica_no = self.serving(id)?;
        let Some(replica) = self.get(replica_no) else { return Err(Refusal::Unknown) };
        if replica.suspect {
            return Err(Refusal::Suspect);
        }
        let promised = replica.log.promised();
        if epoch < promised {
            return Err(Refusal::Fenced { promised });
        }
        if !replica.is_exact_at(at) {
            return Err(Refusal::Behind { wanted: replica.fetched });
        }
        // The matched LSN is valid only for the engine of the promised epoch.
        let readable =
            if epoch == promised { replica.log.readable() } else { replica.log.settled() };
        let lags = at > readable && !mutant::active(Mutant::LaggingRead);
        if lags { Err(Refusal::Behind { wanted: at }) } else { Ok(replica_no) }
    }
}

/// Answers reads.
pub(crate) struct ReadHandler<'a> {
    pub(crate) reads: &'a mut Reads,
    pub(crate) storage: &'a mut Storage,
    pub(crate) out: &'a mut OutputQueues,
    pub(crate) replicas: &'a ReplicaTable,
    pub(crate) ring: &'a Ring,
}

impl ReadHandler<'_> {
    fn finder(&mut self) -> BlockLocator<'_> {
        BlockLocator { store: &mut self.storage.store, replicas: self.replicas, ring: self.ring }
    }

    pub(crate) fn take_read(
        &mut self,
        tag: Tag,
        stripe: StripeId,
        epoch: Epoch,
        at: Lsn,
        range: BlockRange,
        wanted: ReadKind,
    ) {
        match self.replicas.may_read(stripe, epoch, at) {
            Err(refusal) => {
                self.out.emit(Event::Read { tag, result: Err(refusal.into()) });
            }
            Ok(replica_no) => {
                let mut task =
                    self.reads.spare.pop().unwrap_or_else(|| Box::new(ReadTask::empty()));
                (task.tag, task.replica_no, task.epoch) = (tag, replica_no, epoch);
                (task.at, task.range, task.wanted) = (at, range, wanted);
                let task = self.reads.tasks.insert(task);
                self.resolve_read(task);
            }
        }
    }

    /// Looks up the remaining blocks and starts the disk reads. Suspends if a map leaf must be
    /// loaded.
    pub(crate) fn resolve_read(&mut self, number: usize) {
        let Some(mut task) = self.reads.tasks.try_remove(number) else { return };
        let encrypted = self.replicas.get(task.replica_no).filter(|replica| replica.encrypted);
        let auth_lsn = encrypted.map(|replica| replica.seen(task.at));
        if auth_lsn.is_some() && task.resolved == 0 {
            task.auth = BlockAuths::with_capacity(task.range.count as usize);
        }
        while task.resolved < task.range.count {
            let block = BlockNo::new(task.range.start.get() + task.resolved);
            let first = block.index_in_slot();
            let count = (SLOT_BLOCKS - first).min((task.range.count - task.resolved) as usize);
            let mask = (((1u32 << count) - 1) << first) as BlockMask;
            let mut found = [BlockLocation::Zeroes; SLOT_BLOCKS];
            match self.finder().find_blocks(
                task.replica_no,
                task.at,
                block.slot(),
                mask,
                &mut found,
            ) {
                Err(Refusal::Unknown) => break,
                Err(_) => {
                    task.has_missed = true;
                    let waiter = Waiter::Read(number);
                    self.storage.wait_for_leaf(
                        self.replicas,
                        task.replica_no,
                        block.slot(),
                        waiter,
                    );
                    self.reads.put_back(number, task);
                    return;
                }
                Ok(()) => {
                    if let Some(seen) = auth_lsn {
                        let auths = self.finder().find_auth(
                            task.replica_no,
                            (Lsn::ZERO, seen),
                            block.slot(),
                            mask,
                        );
                        task.auth.extend(auths[first..first + count].iter().copied());
                    }
                    if task.wanted == ReadKind::Auth {
                        task.resolved += count as u64;
                        continue;
                    }

                    for found in &found[first..first + count] {
                        self.add_block(&mut task, *found);
                    }
                }
            }
        }
        if task.runs.len() > 1 && task.retries == 0 {
            join_requests(&mut task.runs, &mut self.reads.order);
        }
        for i in 0..task.runs.len() {
            if matches!(task.runs[i].from, ReadSource::Disk { data: None, .. })
                && !task.runs[i].is_joined
            {
                task.waiting += 1;
                self.reads.queue.push_back((number, i as u32));
            }
        }
        let done = task.waiting == 0;
        self.reads.put_back(number, task);
        if done {
            self.answer_read(number);
        } else {
            self.start_reads();
        }
    }

    /// Adds the next block to a read, extending the previous run if the block is contiguous with
    /// it.
    fn add_block(&self, task: &mut ReadTask, found: BlockLocation) {
        let first = task.resolved as u32;
        task.resolved += 1;
        let last = task.runs.last_mut();
        let crc = if let BlockLocation::Disk(_, _, crc) = found { crc } else { 0 };
        task.crcs.push(crc);
        let from = match (found, last) {
            (BlockLocation::Zeroes, Some(run @ ReadRun { from: ReadSource::Zeroes, .. })) => {
                run.count += 1;
                return;
            }
            (
                BlockLocation::Disk(file, offset, _),
                Some(ReadRun {
                    count, from: ReadSource::Disk { file: f, offset: start, .. }, ..
                }),
            ) if file == *f
                && offset == *start + u64::from(*count) * BLOCK_BYTES as u64
                && *count < READ_BLOCKS_MAX =>
            {
                *count += 1;
                return;
            }
            (BlockLocation::Zeroes, _) => ReadSource::Zeroes,
            (BlockLocation::Disk(file, offset, _), _) => {
                ReadSource::Disk { file, offset, data: None }
            }
            (BlockLocation::Record(lsn), last) => {
                let record =
                    self.replicas.get(task.replica_no).and_then(|replica| replica.log.record(lsn));
                let Some((range, payload)) = record.and_then(|record| match &record.op {
                    LogOp::Write { range, payload: Some(data), .. }
                    | LogOp::Fresh { range, payload: Some(data), .. } => Some((range, data)),
                    _ => None,
                }) else {
                    unreachable!("the payload was just found in memory")
                };
                let block = (task.range.start.get() + u64::from(first) - range.start.get()) as u32;
                if let Some(ReadRun {
                    count,
                    from: ReadSource::Memory { lsn: l, block: b, data },
                    ..
                }) = last
                    && *l == lsn
                    && *b + *count == block
                {
                    *count += 1;
                    *data = blocks_of(payload, *b, *count);
                    return;
                }
                ReadSource::Memory { lsn, block, data: blocks_of(payload, block, 1) }
            }
        };
        task.runs.push(ReadRun { first, count: 1, from, is_joined: false, next: None, extra: 0 });
    }

    /// Starts disk reads as far as the limit allows.
    fn start_reads(&mut self) {
        while self.reads.in_flight < READS_IN_FLIGHT_MAX {
            let Some((number, at)) = self.reads.queue.pop_front() else { return };
            let Some(task) = self.reads.tasks.get_mut(number) else { continue };
            let Some(ReadRun { count, extra, from: ReadSource::Disk { file, offset, .. }, .. }) =
                task.runs.get(at as usize)
            else {
                unreachable!("queued runs are read from the disk")
            };
            let buf = self.out.pool.alloc((count + extra) as usize * BLOCK_BYTES);
            self.reads.in_flight += 1;
            self.out.ops.push(
                token(IoPurpose::Read, number, at),
                Op::Read { file: *file, offset: *offset, buf },
            );
        }
    }

    pub(crate) fn read_done(
        &mut self,
        number: usize,
        at: u32,
        result: Result<OpResult, DiskError>,
    ) {
        self.reads.in_flight -= 1;
        let Some(task) = self.reads.tasks.get_mut(number) else {
            unreachable!("a read completed without a task")
        };
        task.waiting -= 1;
        match result {
            Ok(OpResult::Read(buf)) => task.distribute(at as usize, buf.freeze()),
            Ok(other) => unreachable!("a read ended as {other:?}"),
            Err(error) => task.error = Some(error),
        }
        let ended = task.waiting == 0;
        if ended {
            self.answer_read(number);
        }
        self.start_reads();
    }

    /// Replies once all disk reads have completed, or retries after a checksum mismatch.
    fn answer_read(&mut self, number: usize) {
        let Some(task) = self.reads.tasks.get_mut(number) else { return };
        let (replica_no, epoch) = (task.replica_no, task.epoch);
        if mutant::active(Mutant::ReusedSegmentRead) {
            let ring = self.ring;
            let log = ring.base..ring.base + ring.bytes();
            task.mismatches.retain(|bad| bad.file != ring.file || !log.contains(&bad.offset));
        }
        // A merged request also reads the stale blocks between its runs, and the I/O error may be
        // in one of those. Retry without merging.
        let was_joined = task.error.take_if(|_| task.runs.iter().any(|it| it.extra > 0)).is_some();
        if (was_joined || task.error.is_none() && !task.mismatches.is_empty())
            && self.retry_read(number)
        {
            return;
        }
        let promised = self.replicas.get(replica_no).map(|replica| replica.log.promised());
        let Some(mut task) = self.reads.tasks.try_remove(number) else { return };
        let result = match (promised, task.error.take()) {
            (None, _) => Err(Refusal::Unknown.into()),
            (Some(promised), _) if epoch < promised => Err(Refusal::Fenced { promised }.into()),
            (Some(_), Some(error)) => Err(error.into()),
            (Some(_), None) => match task.mismatches.first() {
                Some(bad) => {
                    let block = task.range.start.get() + u64::from(bad.block);
                    Err(ReadError::Corrupt { block })
                }
                None => Ok(task.segments()),
            },
        };
        *if task.has_missed { &mut self.reads.misses } else { &mut self.reads.hits } += 1;
        self.out.emit(Event::Read { tag: task.tag, result });
        if self.reads.spare.len() < SPARE_TASKS_MAX {
            task.clear();
            self.reads.spare.push(task);
        }
    }

    /// Retries a read after a mismatch. Returns `false` if the mismatch has repeated or no retries
    /// remain.
    fn retry_read(&mut self, number: usize) -> bool {
        let Some(task) = self.reads.tasks.get_mut(number) else { return false };
        task.retries += 1;
        if task.retries > READ_RETRIES_MAX || task.has_repeated_mismatch() {
            return false;
        }
        std::mem::swap(&mut task.before, &mut task.mismatches);
        task.mismatches.clear();
        task.runs.clear();
        task.crcs.clear();
        task.resolved = 0;
        self.resolve_read(number);
        true
    }

    /// Fails a read whose map leaf could not be loaded. An `error` of `None` means a corrupt leaf.
    pub(crate) fn fail_read(&mut self, number: usize, slot: SlotNo, error: Option<DiskError>) {
        let Some(task) = self.reads.tasks.get_mut(number) else { return };
        match error {
            Some(error) => task.error = Some(error),
            None => {
                let first = slot.first_block().get().max(task.range.start.get());
                let block = (first - task.range.start.get()) as u32;
                task.mismatches.push(ReadCrcMismatch { block, file: FileId(0), offset: 0, crc: 0 });
                task.retries = READ_RETRIES_MAX;
            }
        }
        self.answer_read(number);
    }
}

impl ReadTask {
    fn empty() -> Self {
        Self {
            tag: Tag(0),
            replica_no: ReplicaNo(0),
            epoch: Epoch::ZERO,
            at: Lsn::ZERO,
            range: BlockRange::new(BlockNo::new(0), 0),
            wanted: ReadKind::Blocks,
            resolved: 0,
            runs: Vec::new(),
            crcs: Vec::new(),
            auth: BlockAuths::NONE,
            waiting: 0,
            retries: 0,
            has_missed: false,
            mismatches: Vec::new(),
            before: Vec::new(),
            error: None,
        }
    }

    fn clear(&mut self) {
        self.resolved = 0;
        self.runs.clear();
        self.crcs.clear();
        self.auth = BlockAuths::NONE;
        self.waiting = 0;
        (self.retries, self.has_missed) = (0, false);
        self.mismatches.clear();
        self.before.clear();
        self.error = None;
    }

    /// Whether a block failed verification twice with the same location and checksum.
    fn has_repeated_mismatch(&self) -> bool {
        self.mismatches.iter().any(|mismatch| self.before.contains(mismatch))
    }

    /// Divides the result of the request of run `at` among the runs that it fetched.
    fn distribute(&mut self, at: usize, read: Buf) {
        if self.runs[at].extra == 0 {
            return self.verify(at, read);
        }
        let offset = |run: &ReadRun| match run.location() {
            Some((_, offset)) => offset,
            None => unreachable!("only runs on the disk are joined"),
        };
        let (start, mut next) = (offset(&self.runs[at]), Some(at as u32));
        while let Some(nth) = next {
            let run = &self.runs[nth as usize];
            let first = ((offset(run) - start) / BLOCK_BYTES as u64) as u32;
            let data = blocks_of(&read, first, run.count);
            next = run.next;
            self.verify(nth as usize, data);
        }
    }

    /// Stores the data read for a run and verifies each block's checksum.
    fn verify(&mut self, at: usize, read: Buf) {
        let Self { runs, crcs, mismatches, .. } = self;
        let Some(ReadRun { first, count, from: ReadSource::Disk { file, offset, data }, .. }) =
            runs.get_mut(at)
        else {
            unreachable!("only runs on the disk are read")
        };
        for i in 0..*count {
            let bytes = i as usize * BLOCK_BYTES;
            let crc = crcs[(*first + i) as usize];
            let differs = block_crc(&read[bytes..bytes + BLOCK_BYTES]) != crc;
            if differs && !mutant::active(Mutant::ReadUnverified) {
                mismatches.push(ReadCrcMismatch {
                    block: *first + i,
                    file: *file,
                    offset: *offset + bytes as u64,
                    crc,
                });
            }
        }
        *data = Some(read);
    }

    /// The data in address order.
    fn segments(&mut self) -> ReadSegments {
        let mut out = SmallVec::with_capacity(self.runs.len());
        for run in self.runs.drain(..) {
            match run.from {
                ReadSource::Memory { data, .. } | ReadSource::Disk { data: Some(data), .. } => {
                    out.push(data)
                }
                ReadSource::Disk { data: None, .. } => unreachable!("every run was read"),
                ReadSource::Zeroes => {
                    let mut left = run.count;
                    while left > 0 {
                        let count = left.min(READ_BLOCKS_MAX);
                        out.push(Buf::zeroes(count as usize * BLOCK_BYTES));
                        left -= count;
                    }
                }
            }
        }
        ReadSegments { data: out, auth: std::mem::take(&mut self.auth) }
    }
}

fn blocks_of(data: &Buf, first: u32, count: u32) -> Buf {
    data.slice(first as usize * BLOCK_BYTES..(first + count) as usize * BLOCK_BYTES)
}
