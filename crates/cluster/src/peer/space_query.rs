//! The queries about shared space, which need feature level 6. Their encoding is positional, so a
//! released variant never changes.

use holdfast_replica::{ClaimPurpose, Deletion, ReplicaLayers};
use holdfast_types::{DiskId, DriveId, SnapshotId, StripeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A query to a node's disks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpaceQuery {
    /// Lists the replicas that can share data.
    Layers,
    /// Measures what a deletion would free.
    Freed(DiskId, #[serde(with = "EncodedDeletion")] Deletion),
    /// Reports the data that is new in a snapshot.
    Written(DiskId, SnapshotId),
    /// Asks the trash to make room for the named volume. It needs feature level 8.
    MakeRoom(DiskId, Room, holdfast_meta::VolumeName),
    /// It needs feature level 8.
    Reserved(ReservedQuery),
}

/// A query about reserved space (ADR 0111).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReservedQuery {
    /// Makes or renews a claim, if it fits.
    Claim(SpaceClaim),
    Release(SpaceClaim),
    /// Lists the reserved bytes that each disk lacks.
    Shortfalls,
    /// Says whether a claim would surely hold after each part has freed these bytes, whatever its growth
    /// costs. It changes nothing, and needs feature level 9.
    Assess(SpaceClaim, BTreeMap<DiskId, u64>),
}

/// The space that one volume needs on one drive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceClaim {
    pub drive: DriveId,
    #[serde(with = "EncodedPurpose")]
    pub purpose: ClaimPurpose,
    /// The bytes of each full replica on each part.
    pub parts: BTreeMap<DiskId, Vec<(StripeId, u64)>>,
}

/// A drive's answer to a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClaimState {
    Held,
    /// The space exists, and is being allocated.
    Growing,
    Short {
        needed_bytes: u64,
        missing_bytes: u64,
    },
    /// The drive has failed, or cannot be measured.
    Unknown,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ClaimPurpose")]
enum EncodedPurpose {
    Size,
    Snapshot,
}

/// What waits for the trash to give way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Room {
    /// A new replica with this many bytes.
    Replica(u64),
    /// A snapshot, a clone or a revert of this stripe, or the marker of its restore.
    Snapshot(StripeId),
    /// A claim of reserved space that lacks this many bytes.
    Reservation(u64),
    /// The first replica of a restore that must spare these volumes. It needs feature level 9.
    Restore(std::collections::BTreeSet<holdfast_types::VolumeId>),
}

/// The response to a [`SpaceQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpaceResponse {
    Layers(Vec<(DiskId, Vec<ReplicaLayers>)>),
    Bytes(Option<u64>),
    Claim(ClaimState),
    Shortfalls(Vec<(DiskId, u64)>),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Deletion")]
struct EncodedDeletion {
    snapshots: Vec<(StripeId, SnapshotId)>,
    origins: Vec<SnapshotId>,
    heads: Vec<StripeId>,
    earlier: Vec<SnapshotId>,
}
