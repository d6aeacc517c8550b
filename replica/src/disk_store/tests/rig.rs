//! A disk store on a test disk, with calls that wait for their answers.

use super::disk::TestDisk;
use crate::disk_store::{
    DiskStore, DiskStoreOptions, Event, Extents, FormatOptions, NewVolume, ReadError, Tag,
    state::record::LogOp,
};
use crate::store::{FsckOptions, PhysSlot, fsck};
use holdfast_io::{Buf, BufPool, DevicePart, Disk, IoQueue, Op, Token};
use holdfast_testkit::pick;
use holdfast_testkit::records;
pub(super) use holdfast_testkit::records::range;
use holdfast_types::{
    BLOCK_BYTES, BlockNo, BlockRange, Epoch, HistoryId, Lsn, ReplicaId, StripeId, block_crc,
};
use holdfast_wire::{Ack, Append, Fence, Promise, RecordOp, Refusal, StreamSession, Truncate};
use std::collections::HashMap;

pub(super) const MIB: u64 = 1 << 20;

pub(super) fn history() -> HistoryId {
    records::HISTORY
}

pub(super) fn options() -> DiskStoreOptions {
    DiskStoreOptions::new(4 * MIB, MIB, MIB)
}

/// A disk store on a test disk, with synchronous wrappers around its calls.
pub(super) struct TestStore {
    pub(super) disk: TestDisk,
    /// Takes the place of `disk` in a store of a `TestDrive`.
    pub(super) part: Option<DevicePart>,
    pub(super) disk_store: DiskStore,
    pub(super) events: Vec<Event>,
    pub(super) options: DiskStoreOptions,
    queue: IoQueue,
    next_tag: u64,
    /// The latest acknowledgement of each volume.
    pub(super) acks: HashMap<StripeId, Ack>,
    /// The history that fences and appends carry.
    pub(super) history: HistoryId,
}

pub(super) fn disk_of<'a>(
    disk: &'a mut TestDisk,
    part: &'a mut Option<DevicePart>,
) -> &'a mut dyn Disk {
    match part {
        Some(part) => part,
        None => disk,
    }
}

/// Returns blocks that are filled with `value`, `value + 1`, and so on.
pub(super) fn data(pool: &BufPool, value: u64, blocks: u64) -> Buf {
    let mut buf = pool.alloc(blocks as usize * BLOCK_BYTES);
    for (block, value) in buf.chunks_exact_mut(BLOCK_BYTES).zip(value..) {
        for word in block.chunks_exact_mut(8) {
            word.copy_from_slice(&value.to_le_bytes());
        }
    }
    buf.freeze()
}

/// Returns the value that each block is filled with.
pub(super) fn values(segments: &[Buf]) -> Vec<u64> {
    let blocks = segments.iter().flat_map(|segment| segment.chunks_exact(BLOCK_BYTES));
    let value = |block: &[u8]| {
        let (first, rest) = block.split_at(8);
        assert!(rest.chunks_exact(8).all(|word| word == first), "a torn block was served");
        u64::from_le_bytes(first.try_into().unwrap())
    };
    blocks.map(value).collect()
}

impl TestStore {
    pub(super) fn new(seed: u64) -> Self {
        Self::with(seed, 64 * MIB, options())
    }

    pub(super) fn with(seed: u64, available: u64, options: DiskStoreOptions) -> Self {
        Self::with_log(seed, available, 4, options)
    }

    /// Creates a rig whose WAL has `segments` segments of 1 MiB.
    pub(super) fn with_log(
        seed: u64,
        available: u64,
        segments: u32,
        options: DiskStoreOptions,
    ) -> Self {
        let mut disk = TestDisk::delayed(seed, available + u64::from(segments) * MIB);
        let format = FormatOptions { segment_bytes: MIB as u32, segments, capacity_bytes: None };
        DiskStore::format(&mut disk, &format).unwrap();
        Self::open(disk, None, options)
    }

    pub(super) fn on_part(part: DevicePart) -> Self {
        Self::open(TestDisk::directory(0), Some(part), options())
    }

