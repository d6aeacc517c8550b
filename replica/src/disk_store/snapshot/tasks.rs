//! Serves requests about snapshots: differences, space usage, digests, and the repair of a block.
//!
//! These are rare, so each is simply tried again in every turn until its snapshot is applied and
//! its map pages are loaded.

use crate::disk_store::{
    Event, ReadError, Tag,
    read::requests::ClientQuery,
    rebuild::digest::DigestTask,
    snapshot::clone::PendingClone,
    snapshot::preview::Preview,
    state::{
        apply_phase::ApplyPhase, health::DiskStoreHealth, log::LogTransition, output::OutputQueues,
        record::LogOp, replica::ReplicaNo, replicas::ReplicaTable, storage::Storage,
    },
    token::{IoPurpose, token},
};
use crate::store::{Deletion, MAP_SLOTS_MAX, MapId, NotReady, Unreadable};
use holdfast_io::{DiskError, Op, OpResult};
use holdfast_types::{
    BLOCK_BYTES, BlockMask, BlockNo, Lsn, SlotNo, SnapshotId, StripeId, block_crc, unbind_crc,
};
use holdfast_wire::{
    Refusal,
    snapshot::{SnapshotOp, SnapshotReply, SnapshotRequest},
};
use slab::Slab;

/// The maximum number of requests in progress.
const TASKS_MAX: usize = 64;
/// The number of leaves that one request examines in a turn, which takes under a millisecond.
pub(crate) const LEAVES_PER_TURN: usize = 32;
/// A page of changes ends once it has this many slots (1 GiB), or has taken this many leaves.
const CHANGED_MAX: usize = 16_384;

/// The operation that a task performs.
#[derive(Debug)]
pub(crate) enum SnapshotWork {
    Request(SnapshotRequest),
    Preview(Box<Preview>),
    Digest { snapshot: SnapshotId, above: Lsn, from: SlotNo, count: u64 },
    HeadDigest { at: Lsn, from: SlotNo, count: u64 },
}

#[derive(Debug)]
struct SnapshotTask {
    tag: Tag,
    stripe: StripeId,
    work: SnapshotWork,
    changed: Vec<SlotNo>,
    masks: Vec<BlockMask>,
    leaves: usize,
    /// The block and the checksum of the read or write that is in flight.
    in_flight: Option<(BlockNo, u32)>,
}

/// Work that another handler has to take over.
pub(crate) enum Handoff {
    Digest(Tag, ReplicaNo, DigestTask),
    /// A snapshot's map is damaged where a block is to be repaired.
    Damaged(StripeId),
}

/// The calls that wait for a snapshot record to be applied, or for map pages.
#[derive(Debug, Default)]
pub(crate) struct SnapshotTasks {
    tasks: Slab<SnapshotTask>,
    pub(crate) clones: Vec<PendingClone>,
    /// The reads that wait for a revert.
    pub(crate) queries: Vec<ClientQuery>,
    /// Whether a task stopped only to keep the turn short.
    has_more: bool,
    /// Whether a task or a clone waits for a record that is not applied.
    awaits_record: bool,
    /// Whether a task waits for writes to be applied.
    pub(crate) awaits_writes: bool,
}

impl SnapshotTasks {
    pub(crate) fn is_empty(&self) -> bool {
        self.tasks.is_empty() && self.clones.is_empty() && self.queries.is_empty()
    }

    /// Whether no disk operation is in flight and no clone waits for a checkpoint.
    pub(crate) fn is_quiescent(&self) -> bool {
        self.tasks.iter().all(|(_, task)| task.in_flight.is_none()) && !self.has_unsaved_clones()
    }

    pub(crate) fn wants_turn(&self) -> bool {
        self.has_more && !self.tasks.is_empty()
    }

    fn has_unsaved_clones(&self) -> bool {
        self.clones.iter().any(|clone| clone.added.is_some())
    }

    /// Whether a caller waits for something that an apply pass would do now.
    pub(crate) fn await_apply_pass(&self, replicas: &ReplicaTable) -> bool {
        let waits = !self.is_empty() && (self.awaits_record || !self.queries.is_empty());
        self.has_unsaved_clones()
            || waits && replicas.has_due_snapshot_ops()
            || self.awaits_writes && replicas.has_appliable()
    }
}

