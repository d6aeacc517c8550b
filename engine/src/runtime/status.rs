//! A shard's state as the management API shows it.

use crate::core::{Latencies, LinkState, MemberView, StateName, StopReason, VolumeCounters};
use holdfast_replica::{
    CatchUpProgress, DiskSpace, LogSpace, MapCacheUsage, PullReport, RecoveryReport, VolumeReport,
};
use holdfast_types::{DiskId, Epoch, Generation, Lsn, NodeId, ReplicaId, StripeId};
use holdfast_wire::Credits;
use std::{fmt, time::Duration};

/// The status of a shard. The statuses of a node's shards can be collected into one.
#[derive(Clone, Debug, Default)]
pub struct ShardStatus {
    /// The disks that the shard owns.
    pub disks: Vec<DiskStatus>,
    /// The attached volumes, including those whose engine has stopped but has not been detached
    /// yet.
    pub volumes: Vec<VolumeStatus>,
    /// The other nodes.
    pub peers: Vec<PeerStatus>,
    /// The streams from remote engines to local replicas.
    pub streams: Vec<StreamStatus>,
    /// The local replicas that are catching up.
    pub catch_ups: Vec<CatchUpStatus>,
    /// Volumes whose local replica may have lost a promise. No lease is extended until
    /// [`super::ShardHandle::floor_leases`] has been called for them.
    pub unfloored: Vec<StripeId>,
}

impl FromIterator<Self> for ShardStatus {
    fn from_iter<I: IntoIterator<Item = Self>>(shards: I) -> Self {
        let mut all = Self::default();
        for Self { disks, volumes, peers, streams, catch_ups, unfloored } in shards {
            all.disks.extend(disks);
            all.volumes.extend(volumes);
            all.peers.extend(peers);
            all.streams.extend(streams);
            all.catch_ups.extend(catch_ups);
            // The shards share their granter, so each reports the same volumes.
            all.unfloored = unfloored;
        }
        all.volumes.sort_by_key(|status| status.volume);
        all
    }
}

/// The status of the connection to another node, as seen from this one.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// The other node.
    pub node: NodeId,
    /// The address at which this node contacts the peer.
    pub address: String,
    /// Whether the peer answers lease renewals.
    pub alive: bool,
    /// The remaining time of the lease that the peer granted, in milliseconds.
    pub lease_ms: u64,
    /// Why the last connection failed, if none is open.
    pub error: Option<String>,
}

/// A stream from a remote engine to a local replica.
#[derive(Clone, Debug)]
pub struct StreamStatus {
    /// The volume that the replica belongs to.
    pub stripe: StripeId,
    /// The local replica.
    pub replica: ReplicaId,
    /// The engine's node.
    pub from: NodeId,
    /// The bytes that are queued for sending to the engine.
    pub queued_bytes: usize,
}

/// A local replica that is catching up.
#[derive(Clone, Debug)]
pub struct CatchUpStatus<Id = StripeId> {
    /// The volume that the replica belongs to.
    pub volume: Id,
    /// The node that the replica fetches from.
    pub source: Option<NodeId>,
    /// The name of the current phase.
    pub state: &'static str,
    /// The last LSN in the replica's log.
    pub last: Lsn,
    /// The progress so far.
    pub progress: CatchUpProgress,
    /// The elapsed time in milliseconds.
    pub for_ms: u64,
}

/// The status of a disk.
#[derive(Clone, Debug)]
pub struct DiskStatus<Id = DiskId> {
    /// The id that is stored on the disk.
    pub disk: Id,
    /// The index of the shard that owns the disk.
    pub shard: usize,
    /// The disk's path, as the caller of [`super::ShardHandle::spawn`] named it.
    pub label: String,
    /// A description of the disk's I/O backend.
    pub backend: String,
    /// The space that the disk can currently promise to engines.
    pub credits: Credits,
    /// Operations in flight on the device.
    pub in_flight: usize,
    /// The cause of the disk's failure, or `None` if it has not failed.
    pub failure: Option<String>,
    /// The result of WAL recovery when the disk was opened.
    pub recovery: RecoveryReport,
    /// The state of each replica on the disk.
    pub replicas: Vec<VolumeReport>,
    /// The used and free space of the disk's data area.
    pub space: DiskSpace,
    /// The size and free space of the disk's WAL.
    pub log: LogSpace,
    /// The size and the counters of the disk's map cache.
    pub map_cache: MapCacheUsage,
    /// See [`holdfast_replica::DiskStore::background_rate`].
    pub background_rate: Option<u64>,
    /// The I/O counters since the disk was opened.
    pub work: DiskCounters,
}

