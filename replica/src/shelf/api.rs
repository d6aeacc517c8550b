//! What a shelf is asked and what it says.

use super::{
    copy::COPY_BYTES_MAX,
    peer::{FillError, SlotDigest},
};
use holdfast_io::{DiskError, signature::Fingerprint};
use holdfast_types::{Epoch, EpochSpan, HistoryId, Lsn, ReplicaId, SlotNo, VolumeId};
use holdfast_wire::{
    Ack, Promise, Record, Refusal, StreamSession,
    catchup::{Opened, SlotCopy},
};
use std::sync::Arc;

pub use holdfast_wire::ReadSegments;

/// The caller's number for a call that is answered by an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Tag(pub u64);

/// Allocation state in address order: blocks, and whether they hold data.
pub type Extents = Vec<(u64, bool)>;

/// How a disk is laid out; fixed when it is formatted.
#[derive(Clone, Debug)]
pub struct FormatOptions {
    /// Bytes of a WAL segment; a multiple of 1 MiB.
    pub segment_bytes: u32,
    /// Segments in the WAL's ring; at least 4.
    pub segments: u32,
    /// Bytes that slots may take at most; `None`: all that the root has. A
    /// directory's data file grows towards it, a device has it from the start.
    pub capacity_bytes: Option<u64>,
}

/// How a disk is run.
#[derive(Clone, Debug)]
pub struct ShelfOptions {
    /// Logged and not yet applied, in bytes of WAL, before appends wait (default 256 MiB).
    pub unapplied_bytes_max: u64,
    /// Payload of unapplied records kept in memory; above it they are read back from the WAL.
    pub payload_cache_bytes: u64,
    /// Map pages kept in memory, dirty ones included.
    pub map_cache_bytes: u64,
    /// How much free space stays with the data, and for how long.
    pub spare: SpareSpace,
    /// Data in one answer to a replica that fetches slots, but for a single slot that has more.
    pub slots_bytes_max: usize,
}

impl ShelfOptions {
    /// For real disks.
    pub const SLOTS_BYTES: usize = COPY_BYTES_MAX;
}

/// What becomes of free space. The default is for real disks.
#[derive(Clone, Copy, Debug)]
pub struct SpareSpace {
    /// Slots that the data area grows by at least (default 1024, 64 MiB). Two to three times as
    /// much is kept ready to be written.
    pub step_slots: u64,
    /// More than that is given back when it has been there for so long: what is freed may be
    /// used again at once (default 3 s).
    pub for_ms: u64,
    /// After so long a little is given back also while the disk is in use (default 60 s).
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
    /// The volume.
    pub volume: VolumeId,
    /// This copy.
    pub replica: ReplicaId,
    /// The volume's history.
    pub history: HistoryId,
    /// Size in blocks, until a record of the log says another; 0 where the log is to say it.
    pub blocks: u64,
    /// Its engines encrypt: each block comes with a stamp.
    pub encrypted: bool,
}

