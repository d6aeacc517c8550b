//! The options, events and reports of the disk store's public interface.

use holdfast_io::DiskError;
use holdfast_types::{
    BlockMask, Epoch, EpochSpan, HistoryId, Lsn, ReplicaId, SLOT_BLOCKS, SlotNo, StripeId,
};
use holdfast_wire::{
    Ack, Promise, Record, Refusal, StreamSession,
    catchup::{SlotCopy, SourceState},
    snapshot::{SnapshotReply, SourceMap},
};
use std::sync::Arc;

pub use crate::store::StoreError;
pub use holdfast_wire::ReadSegments;

/// A caller-chosen id that matches a call to the [`Event`] that answers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Tag(pub u64);

/// Allocation state in address order. Each run is a block count and whether those blocks hold data.
pub type Extents = Vec<(u64, bool)>;

/// The layout that a disk is formatted with.
#[derive(Clone, Debug)]
pub struct FormatOptions {
    /// Bytes of a WAL segment; a multiple of 1 MiB.
    pub segment_bytes: u32,
    /// Segments in the WAL's ring; at least 4.
    pub segments: u32,
    /// Maximum size of the slot area in bytes, or `None` to use all available space. In a directory
    /// the data file grows towards this size. A device has it from the start.
    pub capacity_bytes: Option<u64>,
}

/// Runtime settings of a disk store.
#[derive(Clone, Debug)]
pub struct DiskStoreOptions {
    /// Limit on WAL bytes that are logged but not applied, above which backpressure delays appends
    /// (default 256 MiB).
    pub unapplied_bytes_max: u64,
    /// Memory budget for the payload of unapplied records. The rest is read back from the WAL.
    pub payload_cache_bytes: u64,
    /// Memory budget for map pages, including dirty ones.
    pub map_cache_bytes: u64,
    /// How much free space the data area retains, and for how long.
    pub spare: SpareSpace,
    /// Maximum data in one reply to a replica that is fetching slots. A single slot may exceed it.
    pub slots_bytes_max: usize,
}

impl DiskStoreOptions {
    /// The production value of `slots_bytes_max`.
    pub const SLOTS_BYTES: usize = COPY_BYTES_MAX;

    /// Returns options with these limits, and with the production values of the others.
    #[must_use]
    pub fn new(unapplied_bytes_max: u64, payload_cache_bytes: u64, map_cache_bytes: u64) -> Self {
        let (spare, slots_bytes_max) = (SpareSpace::default(), Self::SLOTS_BYTES);
        Self { unapplied_bytes_max, payload_cache_bytes, map_cache_bytes, spare, slots_bytes_max }
    }
}

/// The policy for preallocating and returning free space. The default suits production.
#[derive(Clone, Copy, Debug)]
pub struct SpareSpace {
    /// Minimum number of slots by which the data area grows (default 1024, or 64 MiB). Two to three
    /// times this amount is kept ready for writes.
    pub step_slots: u64,
    /// How long excess free space is kept before it is returned, because freed space is often
    /// reused at once (default 3 s).
    pub for_ms: u64,
    /// After this long, excess space is returned gradually even if the disk is busy (default 60 s).
    pub at_most_ms: u64,
}

impl Default for SpareSpace {
    fn default() -> Self {
        Self { step_slots: 1024, for_ms: 3000, at_most_ms: 60_000 }
    }
}

/// A replica to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewVolume {
    /// The volume that the replica belongs to.
    pub stripe: StripeId,
    /// The id of the new replica.
    pub replica: ReplicaId,
    /// The volume's history.
    pub history: HistoryId,
    /// Size in blocks, until a resize record changes it. Use 0 if the log will supply the size.
    pub blocks: u64,
    /// Whether the volume is encrypted, so that each block has authentication metadata.
    pub encrypted: bool,
}

