//! The sizes and fault mix of a cluster, drawn from its seed.

use super::{DiskCapacity, fault::FaultMix};
use crate::{disk::DiskOptions, plan::Trim, rng::SimRng, scenario::disk_store::draw_options};
use holdfast_replica::{DiskStoreOptions, FormatOptions};
use holdfast_types::{Qos, SLOT_BYTES};

const MIB: u64 = 1 << 20;
/// The initial data slots of a nearly full disk. This is just above the minimum for a format, and
/// too few for the volumes, which are larger in such runs. They all fit once the space is returned.
const TIGHT_SLOTS: std::ops::Range<u64> = 129..136;
const TIGHT_VOLUMES: u64 = 2;
const TIGHT_BLOCKS: std::ops::Range<u64> = 1150..1450;
/// The percentage of clusters with several volumes whose nodes have two disks.
const TWO_DISKS_PERCENT: u32 = 60;
/// The percentage of two-disk clusters in which each disk has a shard of its own.
const SHARDS_PERCENT: u32 = 70;
/// The percentage of clusters in which nodes relay volumes.
const RELAYS_PERCENT: u32 = 25;
/// In this percentage of the runs, volumes have limits and different weights.
const LIMITED_PERCENT: u32 = 15;
/// The percentage of clusters with relays in which clients identify their connections.
const IDENTIFIED_PERCENT: u32 = 50;
/// The percentage of seeds in which replies and uncommitted records wait for memory.
const SHORT_OF_MEMORY_PERCENT: u32 = 25;
/// One in this many seeds has encrypted volumes.
const ENCRYPTED_EVERY: u64 = 4;
/// The size of a disk's data area, without and with snapshots. At quiescence it holds everything.
const DATA_BYTES: u64 = 16 * MIB;
const SNAPSHOT_DATA_BYTES: u64 = 96 * MIB;
/// A millisecond in simulated time.
pub(super) const MS: u64 = 1_000_000;
/// A second in simulated time.
pub(super) const SECOND: u64 = 1000 * MS;

#[derive(Clone, Debug)]
pub(super) struct ClusterParams {
    /// Nodes, each of which votes in the metadata group.
    pub(super) nodes: usize,
    /// Replicas of each volume, on the first nodes.
    pub(super) replicas: usize,
    pub(super) min_replicas: u8,
    pub(super) volumes: usize,
    /// The second volume has only one replica.
    pub(super) has_lone_volume: bool,
    /// Blocks of each volume at first.
    pub(super) blocks: u64,
    pub(super) lease_ms: u64,
    pub(super) shrink_after_ms: u64,
    /// The percentage of messages to and from the metadata group that are slow.
    pub(super) slow_metadata_percent: u32,
    pub(super) clients: usize,
    /// The maximum number of requests that a client has in flight.
    pub(super) depth: usize,
    /// A client's maximum think time between two requests.
    pub(super) think_ns: u64,
    /// The length of the fault phase after trimming. The next field is its length before trimming.
    pub(super) fault_phase_ns: u64,
    pub(super) drawn_fault_phase_ns: u64,
    /// Messages are serialised instead of being passed as values.
    pub(super) coded: bool,
    /// The first fault of the run damages a log.
    pub(super) damage_first: bool,
    pub(super) fault_mix: FaultMix,
    /// One in this many acknowledgements is checked against the durable disk images.
    pub(super) compare_every: u64,
    /// The slots that are available on each disk until other users return their space.
    pub(super) tight_slots: Option<u64>,
    /// How long a replica may be unavailable before it is replaced. It is set only if there are
    /// spare nodes or disks.
    pub(super) replace_after_ms: Option<u64>,
    /// Disks of each node.
    pub(super) disks: usize,
    /// The disks of a node are the parts of one drive.
    pub(super) divided: bool,
    /// Reads overflow from a busy replica.
    pub(super) overflows: bool,
    /// Shards of each node.
    pub(super) shards: usize,
    /// The nodes have no memory to share, so each holder gets only what it may always use.
    pub(super) is_short_of_memory: bool,
    /// Nodes relay volumes, and engines move while clients stay connected.
    pub(super) relays: bool,
    /// Clients identify their connections, as a device does. All of them write, and they move
    /// between nodes. In the other clusters with relays, each volume has one writer, which stays on
    /// its node: a relay resends the writes of anonymous clients, so those can take effect twice or
    /// late.
    pub(super) identified: bool,
    /// All volumes are encrypted, with keys and salts from this seed.
    pub(super) encrypted: Option<u64>,
    /// How the operator uses snapshots and clones, if at all.
    pub(super) snapshots: Option<SnapshotParams>,
    pub(super) disk: DiskOptions,
    pub(super) format: FormatOptions,
    pub(super) disk_store: DiskStoreOptions,
    /// The settings of engines, by their epoch modulo two. A low weight gets a small share.
    pub(super) qos: [Qos; 2],
}

/// How an operator uses snapshots.
#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotParams {
    /// The longest time between two operations.
    pub(super) every_ns: u64,
    /// The number of snapshots that a volume keeps.
    pub(super) kept: usize,
    /// The weight of reverts among a hundred other operations.
    pub(super) reverts: u64,
    /// The number of writable clones in a run, at most.
    pub(super) clones: usize,
}

impl SnapshotParams {
    /// Four seeds in a row, one of them encrypted, use snapshots, and the next four do not.
    fn of(seed: u64) -> Option<Self> {
        let mut rng = SimRng::of(seed, "snapshot parameters");
        (seed / ENCRYPTED_EVERY % 2 == 1).then(|| Self {
            every_ns: (100 * MS) << rng.within(0..4),
            kept: rng.within(2..7) as usize,
            reverts: [0, 5, 15, 40][rng.within(0..4) as usize],
            clones: rng.within(0..3) as usize,
        })
    }
}

