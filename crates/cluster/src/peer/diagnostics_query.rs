//! Queries for live figures and diagnoses. The encoding is positional, so a released type never
//! changes.

use super::{DiskPace, HealthHistory, PathFault, RebuildReport, released::ReleasedVitals};
use holdfast_engine::runtime::{IoTotals, VolumeCounters};
use holdfast_meta::VolumeSummary;
use holdfast_types::{
    DiskId, DriveId, Epoch, Generation, NodeId, ReplicaId, StripeId, VolumeId, waits::OverdueWait,
};
use holdfast_wire::DriveReport;
use serde::{Deserialize, Serialize};

/// A volume, a restricted node that does not reach its engine, and for how many milliseconds.
pub type CutOffUser = (VolumeId, NodeId, u64);

/// A query about a node's load or health.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiagnosticsQuery {
    /// Returns the node's current load sample.
    Load,
    /// Lists where the node's engines and replicas deviate from the catalogue.
    Exceptions,
    /// Observes the node and its engines of `volumes` for a moment, and pings `peers` meanwhile.
    Probe { volumes: Vec<VolumeId>, peers: Vec<NodeId> },
    /// Returns a volume's throttled time since its engine started, if that engine is on this node.
    Throttled(VolumeId),
    /// Returns the node's [`ReleasedVitals`].
    Vitals,
    /// Returns the node's health history, unless its last survey is still the one at `known_ms`.
    History { known_ms: u64 },
    /// Observes the map caches of the node's disks for as long as a probe takes.
    MapCaches,
    /// Returns the node's [`ReleasedVitals`] and its unusable access files.
    VitalsAndFiles,
    /// Like `VitalsAndFiles`, and also returns the orphans, the overdue waits and the disks' paces.
    VitalsAndOrphans,
    /// Lists the failing paths from the node to running nodes.
    PathFaults,
    /// Lists the volumes whose clients have long waited at the node's engines and relays.
    LongWaits,
    /// Checks whether the node fails to apply the committed changes of the catalogue promptly.
    CatalogueLags,
    /// Announces the failing paths of an idle compute node, at feature level 8.
    AnnouncePathFaults { from: NodeId, faults: Vec<PathFault> },
    /// Reads a stripe's replica set linearizably, for a node whose own catalogue lags.
    CurrentSet(StripeId),
    /// Probes the paths to these nodes now, and lists the nodes that do not answer.
    TestPaths(Vec<NodeId>),
    /// Lists the disks that lack memory for unwritten payload, over the time that a probe takes.
    ShortOfMemory,
    /// Collects the reports of the node's drives, over the time that a probe takes.
    Drives,
}

/// The response to the [`DiagnosticsQuery`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiagnosticsResponse {
    Load(LoadSample),
    Exceptions(Exceptions),
    Probe(ProbeReport),
    Throttled(Option<ThrottledSample>),
    Vitals(ReleasedVitals),
    History(Option<HealthHistory>),
    MapCaches(Vec<MapCacheSample>),
    VitalsAndFiles(ReleasedVitals, Vec<(String, String)>),
    VitalsAndOrphans(
        Box<ReleasedVitals>,
        Vec<(String, String)>,
        Vec<String>,
        Vec<OverdueWait>,
        Vec<(DriveId, DiskPace)>,
    ),
    PathFaults(Vec<PathFault>),
    /// The longest wait of each stripe in milliseconds, and the restricted nodes that are cut off.
    LongWaits(Vec<(StripeId, u64)>, Vec<CutOffUser>),
    CatalogueLags(bool),
    /// To a query that returns nothing.
    Done,
    /// Absent if the node lags too, or if the volume is gone.
    CurrentSet(Option<CurrentSet>),
    TestPaths(Vec<NodeId>),
    ShortOfMemory(Vec<DriveId>),
    /// Several reports for each part of a drive.
    Drives(Vec<(DriveId, DriveReport)>),
}

/// A stripe's epoch and voters, for a node that cannot read them from its own catalogue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CurrentSet {
    pub epoch: Epoch,
    pub generation: Generation,
    pub members: Vec<ReplicaId>,
}

impl CurrentSet {
    pub fn of(stripe: &VolumeSummary) -> Self {
        let members = stripe.set.members.iter().map(|member| member.replica).collect();
        Self { epoch: stripe.epoch, generation: stripe.set.generation, members }
    }
}

/// A disk's [`holdfast_replica::MapCacheUsage`], with only the hits and misses of an interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapCacheSample {
    pub drive: DriveId,
    pub limit_bytes: u64,
    pub used_bytes: u64,
    pub map_bytes: u64,
    pub hits: u64,
    pub misses: u64,
}

/// The time for which a volume's requests have waited for its limits, and for its share of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThrottledSample {
    pub limit_us: u64,
    pub share_us: u64,
}

impl ThrottledSample {
    pub fn between(earlier: VolumeCounters, later: VolumeCounters) -> Self {
        Self {
            limit_us: later.limited_ns.saturating_sub(earlier.limited_ns) / 1000,
            share_us: later.yielded_ns.saturating_sub(earlier.yielded_ns) / 1000,
        }
    }
}