    pub(super) fn open(
        mut disk: TestDisk,
        mut part: Option<DevicePart>,
        options: DiskStoreOptions,
    ) -> Self {
        let (disk_store, report) =
            DiskStore::open(disk_of(&mut disk, &mut part), BufPool::new(0), options.clone())
                .unwrap();
        assert!(!report.suspect, "{}", report.end);
        let (events, queue) = (Vec::new(), IoQueue::new());
        let acks = HashMap::new();
        Self {
            disk,
            part,
            disk_store,
            events,
            options,
            queue,
            next_tag: 1,
            acks,
            history: history(),
        }
    }

    pub(super) fn tag(&mut self) -> Tag {
        self.next_tag += 1;
        Tag(self.next_tag)
    }

    /// Runs one turn: handles completions, then submits new operations. Paced work is not delayed.
    pub(super) fn turn(&mut self) {
        self.disk_store.background_due_ms().map(|due_ms| self.disk_store.pace_background(due_ms));
        let mut done = Vec::new();
        let disk = disk_of(&mut self.disk, &mut self.part);
        disk.poll(&mut done);
        for completion in done {
            self.disk_store.complete(completion);
        }
        self.disk_store.flush(&mut self.queue);
        disk.submit(&mut self.queue);
        self.disk_store.drain_events(&mut self.events);
        for event in self.events.extract_if(.., |event| matches!(event, Event::Ack(_))) {
            if let Event::Ack(ack) = event {
                self.acks.insert(ack.stripe, ack);
            }
        }
    }

    /// Completes all operations in flight, then runs one turn.
    pub(super) fn turn_with_all_ended(&mut self) {
        let mut done = Vec::new();
        while self.disk.in_flight() > 0 {
            self.disk.poll(&mut done);
        }
        done.into_iter().for_each(|completion| self.disk_store.complete(completion));
        self.turn();
    }

    pub(super) fn turns(&mut self, count: u64) {
        (0..count).for_each(|_| self.turn());
    }