impl ClusterParams {
    /// Draws the parameters of `seed`, and applies `trim`.
    pub(super) fn of(seed: u64, disk_capacity: DiskCapacity, trim: &Trim) -> Self {
        let mut params =
            Self::draw(&mut SimRng::of(seed, "cluster"), disk_capacity, SnapshotParams::of(seed));
        // Volumes are small, so responses must be too, for catch-ups to span several responses and
        // sources.
        let slots = 1 << SimRng::of(seed, "answers").within(0..7);
        params.disk_store.slots_bytes_max = slots * SLOT_BYTES;
        // With relays, too few clients write to fill a disk.
        params.relays = disk_capacity != DiskCapacity::Little
            && SimRng::of(seed, "relays").percent(RELAYS_PERCENT);
        params.identified =
            params.relays && SimRng::of(seed, "identified").percent(IDENTIFIED_PERCENT);
        params.is_short_of_memory = SimRng::of(seed, "memory").percent(SHORT_OF_MEMORY_PERCENT);
        params.encrypted = (seed % ENCRYPTED_EVERY == 1).then_some(seed);
        let mut rng = SimRng::of(seed, "limits");
        if rng.percent(LIMITED_PERCENT) {
            let limited = Qos { max_iops: rng.within(50..400), weight: 10_000, ..Qos::default() };
            params.qos = [limited, Qos { max_bytes_per_s: 4 * MIB, weight: 1, ..Qos::default() }];
        }
        if SimRng::of(seed, "shards").percent(SHARDS_PERCENT) {
            params.shards = params.disks;
        }
        params.trimmed(trim)
    }

    fn draw(
        rng: &mut SimRng,
        disk_capacity: DiskCapacity,
        snapshots: Option<SnapshotParams>,
    ) -> Self {
        let nodes = match rng.within(0..10) {
            0..7 => 3,
            7..9 => 4,
            _ => 5,
        };
        let segments = rng.within(4..6) as u32;
        let ring = MIB * u64::from(segments);
        let data = if snapshots.is_some() { SNAPSHOT_DATA_BYTES } else { DATA_BYTES };
        let tight_percent = match disk_capacity {
            DiskCapacity::Drawn => 12,
            DiskCapacity::Little => 100,
            DiskCapacity::Divided => 0,
        };
        let tight_slots = rng.percent(tight_percent).then(|| rng.within(TIGHT_SLOTS));
        let (volumes, blocks) = match tight_slots {
            Some(_) => (TIGHT_VOLUMES, rng.within(TIGHT_BLOCKS)),
            None => (rng.within(1..3), rng.within(160..320)),
        };
        let fault_phase_ns = SECOND * rng.within(10..25);
        let mut params = Self {
            nodes,
            replicas: if nodes == 5 && rng.percent(50) { 5 } else { 3 },
            min_replicas: rng.within(1..3) as u8,
            volumes: volumes as usize,
            has_lone_volume: false,
            blocks,
            lease_ms: rng.within(400..1200),
            shrink_after_ms: rng.within(800..4000),
            clients: rng.within(3..6) as usize,
            depth: 4,
            slow_metadata_percent: 10,
            think_ns: MS * rng.within(2..40),
            fault_phase_ns,
            drawn_fault_phase_ns: fault_phase_ns,
            coded: rng.percent(30),
            damage_first: rng.percent(20),
            fault_mix: FaultMix::draw(rng),
            compare_every: 211,
            tight_slots,
            disk: DiskOptions {
                device: rng.percent(20),
                capacity_bytes: ring + ring / 16 + data + 2 * MIB,
            },
            format: FormatOptions {
                segment_bytes: MIB as u32,
                segments,
                capacity_bytes: Some(data - MIB),
            },
            disk_store: draw_options(rng),
            replace_after_ms: None,
            disks: 1,
            divided: disk_capacity == DiskCapacity::Divided,
            overflows: disk_capacity == DiskCapacity::Divided,
            shards: 1,
            is_short_of_memory: false,
            relays: false,
            identified: false,
            encrypted: None,
            qos: Default::default(),
            snapshots,
        };
        // The volumes may share a disk or have one each. Nearly full disks are sized for both
        // volumes together, so such nodes have only one.
        if params.volumes > 1 && params.tight_slots.is_none() && rng.percent(TWO_DISKS_PERCENT) {
            params.disks = 2;
        }
        if params.divided {
            (params.volumes, params.disks, params.disk.device) = (2, 2, false);
        }
        if params.tight_slots.is_none()
            && (params.nodes > params.replicas || params.disks > 1 && !params.divided)
        {
            params.replace_after_ms = Some(rng.within(200..2500));
        }
        params
    }

    /// Returns the space that other users initially occupy on each disk.
    pub(super) fn taken_bytes(&self) -> u64 {
        let ring = u64::from(self.format.segments) * u64::from(self.format.segment_bytes);
        // Add the segment indexes.
        let ring = ring + ring / 32;
        let left = |slots| ring + (slots + 1) * holdfast_types::SLOT_BYTES as u64;
        let tight = self.tight_slots.filter(|_| !self.disk.device);
        tight.map_or(0, |slots| self.disk.capacity_bytes.saturating_sub(left(slots)))
    }

    fn trimmed(self, trim: &Trim) -> Self {
        let until_ns = trim.until.map_or(u64::MAX, |until_ms| until_ms * MS);
        Self {
            volumes: Trim::limit(trim.volumes, self.volumes),
            clients: Trim::limit(trim.clients, self.clients),
            fault_phase_ns: self.fault_phase_ns.min(until_ns),
            ..self
        }
    }
}
