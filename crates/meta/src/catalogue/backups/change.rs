//! The commands that concern backups, and their rejections. Variants are only ever appended.

use crate::{
    BackupJob, BackupSchedule, BackupTarget, FeatureLevel, Inflow, InflowGuard, InflowStage,
    NewClone, PlacementRules, SnapshotName, TargetName, VolumeName, VolumeSummary,
};
use holdfast_types::{Epoch, VolumeId};
use serde::{Deserialize, Serialize};

/// A change of targets, backups, protection, restores or standbys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupChange {
    /// Adds a target, or replaces one that has the same location and key.
    PutTarget(TargetName, Box<BackupTarget>),
    /// Removes a target that nothing uses, and the snapshots that were kept for it.
    RemoveTarget(TargetName),
    /// Adds jobs, all or none. Each gets the view of its snapshot, which is created if necessary.
    Begin(Vec<(NewClone, BackupJob)>),
    /// Removes a job, and the view and the snapshots that are no longer needed.
    End {
        /// The snapshot view that holds the job.
        #[serde(rename = "export")]
        view: VolumeId,
        /// The job's id.
        job: u64,
        /// Whether the backup is in the target.
        is_complete: bool,
    },
    /// Records why a volume's backups to a target fail.
    NoteError {
        /// The volume whose backups fail.
        volume: VolumeId,
        /// The target of those backups.
        target: TargetName,
        /// The cause and the remedy.
        error: String,
    },
    /// Adds, replaces or removes a schedule.
    SetSchedule {
        /// The volume that the schedule backs up.
        volume: VolumeId,
        /// The schedule's name.
        name: SnapshotName,
        /// `None` removes the schedule.
        schedule: Option<BackupSchedule>,
    },
    /// Starts, changes or ends a volume's protection.
    Protect {
        /// The volume whose protection changes.
        volume: VolumeId,
        /// The target and the retention in seconds, or `None` to end it.
        protection: Option<(TargetName, u64)>,
    },
    /// Sets [`Protection::needs_base`](crate::Protection::needs_base).
    SetNeedsBase {
        /// The protected volume.
        volume: VolumeId,
        /// The epoch of the engine that reports.
        epoch: Epoch,
        /// The new value.
        needs_base: bool,
    },
    /// The released form of a [`Creation`](crate::Creation) of an unstriped volume with an inflow.
    CreateFrom {
        /// The volume, which may have fewer members than replicas.
        volume: Box<VolumeSummary>,
        /// The placement rules for the volume's replicas.
        rules: PlacementRules,
        /// The volume's wrapped key, if it is encrypted.
        wrapped: Option<String>,
        /// The source of the volume's data.
        inflow: Box<Inflow>,
        /// See [`BackupState::restored_from`](crate::BackupState::restored_from).
        source: String,
    },
    /// Turns a detached volume into a standby.
    Demote {
        /// The volume that becomes a standby.
        volume: VolumeId,
        /// The target that holds the stored volume.
        target: TargetName,
        /// The stored volume to follow.
        repository: VolumeId,
    },
    /// Stores the progress of an inflow.
    Advance {
        /// The restoring volume or standby.
        volume: VolumeId,
        /// The epoch of the engine that reports.
        epoch: Epoch,
        /// The new progress. A pending promotion request is not affected.
        stage: InflowStage,
    },
    /// Requests the promotion of a standby.
    Promote(VolumeId),
    /// Ends a restore, or completes a promotion.
    EndInflow {
        /// The restoring volume or standby.
        volume: VolumeId,
        /// The epoch of the engine that reports.
        epoch: Epoch,
        /// The retention with which a promoted standby is protected from now on.
        keep_s: Option<u64>,
    },
    /// Changes the guard of an inflow, if it still has the value `from`.
    SetGuard {
        /// The restoring volume or standby.
        volume: VolumeId,
        /// The value that the proposer has seen.
        from: InflowGuard,
        /// The new value.
        to: InflowGuard,
    },
    /// Recreates a restore or standby in the catalogue from the marker on the replicas.
    FindInflow {
        /// The volume whose replicas hold the marker.
        volume: VolumeId,
        /// The epoch of the engine that reports.
        epoch: Epoch,
        /// The inflow in the marker.
        inflow: Box<Inflow>,
    },
    /// Completes the promotion of a standby that has not taken ownership of its stored volume.
    PromoteLocally {
        /// The standby to promote.
        volume: VolumeId,
        /// The epoch of the engine that reports.
        epoch: Epoch,
        /// A new id, under which the volume's backups are stored in that target.
        repository: VolumeId,
    },
    /// Merges what a node has seen or checked in a target into the volume's record of it.
    NoteCheck {
        /// The volume whose backups were checked.
        volume: VolumeId,
        /// The target that holds those backups.
        target: TargetName,
        /// The node's observations and check results.
        check: Box<super::BackupCheck>,
    },
    /// Adds, replaces or removes a schedule of any action.
    PutSchedule {
        /// The volume, or `None` for a schedule with a selector.
        volume: Option<VolumeId>,
        /// The action and the name.
        key: crate::ScheduleKey,
        /// `None` removes the schedule.
        spec: Option<Box<crate::ScheduleSpec>>,
    },
    /// Requests or advances a restore drill. A step of a request that has ended changes nothing.
    Drill {
        /// The volume whose backups the drill restores.
        volume: VolumeId,
        /// The target that holds those backups.
        target: TargetName,
        /// The Unix time of the request.
        requested_ms: u64,
        /// The state change to apply to the drill.
        change: crate::DrillChange,
    },
    /// Reconnects a recovered volume to the stored volume whose root names it as the owner.
    Relink {
        /// The recovered volume.
        volume: VolumeId,
        /// The target that holds the stored volume.
        target: TargetName,
        /// The stored volume.
        repository: VolumeId,
        /// The protection's retention as recorded in the root. An existing protection takes
        /// precedence, and so does an operator's decision since the recovery.
        keep_s: Option<u64>,
    },
    /// Records what a root of the volume's stored volume lists, unless a later root is known.
    NoteListing {
        /// The volume that writes to the stored volume.
        volume: VolumeId,
        /// The target that holds the stored volume.
        target: TargetName,
        /// What the root lists.
        listing: crate::BackupListing,
    },
    /// Keeps an engine on the view of a snapshot for as long as clones copy it. The view is created
    /// unless it exists.
    OpenForCopies(Box<crate::NewClone>),
    /// Continues a volume's backups under a new history, because a target holds states that a
    /// rollback has lost (ADR 0102).
    Branch {
        /// The volume that was rolled back.
        volume: VolumeId,
        /// The branch that the proposer has compared. Nothing changes if the volume has left it.
        from: u64,
        /// A new random number.
        to: u64,
        /// The highest epoch in the target.
        stored_epoch: u64,
        /// The proposer's Unix time.
        now_ms: u64,
    },
    /// Records the stored volumes that other copies of this cluster have written (ADR 0123).
    NoteLines {
        /// The volume that was copied.
        volume: VolumeId,
        /// The target that holds the stored volumes.
        target: TargetName,
        /// The other copies' stored volumes that still have a state.
        lines: Vec<VolumeId>,
    },
}

