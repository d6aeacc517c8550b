//! Tests of a replica's write amplification. Bytes are counted from the submitted operations, by
//! purpose, so the figures are the same on every machine.
#![allow(clippy::unwrap_used, reason = "helpers of tests are not recognised as tests")]

use holdfast_io::{BackendChoice, BufPool, Disk, IoQueue, Op, open_disk};
use holdfast_replica::{
    DiskStore, DiskStoreOptions, Event, FormatOptions, NewVolume, SpareSpace, Tag,
};
use holdfast_types::{
    BLOCK_BYTES, BlockNo, BlockRange, Epoch, Generation, HistoryId, Lsn, NodeId, RECORD_BLOCKS_MAX,
    ReplicaId, SLOT_BLOCKS, VolumeId, block_crc,
};
use holdfast_wire::{Append, Fence, Record, RecordOp, StreamSession};
use std::{collections::BTreeMap, path::Path};

const MIB: u64 = 1 << 20;
const BLOCK: u64 = BLOCK_BYTES as u64;
const VOLUME: VolumeId = VolumeId::from_u128(1);
const HISTORY: HistoryId = HistoryId::from_u128(2);
const EPOCH: Epoch = Epoch::new(1);

/// The default WAL size and limits, and a written area of 4 GiB, are all divided by this factor. An
/// apply pass then touches each map page as often as at full scale.
const SCALE: u64 = 16;
const AREA_SLOTS: u64 = 65536 / SCALE;
/// Enough single-block writes for an apply pass to run several times. A pass starts at a third of
/// the limit, and each block is charged as two.
const WRITES: u64 = 10 * 8192 / SCALE;
/// The number of writes in one append, which is half of the queue depth of 32.
const TOGETHER: u64 = 16;

/// A replica with a minimal engine, which commits each record as soon as it is durable.
struct Rig {
    disk: Box<dyn Disk>,
    disk_store: DiskStore,
    pool: BufPool,
    queue: IoQueue,
    events: Vec<Event>,
    last: u64,
    acked: u64,
    /// The bytes and operations written for each purpose, which is the top two bytes of the token.
    written: BTreeMap<(char, u8), (u64, u64)>,
    /// The number of reads.
    reads: u64,
    rng: u64,
}

impl Rig {
    fn new(root: &Path, blocks: u64) -> Self {
        let pool = BufPool::new(64 << 20);
        let mut disk = open_disk(root, BackendChoice::Auto, std::slice::from_ref(&pool)).unwrap();
        let segment_bytes = (64 * MIB / SCALE) as u32;
        let format = FormatOptions { segment_bytes, segments: 16, capacity_bytes: None };
        DiskStore::format(&mut *disk, &format).unwrap();
        let options = DiskStoreOptions {
            unapplied_bytes_max: 256 * MIB / SCALE,
            payload_cache_bytes: 16 * MIB / SCALE,
            map_cache_bytes: 64 * MIB,
            spare: SpareSpace::default(),
            slots_bytes_max: DiskStoreOptions::SLOTS_BYTES,
        };
        let (disk_store, _) = DiskStore::open(&mut *disk, pool.clone(), options).unwrap();
        let mut rig = Self {
            disk,
            disk_store,
            pool,
            queue: IoQueue::new(),
            events: Vec::new(),
            last: 0,
            acked: 0,
            written: BTreeMap::new(),
            reads: 0,
            rng: 1,
        };
        let new = NewVolume {
            volume: VOLUME,
            replica: ReplicaId::random(),
            history: HISTORY,
            blocks,
            encrypted: false,
        };
        rig.disk_store.create_volume(Tag(0), &new);
        rig.until(|event| matches!(event, Event::VolumeChanged { .. }));
        let fence = Fence {
            volume: VOLUME,
            history: HISTORY,
            epoch: EPOCH,
            node: NodeId::from_u128(1),
            encrypted: false,
        };
        rig.disk_store.fence(Tag(1), &fence);
        rig.until(|event| matches!(event, Event::Promised { .. }));
        rig.append(vec![RecordOp::EpochStart]);
        rig
    }

    fn turn(&mut self) {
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
        self.disk_store.drain_events(&mut self.events);
        for event in &self.events {
            if let Event::Ack(ack) = event {
                self.acked = self.acked.max(ack.durable_lsn.get());
            }
            assert!(!matches!(event, Event::Refused { .. } | Event::DiskFailed(_)), "{event:?}");
        }
    }

    fn until(&mut self, pick: impl Fn(&Event) -> bool) {
        while !self.events.iter().any(&pick) {
            self.events.clear();
            self.turn();
        }
        self.events.clear();
    }

    fn append(&mut self, ops: Vec<RecordOp>) {
        let prev_lsn = Lsn::new(self.last);
        let records = ops.into_iter().map(|op| {
            self.last += 1;
            Record { lsn: Lsn::new(self.last), epoch: EPOCH, op }
        });
        self.disk_store.append(Append {
            volume: VOLUME,
            history: HISTORY,
            epoch: EPOCH,
            generation: Generation::new(1),
            session: StreamSession(1),
            prev_epoch: if prev_lsn == Lsn::ZERO { Epoch::ZERO } else { EPOCH },
            prev_lsn,
            records: records.collect(),
            commit_lsn: Lsn::new(self.acked),
        });
    }

