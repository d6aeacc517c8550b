//! A whole replica on one disk: the shipping disk store, behind the smallest engine
//! that can drive one. A volume's set has one member, so what the disk store
//! acknowledges is committed; the engine tells it so soon, late or much later.
//!
//! Everything is small (segments, ring, limits, volumes), so that rounds,
//! checkpoints, recycling and full disks come all the time.

mod client;
mod crash;
mod damage;
mod events;
mod format;
mod lifecycle;
mod log_move;
mod node;
mod starved_reads;

pub use lifecycle::{enumerate, plan, run_seed};

use super::spare;
use crate::{
    counters::Counts,
    disk::{DiskOptions, SimDisk},
    invariants::Violation,
    model::Model,
    rng::SimRng,
    trace::Trace,
};
use holdfast_io::BufPool;
use holdfast_replica::{DiskStoreOptions, FormatOptions};
use node::Node;

const MIB: u64 = 1 << 20;
/// What a world's buffers come from: more than everything that can be in flight.
const POOL_BYTES: usize = 32 << 20;

/// Why a stretch of simulated time ended early.
#[derive(Debug)]
pub(crate) enum StopReason {
    /// An invariant does not hold.
    Violation(Violation),
    /// The power failed.
    PowerLost,
    /// The disk latched as failed; the process gives it up.
    DiskFailed,
    /// The disk was damaged on purpose, and does not open.
    Unreadable,
}

impl From<Violation> for StopReason {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

/// Sizes of one world, drawn from its seed.
#[derive(Clone, Debug)]
struct ReplicaParams {
    disk: DiskOptions,
    format: FormatOptions,
    disk_store: DiskStoreOptions,
}

impl ReplicaParams {
    fn draw(rng: &mut SimRng) -> Self {
        let segments = rng.within(4..7) as u32;
        // A log that gets another shape has two rings for a while, if there is room for them.
        let two_rings = rng.percent(50);
        let ring = MIB * u64::from(segments);
        let data = MIB * rng.within(10..24);
        let device = rng.percent(25);
        Self {
            disk: DiskOptions {
                device,
                capacity_bytes: ring + data + MIB * if two_rings { 11 } else { 3 },
            },
            format: FormatOptions {
                segment_bytes: MIB as u32,
                segments,
                capacity_bytes: rng.percent(50).then_some(data - MIB),
            },
            disk_store: DiskStoreOptions {
                unapplied_bytes_max: MIB * rng.within(1..3),
                payload_cache_bytes: (64 << 10) * rng.within(1..16),
                map_cache_bytes: (64 << 10) * rng.within(1..4),
                spare: spare::draw(rng),
                slots_bytes_max: DiskStoreOptions::SLOTS_BYTES,
            },
        }
    }
}

/// One disk, the node on it while it runs, and what the world knows about both.
pub struct World {
    shape: ReplicaParams,
    disk: SimDisk,
    model: Model,
    rng: SimRng,
    trace: Trace,
    pool: BufPool,
    node: Option<Node>,
    now_ms: u64,
    /// Turns of work in a life at most.
    turns_max: u64,
    /// A fault that excuses errors (never wrong data) is on the disk.
    damaged: bool,
    /// What happened.
    pub counters: Counts,
}

impl World {
    /// A formatted disk, perhaps one whose format was cut short at first.
    pub fn new(seed: u64, trace: Trace) -> Result<Self, Violation> {
        let mut rng = SimRng::of(seed, "replica");
        let shape = ReplicaParams::draw(&mut rng);
        let pool = BufPool::new(POOL_BYTES);
        let (disk, counts) = format::ready(seed, &shape, &pool, &trace)?;
        Ok(Self {
            shape,
            disk,
            model: Model::default(),
            rng,
            trace,
            pool,
            node: None,
            now_ms: 0,
            turns_max: u64::MAX,
            damaged: false,
            counters: counts,
        })
    }
}
