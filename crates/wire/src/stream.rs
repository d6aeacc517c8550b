//! The messages on the ordered stream between an engine and a remote replica.

use crate::{
    Ack, Append, BlockAuths, Fence, Promise, Refusal, StreamSession, Truncate, catchup::CatchUp,
};
use holdfast_io::Buf;
use holdfast_types::{BlockRange, Epoch, Lsn};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// Identifies a request on a stream. The reply carries the same tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StreamTag(pub u64);

/// Engine to replica. The stream belongs to one volume and one replica of it.
#[derive(Debug)]
pub enum ToReplica {
    /// Promise an epoch. Answered by [`FromReplica::Promised`].
    Fence(Fence, StreamSession),
    /// Drop a divergent tail. Answered by [`FromReplica::Truncated`].
    Truncate(Truncate),
    /// Records to append. Answered by acknowledgements.
    Append(Append),
    /// The engine's commit LSN.
    Commit(Lsn),
    /// Read blocks. Answered by [`FromReplica::ReadDone`].
    Read {
        /// The tag that the reply must carry.
        tag: StreamTag,
        /// The reader's epoch.
        epoch: Epoch,
        /// The read returns each block's newest version at or below this LSN.
        at: Lsn,
        /// The blocks to read.
        range: BlockRange,
    },
    /// Reads only the authentication metadata of encrypted blocks. Answered by
    /// [`FromReplica::ReadDone`], without data.
    ReadAuth {
        /// The tag that the reply must carry.
        tag: StreamTag,
        /// The reader's epoch.
        epoch: Epoch,
        /// The reply describes each block's newest version at or below this LSN.
        at: Lsn,
        /// The blocks to query.
        range: BlockRange,
    },
    /// Queries which blocks are allocated. Answered by [`FromReplica::StatusDone`].
    Status {
        /// The tag that the reply must carry.
        tag: StreamTag,
        /// The reader's epoch.
        epoch: Epoch,
        /// The LSN as of which allocation is reported.
        at: Lsn,
        /// The blocks to query.
        range: BlockRange,
    },
    /// Reserves space for a write. Answered by [`FromReplica::Reserved`].
    Reserve {
        /// The tag that the reply must carry.
        tag: StreamTag,
        /// The blocks that will be written.
        range: BlockRange,
    },
    /// Releases a granted or pending reservation.
    Unreserve {
        /// The tag of the reservation.
        tag: StreamTag,
        /// The part of the reserved range that was not written.
        range: BlockRange,
    },
    /// Fetch what is missing from a peer. Answered by [`FromReplica::CaughtUp`].
    CatchUp(CatchUp),
    /// Releases the lease of this epoch's engine, which has finished.
    Release(Epoch),
    /// Reports the volume's load. Answered by [`FromReplica::Share`].
    Load(crate::ClientLoad),
}

/// The result of a successful read.
#[derive(Clone, Debug, Default)]
pub struct ReadSegments {
    /// Whole blocks in address order.
    pub data: SmallVec<Buf, 2>,
    /// For an encrypted volume, the authentication metadata of each requested block.
    pub auth: BlockAuths,
}

impl std::ops::Deref for ReadSegments {
    type Target = [Buf];

    fn deref(&self) -> &[Buf] {
        &self.data
    }
}

impl FromIterator<Buf> for ReadSegments {
    fn from_iter<I: IntoIterator<Item = Buf>>(data: I) -> Self {
        Self { data: data.into_iter().collect(), auth: BlockAuths::NONE }
    }
}

/// Why a remote read failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadFailure {
    /// The replica refused the read.
    Refused(Refusal),
    /// A block does not match its checksum.
    Corrupt {
        /// The number of the corrupt block.
        block: u64,
    },
    /// The disk failed, with this error message.
    Disk(String),
}

/// Replica to engine.
#[derive(Debug)]
pub enum FromReplica {
    /// The durable promise, or the reason for refusing the fence.
    Promised(Result<Promise, Refusal>),
    /// Confirms that the truncation is durable, or gives the reason for refusing it.
    Truncated(Result<(), Refusal>),
    /// Records are on stable storage.
    Ack(Ack),
    /// An append of this session was refused; nothing of it was logged.
    Refused(StreamSession, Refusal),
    /// The reply to a read, with exactly the requested blocks in address order.
    ReadDone {
        /// The tag of the request.
        tag: StreamTag,
        /// The data, or the reason why the read failed.
        result: Result<ReadSegments, ReadFailure>,
    },
    /// Runs of blocks, and whether they hold data.
    StatusDone {
        /// The tag of the request.
        tag: StreamTag,
        /// The runs in address order.
        result: Result<Vec<(u64, bool)>, ReadFailure>,
    },
    /// The reply to a reservation.
    Reserved {
        /// The tag of the request.
        tag: StreamTag,
        /// Whether the space was reserved.
        granted: bool,
    },
    /// The space that the replica has left after the records up to `as_of`.
    Credits {
        /// The last record received.
        as_of: Lsn,
        /// The number of data slots that the replica can accept.
        slots: u64,
        /// The payload bytes that the replica's WAL can accept.
        wal_bytes: u64,
    },
    /// A catch-up of this session has ended. On success, the result is the replica's new last LSN.
    CaughtUp(StreamSession, Result<Lsn, crate::catchup::CatchUpError>),
    /// The volume's share of the disk.
    Share(crate::DiskShare),
}