/// What the shelf has to say.
#[derive(Debug)]
pub enum Event {
    /// Records are on stable storage.
    Ack(Ack),
    /// An append was refused; nothing of it was logged.
    Refused {
        /// The volume.
        volume: VolumeId,
        /// The append's stream.
        session: StreamSession,
        /// Why.
        refusal: Refusal,
    },
    /// Answer to [`Shelf::fence`](super::Shelf::fence).
    Promised {
        /// The call.
        tag: Tag,
        /// The promise, on stable storage.
        result: Result<Promise, Refusal>,
    },
    /// Answer to [`Shelf::truncate`](super::Shelf::truncate).
    Truncated {
        /// The call.
        tag: Tag,
        /// The truncation is on stable storage.
        result: Result<(), Refusal>,
    },
    /// Answer to [`Shelf::read`](super::Shelf::read).
    Read {
        /// The call.
        tag: Tag,
        /// Exactly the blocks asked for.
        result: Result<ReadSegments, ReadError>,
    },
    /// Answer to [`Shelf::status`](super::Shelf::status).
    Status {
        /// The call.
        tag: Tag,
        /// Runs that together cover the range asked for, or the first of very many.
        result: Result<Extents, ReadError>,
    },
    /// Answer to [`Shelf::reserve`](super::Shelf::reserve).
    Reserved {
        /// The call.
        tag: Tag,
        /// Whether the range can be written; space for it is set aside until it is.
        granted: bool,
    },
    /// Answer to [`Shelf::create_volume`](super::Shelf::create_volume), [`Shelf::delete_volume`](super::Shelf::delete_volume),
    /// [`Shelf::set_floor`](super::Shelf::set_floor), [`Shelf::reset`](super::Shelf::reset) and
    /// [`Shelf::begin_history`](super::Shelf::begin_history).
    VolumeChanged {
        /// The call.
        tag: Tag,
        /// On stable storage.
        result: Result<(), ShelfError>,
    },
    /// Answer to [`Shelf::source_open`](super::Shelf::source_open).
    SourceOpened {
        /// The call.
        tag: Tag,
        /// Where the source stands.
        result: Result<Opened, ReadError>,
    },
    /// Answer to [`Shelf::source_slots`](super::Shelf::source_slots).
    SourceSlots {
        /// The call.
        tag: Tag,
        /// Slots in address order; where to go on, unless that was all; and how far
        /// the source had applied: no slot is newer.
        result: Result<(Vec<SlotCopy>, Option<SlotNo>, Lsn), ReadError>,
    },
    /// Answer to [`Shelf::source_records`](super::Shelf::source_records).
    SourceRecords {
        /// The call.
        tag: Tag,
        /// Records in order, from the one asked for on; the epoch of the one before;
        /// and up to where all is known to be committed.
        result: Result<(Vec<Record>, Epoch, Lsn), ReadError>,
    },
    /// Answer to [`Shelf::fill`](super::Shelf::fill).
    Filled {
        /// The call.
        tag: Tag,
        /// All slots are here; durable with the next checkpoint. After an error
        /// some may be.
        result: Result<(), FillError>,
    },
    /// Answer to [`Shelf::fill_done`](super::Shelf::fill_done).
    FillDone {
        /// The call.
        tag: Tag,
        /// The log goes on above, on stable storage.
        result: Result<(), FillError>,
    },
    /// Answer to [`Shelf::settle_all`](super::Shelf::settle_all).
    SettledAll {
        /// The call.
        tag: Tag,
        /// All up to here is applied, and the log holds nothing above.
        result: Result<Lsn, Refusal>,
    },
    /// Answer to [`Shelf::digest`](super::Shelf::digest).
    Digest {
        /// The call.
        tag: Tag,
        /// The slots in address order.
        result: Result<Vec<SlotDigest>, ReadError>,
    },
    /// Credits grew after having been short.
    CreditsGrew,
    /// The disk failed; nothing more is logged. Said once.
    DiskFailed(DiskError),
}

/// Why a read failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The replica does not answer.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A block does not match its checksum, also when read again.
    #[error("block {block} does not match its checksum")]
    Corrupt {
        /// Which.
        block: u64,
    },
    /// What was there at the LSN asked for has been overwritten by what came after.
    #[error("the replica has applied all up to LSN {applied}, which is above what was asked for")]
    Overwritten {
        /// Applied, or being applied.
        applied: Lsn,
    },
    /// The device failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// The log that a disk is to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WantedLog {
    /// Bytes of a segment; a multiple of 1 MiB.
    pub segment_bytes: u32,
    /// Segments; at least 4.
    pub segments: u32,
    /// On the disk that the log was given for its own, not on that of the data.
    pub apart: bool,
    /// Only once the log that there is has been written full: whoever hardly writes needs no
    /// larger one.
    pub once_used: bool,
}