/// A notification from the disk store, or its answer to a call.
#[derive(Debug)]
pub enum Event {
    /// Records are on stable storage.
    Ack(Ack),
    /// An append was refused; nothing of it was logged.
    Refused {
        /// The volume that the append was for.
        stripe: StripeId,
        /// The session on which the append arrived.
        session: StreamSession,
        /// The reason for the rejection.
        refusal: Refusal,
    },
    /// Answer to [`DiskStore::fence`](super::DiskStore::fence).
    Promised {
        /// The tag of the call.
        tag: Tag,
        /// The promise, on stable storage.
        result: Result<Promise, Refusal>,
    },
    /// Answer to [`DiskStore::truncate`](super::DiskStore::truncate).
    Truncated {
        /// The tag of the call.
        tag: Tag,
        /// The truncation is on stable storage.
        result: Result<(), Refusal>,
    },
    /// Answer to [`DiskStore::read`](super::DiskStore::read).
    Read {
        /// The tag of the call.
        tag: Tag,
        /// The data of exactly the requested blocks.
        result: Result<ReadSegments, ReadError>,
    },
    /// Answer to [`DiskStore::status`](super::DiskStore::status).
    Status {
        /// The tag of the call.
        tag: Tag,
        /// Runs that cover the requested range, or only its beginning if there are too many.
        result: Result<Extents, ReadError>,
    },
    /// Answer to [`DiskStore::reserve`](super::DiskStore::reserve).
    Reserved {
        /// The tag of the call.
        tag: Tag,
        /// Whether the range can be written. If so, its space stays reserved until the write.
        granted: bool,
    },
    /// Answer to [`DiskStore::create_volume`](super::DiskStore::create_volume), [`DiskStore::delete_volume`](super::DiskStore::delete_volume),
    /// [`DiskStore::set_floor`](super::DiskStore::set_floor), [`DiskStore::reset`](super::DiskStore::reset) and
    /// [`DiskStore::begin_history`](super::DiskStore::begin_history).
    VolumeChanged {
        /// The tag of the call.
        tag: Tag,
        /// On success, the change is durable.
        result: Result<(), StoreError>,
    },
    /// Answer to [`DiskStore::source_open`](super::DiskStore::source_open).
    SourceOpened {
        /// The tag of the call.
        tag: Tag,
        /// The state of the source replica.
        result: Result<SourceState, ReadError>,
    },
    /// Answer to [`DiskStore::source_slots`](super::DiskStore::source_slots).
    SourceSlots {
        /// The tag of the call.
        tag: Tag,
        /// The slots in address order, the slot to resume from (`None` at the end), and the
        /// source's applied LSN, which no returned slot is newer than.
        result: Result<(Vec<SlotCopy>, Option<SlotNo>, Lsn), ReadError>,
    },
    /// Answer to [`DiskStore::source_records`](super::DiskStore::source_records).
    SourceRecords {
        /// The tag of the call.
        tag: Tag,
        /// The records in order from the requested LSN, the epoch of the preceding record, and the
        /// highest LSN known to be committed.
        result: Result<(Vec<Record>, Epoch, Lsn), ReadError>,
    },
    /// Answer to [`DiskStore::fill`](super::DiskStore::fill).
    Filled {
        /// The tag of the call.
        tag: Tag,
        /// On success, all slots are stored and become durable with the next checkpoint. After an
        /// error, some of them may be stored.
        result: Result<(), FillError>,
    },
    /// Answer to [`DiskStore::fill_done`](super::DiskStore::fill_done).
    FillDone {
        /// The tag of the call.
        tag: Tag,
        /// On success, the log's new starting point is durable.
        result: Result<(), FillError>,
    },
    /// Answer to [`DiskStore::settle_all`](super::DiskStore::settle_all).
    SettledAll {
        /// The tag of the call.
        tag: Tag,
        /// The applied LSN. The log holds no records above it.
        result: Result<Lsn, Refusal>,
    },
    /// Answer to [`DiskStore::digest`](super::DiskStore::digest).
    Digest {
        /// The tag of the call.
        tag: Tag,
        /// The slots in address order.
        result: Result<Vec<SlotDigest>, ReadError>,
    },
    /// Answer to [`DiskStore::begin_pass`](super::DiskStore::begin_pass).
    PassBegun {
        /// The tag of the call.
        tag: Tag,
        /// The map to fetch next.
        result: Result<FillPass, FillError>,
    },
    /// Answer to [`DiskStore::snapshot_request`](super::DiskStore::snapshot_request).
    Snapshot {
        /// The tag of the call.
        tag: Tag,
        /// The reply to the request, or the reason that it failed.
        result: Result<SnapshotReply, ReadError>,
    },
    /// Space credits increased after a shortage.
    CreditsGrew,
    /// The disk failed and nothing more will be logged. This event is emitted once.
    DiskFailed(DiskError),
}

/// Why a read failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The replica rejected the read.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A block does not match its checksum, even after a retry.
    #[error("block {block} does not match its checksum")]
    Corrupt {
        /// The number of the corrupt block in the volume.
        block: u64,
    },
    /// The version at the requested LSN has been overwritten by later records.
    #[error("the replica has already applied LSN {applied}, which is beyond the requested LSN")]
    Overwritten {
        /// The highest LSN that is applied or being applied.
        applied: Lsn,
    },
    /// The device failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// The desired geometry and location of a disk's WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WantedLog {
    /// Bytes of a segment; a multiple of 1 MiB.
    pub segment_bytes: u32,
    /// Segments; at least 4.
    pub segments: u32,
    /// Whether the WAL belongs on its dedicated disk instead of the data disk.
    pub apart: bool,
    /// Whether to wait until the current WAL has been filled once. A disk that is rarely written
    /// does not need a larger one.
    pub once_used: bool,
    /// The size of the whole drive, which limits the space that it keeps for a log on another disk.
    pub drive_bytes: u64,
}

