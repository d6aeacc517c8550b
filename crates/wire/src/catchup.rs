//! The catch-up protocol. A lagging replica (the *sink*) fetches its missing records from the log
//! of a peer (the *source*). If that log does not reach back far enough, the sink fetches every
//! slot that has changed since its last LSN. The source answers one request at a time.

use crate::{
    BlockCrcs, Record,
    snapshot::{SourceMap, SourceMaps},
};
use holdfast_io::Buf;
use holdfast_types::{BlockMask, Epoch, EpochSpan, Lsn, NodeId, ReplicaId, SlotNo};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The first protocol version in which a sink accepts [`SlotCopy::kept`].
pub const PARTIAL_SLOTS_SINCE: u16 = 6;

/// Engine to replica: an instruction to catch up with the committed log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUp {
    /// The stream's session.
    pub session: crate::StreamSession,
    /// The engine's epoch.
    pub epoch: Epoch,
    /// A committed LSN. The engine retains later records for as long as its window allows. Fetched
    /// slots must reflect at least this LSN.
    pub settle: Lsn,
    /// The members that hold every record up to `settle`, nearest first.
    pub sources: Vec<CatchUpSource>,
}

/// A replica to fetch from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUpSource {
    /// The node to connect to.
    pub node: NodeId,
    /// The replica on that node.
    pub replica: ReplicaId,
}

/// Why a replica could not catch up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CatchUpError {
    /// No source could be reached, or all failed.
    #[error("no usable catch-up source: {0}")]
    NoSource(String),
    /// The disk lacks free space for the missing data.
    #[error("the disk is full")]
    Full,
    /// The replica refused to catch up.
    #[error(transparent)]
    Refused(#[from] crate::Refusal),
}

/// A catch-up request from a sink to its source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatchUpRequest {
    /// Asks where the source's log begins. If it begins after `above + 1`, the source first applies
    /// all records up to `settle`.
    Open {
        /// The sink's last LSN.
        above: Lsn,
        /// See [`CatchUp::settle`].
        settle: Lsn,
    },
    /// Requests the slots whose LSN is above `above`, starting at `from`, as many as fit in one
    /// response.
    Slots {
        /// The first slot to examine.
        from: SlotNo,
        /// The sink has all changes up to this LSN.
        above: Lsn,
    },
    /// Requests the records that are known to match the log of the source's engine, starting at
    /// `from`, as many as fit in one response.
    Records {
        /// First LSN wanted.
        from: Lsn,
    },
    /// Like `Slots`, for a source that has listed its maps in [`SourceState::maps`].
    MapSlots {
        /// The map to read.
        map: SourceMap,
        /// The first slot to examine.
        from: SlotNo,
        /// The sink has all of this map's slots up to this LSN.
        above: Lsn,
    },
    /// Like `Slots` or `MapSlots`, but the source must not omit unchanged blocks. It is sent only
    /// to a source that has omitted some, and so knows this request.
    WholeSlots {
        /// The map to read, if the source has listed any.
        map: Option<SourceMap>,
        /// The first slot to examine.
        from: SlotNo,
        /// The sink has all of this map's blocks up to this LSN.
        above: Lsn,
    },
}

/// A catch-up source's response to its sink.
#[derive(Debug)]
pub enum CatchUpResponse {
    /// The response to [`CatchUpRequest::Open`].
    Opened(SourceState),
    /// The response to [`CatchUpRequest::Slots`].
    Slots {
        /// The changed slots in address order.
        slots: Vec<SlotCopy>,
        /// The slot to continue from, or `None` at the end.
        next: Option<SlotNo>,
        /// The source's applied LSN when it responded. No slot is newer.
        applied: Lsn,
    },
    /// The response to [`CatchUpRequest::Records`]. It has no records if the requested LSN has left
    /// the log or has not arrived yet.
    Records {
        /// The records in LSN order, starting at the requested one. They match the log of the
        /// source's engine but may be uncommitted, because during recovery only one log may hold
        /// the last records.
        records: Vec<Record>,
        /// The epoch of the preceding record. If the sink has a different epoch there, the logs
        /// have diverged.
        prev_epoch: Epoch,
        /// The commit LSN *of the source's log*. The sink caps it at the last of these records. The
        /// source may have promised a newer epoch than the sink, so this LSN must not commit
        /// records that a superseded engine sends to the sink later.
        commit: Lsn,
    },
    /// The source cannot answer.
    Failed(String),
}

/// The log position of a catch-up source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceState {
    /// The source's applied LSN. Its log begins after this LSN.
    pub applied: Lsn,
    /// The epoch of the record at `applied`.
    pub applied_epoch: Epoch,
    /// The epoch history up to `applied`.
    pub epochs: Vec<EpochSpan>,
    /// Size in blocks at `applied`.
    pub blocks: u64,
    /// The commit LSN of the source's log. It is valid for the sink only as far as `epochs` shows
    /// that the two logs match (see [`CatchUpResponse::Records::commit`]).
    pub commit: Lsn,
    /// The snapshots as of `applied`. If there are any, the frame has a kind of its own.
    #[serde(skip)]
    pub maps: Arc<SourceMaps>,
}

/// One slot as a source has applied it.
#[derive(Clone, Debug)]
pub struct SlotCopy {
    /// The slot's number within the volume.
    pub slot: SlotNo,
    /// The LSN of the last record that changed the slot.
    pub lsn: Lsn,
    /// The blocks that are sent.
    pub mask: BlockMask,
    /// The blocks that hold data but are not sent. They have not changed since the requested LSN,
    /// so the sink keeps its own copies. This is zero before protocol [`PARTIAL_SLOTS_SINCE`].
    pub kept: BlockMask,
    /// `block_crc` (not bound) of each block in `mask`, in address order.
    pub crcs: BlockCrcs,
    /// The blocks in `mask`, in address order, in runs.
    pub data: smallvec::SmallVec<Buf, 2>,
}
