//! The shard runtime. A shard is a thread that owns some of a node's disks, the replicas on them,
//! the engines of some attached volumes, and their client connections. The logic is in
//! [`crate::shard`]. This module supplies the disks, sockets, clock and tasks.
//!
//! [`ShardHandle::spawn`] starts a node's shards and returns a handle, which any thread may use and
//! which routes each call. Code that runs on a shard's thread gets a [`Shard`] instead, from which
//! a frontend obtains a volume as a [`holdfast_block::BlockDevice`].

mod alarm;
mod attached;
mod backoff;
mod commit_feed;
mod devices;
mod driver;
mod handle;
mod inbound;
mod inspect;
mod load;
mod local;
mod peers;
mod progress;
mod proposal;
mod qos;
mod remote;
mod routes;
mod runtime_io;
mod sets;
mod shard;
mod siblings;
mod snapshots;
mod status;
mod stripes;
mod thread;
mod wake;

pub use crate::{
    core::{
        BOUNDS_US, Histogram, Latencies, OPS_MAX, PAUSE_MS_MAX, REQUEST_BYTES_MAX, SnapshotAction,
        SnapshotError, SnapshotPoint, StateName, StopReason, VolumeCounters,
    },
    error::{
        AttachError, DetachError, DiskChangeError, ReplicaError, ResizeError, ShardGone, SpawnError,
    },
    shard::{AttachVolume, MemberSpec, PEER_SILENT_MS, ReplicaList, RequestQueue, SetAnswer},
};
pub use commit_feed::{CommitBatch, CommitFeed};
pub use handle::ShardHandle;
pub use inbound::INBOUND_MAX;
pub use load::{Census, CpuTimes, IoTotals, ShardUsage, VolumeLoad};
pub use progress::EngineFindings;
pub use proposal::SetProposal;
pub use shard::Shard;
pub use status::{
    CatchUpStatus, DiskCounters, DiskStatus, MemberState, MemberStatus, PeerStatus, ShardStatus,
    StreamStatus, VolumeStatus,
};
pub use thread::ShardThread;

use crate::core::WINDOW_BYTES_MAX;
use holdfast_io::{BufPool, Disk};
use holdfast_replica::{DiskStore, RecoveryReport};
use holdfast_types::NodeId;
use std::time::Duration;
use tokio::sync::mpsc;

/// The timeout for an attach to reach the serving state. Recovering a local log takes at most 2 s,
/// and waiting out an earlier lease 1 s.
pub const ATTACH_MAX: Duration = Duration::from_secs(30);
/// The timeout for a detach to drain its requests in flight. The remaining requests fail.
pub const DETACH_DRAIN_MAX: Duration = Duration::from_secs(10);
/// The timeout for disks to apply their logs and checkpoint at shutdown. The next start replays
/// whatever remains.
pub const SHUTDOWN_DRAIN_MAX: Duration = Duration::from_secs(20);
/// How long a shutdown waits for disks that complete nothing. Their logs are durable already.
const SHUTDOWN_STALL_MAX: Duration = Duration::from_secs(5);

/// The maximum bytes queued for one peer. A returning replica may be sent the engine's whole window
/// at once, and other messages need space beside it.
const SEND_QUEUE_BYTES_MAX: usize = WINDOW_BYTES_MAX + WINDOW_BYTES_MAX / 8;

/// The components of a shard. They are created on the shard's own thread, because buffers and disks
/// cannot move between threads. All shards of a node must be given the same settings.
pub struct ShardParts {
    /// The shard's buffer pool.
    pub pool: BufPool,
    /// The disks that the shard owns.
    pub disks: Vec<DiskParts>,
    /// The node that the shard belongs to.
    pub node: NodeId,
    /// Length of the leases that this node grants, in milliseconds.
    pub lease_ms: u64,
    /// The time in milliseconds after which an engine proposes to remove a member that is not
    /// streaming from the replica set.
    pub shrink_after_ms: u64,
    /// The time in microseconds for which a busy shard polls before it sleeps.
    pub poll_us: u64,
    /// The bounded channel for replica set proposals, which the receiver forwards to the metadata
    /// group. If it is full, the proposal waits without blocking the shard.
    pub proposals: mpsc::Sender<SetProposal>,
}

/// One disk of a shard.
pub struct DiskParts {
    /// The disk's path, for logs and status.
    pub label: String,
    /// The I/O backend that executes the disk store's operations.
    pub disk: Box<dyn Disk>,
    /// The disk store, opened with the shard's buffer pool.
    pub disk_store: DiskStore,
    /// The result of recovering the disk store.
    pub recovery: RecoveryReport,
    /// The time at which this process locked the disk, on [`holdfast_io::BootClock`]. Leases that a
    /// previous process granted are counted from then, so they expire while the log is replayed.
    pub locked_ms: u64,
}