/// The I/O counters of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounters {
    /// Completed operations.
    pub operations: u64,
    /// Completed operations that failed.
    pub errors: u64,
    /// The total time of all operations. Its increase divided by that of `operations` is the mean
    /// latency.
    pub took: Duration,
    /// The bytes of the completed reads.
    pub read_bytes: u64,
}

/// The status of an attached volume.
#[derive(Clone, Debug)]
pub struct VolumeStatus<Id = StripeId> {
    /// The volume that this status describes.
    pub volume: Id,
    /// The index of the shard that runs the volume's engine.
    pub shard: usize,
    /// The lifecycle state of the volume's engine.
    pub state: StateName,
    /// The reason why the engine stopped, or `None` while it runs.
    pub stopped: Option<StopReason>,
    /// The engine's epoch.
    pub epoch: Epoch,
    /// The highest committed LSN.
    pub commit_lsn: Lsn,
    /// The last LSN that was assigned.
    pub last_lsn: Lsn,
    /// Requests submitted and not yet answered.
    pub in_flight: usize,
    /// Open sessions.
    pub sessions: usize,
    /// The generation of the current replica set.
    pub generation: Generation,
    /// Committed size in blocks.
    pub blocks: u64,
    /// Whether reads are covered by leases; they wait otherwise.
    pub has_lease: bool,
    /// Whether a commit quorum is streaming. Writes wait otherwise.
    pub has_quorum: bool,
    /// The volume's replicas, as the engine sees them.
    pub members: Vec<MemberStatus>,
    /// The I/O counters since the volume was attached.
    pub counters: VolumeCounters,
    /// The latency histograms since the volume was attached.
    pub latencies: Latencies,
}

/// The status of one replica of an attached volume.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// The replica's identifier.
    pub replica: ReplicaId,
    /// The node that holds the replica.
    pub node: NodeId,
    /// The disk that holds the replica.
    pub disk: DiskId,
    /// Whether the replica votes on commits.
    pub voter: bool,
    /// The replica's replication state, as the engine sees it.
    pub state: MemberState,
    /// The highest LSN that the replica is known to hold durably.
    pub matched: Lsn,
    /// The number of records that the replica has not acknowledged, or `None` unless it is
    /// streaming.
    pub lag: Option<u64>,
    /// The remaining time in milliseconds of the lease from the replica's node, or `None` if the
    /// replica is on the engine's own shard.
    pub lease_ms: Option<u64>,
    /// The bytes that are queued for sending to the replica.
    pub queued_bytes: usize,
    /// The replica's last refusal, or the reason why it has no stream.
    pub error: Option<String>,
}

/// The replication state of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// The replica is unreachable, or is waiting for a retry after a refusal.
    Down,
    /// The replica is being fenced, or its log is being reconciled.
    Joining,
    /// The replica is fetching missing records from another replica.
    CatchingUp,
    /// The replica receives each record directly from the engine.
    Streaming,
    /// The replica cannot keep up with the writes, and is demoted to a learner where possible.
    Slow,
    /// The replica has failed permanently.
    Lost,
}

impl From<&MemberView> for MemberState {
    fn from(view: &MemberView) -> Self {
        match view.link {
            LinkState::Down => Self::Down,
            LinkState::Lost => Self::Lost,
            _ if view.slow => Self::Slow,
            LinkState::Fencing | LinkState::Promised | LinkState::Truncating => Self::Joining,
            LinkState::Streaming => Self::Streaming,
            LinkState::Behind => Self::CatchingUp,
        }
    }
}

impl CatchUpStatus {
    pub(super) fn new(pull: PullReport, now_ms: u64) -> Self {
        let PullReport { stripe, source, state, last, progress } = pull;
        let source = source.map(|source| source.node);
        let for_ms = progress.began_ms.map_or(0, |began_ms| now_ms.saturating_sub(began_ms));
        Self { volume: stripe, source, state, last, progress, for_ms }
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Down => "down",
            Self::Joining => "joining",
            Self::CatchingUp => "catching-up",
            Self::Streaming => "streaming",
            Self::Slow => "slow",
            Self::Lost => "lost",
        })
    }
}
