//! The queries about shared space, which need feature level 6. Their encoding is positional, so a
//! released variant never changes.

use holdfast_replica::{Deletion, ReplicaLayers};
use holdfast_types::{DiskId, SnapshotId, StripeId};
use serde::{Deserialize, Serialize};

/// A query to a node's disks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SpaceQuery {
    /// Lists the replicas that can share data.
    Layers,
    /// Measures what a deletion would free.
    Freed(DiskId, #[serde(with = "EncodedDeletion")] Deletion),
    /// Reports the data that is new in a snapshot.
    Written(DiskId, SnapshotId),
    /// Asks the trash to make room for the named volume. It needs feature level 8.
    MakeRoom(DiskId, Room, holdfast_meta::VolumeName),
}

/// What waits for the trash to give way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Room {
    /// A new replica with this many bytes.
    Replica(u64),
    /// A snapshot, a clone or a revert of this stripe, or the marker of its restore.
    Snapshot(StripeId),
}

/// The response to a [`SpaceQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SpaceResponse {
    Layers(Vec<(DiskId, Vec<ReplicaLayers>)>),
    Bytes(Option<u64>),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Deletion")]
struct EncodedDeletion {
    snapshots: Vec<(StripeId, SnapshotId)>,
    origins: Vec<SnapshotId>,
    heads: Vec<StripeId>,
    earlier: Vec<SnapshotId>,
}
