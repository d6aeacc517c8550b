//! Live figures of volumes, nodes and disks, and the summary of the cluster's health.

use super::{Condition, FillStatus, Health, HealthState};
use serde::{Deserialize, Serialize};

/// One sample of the cluster's load. Rates are means over the time since the previous sample, which
/// is between half a second and five seconds. Nodes keep no history of rates, so a chart collects
/// its own samples.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Activity {
    /// When the sample was taken, in milliseconds since the Unix epoch. Two responses with the same
    /// time contain the same sample.
    pub at_ms: u64,
    /// The name of the responding node.
    pub node: String,
    /// The client I/O of all volumes, including those that are not listed.
    pub total: IoRates,
    /// The number of volumes in the cluster.
    pub volume_count: u64,
    /// The number of volumes that completed requests or have requests in flight.
    pub active_volume_count: u64,
    /// The selected volumes: the active ones by rank, then idle ones that are not healthy, then the
    /// other idle ones by name.
    pub volumes: Vec<VolumeActivity>,
    /// All nodes, by name.
    pub nodes: Vec<NodeActivity>,
    /// All disks, by node and path.
    pub disks: Vec<DiskActivity>,
}

/// Client I/O as the engine sees it. A latency runs from a request's arrival at the engine to its
/// reply, so it does not include the network between the client and the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct IoRates {
    /// Completed reads per second.
    pub read_iops: f64,
    /// Completed writes per second, without discards and flushes.
    pub write_iops: f64,
    /// Bytes read per second.
    pub read_bytes_per_s: u64,
    /// Bytes written per second.
    pub write_bytes_per_s: u64,
    /// The mean latency of reads in microseconds; absent if none completed.
    pub read_latency_us: Option<u64>,
    /// The mean latency of writes in microseconds; absent if none completed.
    pub write_latency_us: Option<u64>,
    /// Requests that failed, per second.
    pub errors_per_s: f64,
    /// The requests in flight when the sample was taken.
    pub in_flight: u64,
}

impl IoRates {
    /// Reads plus writes per second.
    #[must_use]
    pub fn iops(&self) -> f64 {
        self.read_iops + self.write_iops
    }

    /// Bytes read plus bytes written per second.
    #[must_use]
    pub fn bytes_per_s(&self) -> u64 {
        self.read_bytes_per_s.saturating_add(self.write_bytes_per_s)
    }

    /// The higher of the two mean latencies.
    #[must_use]
    pub fn latency_us(&self) -> Option<u64> {
        self.read_latency_us.max(self.write_latency_us)
    }
}

/// The load of a volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct VolumeActivity {
    /// The volume's name.
    pub name: String,
    /// The volume's size.
    pub size_bytes: u64,
    /// The name of the node that runs its engine; absent while it is detached.
    pub node: Option<String>,
    /// The volume's health, as in `GET /v1/health`.
    pub health: HealthState,
    /// The volume's client I/O, which is all zero for an idle volume.
    pub io: IoRates,
    /// The replicas that are being rebuilt.
    pub rebuilds: Vec<RebuildActivity>,
}

/// A replica that is being rebuilt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct RebuildActivity {
    /// The name of the replica's node.
    pub node: String,
    /// The name of the node that it copies from, if one has been chosen.
    pub source: Option<String>,
    /// Its progress.
    pub progress: FillStatus,
}

/// The load of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct NodeActivity {
    /// The node's name.
    pub name: String,
    /// The node's zone label; may be empty.
    pub zone: String,
    /// Whether it responded. A node that runs a release before 0.5 is online but has no figures.
    pub online: bool,
    /// The reason why no measurements are available.
    pub error: Option<String>,
    /// The CPU time of its busiest shard, as a percentage of one core and without busy polling. At
    /// 100 that shard cannot serve more I/O.
    pub cpu_percent: Option<f64>,
    /// The percentage of time for which that shard was runnable but waited for a core.
    pub cpu_wait_percent: Option<f64>,
    /// The node's shards, in the order of their numbers; empty if it has no figures.
    pub shards: Vec<ShardActivity>,
    /// The number of volumes whose engine it runs.
    pub engines: u64,
    /// The number of replicas on its disks.
    pub replicas: u64,
    /// The client I/O of its engines.
    pub io: IoRates,
}

/// The load of a shard, which is one data plane thread of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ShardActivity {
    /// The shard's CPU time, as a percentage of one core and without busy polling.
    pub cpu_percent: Option<f64>,
    /// The percentage of time for which it was runnable but waited for a core.
    pub cpu_wait_percent: Option<f64>,
    /// The number of its engines.
    pub engines: u64,
    /// The number of its disks.
    pub disks: u64,
}

/// The load and the space of a disk. Figures are absent while its node does not report them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct DiskActivity {
    /// The disk's id.
    pub id: String,
    /// The name of its node.
    pub node: String,
    /// The directory or device.
    pub path: String,
    /// The number of the shard that owns it.
    pub shard: Option<u16>,
    /// The failure that took it out of service.
    pub failure: Option<String>,
    /// Completed disk operations per second: reads, writes and flushes.
    pub operations_per_s: Option<f64>,
    /// The mean latency of those operations in microseconds; also absent if none completed.
    pub latency_us: Option<u64>,
    /// The operations in flight when the sample was taken.
    pub in_flight: Option<u64>,
    /// The space that data uses.
    pub used_bytes: Option<u64>,
    /// The used space plus the space that is still available for data.
    pub size_bytes: Option<u64>,
    /// The percentage of the write-ahead log that is in use. Writes wait when it is full.
    pub log_percent: Option<u8>,
    /// The trend of `used_bytes`, which is negative while the usage shrinks. The node keeps the
    /// last 24 hours in memory, so the trend is absent for five minutes after a restart.
    pub growth_bytes_per_day: Option<i64>,
    /// The length of the history from which the trend was computed, in seconds.
    pub growth_window_s: Option<u64>,
    /// The seconds until the disk is full if the trend continues; absent if the usage does not grow
    /// or the disk would last for more than ten years.
    pub full_in_s: Option<u64>,
}

/// A summary that answers whether the cluster's data is safe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct HealthSummary {
    /// When it was computed, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The number of volumes in each state of health.
    pub volumes: HealthCounts,
    /// The volumes that are not healthy, the worst first, and at most 100 of them.
    pub unhealthy: Vec<UnhealthyVolume>,
    /// The number of nodes.
    pub node_count: u64,
    /// The names of the nodes that do not respond.
    pub offline_nodes: Vec<String>,
    /// The number of disks.
    pub disk_count: u64,
    /// The ids of the disks that have failed or are missing from a node that responds.
    pub failed_disks: Vec<String>,
    /// Set when the metadata group has no quorum, with the reason. Changes are then refused, and
    /// attached volumes keep serving.
    pub stale: Option<String>,
    /// The conditions, the worst first. Of those about volumes, each category has at most 100.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// The number of conditions, including those that are not listed.
    #[serde(default)]
    pub condition_count: u64,
}

/// Numbers of volumes by health. Their sum is the number of volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct HealthCounts {
    /// The desired number of replicas is in sync.
    pub healthy: u64,
    /// Too few replicas are in sync, and one is being built or is catching up.
    pub rebuilding: u64,
    /// Too few replicas are in sync, and no rebuild is running.
    pub degraded: u64,
    /// One more failure can make the volume unavailable, or it already is.
    pub in_danger: u64,
}

/// A volume that is not healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct UnhealthyVolume {
    /// Its name, or its id if it was deleted and only holds snapshots.
    pub name: String,
    /// Its health and the reason, as in `GET /v1/volumes/{name}`.
    pub health: Health,
}