    /// Runs at least one turn, and more until `done` holds.
    fn turn_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        for _ in 0..100_000 {
            self.turn();
            if done(self) {
                return;
            }
        }
        panic!("timed out waiting for: {what}");
    }

    /// Runs turns until nothing is in flight.
    pub(super) fn settle(&mut self) {
        self.turn_until("quiet", |it| {
            it.part.as_ref().map_or(it.disk.in_flight(), Disk::in_flight) == 0
        });
    }

    /// Submits the queued operations except for the only read, which it returns.
    pub(super) fn hold_read(&mut self) -> (Token, Op) {
        self.disk_store.flush(&mut self.queue);
        let mut held = None;
        for (token, op) in self.queue.drain().collect::<Vec<_>>() {
            match op {
                Op::Read { .. } => {
                    assert!(held.replace((token, op)).is_none(), "exactly one read is queued")
                }
                op => self.queue.push(token, op),
            }
        }
        self.disk.submit(&mut self.queue);
        held.unwrap()
    }

    /// Runs turns until everything is applied and checkpointed, ignoring an outstanding read.
    pub(super) fn drain_but_for_reads(&mut self) {
        self.disk_store.drain();
        self.turn_until("drained", |it| {
            !it.disk_store.pace().has_work() && it.disk.in_flight() == 0
        });
    }

    /// Submits an operation that `hold_read` withheld.
    pub(super) fn end(&mut self, (token, op): (Token, Op)) {
        self.queue.push(token, op);
        self.disk.submit(&mut self.queue);
    }

    /// Applies and checkpoints all settled records.
    pub(super) fn drain(&mut self) {
        self.disk_store.drain();
        for _ in 0..100_000 {
            self.turn();
            if self.disk_store.is_drained() {
                return;
            }
            // The last checkpoint of a drain can give the collector new work, and the clock stands
            // still. Without work, a new drain would not end, and would hurry the next pass.
            if self.disk_store.pace().has_work() {
                self.disk_store.drain();
            }
        }
        panic!("timed out waiting for: drained");
    }

    /// Applies the log, and shows each disk operation to `watch`.
    pub(super) fn watch_drain(&mut self, mut watch: impl FnMut(&DiskStore, &Op)) {
        let mut done = Vec::new();
        self.disk_store.drain();
        while !self.disk_store.is_drained() {
            self.disk.poll(&mut done);
            done.drain(..).for_each(|completion| self.disk_store.complete(completion));
            self.disk_store.flush(&mut self.queue);
            for (token, op) in self.queue.drain().collect::<Vec<_>>() {
                watch(&self.disk_store, &op);
                self.queue.push(token, op);
            }
            self.disk.submit(&mut self.queue);
        }
    }

    /// Runs turns until `pick` accepts an event, and removes that event.
    pub(super) fn wait<T>(&mut self, pick: impl Fn(&Event) -> Option<T>) -> T {
        for _ in 0..100_000 {
            let found = self.events.iter().position(|event| pick(event).is_some());
            if let Some(at) = found {
                return pick(&self.events.remove(at)).unwrap();
            }
            self.turn();
        }
        panic!("no such event; {:?}", self.events);
    }

    pub(super) fn create(&mut self, stripe: StripeId, blocks: u64) {
        self.create_as(stripe, blocks, false);
    }

    pub(super) fn create_as(&mut self, stripe: StripeId, blocks: u64, encrypted: bool) {
        let tag = self.tag();
        let replica = ReplicaId::random();
        let new = NewVolume { stripe, replica, history: history(), blocks, encrypted };
        self.disk_store.create_volume(tag, &new);
        self.changed(tag).unwrap();
    }

    pub(super) fn delete(&mut self, stripe: StripeId) -> Result<(), String> {
        let tag = self.tag();
        self.disk_store.delete_volume(tag, stripe);
        self.changed(tag)
    }

    pub(super) fn abandon(&mut self, stripe: StripeId) {
        let (tag, replica) = (self.tag(), self.replica(stripe));
        self.disk_store.abandon(tag, stripe, replica);
        self.changed(tag).unwrap();
    }

    pub(super) fn changed(&mut self, tag: Tag) -> Result<(), String> {
        self.wait(|event| match event {
            Event::VolumeChanged { tag: t, result } if *t == tag => {
                Some(result.as_ref().copied().map_err(ToString::to_string))
            }
            _ => None,
        })
    }

    pub(super) fn fence(&mut self, stripe: StripeId, epoch: u64) -> Result<Promise, Refusal> {
        let tag = self.tag();
        let encrypted =
            self.disk_store.replicas.iter().any(|it| it.stripe == stripe && it.encrypted);
        self.disk_store.fence(
            tag,
            &Fence { history: self.history, encrypted, ..records::fence(stripe, epoch) },
        );
        self.wait(result_of!(Promised, tag))
    }

    fn replica(&self, stripe: StripeId) -> ReplicaId {
        self.disk_store.volumes().iter().find(|report| report.stripe == stripe).unwrap().replica
    }

    /// Sets the bound on a suspect replica's lost promises, which is a node's first recovery step.
    pub(super) fn floor(&mut self, stripe: StripeId, epoch: u64) {
        let (tag, replica) = (self.tag(), self.replica(stripe));
        self.disk_store.set_floor(tag, stripe, replica, Epoch::new(epoch));
        self.changed(tag).unwrap();
    }

    /// Resets a suspect replica.
    pub(super) fn reset(&mut self, stripe: StripeId, epoch: u64) -> Result<(), String> {
        let (tag, replica) = (self.tag(), self.replica(stripe));
        self.disk_store.reset(tag, stripe, replica, Epoch::new(epoch));
        self.changed(tag)
    }

    pub(super) fn truncate(
        &mut self,
        stripe: StripeId,
        epoch: u64,
        last: u64,
    ) -> Result<(), Refusal> {
        let tag = self.tag();
        let (epoch, last) = (Epoch::new(epoch), Lsn::new(last));
        self.disk_store.truncate(tag, &Truncate { stripe, epoch, last });
        self.wait(result_of!(Truncated, tag))
    }

    pub(super) fn read(
        &mut self,
        stripe: StripeId,
        epoch: u64,
        at: u64,
        range: BlockRange,
    ) -> Result<Vec<u64>, ReadError> {
        let tag = self.tag();
        self.disk_store.read(tag, stripe, Epoch::new(epoch), Lsn::new(at), range);
        self.wait(result_of!(Read, tag)).map(|segments| values(&segments))
    }

    pub(super) fn status(
        &mut self,
        stripe: StripeId,
        epoch: u64,
        at: u64,
        range: BlockRange,
    ) -> Extents {
        let tag = self.tag();
        self.disk_store.status(tag, stripe, Epoch::new(epoch), Lsn::new(at), range);
        self.wait(result_of!(Status, tag)).unwrap()
    }

    pub(super) fn reserve(&mut self, stripe: StripeId, range: BlockRange) -> (Tag, bool) {
        let tag = self.tag();
        self.disk_store.reserve(tag, stripe, range);
        let granted = self.wait(|event| match event {
            Event::Reserved { tag: t, granted } if *t == tag => Some(*granted),
            _ => None,
        });
        (tag, granted)
    }

    /// Waits until `lsn` is acknowledged.
    pub(super) fn acked(&mut self, stripe: StripeId, lsn: u64) -> Ack {
        for _ in 0..100_000 {
            match self.acks.get(&stripe) {
                Some(ack) if ack.durable_lsn >= Lsn::new(lsn) => return *ack,
                _ => self.turn(),
            }
        }
        panic!("no acknowledgement of {lsn}");
    }

    /// Returns the LSN of the latest acknowledgement, or 0 if there is none.
    pub(super) fn acked_lsn(&self, stripe: StripeId) -> u64 {
        self.acks.get(&stripe).map_or(0, |ack| ack.durable_lsn.get())
    }

    pub(super) fn refused(&mut self) -> Refusal {
        self.wait(pick!(Event::Refused { refusal, .. } => *refusal))
    }

    /// Simulates a power loss, reopens the disk, and checks that the store is consistent.
    pub(super) fn crash(&mut self) {
        self.disk.power_cut();
        self.reopen();
    }

    fn recover(&mut self) -> crate::RecoveryReport {
        self.events.clear();
        self.acks.clear();
        self.queue = IoQueue::new();
        let options = self.options.clone();
        let (disk_store, report) =
            DiskStore::open(&mut self.disk, BufPool::new(0), options).unwrap();
        self.disk_store = disk_store;
        report
    }

    pub(super) fn reopen(&mut self) {
        let report = self.recover();
        assert!(!report.suspect, "{}", report.end);
        self.check_store();
    }

    /// Like [`Self::reopen`], but expects a damaged WAL.
    pub(super) fn reopen_suspect(&mut self) {
        let report = self.recover();
        assert!(report.suspect, "{}", report.end);
        self.check_store();
    }

    /// Reopens the disk without checking the store, and returns whether all replicas are suspect.
    pub(super) fn open_again(&mut self) -> bool {
        self.recover();
        self.disk_store.volumes().iter().all(|volume| volume.suspect)
    }

    /// Verifies every page and block of the store. It skips the blocks that committed records in
    /// the log cover, because an apply pass may have begun to overwrite them.
    pub(super) fn check_store(&mut self) {
        let replicas = &self.disk_store.replicas;
        let covered = |id: StripeId, block: BlockNo| {
            let Some(replica) = replicas.number(id).and_then(|replica_no| replicas.get(replica_no))
            else {
                // Skip a replica that is being removed. It may have been deleted during an apply
                // pass.
                return true;
            };
            // An apply pass applies only the records that the WAL marks as committed.
            let mut chain = replicas.chain(replica, block.slot(), replica.log.settled());
            chain.any(|(_, mask)| mask & (1 << block.index_in_slot()) != 0)
        };
        let external: Vec<PhysSlot> = replicas
            .iter()
            .flat_map(|replica| replica.log.records())
            .flat_map(|(_, record)| match &record.op {
                LogOp::Fresh { slots, .. } => slots.to_vec(),
                _ => Vec::new(),
            })
            .map(PhysSlot)
            .collect();
        let options = FsckOptions { deep: true, skip: &covered, external: &external };
        let report = fsck(disk_of(&mut self.disk, &mut self.part), &options).unwrap();
        assert!(report.faults.is_empty(), "{:?}", report.faults);
    }
}

