//! The metadata group, which replicates the cluster's catalogue with Raft.
//!
//! [`Catalogue`] records the nodes, disks and volumes, the locations of replicas, and the engine
//! that may write. [`Catalogue::apply`] is a deterministic state machine with compare-and-swap
//! commands, and uses no clock or I/O. [`MetaGroup`] replicates it to every node with openraft,
//! which no other crate uses. It has its own store, and communicates over a [`Transport`] that the
//! daemon provides. It also bootstraps the cluster, admits new nodes, and maintains the number of
//! voters. [`planner`] chooses the disks of replicas, and [`repair_controller`] keeps volumes
//! healthy.

mod catalogue;
mod command;
mod export;
mod frozen;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod group;
mod level;
mod name;
mod outcome;
pub mod placement;
pub mod planner;
mod raft;
mod record;
pub mod recover;
pub mod repair_controller;
mod replica_label;
mod store;
mod tag;

pub use catalogue::{
    Attachment, AttachmentGeneration, BACKUP_LABEL, BackupChange, BackupCheck, BackupJob,
    BackupKind, BackupListing, BackupRejection, BackupSchedule, BackupState, BackupTarget,
    CLONE_EPOCH, COPY_LABEL, Catalogue, CloneOrigin, ComputeChange, Concession, CopiedState,
    CopyKind, Creation, Destruction, DiskClaim, Doubt, DrillChange, DrillJob, DrillState,
    DrillSuccess, Drive, DroppedReplica, FillLimits, FoundReplica, FoundSnapshot, Fullness,
    GROUP_VOLUMES_MAX, GivenUp, Inflow, InflowGuard, InflowStage, InitialSetting, LabelChanges,
    Labels, LifecyclePhase, Lineage, MAJORITY_MINIMUM_TAG, MEMBERS_MAX, NewClone, NewerReplica,
    Node, Part, PartRef, PlacementRules, Precondition, ProgressChange, Protection,
    ProvisioningChange, RECOVERED_LABEL, REINSTALLED_TAG, RebalanceRequest, Removal, ReplicaMember,
    ReplicaMove, ReplicaSet, ReplicaState, RestorePoint, RetainReason, SNAPSHOTS_PER_VOLUME_MAX,
    Schedule, ScheduleAction, ScheduleKey, ScheduleOptions, ScheduleSpec, Schedules,
    SchedulingState, SecurityChange, SettingsPatch, Snapshot, SnapshotChange, SnapshotLabel,
    SnapshotPart, SnapshotRejection, SnapshotStage, Stripe, StripeRef, Surrender, TagOwner,
    TargetKey, TargetName, TargetRecord, TrashChange, TrashEntry, TrashTerm, UnconfirmedVolume,
    ViewJobs, Volume, VolumeReservations, VolumeRole, VolumeSettings, VolumeSource, VolumeTotals,
    WriteOff, ZonePolicy, default_minimum,
};
pub use command::{Access, Command, NewVolume};
pub use export::{CatalogueExport, CatalogueExportError};
pub use frozen::{DiskSpec, NodeSpec, VolumeSummary};
pub use group::{
    BlockReason, Blocker, BootstrapMode, BoxFuture, Incarnation, LevelBlocked, LevelPolicy,
    MANUAL_LEVEL_TAG, MESSAGE_BYTES_MAX, MetaConfig, MetaError, MetaGroup, MetaStatus,
    OutdatedPeer, Presence, ProposeError, RefetchError, Transport, refetch_store,
};
pub use level::FeatureLevel;
pub use name::{BadName, BadSnapshotName, SnapshotName, VolumeName};
use outcome::CommandResult;
pub use outcome::{CommandOutcome, Rejected};
pub use replica_label::{LabelReport, ReplicaLabel};
pub use tag::{BadTag, Tag, Tags};
