//! The shard: one thread that owns disks, the replicas on them, the engines of
//! the volumes attached here, and their client connections. What it does, and in which order,
//! [`crate::shard`] decides; here are its disks, sockets, clock and tasks.
//!
//! [`Shard::spawn`] starts the thread and gives a [`ShardHandle`], which any
//! thread may use. What runs on the shard gets a [`Shard`], the same thing seen
//! from inside, from which a frontend takes a volume as a
//! [`holdfast_block::BlockDevice`].

mod attached;
mod backoff;
mod devices;
mod driver;
mod handle;
mod hands;
mod inbound;
mod local;
mod peers;
mod proposal;
mod remote;
mod sets;
mod shard;
mod status;
mod vigil;
mod wake;
mod yielding;

pub use crate::{
    core::{
        BOUNDS_US, Histogram, Latencies, REQUEST_BYTES_MAX, StateName, StopReason, VolumeCounters,
    },
    error::{
        AttachError, DetachError, DiskChangeError, ReplicaError, ResizeError, ShardGone, SpawnError,
    },
    shard::{AttachVolume, Desk, MemberSpec, PEER_SILENT_MS, Replicas, SetAnswer},
};
pub use handle::ShardHandle;
pub use inbound::INBOUND_MAX;
pub use proposal::SetProposal;
pub use shard::Shard;
pub use status::{
    CatchUpStatus, DiskStatus, DiskWork, MemberState, MemberStatus, PeerStatus, ShardStatus,
    StreamStatus, VolumeStatus,
};

use crate::core::{APPEND_BYTES_MAX, WINDOW_BYTES_MAX};
use holdfast_io::{BufPool, Disk};
use holdfast_replica::{RecoveryReport, Shelf};
use holdfast_types::NodeId;
use std::time::Duration;
use tokio::sync::mpsc;

/// An attach that has not led to serving by then is given up: recovery of a
/// local log takes at most 2 s, an owed lease 1 s.
pub const ATTACH_MAX: Duration = Duration::from_secs(30);
/// A detach stops waiting for requests in flight after this long; what is left
/// is answered with an error.
pub const DETACH_DRAIN_MAX: Duration = Duration::from_secs(10);
/// A shutdown stops waiting for disks to apply and checkpoint after this long;
/// the next start replays what is left.
pub const SHUTDOWN_DRAIN_MAX: Duration = Duration::from_secs(20);

/// Bytes that may wait for one peer: all that an engine retains, which a replica that
/// returns may be sent at once, and what is said beside it.
const SEND_QUEUE_BYTES_MAX: usize = WINDOW_BYTES_MAX + 2 * APPEND_BYTES_MAX;

/// What a shard is built from; made on the shard's own thread, since buffers and
/// disks are confined to it.
pub struct ShardParts {
    /// The shard's buffers.
    pub pool: BufPool,
    /// Its disks.
    pub disks: Vec<DiskParts>,
    /// The node that it belongs to.
    pub node: NodeId,
    /// Length of the leases that this node grants, in milliseconds.
    pub lease_ms: u64,
    /// A member that has not streamed for so many milliseconds is proposed out of its set.
    pub shrink_after_ms: u64,
    /// For so many microseconds a busy shard looks for news before it sleeps.
    pub poll_us: u64,
    /// Where engines ask for another replica set. Whoever receives asks the metadata
    /// group; bounded, and an engine whose question finds no room asks later.
    pub proposals: mpsc::Sender<SetProposal>,
}

/// One disk of a shard.
pub struct DiskParts {
    /// Where it is, for logs and status: a path.
    pub label: String,
    /// The backend.
    pub disk: Box<dyn Disk>,
    /// The replicas on it, opened with the shard's pool.
    pub shelf: Shelf,
    /// What opening found.
    pub recovery: RecoveryReport,
    /// Since when no other process can use the disk, by [`holdfast_io::BootClock`]. What its replicas
    /// owe of earlier leases is counted from then, and so runs out while their log is read.
    pub locked_ms: u64,
}
