//! A disk store with one replica on a real directory.

use holdfast_io::{BackendChoice, BufPool, Disk, IoQueue, Op, open_disk};
use holdfast_replica::{
    DiskStore, DiskStoreOptions, Event, FormatOptions, NewVolume, RecoveryReport, Tag,
};
use holdfast_testkit::pick;
use holdfast_testkit::records::{HISTORY, append, fence, filled_write, range};
use holdfast_types::{BLOCK_BYTES, Lsn, ReplicaId, StripeId};
use holdfast_wire::{Append, RecordOp};
use std::collections::BTreeMap;
use tempfile::TempDir;

pub(crate) const MIB: u64 = 1 << 20;
pub(crate) const BLOCK: u64 = BLOCK_BYTES as u64;
pub(crate) const VOLUME: StripeId = StripeId::from_u128(1);

/// A replica with a minimal engine in epoch 1.
pub(crate) struct RealDiskStore {
    disk: Box<dyn Disk>,
    pub(crate) disk_store: DiskStore,
    pub(crate) pool: BufPool,
    queue: IoQueue,
    events: Vec<Event>,
    pub(crate) last: u64,
    pub(crate) acked: u64,
    /// The bytes and operations written for each purpose, which is the top two bytes of the token.
    pub(crate) written: BTreeMap<(char, u8), (u64, u64)>,
    /// The number of reads.
    pub(crate) reads: u64,
    root: TempDir,
}

impl RealDiskStore {
    pub(crate) fn new(segment_bytes: u32, options: DiskStoreOptions, blocks: u64) -> Self {
        let format = FormatOptions { segment_bytes, segments: 16, capacity_bytes: None };
        let (mut rig, _) = Self::open(tempfile::tempdir().unwrap(), Some(format), options);
        let replica = ReplicaId::random();
        let new = NewVolume { stripe: VOLUME, replica, history: HISTORY, blocks, encrypted: false };
        rig.disk_store.create_volume(Tag(0), &new);
        rig.until(pick!(Event::VolumeChanged { .. } => ()));
        rig.fence(1);
        rig.append(vec![RecordOp::EpochStart], 0);
        rig
    }

    pub(crate) fn open(
        root: TempDir,
        format: Option<FormatOptions>,
        options: DiskStoreOptions,
    ) -> (Self, RecoveryReport) {
        let pool = BufPool::new(64 << 20);
        let pools = std::slice::from_ref(&pool);
        let mut disk = open_disk(root.path(), BackendChoice::Auto, pools).unwrap();
        if let Some(format) = format {
            DiskStore::format(&mut *disk, &format).unwrap();
        }
        let (disk_store, report) = DiskStore::open(&mut *disk, pool.clone(), options).unwrap();
        let (queue, events, last, acked, written, reads) = Default::default();
        (Self { disk, disk_store, pool, queue, events, last, acked, written, reads, root }, report)
    }

    /// Drops the disk store without draining it.
    pub(crate) fn kill(self) -> TempDir {
        self.root
    }

    pub(crate) fn fence(&mut self, epoch: u64) {
        self.disk_store.fence(Tag(1), &fence(VOLUME, epoch));
        self.until(pick!(Event::Promised { result, .. } => result.clone().unwrap()));
    }

    pub(crate) fn turn(&mut self) {
        let mut done = Vec::new();
        self.disk.wait(&mut done);
        done.into_iter().for_each(|completion| self.disk_store.complete(completion));
        self.disk_store.flush(&mut self.queue);
        for (token, op) in self.queue.drain().collect::<Vec<_>>() {
            self.reads += u64::from(matches!(op, Op::Read { .. }));
            if let Op::Write { bufs, .. } = &op {
                let owner = char::from((token.0 >> 56) as u8);
                let kind = (token.0 >> 48) as u8;
                let sum =
                    self.written.entry((owner, if owner == 'W' { 0 } else { kind })).or_default();
                sum.0 += bufs.iter().map(|buf| buf.len() as u64).sum::<u64>();
                sum.1 += 1;
            }
            self.queue.push(token, op);
        }
        self.disk.submit(&mut self.queue);
        self.events.clear();
        self.disk_store.drain_events(&mut self.events);
        for event in &self.events {
            if let Event::Ack(ack) = event {
                self.acked = self.acked.max(ack.durable_lsn.get());
            }
            assert!(!matches!(event, Event::Refused { .. } | Event::DiskFailed(_)), "{event:?}");
        }
    }

    /// Runs turns until one of them yields an event that `pick` accepts.
    pub(crate) fn until<T>(&mut self, pick: impl Fn(&Event) -> Option<T>) -> T {
        loop {
            self.turn();
            if let Some(found) = self.events.iter().find_map(&pick) {
                return found;
            }
        }
    }

    pub(crate) fn append(&mut self, ops: Vec<RecordOp>, commit: u64) {
        let append = append(VOLUME, 1, (self.last, self.last.min(1)), ops);
        self.last += append.records.len() as u64;
        self.disk_store.append(Append { commit_lsn: Lsn::new(commit), ..append });
    }

    /// Writes `ranges` in one append once there are enough credits, and then waits until at most
    /// `depth` records are in flight.
    pub(crate) fn batch(&mut self, ranges: &[(u64, u64)], depth: u64) {
        let need: u64 = ranges.iter().map(|(_, count)| BLOCK + count * BLOCK).sum();
        loop {
            let credits = self.disk_store.credits();
            if credits.wal_bytes >= need && credits.slots >= 8 * ranges.len() as u64 {
                break;
            }
            if credits.slots < 8 * ranges.len() as u64 {
                let (block, count) = ranges[0];
                self.disk_store.reserve(Tag(2), VOLUME, range(block, count));
                self.until(pick!(Event::Reserved { .. } => ()));
                self.disk_store.unreserve_all(VOLUME);
            } else {
                self.turn();
            }
        }
        let write = |&(at, count): &_| filled_write(&self.pool, range(at, count), at as u8);
        self.append(ranges.iter().map(write).collect(), self.acked);
        loop {
            self.turn();
            self.disk_store.advance_commit(VOLUME, Lsn::new(self.acked));
            if self.last - self.acked <= depth {
                break;
            }
        }
    }

    pub(crate) fn drain(&mut self) {
        while self.acked < self.last {
            self.turn();
        }
        self.disk_store.advance_commit(VOLUME, Lsn::new(self.acked));
        self.disk_store.drain();
        while !self.disk_store.is_drained() {
            self.turn();
        }
    }

    /// Returns the write amplification for `given` bytes of client data, and prints it by purpose.
    pub(crate) fn ratio(&self, what: &str, given: u64) -> f64 {
        let mut all = 0;
        for (purpose, (bytes, ops)) in &self.written {
            println!(
                "{what}: {purpose:?} {:.3} ({bytes} bytes, {ops} writes)",
                *bytes as f64 / given as f64
            );
            all += bytes;
        }
        println!("{what}: {:.3}", all as f64 / given as f64);
        all as f64 / given as f64
    }
}