/// Why a task has no reply yet, or will have none.
pub(crate) enum Stop {
    Waits,
    Failed(ReadError),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Failed(refusal.into())
    }
}

/// Converts the store's error for the map page that covers `block`.
pub(crate) fn stop_at(block: BlockNo) -> impl Fn(NotReady) -> Stop {
    move |why| match why {
        NotReady::Loading => Stop::Waits,
        NotReady::Unreadable(Unreadable::Damaged) => {
            Stop::Failed(ReadError::Corrupt { block: block.get() })
        }
        NotReady::Unreadable(Unreadable::Disk(error)) => Stop::Failed(error.into()),
    }
}

/// Serves the requests about snapshots, and creates clones (`clone`).
pub(crate) struct SnapshotHandler<'a> {
    pub(crate) tasks: &'a mut SnapshotTasks,
    pub(crate) replicas: &'a mut ReplicaTable,
    pub(crate) storage: &'a mut Storage,
    pub(crate) out: &'a mut OutputQueues,
    pub(crate) apply_phase: ApplyPhase,
    pub(crate) health: &'a DiskStoreHealth,
}

impl SnapshotHandler<'_> {
    pub(crate) fn take(&mut self, tag: Tag, stripe: StripeId, work: SnapshotWork) {
        let task = SnapshotTask {
            tag,
            stripe,
            work,
            changed: Vec::new(),
            masks: Vec::new(),
            leaves: 0,
            in_flight: None,
        };
        if self.tasks.tasks.len() >= TASKS_MAX {
            return self.out.emit(task.answer(Err(Refusal::Full.into())));
        }
        self.tasks.tasks.insert(task);
        self.tasks.has_more = true;
    }

    /// Tries every task that is not waiting for its own disk operation.
    pub(crate) fn turn(&mut self, now_ms: u64) -> Vec<Handoff> {
        (self.tasks.has_more, self.tasks.awaits_record) = (false, false);
        self.tasks.awaits_writes = false;
        for query in &self.tasks.queries {
            self.replicas.end_hold(query.stripe);
        }
        let (mut tasks, mut handoffs) = (std::mem::take(&mut self.tasks.tasks), Vec::new());
        // Serialize repairs of the same block number. Snapshots share slots, so they may write to
        // the same disk offset.
        let in_flight = tasks.iter().filter(|(_, task)| task.in_flight.is_some());
        let mut repairing: Vec<_> = in_flight.filter_map(|(_, task)| task.repairs()).collect();
        tasks.retain(|number, task| {
            if task.repairs().is_some_and(|block| repairing.contains(&block)) {
                return true;
            }
            let stepped =
                task.in_flight.is_none().then(|| self.step(number, task, &mut handoffs, now_ms));
            repairing.extend(task.repairs().filter(|_| task.in_flight.is_some()));
            let result = match stepped {
                None | Some(Err(Stop::Waits)) => return true,
                Some(Ok(None)) => return false,
                Some(Ok(Some(reply))) => Ok(reply),
                Some(Err(Stop::Failed(error))) => Err(error),
            };
            self.out.emit(task.answer(result));
            false
        });
        self.tasks.tasks = tasks;
        handoffs
    }

    /// Whether a replica's log has the committed record that creates a snapshot. If so, this ends
    /// any hold and requests an apply pass.
    pub(crate) fn expedite_snapshot(
        &mut self,
        replica_no: ReplicaNo,
        snapshot: SnapshotId,
    ) -> bool {
        let Some(replica) = self.replicas.get_mut(replica_no) else { return false };
        let creates = |lsn: Lsn| matches!(replica.log.record(lsn).map(|it| &it.op), Some(LogOp::Snapshot(SnapshotOp::Create { id, .. })) if *id == snapshot);
        let is_coming = replica
            .snapshot_ops
            .iter()
            .take_while(|lsn| *lsn <= replica.log.settled())
            .any(creates);
        if is_coming {
            replica.end_hold();
            self.tasks.awaits_record = true;
        }
        is_coming
    }

    /// Succeeds once the replica has the snapshot in its store.
    pub(crate) fn listed(
        &mut self,
        stripe: StripeId,
        snapshot: SnapshotId,
    ) -> Result<ReplicaNo, Stop> {
        let replica_no = self.replicas.find_trusted(self.health, stripe)?;
        if self.storage.store.is_listed(stripe, snapshot) {
            return Ok(replica_no);
        }
        if self.health.has_failed() {
            return Err(Refusal::DiskFailed.into());
        }
        Err(if self.expedite_snapshot(replica_no, snapshot) {
            Stop::Waits
        } else {
            Refusal::NoSnapshot.into()
        })
    }

    /// Returns the reply, or `None` if another handler will send it.
    fn step(
        &mut self,
        number: usize,
        task: &mut SnapshotTask,
        handoffs: &mut Vec<Handoff>,
        now_ms: u64,
    ) -> Result<Option<SnapshotReply>, Stop> {
        let request = match &mut task.work {
            SnapshotWork::Request(request) => request,
            SnapshotWork::Preview(preview) => {
                let bytes = self.preview(preview, now_ms)?;
                self.tasks.has_more |= bytes.is_none();
                return bytes.map(|bytes| Some(SnapshotReply::Usage(bytes))).ok_or(Stop::Waits);
            }
            SnapshotWork::HeadDigest { at, from, count } => {
                let replica_no = self.replicas.find_trusted(self.health, task.stripe)?;
                let replica = self.replicas.get_mut(replica_no).ok_or(Refusal::Unknown)?;
                // The index does not reflect an unapplied revert. Wait until a pass has applied it,
                // and raise any hold that would prevent that.
                let reverts = replica.snapshot_ops.reverts_upto(*at);
                let is_coming = replica.log.settled() >= *at && !self.health.has_failed();
                if is_coming && (reverts || replica.log.durable() < *at) {
                    if reverts && replica.log.held().is_some_and(|held| held < *at) {
                        replica.log.step(LogTransition::Hold(Some(*at)));
                    }
                    self.tasks.awaits_record |= reverts;
                    return Err(Stop::Waits);
                }
                let digest = DigestTask::of_head(replica, *at, *from, *count);
                handoffs.push(Handoff::Digest(task.tag, replica_no, digest));
                return Ok(None);
            }
            SnapshotWork::Digest { snapshot, above, from, count } => {
                let replica_no = self.listed(task.stripe, *snapshot)?;
                handoffs.push(Handoff::Digest(
                    task.tag,
                    replica_no,
                    DigestTask::of_snapshot(*snapshot, *above, *from, *count),
                ));
                return Ok(None);
            }
        };
        match request {
            SnapshotRequest::Changes { base, target, from } => {
                for snapshot in base.iter().chain([&*target]) {
                    self.listed(task.stripe, *snapshot)?;
                }
                for _ in 0..LEAVES_PER_TURN {
                    let next = match from.get() < MAP_SLOTS_MAX {
                        true => self
                            .storage
                            .store
                            .next_changes(*base, *target, *from, &mut task.changed)
                            .map_err(stop_at(from.first_block()))?,
                        false => None,
                    };
                    task.leaves += 1;
                    match next.filter(|_| task.changed.len().max(task.leaves) < CHANGED_MAX) {
                        Some(next) => *from = next,
                        None => {
                            let runs = task.changed.chunk_by(|a, b| a.get() + 1 == b.get());
                            let runs = runs.map(|run| (run[0], run.len() as u64)).collect();
                            return Ok(Some(SnapshotReply::Changes { runs, next }));
                        }
                    }
                }
            }
            SnapshotRequest::ChangedBlocks { base, target, slots } => {
                self.listed(task.stripe, *base)?;
                self.listed(task.stripe, *target)?;
                for &slot in slots.iter().skip(task.masks.len()).take(LEAVES_PER_TURN) {
                    task.masks.push(match slot.get() < MAP_SLOTS_MAX {
                        true => {
                            let mask = self.storage.store.changed_blocks([*base, *target], slot);
                            mask.map_err(stop_at(slot.first_block()))?
                        }
                        false => BlockMask::MAX,
                    });
                }
                if task.masks.len() == slots.len() {
                    return Ok(Some(SnapshotReply::ChangedBlocks(std::mem::take(&mut task.masks))));
                }
            }
            SnapshotRequest::Usage { snapshot } => {
                self.listed(task.stripe, *snapshot)?;
                let snapshots = vec![(task.stripe, *snapshot)];
                let deletion = Deletion { snapshots, ..Deletion::default() };
                task.work = SnapshotWork::Preview(Preview::new(deletion, now_ms));
            }
            SnapshotRequest::ReadBlock { snapshot, block } => {
                self.listed(task.stripe, *snapshot)?;
                task.in_flight = Some((*block, self.start_io(number, *snapshot, *block, None)?));
                return Err(Stop::Waits);
            }
            SnapshotRequest::RepairBlock { snapshot, block, data } => {
                self.listed(task.stripe, *snapshot)?;
                if self.health.has_failed() {
                    return Err(Refusal::DiskFailed.into());
                }
                if block.slot().get() < MAP_SLOTS_MAX
                    && let Err(NotReady::Unreadable(Unreadable::Damaged)) =
                        self.storage.store.frozen_record(*snapshot, block.slot())
                {
                    handoffs.push(Handoff::Damaged(task.stripe));
                }
                task.in_flight =
                    Some((*block, self.start_io(number, *snapshot, *block, Some(data))?));
                return Err(Stop::Waits);
            }
        }
        self.tasks.has_more = true;
        Err(Stop::Waits)
    }

    /// Starts reading a block, or rewriting it with `data`. Returns its recorded checksum.
    fn start_io(
        &mut self,
        number: usize,
        snapshot: SnapshotId,
        block: BlockNo,
        data: Option<&[u8]>,
    ) -> Result<u32, Stop> {
        let store = &mut self.storage.store;
        let corrupt = || Stop::Failed(ReadError::Corrupt { block: block.get() });
        if block.slot().get() >= MAP_SLOTS_MAX {
            return Err(corrupt());
        }
        let nth = block.index_in_slot();
        let record = store.frozen_record(snapshot, block.slot()).map_err(stop_at(block))?;
        let record = record.ok_or_else(corrupt)?;
        let (file, offset) = store.block_location(record.block(nth).ok_or_else(corrupt)?);
        let crc = unbind_crc(record.crcs[nth], store.family(MapId::Frozen(snapshot)), block);
        let mut buf = self.out.pool.alloc(BLOCK_BYTES);
        let op = match data {
            None => Op::Read { file, offset, buf },
            Some(data) if data.len() == BLOCK_BYTES && block_crc(data) == crc => {
                buf.copy_from_slice(data);
                // The snapshot must keep the slot until the write has completed.
                store.pause_collector();
                Op::Write { file, offset, bufs: vec![buf.freeze()], durable: true }
            }
            Some(_) => return Err(corrupt()),
        };
        self.out.ops.push(token(IoPurpose::Snapshot, number, 0), op);
        Ok(crc)
    }

    /// Answers a read or a repair. An error is a failed write, which the caller must latch.
    pub(crate) fn io_done(
        &mut self,
        number: usize,
        result: Result<OpResult, DiskError>,
    ) -> Result<(), DiskError> {
        let task = self.tasks.tasks.remove(number);
        let Some((block, crc)) = task.in_flight else {
            unreachable!("the task has an operation in flight")
        };
        let is_repair =
            matches!(task.work, SnapshotWork::Request(SnapshotRequest::RepairBlock { .. }));
        if is_repair {
            self.storage.store.resume_collector();
        }
        self.out.emit(task.answer(match &result {
            Err(error) => Err(error.clone().into()),
            Ok(OpResult::Read(data)) if block_crc(data) == crc => {
                Ok(SnapshotReply::Block(data.to_vec()))
            }
            Ok(OpResult::Read(_)) => Err(ReadError::Corrupt { block: block.get() }),
            Ok(_) => Ok(SnapshotReply::Repaired),
        }));
        if is_repair { result.map(drop) } else { Ok(()) }
    }
}

impl SnapshotTask {
    /// Returns the block that the task rewrites, if it is a repair.
    fn repairs(&self) -> Option<BlockNo> {
        match self.work {
            SnapshotWork::Request(SnapshotRequest::RepairBlock { block, .. }) => Some(block),
            _ => None,
        }
    }

    fn answer(&self, result: Result<SnapshotReply, ReadError>) -> Event {
        match self.work {
            SnapshotWork::Request(_) | SnapshotWork::Preview(_) => {
                Event::Snapshot { tag: self.tag, result }
            }
            SnapshotWork::Digest { .. } | SnapshotWork::HeadDigest { .. } => {
                Event::Digest { tag: self.tag, result: result.map(|_| Vec::new()) }
            }
        }
    }
}