/// Why a disk cannot be formatted, opened or changed.
#[derive(Debug, thiserror::Error)]
pub enum ShelfError {
    /// Not formatted, or not by Holdfast.
    #[error("no Holdfast superblock here; format the disk, or check the path")]
    NotFormatted,
    /// Formatted already.
    #[error("the disk already holds a Holdfast store; give an empty one")]
    AlreadyFormatted,
    /// A directory with files of something else, which a format must not destroy.
    #[error("{0}; give an empty directory")]
    Foreign(String),
    /// A device that holds something, which a format must not destroy.
    #[error(
        "it holds {held}; give an empty disk, or destroy what it holds with --overwrite {fingerprint}"
    )]
    Occupied {
        /// What.
        held: String,
        /// What stands for it, and gives leave to overwrite it.
        fingerprint: Fingerprint,
    },
    /// A layout that no disk can have.
    #[error("{0}")]
    Options(String),
    /// A later version wrote it.
    #[error(
        "on-disk format {found} is newer than {supported}, which this version understands; upgrade holdfast"
    )]
    NewerFormat {
        /// On disk.
        found: u32,
        /// Ours.
        supported: u32,
    },
    /// Both superblocks are damaged, or what they point to is.
    #[error("the store is damaged: {0}; restore it from another replica")]
    Damaged(String),
    /// The log lies on a disk of its own, which is not there.
    #[error("{0}")]
    LogAway(String),
    /// Too small for the layout asked for.
    #[error(
        "the disk has {available} bytes, and at least {needed} are needed; give a larger one, or a smaller log \
         (--wal-segments, --wal-segment-mib)"
    )]
    TooSmall {
        /// Bytes there.
        available: u64,
        /// Bytes needed.
        needed: u64,
    },
    /// The volume is there already.
    #[error("a replica of volume {0} is on this disk already")]
    VolumeExists(VolumeId),
    /// The disk has as many as it can list.
    #[error("the disk holds as many replicas as it can; delete some or use another disk")]
    TooManyVolumes,
    /// It is not.
    #[error("no replica of volume {0} is on this disk")]
    NoVolume(VolumeId),
    /// The replica cannot start over yet.
    #[error(
        "no engine of epoch {epoch} has asked the replica of volume {volume} since its disk was opened"
    )]
    Unheard {
        /// The volume.
        volume: VolumeId,
        /// The epoch.
        epoch: Epoch,
    },
    /// The replica has promised a higher epoch than the one it is asked under.
    #[error(
        "the replica of volume {volume} has promised epoch {promised}; ask the metadata group again"
    )]
    Fenced {
        /// The volume.
        volume: VolumeId,
        /// The promise.
        promised: Epoch,
    },
    /// A device operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Opening a file failed.
    #[error("{context}: {source}")]
    Io {
        /// What was tried.
        context: String,
        /// What the system said.
        source: std::io::Error,
    },
}

/// What opening a disk found.
#[derive(Clone, Debug)]
pub struct RecoveryReport {
    /// Records found in the WAL and indexed.
    pub records: u64,
    /// Bytes of WAL read.
    pub wal_bytes: u64,
    /// Why the log ended where it did, in words.
    pub end: String,
    /// The log may have lost what it acknowledged: the disk's replicas do not vote.
    pub suspect: bool,
}

/// A replica's state, for status and tools.
#[derive(Clone, Debug)]
pub struct VolumeReport {
    /// The volume.
    pub volume: VolumeId,
    /// This copy.
    pub replica: ReplicaId,
    /// The volume's history.
    pub history: HistoryId,
    /// Size in blocks.
    pub blocks: u64,
    /// Its engines encrypt: each block comes with a stamp.
    pub encrypted: bool,
    /// Highest epoch promised.
    pub promised: Epoch,
    /// Last record held.
    pub last_lsn: Lsn,
    /// All up to here is on stable storage.
    pub durable_lsn: Lsn,
    /// All up to here is known to be committed.
    pub commit_lsn: Lsn,
    /// All up to here is in the store.
    pub applied_lsn: Lsn,
    /// The store may hold slots as of up to here, fetched from a source; above
    /// `applied_lsn` while a catch-up is unfinished.
    pub fetched_lsn: Lsn,
    /// First LSN of each epoch.
    pub epochs: Vec<EpochSpan>,
    /// Its log is suspect: it may have lost what it acknowledged and promised.
    pub suspect: bool,
    /// A page of its map was damaged: it is suspect, and never trusted again. It is to be deleted.
    pub map_lost: bool,
    /// It may answer fences. A suspect replica may not until it was told how high its lost
    /// promises can have been ([`Shelf::set_floor`](super::Shelf::set_floor)).
    pub floored: bool,
    /// The highest epoch that an engine was promised since the disk was opened; zero: none.
    pub heard: Epoch,
    /// What was given to be kept with it ([`Shelf::set_memo`](super::Shelf::set_memo)).
    pub memo: Arc<[u8]>,
}