/// The work that a node has done in a short interval.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadSample {
    pub interval_us: u64,
    pub shards: Vec<ShardSample>,
    /// Only the volumes that are not idle.
    pub volumes: Vec<VolumeSample>,
    pub disks: Vec<DiskSample>,
    pub rebuilds: Vec<RebuildSample>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSample {
    /// Absent if the kernel has no scheduler statistics.
    pub cpu: Option<CpuTime>,
    pub engines: u64,
    pub disks: u64,
}

/// The scheduler's account of a shard's thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuTime {
    /// The time on a core, without busy polling.
    pub run_us: u64,
    /// The time for which the thread was runnable but had no core.
    pub wait_us: u64,
}

impl CpuTime {
    /// The time for which the thread had work, by which shards are ranked.
    pub fn demand_us(self) -> u64 {
        self.run_us.saturating_add(self.wait_us)
    }
}

/// The requests that were completed in an interval. See [`IoTotals`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IoSample {
    pub reads: u64,
    pub read_bytes: u64,
    pub read_us: u64,
    pub writes: u64,
    pub write_bytes: u64,
    pub write_us: u64,
    pub errors: u64,
}

impl From<IoTotals> for IoSample {
    fn from(totals: IoTotals) -> Self {
        let IoTotals { reads, read_bytes, read_us, writes, write_bytes, write_us, errors } = totals;
        Self { reads, read_bytes, read_us, writes, write_bytes, write_us, errors }
    }
}

impl IoSample {
    pub fn requests(&self) -> u64 {
        self.reads.saturating_add(self.writes)
    }

    pub fn bytes(&self) -> u64 {
        self.read_bytes.saturating_add(self.write_bytes)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSample {
    pub stripe: StripeId,
    pub shard: u16,
    pub io: IoSample,
    pub in_flight: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSample {
    pub drive: DriveId,
    pub shard: u16,
    pub failure: Option<String>,
    pub work: DiskWork,
    pub in_flight: u64,
    /// The used and the available bytes; absent for a failed disk.
    pub space: Option<(u64, u64)>,
    pub log_percent: u8,
    pub trend: Option<Trend>,
}

/// The operations that a disk has completed in an interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskWork {
    pub operations: u64,
    /// The time that operations spent in flight during the interval, including unfinished ones.
    pub took_us: u64,
}

/// The growth of a disk's used space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trend {
    pub bytes_per_day: i64,
    /// The length of the history.
    pub window_s: u64,
}

/// A local replica that is being rebuilt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildSample {
    pub stripe: StripeId,
    pub source: Option<NodeId>,
    pub progress: RebuildReport,
}

/// Where a node deviates from the catalogue. A healthy node lists only its disks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exceptions {
    /// The open disks, each with whether it has failed.
    pub disks: Vec<(DiskId, bool)>,
    /// The replicas that the catalogue places on the node and that it does not have.
    pub absent: Vec<ReplicaId>,
    /// Local replicas that may have lost acknowledged records.
    pub suspect: Vec<ReplicaId>,
    /// The replicas that the node's engines do not stream to, with the name of their state.
    pub lagging: Vec<(ReplicaId, String)>,
    /// The stripes that are attached to the node and have no serving engine, or whose clients have
    /// long waited at the node.
    pub not_serving: Vec<StripeId>,
}

/// What a node has observed during a probe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeReport {
    pub window_us: u64,
    /// The shard that `cpu` and `loop_delay_us` describe, if the node has several: the busiest one
    /// with an engine or replica of the probed volumes, or else the busiest of all.
    pub shard: Option<u16>,
    pub cpu: Option<CpuTime>,
    /// The mean time that the shard took to answer a call. Latencies that the node measures include
    /// delays of this order, which are the fault of neither a disk nor the network.
    pub loop_delay_us: u64,
    /// Each disk's work, in consecutive slices of the window.
    pub disks: Vec<(DriveId, Vec<DiskWork>)>,
    pub volumes: Vec<VolumeTrace>,
    /// The shortest round trip to each peer that answered a ping, in microseconds.
    pub round_trips: Vec<(NodeId, u64)>,
    /// The peers that renewed their leases at some time in the window.
    pub reachable: Vec<NodeId>,
    /// The other peers, with the error of the last connection.
    pub unreachable: Vec<(NodeId, String)>,
    /// The number of client connections that the node allows and the remedy, if all are in use.
    pub connection_limit: Option<(u64, String)>,
}

/// What an engine has done during a probe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeTrace {
    pub volume: VolumeId,
    pub io: IoSample,
    /// The lowest number of requests in flight that was seen.
    pub in_flight_min: u64,
    pub sessions: u64,
    pub members: Vec<MemberTrace>,
    pub throttled: ThrottledSample,
}

/// How a replica has kept up with its engine during a probe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberTrace {
    pub node: NodeId,
    pub drive: DriveId,
    /// The mean time from sequencing a record to its acknowledgement, if it could be estimated.
    pub ack_us: Option<u64>,
    /// The percentage of time for which the connection could not take all data for the replica.
    pub backlog_percent: u8,
    /// The percentage of time for which writes waited for space in the replica's write-ahead log.
    pub log_wait_percent: u8,
}