/// A minimal engine for a single replica, which assigns LSNs and tracks the commit LSN.
pub(super) struct Writer {
    pub(super) stripe: StripeId,
    pub(super) epoch: u64,
    pub(super) session: u64,
    pub(super) last: u64,
    pub(super) last_epoch: u64,
    pub(super) commit: u64,
}

impl Writer {
    pub(super) fn attach(rig: &mut TestStore, stripe: StripeId, epoch: u64) -> Self {
        let promise = rig.fence(stripe, epoch).unwrap();
        Self {
            stripe,
            epoch,
            session: 1,
            last: promise.last_lsn.get(),
            last_epoch: promise.last_epoch.get(),
            commit: promise.applied_lsn.get(),
        }
    }

    /// Creates a replica, and attaches to it in epoch 1.
    pub(super) fn create(rig: &mut TestStore, stripe: StripeId, blocks: u64) -> Self {
        rig.create(stripe, blocks);
        Self::attach(rig, stripe, 1)
    }

    /// Attaches, and appends the first record of the epoch.
    pub(super) fn start(rig: &mut TestStore, stripe: StripeId, epoch: u64) -> Self {
        let mut writer = Self::attach(rig, stripe, epoch);
        writer.append(rig, vec![RecordOp::EpochStart]);
        writer
    }