    fn write(&self, block: u64, count: u64) -> RecordOp {
        let range = BlockRange::new(BlockNo::new(block), count);
        let mut data = self.pool.alloc(range.bytes() as usize);
        data.fill(block as u8);
        let crc = block_crc(&data[..BLOCK_BYTES]);
        RecordOp::Write { range, data: data.freeze(), crcs: (0..count).map(|_| crc).collect() }
    }

    /// Writes `ranges` in one append once there are enough credits, and then waits until at most
    /// `depth` records are in flight.
    fn batch(&mut self, ranges: &[(u64, u64)], depth: u64) {
        let need: u64 = ranges.iter().map(|(_, count)| BLOCK + count * BLOCK).sum();
        loop {
            let credits = self.disk_store.credits();
            if credits.wal_bytes >= need && credits.slots >= 8 * ranges.len() as u64 {
                break;
            }
            if credits.slots < 8 * ranges.len() as u64 {
                let (block, count) = ranges[0];
                self.disk_store.reserve(
                    Tag(2),
                    VOLUME,
                    BlockRange::new(BlockNo::new(block), count),
                );
                self.until(|event| matches!(event, Event::Reserved { .. }));
                self.disk_store.unreserve_all(VOLUME);
            } else {
                self.events.clear();
                self.turn();
            }
        }
        let ops = ranges.iter().map(|(block, count)| self.write(*block, *count)).collect();
        self.append(ops);
        loop {
            self.events.clear();
            self.turn();
            self.disk_store.advance_commit(VOLUME, Lsn::new(self.acked));
            if self.last - self.acked <= depth {
                break;
            }
        }
    }

    fn random(&mut self, below: u64) -> u64 {
        self.rng = self.rng.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.rng >> 33) % below
    }

    fn drain(&mut self) {
        while self.acked < self.last {
            self.events.clear();
            self.turn();
        }
        self.disk_store.advance_commit(VOLUME, Lsn::new(self.acked));
        self.disk_store.drain();
        while !self.disk_store.is_drained() {
            self.events.clear();
            self.turn();
        }
    }

    /// Returns the write amplification for `given` bytes of client data, and prints it by purpose.
    fn ratio(&self, what: &str, given: u64) -> f64 {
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

/// Overwrites random blocks in a prefilled area of a volume with `volume_blocks` blocks. Returns
/// the write amplification and the number of reads per write.
fn random_writes(volume_blocks: u64) -> (f64, f64) {
    let root = tempfile::tempdir().unwrap();
    let mut rig = Rig::new(root.path(), volume_blocks);
    for slot in 0..AREA_SLOTS {
        rig.batch(&[(slot * SLOT_BLOCKS as u64, SLOT_BLOCKS as u64)], 64);
    }
    rig.drain();
    rig.written.clear();
    rig.reads = 0;
    for _ in 0..WRITES / TOGETHER {
        let area = AREA_SLOTS * SLOT_BLOCKS as u64;
        let ranges: Vec<_> = (0..TOGETHER).map(|_| (rig.random(area), 1)).collect();
        rig.batch(&ranges, TOGETHER);
    }
    rig.drain();
    let bytes = rig.ratio(&format!("random blocks of {volume_blocks}"), WRITES * BLOCK);
    (bytes, rig.reads as f64 / WRITES as f64)
}

/// Each block is written to the WAL and to its slot, plus a share of a frame header and of the map
/// pages.
#[test]
fn small_writes_have_a_write_amplification_just_above_two() {
    let (ratio, reads) = random_writes(AREA_SLOTS * SLOT_BLOCKS as u64);
    assert!(ratio < 2.4, "{ratio}");
    assert!(reads > 0.0 && reads < 0.1, "{reads} reads of the log for each block");
}

/// Unmapped ranges add no write amplification.
#[test]
fn small_writes_to_a_volume_of_a_tebibyte_cost_the_same() {
    let (ratio, _) = random_writes((1 << 40) / BLOCK);
    assert!(ratio < 2.4, "{ratio}");
}

/// Whole slots are written directly to the data area, and only their metadata goes to the WAL.
#[test]
fn large_writes_have_a_write_amplification_near_one() {
    let root = tempfile::tempdir().unwrap();
    let mut rig = Rig::new(root.path(), 1 << 16);
    let count = RECORD_BLOCKS_MAX as u64;
    let writes = 512;
    for i in 0..writes {
        rig.batch(&[(i * count % (1 << 14), count)], 4);
    }
    rig.drain();
    let ratio = rig.ratio("whole slots", writes * count * BLOCK);
    assert!(ratio < 1.05, "{ratio}");
}

/// Replaced slots are freed while the writer continues, even though whole-slot writes hardly fill
/// the WAL.
#[test]
fn repeated_overwrites_use_little_space() {
    let root = tempfile::tempdir().unwrap();
    let mut rig = Rig::new(root.path(), 1 << 16);
    let count = RECORD_BLOCKS_MAX as u64;
    for i in 0..800 {
        rig.batch(&[(i * count % 1024, count)], 0);
    }
    let used = rig.disk_store.disk_space().used_bytes / MIB;
    assert!(used < 120, "{used} MiB for 4 that were written fifty times");
}
