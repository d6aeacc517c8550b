//! The queries about snapshots, which need feature level 4. Their encoding is positional, so a
//! released variant never changes.

use super::SlotChecksums;
use holdfast_engine::runtime::{SnapshotAction, SnapshotError, SnapshotPoint};
use holdfast_types::{Epoch, Lsn, ReplicaId, SlotNo, SnapshotId};
use holdfast_wire::snapshot::{SnapshotReply, SnapshotReport, SnapshotRequest};
use serde::{Deserialize, Serialize};

/// A query to a volume's engine, or to one of its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SnapshotQuery {
    /// Has the engine of this epoch perform an operation.
    Action { epoch: Epoch, action: SnapshotAction },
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
pub(crate) enum SnapshotResponse {
    Action(Result<SnapshotPoint, SnapshotError>),
    List(Vec<SnapshotReport>),
    HasRoom(bool),
    Reply(SnapshotReply),
    Digest(Vec<SlotChecksums>),
    /// The replica does not have a snapshot that the query names.
    NoSnapshot,
    /// This block does not match its checksum.
    Corrupt(u64),
}