/// The result of recovering a disk.
#[derive(Clone, Debug)]
pub struct RecoveryReport {
    /// Records found in the WAL and indexed.
    pub records: u64,
    /// Bytes of WAL read.
    pub wal_bytes: u64,
    /// A human-readable explanation of where and why the log ended.
    pub end: String,
    /// Whether the WAL may have lost acknowledged entries. If so, the disk's replicas do not vote.
    pub suspect: bool,
}

/// A replica's state, for status and tools.
#[derive(Clone, Debug)]
pub struct VolumeReport {
    /// The volume that the replica belongs to.
    pub stripe: StripeId,
    /// The id of this replica.
    pub replica: ReplicaId,
    /// The volume's history.
    pub history: HistoryId,
    /// Size in blocks.
    pub blocks: u64,
    /// Whether the volume is encrypted, so that each block has authentication metadata.
    pub encrypted: bool,
    /// Highest epoch promised.
    pub promised: Epoch,
    /// Last record held.
    pub last_lsn: Lsn,
    /// The highest LSN on stable storage.
    pub durable_lsn: Lsn,
    /// The highest LSN known to be committed.
    pub commit_lsn: Lsn,
    /// The highest LSN applied to the slot store.
    pub applied_lsn: Lsn,
    /// The replica is incomplete until its log reaches this LSN. It exceeds `applied_lsn` while a
    /// catch-up is unfinished, and from a reset until the replica has its lost records again.
    pub fetched_lsn: Lsn,
    /// First LSN of each epoch.
    pub epochs: Vec<EpochSpan>,
    /// Whether the replica may have lost acknowledged records or promises.
    pub suspect: bool,
    /// Whether a map page was damaged. Such a replica is permanently suspect and must be deleted.
    pub map_lost: bool,
    /// Whether the replica may answer fences. A suspect replica may not until it has an upper bound
    /// on its lost promises ([`DiskStore::set_floor`](super::DiskStore::set_floor)).
    pub floored: bool,
    /// The highest epoch promised to an engine since the disk was opened, or zero if none.
    pub heard: Epoch,
    /// The replica's label ([`DiskStore::set_replica_label`](super::DiskStore::set_replica_label)).
    pub replica_label: Arc<[u8]>,
}

/// Maximum number of slots in one [`digest`](super::DiskStore::digest) (4 GiB of data). It bounds the
/// reply (5 MiB) and the duration of the call.
pub const DIGEST_SLOTS_MAX: u64 = 65536;

/// Maximum duration of a hold. It is far longer than a comparison takes between two renewals.
pub const HOLD_MS_MAX: u64 = 60_000;

/// What a replica holds of a slot at some LSN, as read back from its device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotDigest {
    /// The slot's address in the volume.
    pub slot: SlotNo,
    /// Blocks present.
    pub mask: BlockMask,
    /// The `block_crc` of each present block, mixed with any authentication metadata. Absent blocks
    /// have zero.
    pub crcs: [u32; SLOT_BLOCKS],
}

/// The reason that fetched slots could not be stored.
#[derive(Clone, Debug, thiserror::Error)]
pub enum FillError {
    /// The replica is missing, is suspect, or has unapplied records. [`Refusal::Full`] means that
    /// too many calls are in progress.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The disk has too little free space for the slots.
    #[error("the disk is full")]
    Full,
    /// The source's reply is invalid.
    #[error("invalid reply from the catch-up source: {0}")]
    Malformed(&'static str),
    /// The source omitted blocks that are missing or unreadable here.
    #[error("the replica needs whole slots")]
    NoBase,
    /// The replica is a clone, and can share its origin's data once that has caught up.
    #[error("the clone waits for the replica of its origin on the same disk")]
    AwaitsOrigin,
    /// A page of the replica's own map cannot be read.
    #[error("the replica's map cannot be read: {0}")]
    Map(#[from] ReadError),
}

/// The slots that a sink is to fetch next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FillPass {
    /// The map to fetch from.
    pub map: SourceMap,
    /// The sink has the map's slots up to this LSN.
    pub above: Lsn,
}

/// Maximum payload of one reply. A single record may exceed it.
pub(crate) const COPY_BYTES_MAX: usize = 4 << 20;
