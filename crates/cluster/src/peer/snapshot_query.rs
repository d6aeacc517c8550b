//! The queries about snapshots, which need feature level 4. Their encoding is positional, so a
//! released variant never changes.

use super::SlotChecksums;
use holdfast_engine::runtime::{SnapshotAction, SnapshotError, SnapshotPoint};
use holdfast_types::{Epoch, HistoryId, Lsn, ReplicaId, SlotNo, SnapshotId};
use holdfast_wire::snapshot::{SnapshotReply, SnapshotReport, SnapshotRequest};
use serde::{Deserialize, Serialize};

/// A query to a volume's engine, or to one of its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotQuery {
    /// Has the engine of this epoch perform an operation.
    Action {
        epoch: Epoch,
        #[serde(with = "EncodedAction")]
        action: SnapshotAction,
    },
    /// Lists the replica's snapshots.
    List { replica: ReplicaId },
    /// Asks whether the replica can store a create or a revert.
    HasRoom { replica: ReplicaId },
    /// Passes a request to the replica's disk store.
    Request { replica: ReplicaId, request: SnapshotRequest },
    /// Reads the checksums of a snapshot's slots that are newer than `above`.
    Digest { replica: ReplicaId, snapshot: SnapshotId, above: Lsn, from: SlotNo, count: u64 },
}

/// The response to a [`SnapshotQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotResponse {
    Action(#[serde(with = "EncodedResult")] ActionResult),
    List(Vec<SnapshotReport>),
    HasRoom(bool),
    Reply(SnapshotReply),
    Digest(Vec<SlotChecksums>),
    /// The replica does not have a snapshot that the query names.
    NoSnapshot,
    /// This block does not match its checksum.
    Corrupt(u64),
}

type ActionResult = Result<SnapshotPoint, SnapshotError>;

// The types below fix the encoding. The engine can reorder its own variants and fields, and any
// other change to them fails to compile here.

#[derive(Serialize, Deserialize)]
#[serde(remote = "SnapshotAction")]
enum EncodedAction {
    Create { id: SnapshotId, label: Vec<u8>, paused: bool },
    Delete { id: SnapshotId },
    Revert { id: SnapshotId, serial: u64 },
    Pause { id: SnapshotId, for_ms: u64 },
    Resume { id: SnapshotId },
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ActionResult")]
enum EncodedResult {
    Ok(#[serde(with = "EncodedPoint")] SnapshotPoint),
    Err(#[serde(with = "EncodedError")] SnapshotError),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "SnapshotPoint")]
struct EncodedPoint {
    history: HistoryId,
    lsn: Lsn,
    blocks: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "SnapshotError")]
enum EncodedError {
    NoEngine,
    OtherEpoch(Epoch),
    Stopped,
    Ended,
    NotPaused,
    InUse,
    Superseded,
    Busy,
    LabelTooLong,
}