    /// Attaches, and commits the first record of the epoch.
    pub(super) fn serve(rig: &mut TestStore, stripe: StripeId, epoch: u64) -> Self {
        let mut writer = Self::start(rig, stripe, epoch);
        writer.commit_all(rig);
        writer
    }

    pub(super) fn append(&mut self, rig: &mut TestStore, ops: Vec<RecordOp>) -> u64 {
        let append = records::append(self.stripe, self.epoch, (self.last, self.last_epoch), ops);
        if let Some(record) = append.records.last() {
            (self.last, self.last_epoch) = (record.lsn.get(), self.epoch);
        }
        let (session, commit_lsn) = (StreamSession(self.session), Lsn::new(self.commit));
        rig.disk_store.append(Append { history: rig.history, session, commit_lsn, ..append });
        self.last
    }

    /// Writes blocks that are filled with `value`, `value + 1`, and so on.
    pub(super) fn write(&mut self, rig: &mut TestStore, start: u64, count: u64, value: u64) -> u64 {
        let op = write_op(&BufPool::new(0), start, count, value);
        self.append(rig, vec![op])
    }

    pub(super) fn discard(&mut self, rig: &mut TestStore, start: u64, count: u64) -> u64 {
        self.append(rig, vec![RecordOp::Discard { range: range(start, count) }])
    }

    /// Waits until all appended records are durable, and tells the replica that they are committed.
    pub(super) fn commit_all(&mut self, rig: &mut TestStore) {
        if self.last > 0 {
            self.append(rig, Vec::new());
            rig.acked(self.stripe, self.last);
        }
        self.commit = self.last;
        rig.disk_store.advance_commit(self.stripe, Lsn::new(self.commit));
    }

    /// Writes, and commits all records.
    pub(super) fn commit_write(&mut self, rig: &mut TestStore, start: u64, count: u64, value: u64) {
        self.write(rig, start, count, value);
        self.commit_all(rig);
    }

    /// Commits all records, and applies them.
    pub(super) fn apply_all(&mut self, rig: &mut TestStore) {
        self.commit_all(rig);
        rig.drain();
    }

    pub(super) fn read(&self, rig: &mut TestStore, start: u64, count: u64) -> Vec<u64> {
        rig.read(self.stripe, self.epoch, self.commit, range(start, count)).unwrap()
    }
}

pub(super) fn write_op(pool: &BufPool, start: u64, count: u64, value: u64) -> RecordOp {
    let data = data(pool, value, count);
    let crcs = data.chunks_exact(BLOCK_BYTES).map(block_crc).collect();
    RecordOp::Write { range: range(start, count), data, crcs }
}
