//! The commands that concern snapshots, and their rejections. Variants are only ever appended.

use crate::{
    Lineage, PlacementRules, ReplicaMember, Schedule, SnapshotLabel, SnapshotName, VolumeName,
    VolumeSummary,
};
use holdfast_types::{Epoch, Generation, Lsn, NodeId, SnapshotId, StripeId, VolumeId};
use serde::{Deserialize, Serialize};

/// A change of snapshots, clones or schedules. A command that names several snapshots is atomic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotChange {
    /// Stores the intent to create snapshots, and binds each to the epoch of its volume's engine.
    Begin {
        /// The metadata that all snapshots in `parts` share.
        label: SnapshotLabel,
        /// One snapshot, or those of a group.
        parts: Vec<SnapshotPart>,
    },
    /// Stores the LSNs of committed snapshots, and applies the retention of their schedule.
    Finish(Vec<(SnapshotId, Lsn)>),
    /// Deletes those of the snapshots that are [provisional](crate::Snapshot::is_provisional).
    Abandon(Vec<SnapshotId>),
    /// Frees the snapshots' names, and stores the intent to log their deletion.
    Delete(Vec<SnapshotId>),
    /// Removes snapshots whose deletion is committed.
    Forget(Vec<SnapshotId>),
    /// Stores the intent to revert a detached volume.
    Revert {
        /// The snapshot to revert to.
        snapshot: SnapshotId,
        /// The node for a maintenance engine, if the volume has none.
        engine: NodeId,
    },
    /// Ends a revert, so that the volume can be attached again.
    EndRevert {
        /// The volume that was being reverted.
        volume: VolumeId,
        /// The epoch of the engine that reports.
        epoch: Epoch,
        /// The target of the revert.
        snapshot: SnapshotId,
        /// Whether the revert is committed. Otherwise the replicas lacked free space for it.
        succeeded: bool,
    },
    /// The released form of a [`Creation`](crate::Creation) of a clone or of a snapshot's view.
    Clone(Box<NewClone>),
    /// Adds, replaces or removes a schedule.
    SetSchedule {
        /// The volume that the schedule snapshots.
        volume: VolumeId,
        /// The schedule's name.
        name: SnapshotName,
        /// `None` removes the schedule, and exempts its snapshots from retention.
        schedule: Option<Schedule>,
    },
    /// Requests that an engine compare a volume's snapshots with those that its replicas hold.
    RequestCheck(VolumeId),
    /// Reports differences that such a comparison has found.
    Checked {
        /// The stripe whose snapshots were compared. The first stripe reports last.
        stripe: StripeId,
        /// The epoch of the engine that reports.
        epoch: Epoch,
        /// Snapshots that only the replicas have.
        found: Vec<FoundSnapshot>,
        /// Snapshots that only the catalogue has.
        lost: Vec<SnapshotId>,
        /// Whether these are the last differences.
        complete: bool,
    },
    /// Completes the record of an unconfirmed volume from a replica label.
    RestoreLineage {
        /// The replica's stripe.
        stripe: StripeId,
        /// The name in the label.
        name: VolumeName,
        /// The lineage in the label.
        lineage: Box<Lineage>,
    },
    /// Replaces all replicas of a clone that [cannot start](crate::StripeRef::awaits_first_members).
    /// This needs feature level 6.
    RestartClone {
        /// The stripe that cannot start.
        stripe: StripeId,
        /// The expected generation of the clone's replica set.
        generation: Generation,
        /// The clone's only member from now on, on a disk that has the origin.
        member: ReplicaMember,
    },
}

/// One snapshot of [`SnapshotChange::Begin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPart {
    /// A new id.
    pub id: SnapshotId,
    /// The volume to snapshot.
    pub volume: VolumeId,
    /// The node for a maintenance engine, if the volume has no engine.
    pub engine: NodeId,
}

/// The parameters of a clone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewClone {
    /// The snapshot to clone.
    pub snapshot: SnapshotId,
    /// The new volume. Its members must be on disks of the origin's members, and may be fewer than
    /// its replica count. Its sector size, epoch, attachment, phase and learners are ignored.
    pub volume: VolumeSummary,
    /// The clone's placement rules. Replicas that violate them are moved later.
    pub rules: PlacementRules,
}

/// A snapshot as a replica reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundSnapshot {
    /// The id under which the replica stores the snapshot.
    pub id: SnapshotId,
    /// The LSN of the snapshot's log record.
    pub lsn: Lsn,
    /// The volume's size when the snapshot was taken.
    pub size_bytes: u64,
    /// The label from the snapshot's log record.
    pub label: SnapshotLabel,
}

/// Why a command that concerns snapshots changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SnapshotRejection {
    /// The snapshot does not exist, or was deleted.
    #[error("there is no snapshot {0}")]
    NoSnapshot(SnapshotId),
    /// A snapshot has this `VOLUME@NAME`, or a group has this name.
    #[error("a snapshot or group named {0} exists")]
    NameTaken(String),
    /// A limit is reached.
    #[error("{0}")]
    Limit(String),
    /// Another operation on the volume's snapshots must end first.
    #[error("a snapshot of volume {0} is being created, reverted to, or checked after a recovery")]
    Busy(VolumeName),
    /// The snapshot's view is attached.
    #[error("snapshot {0} is attached")]
    Exported(VolumeName),
    /// The operation needs a writable volume.
    #[error("{0} is a snapshot, which is read-only")]
    ReadOnly(VolumeName),
    /// The volume was deleted, and is kept only for its snapshots.
    #[error("volume {0} was deleted, and only its snapshots remain")]
    Retained(VolumeName),
    /// A clone cannot be smaller than its origin.
    #[error("a clone must have at least the {0} bytes of its source")]
    TooSmall(u64),
    /// The source's replica set has changed since the proposer chose the clone's disks.
    #[error("the replicas of volume {0} have moved meanwhile")]
    SourceMoved(VolumeName),
    /// The volume was deleted, and can be undeleted. Another volume may have its name by now.
    #[error("the request concerns the deleted volume {0} with the id {1}, which is in the trash")]
    InTrash(VolumeName, VolumeId),
    /// A clone pauses in the trash, and would need the snapshot after an undelete.
    #[error(
        "the clone {0} with the id {1} is in the trash, and has not finished copying the snapshot"
    )]
    CopyInTrash(VolumeName, VolumeId),
}
