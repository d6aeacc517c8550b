//! The replication protocol: the messages between an engine and its replicas.
//!
//! Messages pass as values within a process, and as frames between nodes. As in Raft, a replica
//! accepts an [`Append`] only in the epoch that it has promised, and only if it holds the preceding
//! record. Messages outside a replica's stream are in [`peer`] (greeting, leases) and [`catchup`].
//!
//! [`SendQueue`] and [`Decoder`] encode and decode frames without doing I/O, in the format of
//! `docs/format/wire.md`. [`plain`] does the same for frames without payload.

mod block_auth;
mod body;
mod bounds;
pub mod catchup;
mod crcs;
mod credits;
mod frame;
mod message;
mod payload;
pub mod peer;
pub mod plain;
mod receive;
mod records;
mod send;
mod share;
pub mod snapshot;
mod stream;
#[cfg(test)]
mod tests;

pub use block_auth::{
    BLOCK_AUTH_BYTES, BLOCK_AUTHS_MAX, BlockAuth, BlockAuths, ENCRYPTED_DISCARD_SLOTS_MAX,
};
pub use crcs::BlockCrcs;
pub use credits::Credits;
pub use frame::{FRAME_VERSION, Frame, FrameError, HEADER_BYTES, Kind, KindSet};
pub use receive::{Decoder, RECEIVE_BYTES, ReadSlices};
pub use send::SendQueue;
pub use share::{
    BYTES_PER_REQUEST, ClientLoad, DiskShare, DriveReport, REQUEST_DEPTH, SERVICE_US_MAX,
    Throughput,
};
pub use stream::{FromReplica, ReadFailure, ReadSegments, StreamTag, ToReplica};

use holdfast_io::Buf;
use holdfast_types::{BlockRange, Epoch, EpochSpan, Generation, HistoryId, Lsn, NodeId, StripeId};
use serde::{Deserialize, Serialize};

/// Identifies one ordered stream of appends from an engine to a replica, so that an acknowledgement
/// from an older stream is never counted for a newer one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StreamSession(pub u64);

/// One log record of a volume.
#[derive(Clone, Debug)]
pub struct Record {
    /// The log sequence number. LSNs are consecutive.
    pub lsn: Lsn,
    /// The epoch in which the record was created.
    pub epoch: Epoch,
    /// The operation that the record performs.
    pub op: RecordOp,
}

/// What a record does.
#[derive(Clone, Debug)]
pub enum RecordOp {
    /// Stores up to [`holdfast_types::RECORD_BLOCKS_MAX`] whole blocks. `data` holds
    /// `range.bytes()` bytes in address order.
    Write {
        /// The blocks to write.
        range: BlockRange,
        /// The data, in one 4096-aligned buffer.
        data: Buf,
        /// `block_crc` of each block, and its authentication metadata if it is encrypted.
        crcs: BlockCrcs,
    },
    /// Makes whole blocks read as zeroes and frees what space it can. At most
    /// [`holdfast_types::DISCARD_SLOTS_MAX`] slots.
    Discard {
        /// The blocks to discard.
        range: BlockRange,
    },
    /// The first record of an epoch; committed before the volume is served.
    EpochStart,
    /// Sets the volume's size from this record on.
    Resize {
        /// The new size in blocks.
        blocks: u64,
    },
    /// Creates or deletes a snapshot, or reverts the volume to one.
    Snapshot(snapshot::SnapshotOp),
}

impl Record {
    /// Returns the blocks that a write or discard changes.
    #[must_use]
    pub fn range(&self) -> Option<BlockRange> {
        match &self.op {
            RecordOp::Write { range, .. } | RecordOp::Discard { range } => Some(*range),
            RecordOp::EpochStart | RecordOp::Resize { .. } | RecordOp::Snapshot(_) => None,
        }
    }
}

/// Engine to replica: consecutive records. May be empty to carry `commit_lsn`.
#[derive(Debug)]
pub struct Append {
    /// The volume that the records belong to.
    pub stripe: StripeId,
    /// The volume's history identifier.
    pub history: HistoryId,
    /// The engine's epoch.
    pub epoch: Epoch,
    /// The generation of the current replica set.
    pub generation: Generation,
    /// The session of the stream that carries the append.
    pub session: StreamSession,
    /// Epoch of the record before the first.
    pub prev_epoch: Epoch,
    /// LSN of the record before the first.
    pub prev_lsn: Lsn,
    /// The records, in LSN order without gaps.
    pub records: Vec<Record>,
    /// The engine's commit LSN.
    pub commit_lsn: Lsn,
}