impl BackupChange {
    /// See [`Command::minimum_level`](crate::Command::minimum_level).
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn minimum_level(&self) -> FeatureLevel {
        match self {
            Self::NoteLines { .. } => FeatureLevel::V9,
            Self::Branch { .. } | Self::SetGuard { to: InflowGuard::Resumed, .. } => {
                FeatureLevel::V8
            }
            Self::NoteListing { .. } | Self::OpenForCopies(_) => FeatureLevel::V7,
            Self::PutTarget(..)
            | Self::RemoveTarget(_)
            | Self::Begin(_)
            | Self::End { .. }
            | Self::NoteError { .. }
            | Self::SetSchedule { .. }
            | Self::Protect { .. }
            | Self::SetNeedsBase { .. }
            | Self::CreateFrom { .. }
            | Self::Demote { .. }
            | Self::Advance { .. }
            | Self::Promote(_)
            | Self::EndInflow { .. } => FeatureLevel::V5,
            Self::NoteCheck { .. }
            | Self::PutSchedule { .. }
            | Self::Drill { .. }
            | Self::SetGuard { .. }
            | Self::Relink { .. }
            | Self::FindInflow { .. }
            | Self::PromoteLocally { .. } => FeatureLevel::V6,
        }
    }
}

/// Why a command that concerns backups changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum BackupRejection {
    /// The target does not exist.
    #[error("there is no backup target {0}")]
    NoTarget(TargetName),
    /// The target's name is taken.
    #[error("a backup target named {0} exists, and has a different location or key")]
    TargetExists(TargetName),
    /// A volume uses the target.
    #[error("volume {1} has a schedule, a backup, protection or a restore that uses target {0}")]
    TargetInUse(TargetName, VolumeName),
    /// The cluster only restores from the target.
    #[error("backup target {0} is read-only")]
    ReadOnly(TargetName),
    /// The volume has a running backup of this name.
    #[error("a backup named {0} is being uploaded")]
    NameTaken(SnapshotName),
    /// The snapshot or the volume is needed by a running backup.
    #[error("a backup of {0} is being uploaded")]
    Uploading(VolumeName),
    /// The volume's data is still arriving.
    #[error("volume {0} is still being restored")]
    Restoring(VolumeName),
    /// The volume is a standby.
    #[error("volume {0} is a standby")]
    Standby(VolumeName),
    /// The volume is not a standby.
    #[error("volume {0} is not a standby")]
    NoStandby(VolumeName),
    /// A limit is reached.
    #[error("{0}")]
    Limit(String),
    /// This clone still needs the snapshot.
    #[error("volume {0} is still copying the snapshot")]
    Copying(VolumeName),
}
