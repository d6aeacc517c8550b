//! Runs a disk store on an in-memory disk, behind synchronous calls.

use crate::target::shared_pool;
use holdfast_io::{Disk as _, IoQueue};
use holdfast_replica::{
    DiskStore, DiskStoreOptions, Event, FormatOptions, NewVolume, ReadError, RecoveryReport,
    StoreError, Tag,
};
use holdfast_testkit::disk::{Image, TestDisk};
use holdfast_testkit::pick;
use holdfast_testkit::records::{self, HISTORY, filled_write, fills, range};
use holdfast_types::{BlockRange, Epoch, Lsn, ReplicaId, StripeId};
use holdfast_wire::{Promise, RecordOp, Refusal};

/// A disk store that is still busy after this many turns is considered hung. Each disk operation
/// takes one turn.
const TURNS_MAX: usize = 20_000;

/// The limits are small, so that a small workload reaches them.
fn options() -> DiskStoreOptions {
    DiskStoreOptions::new(1 << 20, 256 << 10, 256 << 10)
}

/// A disk store with its disk.
pub(crate) struct FuzzedStore {
    pub(crate) disk: TestDisk,
    pub(crate) disk_store: DiskStore,
    events: Vec<Event>,
    queue: IoQueue,
    next_tag: u64,
}

impl FuzzedStore {
    /// Formats a new disk and opens it.
    pub(crate) fn format() -> Self {
        let mut disk = TestDisk::over(Image::default());
        let format =
            FormatOptions { segment_bytes: 1 << 20, segments: 4, capacity_bytes: Some(64 << 20) };
        if let Err(error) = DiskStore::format(&mut disk, &format) {
            panic!("cannot format an empty disk: {error}");
        }
        match Self::open(disk) {
            Ok((rig, _)) => rig,
            Err(error) => panic!("a newly formatted disk does not open: {error}"),
        }
    }

    pub(crate) fn open(mut disk: TestDisk) -> Result<(Self, RecoveryReport), StoreError> {
        let (disk_store, report) = DiskStore::open(&mut disk, shared_pool(), options())?;
        let (events, queue) = (Vec::new(), IoQueue::new());
        Ok((Self { disk, disk_store, events, queue, next_tag: 1 }, report))
    }

    /// Returns an unused request tag.
    pub(crate) fn tag(&mut self) -> Tag {
        self.next_tag += 1;
        Tag(self.next_tag)
    }

    /// Delivers completions to the disk store, submits its new operations and collects its events.
    pub(crate) fn turn(&mut self) {
        let mut done = Vec::new();
        self.disk.poll(&mut done);
        for completion in done {
            self.disk_store.complete(completion);
        }
        self.disk_store.flush(&mut self.queue);
        self.disk.submit(&mut self.queue);
        self.disk_store.drain_events(&mut self.events);
    }

    /// Runs turns until no disk operation is in flight.
    pub(crate) fn settle(&mut self) {
        for _ in 0..TURNS_MAX {
            self.turn();
            if self.disk.in_flight() == 0 {
                return;
            }
        }
        panic!("the disk store never became idle");
    }

    /// Runs turns until `pick` accepts an event, and removes that event. Returns `None` if the disk
    /// store becomes idle first.
    pub(crate) fn wait<T>(&mut self, pick: impl Fn(&Event) -> Option<T>) -> Option<T> {
        for _ in 0..TURNS_MAX {
            if let Some(at) = self.events.iter().position(|event| pick(event).is_some()) {
                return pick(&self.events.remove(at));
            }
            self.turn();
            if self.disk.in_flight() == 0 && self.events.iter().all(|event| pick(event).is_none()) {
                return None;
            }
        }
        panic!("the disk store never became idle")
    }

    /// Applies and checkpoints all committed records. Returns whether the drain completed.
    pub(crate) fn drain(&mut self) -> bool {
        self.disk_store.drain();
        self.settle();
        self.disk_store.is_drained()
    }

    pub(crate) fn create(&mut self, stripe: StripeId, blocks: u64) {
        let tag = self.tag();
        let replica = ReplicaId::from_u128(u128::from_be_bytes(stripe.to_bytes()) ^ 0xff00);
        let new = NewVolume { stripe, replica, history: HISTORY, blocks, encrypted: false };
        self.disk_store.create_volume(tag, &new);
        self.settle();
    }

    pub(crate) fn fence(
        &mut self,
        stripe: StripeId,
        epoch: u64,
    ) -> Option<Result<Promise, Refusal>> {
        let tag = self.tag();
        self.disk_store.fence(tag, &records::fence(stripe, epoch));
        self.wait(pick!(Event::Promised { tag: of, result } if *of == tag => result.clone()))
    }

    /// Reads a range and returns each block's fill byte. Panics if a block is not uniformly filled.
    pub(crate) fn read(
        &mut self,
        stripe: StripeId,
        epoch: u64,
        at: u64,
        range: BlockRange,
    ) -> Option<Result<Vec<u8>, ReadError>> {
        let tag = self.tag();
        self.disk_store.read(tag, stripe, Epoch::new(epoch), Lsn::new(at), range);
        self.wait(|event| match event {
            Event::Read { tag: of, result } if *of == tag => {
                Some(result.clone().map(|it| fills(&it)))
            }
            _ => None,
        })
    }

    /// Appends records in epoch 1 after the LSN `prev`, which also becomes the commit LSN.
    pub(crate) fn append(&mut self, stripe: StripeId, prev: u64, ops: Vec<RecordOp>) {
        self.disk_store.append(records::append(stripe, 1, (prev, prev.min(1)), ops));
        self.settle();
    }
}

/// A write of blocks that are filled with one byte.
pub(crate) fn write(start: u64, fill: u8, blocks: u64) -> RecordOp {
    filled_write(&shared_pool(), range(start, blocks), fill)
}