/// Replica to engine: the replica's log matches the engine's, and is on stable storage, up to
/// `durable_lsn`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    /// The volume that the records belong to.
    pub stripe: StripeId,
    /// The epoch of the appends.
    pub epoch: Epoch,
    /// The stream session of the appends.
    pub session: StreamSession,
    /// The highest LSN up to which the log is contiguous and durable.
    pub durable_lsn: Lsn,
}

/// Why a replica refuses an append, a read or a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// A higher epoch was promised.
    #[error("epoch {promised} was promised to another engine")]
    Fenced {
        /// The epoch that the replica has promised.
        promised: Epoch,
    },
    /// `prev_lsn` is missing here or has another epoch.
    #[error("log does not match; it ends at LSN {last} of epoch {last_epoch}")]
    Mismatch {
        /// Last LSN held.
        last: Lsn,
        /// The epoch of the record at `last`.
        last_epoch: Epoch,
    },
    /// The replica belongs to another history of the volume.
    #[error("replica belongs to history {held}")]
    History {
        /// The replica's history.
        held: HistoryId,
    },
    /// No such volume on this disk.
    #[error("no replica of this volume here")]
    Unknown,
    /// The replica's log is suspect: it may have lost what it acknowledged.
    #[error("the replica's log is damaged at or below its durable mark")]
    Suspect,
    /// The disk has failed.
    #[error("the disk has failed")]
    DiskFailed,
    /// The append exceeds the replica's credits. None of it was logged.
    #[error("the replica's log is full; it will accept records again after applying some")]
    Full,
    /// The read needs records that this replica does not hold.
    #[error("replica lags behind LSN {wanted}")]
    Behind {
        /// The LSN that the read needs.
        wanted: Lsn,
    },
    /// The engine and the replica disagree on whether the volume is encrypted.
    #[error("engine and replica disagree on whether the volume is encrypted")]
    Encryption,
    /// The replica does not have the snapshot, because it lags or the snapshot was deleted.
    #[error("the replica does not have this snapshot")]
    NoSnapshot,
}

/// Engine to replica: a request to promise `epoch`, that is, to reject all older epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The volume whose older engines are to be rejected.
    pub stripe: StripeId,
    /// The volume's history identifier.
    pub history: HistoryId,
    /// The epoch that the metadata group granted.
    pub epoch: Epoch,
    /// The engine's node, to which the replica grants leases from now on.
    pub node: NodeId,
    /// Whether the volume is encrypted. On the wire, the frame kind encodes this.
    #[serde(skip)]
    pub encrypted: bool,
}

/// Replica to engine: the reply to a fence, sent once the promise is on stable storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promise {
    /// The volume that the promise applies to.
    pub stripe: StripeId,
    /// The epoch promised.
    pub epoch: Epoch,
    /// Epoch of the last record held.
    pub last_epoch: Epoch,
    /// The last record held.
    pub last_lsn: Lsn,
    /// First LSN of each epoch that the log has records of, ascending.
    pub epochs: Vec<EpochSpan>,
    /// The highest LSN that has been applied to the store.
    pub applied_lsn: Lsn,
    /// The store may hold slots fetched from a peer that are as new as this LSN. It is consistent,
    /// and usable as a source, only once the log reaches this LSN. Unless a catch-up is unfinished,
    /// this is at most `applied_lsn`.
    pub fetched_lsn: Lsn,
    /// The volume's size in blocks at `last_lsn`.
    pub blocks: u64,
    /// The remaining time, in milliseconds, of a lease that the replica granted to an earlier
    /// engine.
    pub lease_owed_ms: u64,
    /// Whether the log may have lost acknowledged records. Such a log does not count in recovery.
    pub suspect: bool,
}

/// Engine to replica: drop all records above `last`. Durable before it is confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Truncate {
    /// The volume whose log is truncated.
    pub stripe: StripeId,
    /// The engine's epoch.
    pub epoch: Epoch,
    /// The last record to keep.
    pub last: Lsn,
}
