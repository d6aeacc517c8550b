//! The write-ahead log by itself, driven the way a disk store drives it: appends with
//! payload, with external data and with neither, groups of frames in flight,
//! checkpoints that carry live entries forward and recycle; then power cuts,
//! kills, and damage.

mod check;
mod node;

pub use check::{plan, run_seed};

use crate::{
    counters::Counts,
    disk::{DiskOptions, SimDisk},
    invariants::Violation,
    model::WriteId,
    rng::SimRng,
    trace::Trace,
};
use holdfast_io::{BufPool, Disk, OpenMode};
use holdfast_types::BlockNo;
use holdfast_wal::{RecoveryStart, Ring, RingConfig, StreamId};

/// The segment sizes. Small segments are recycled often, and large ones let a checkpoint carry more
/// entries forward.
const SEGMENT_BYTES: [u32; 3] = [512 << 10, 1 << 20, 2 << 20];
/// The number of segments in the ring, which is the minimum.
const SEGMENTS: u32 = 4;
/// Bytes of the largest ring and its indexes.
const RING_BYTES_MAX: u64 = 9 << 20;
/// Blocks that external data is written to, in the file beside the log.
const EXTERNAL_BLOCKS: u64 = 256;
/// The space for the ring, the external data and the superblock.
const CAPACITY_BYTES: u64 = RING_BYTES_MAX + (2 << 20);

/// An entry as it was appended.
#[derive(Clone, Copy, Debug)]
struct LoggedEntry {
    /// The sequence number of the append, which is also the write id of its payload.
    serial: u64,
    /// Blocks of payload, or of external data.
    blocks: u64,
    /// First block of external data.
    external: Option<u64>,
}

/// The expected state of the log, which survives crashes.
#[derive(Clone, Debug)]
struct LogModel {
    /// The recovery start in the durable superblock. `next_start` is that of a write in flight.
    start: RecoveryStart,
    next_start: Option<(RecoveryStart, usize)>,
    /// Entries from `start` on, in the order of their appends.
    entries: Vec<LoggedEntry>,
    /// The number of `entries` that are known to be durable.
    durable: usize,
    last_serial: u64,
}

/// A log's disk and reference model.
pub struct LogWorld {
    disk: SimDisk,
    model: LogModel,
    rng: SimRng,
    trace: Trace,
    pool: BufPool,
    stream: StreamId,
    config: RingConfig,
    indexed: bool,
    /// The run's event counters.
    pub counters: Counts,
    /// The durable mark that the log last reported as recorded.
    recorded_mark: u64,
}

impl LogWorld {
    /// Creates an empty log on a new disk.
    pub fn new(seed: u64, trace: Trace) -> Result<Self, Violation> {
        let mut rng = SimRng::of(seed, "log");
        let device = rng.percent(30);
        let options = DiskOptions { device, capacity_bytes: CAPACITY_BYTES };
        let mut disk = SimDisk::new(seed, options, trace.clone());
        let segment_bytes = SEGMENT_BYTES[rng.within(0..SEGMENT_BYTES.len() as u64) as usize];
        let config = RingConfig { segment_bytes, segments: SEGMENTS };
        let indexed = rng.percent(80);
        let mut id = [0; 16];
        id[..8].copy_from_slice(&rng.bits().to_le_bytes());
        let stream = StreamId::from_bytes(id);
        let mut created = None;
        for name in ["wal", "external", "superblock"] {
            let file = disk.open(name, OpenMode::CreateNew);
            let Ok(file) = file else { unreachable!("an empty disk takes files") };
            if name == "wal" {
                let ring = Ring { file, base: WAL_BASE, config, stream, indexed };
                created = Some(holdfast_wal::Wal::create(&mut disk, ring));
            }
        }
        let Some(Ok(start)) = created else { unreachable!("a healthy disk takes a log") };
        Ok(Self {
            disk,
            model: LogModel {
                start,
                next_start: None,
                entries: Vec::new(),
                durable: 0,
                last_serial: 0,
            },
            rng,
            trace,
            pool: BufPool::new(8 << 20),
            stream,
            config,
            indexed,
            counters: Counts::default(),
            recorded_mark: 0,
        })
    }
}

/// The offset of the ring. On a raw device it follows the superblock.
const WAL_BASE: u64 = 8192;
/// The offset of external data. On a raw device it follows the ring.
const EXTERNAL_BASE: u64 = WAL_BASE + RING_BYTES_MAX;

/// The content of block `index` of the payload of append `serial`.
fn fill(serial: u64, index: u64, into: &mut [u8]) {
    WriteId(serial).fill(BlockNo::new(index), into);
}
