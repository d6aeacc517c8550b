//! The records of the catalogue. Each struct is followed by the tags under which snapshots store
//! its fields.

mod backup;
mod backup_state;
mod cluster;
mod drive;
mod marker;
mod node;
mod role;
mod settings;
mod snapshot;
mod stripe;
mod trash;
mod volume;
mod volume_record;

pub use backup::{
    BackupJob, BackupKind, BackupSchedule, BackupTarget, Inflow, InflowStage, Protection,
    RestorePoint, TargetKey, TargetName,
};
pub use backup_state::{BackupListing, BackupState, CopiedState, TargetRecord, ViewJobs};
pub(crate) use cluster::Cluster;
pub use drive::{Drive, Part, PartRef};
pub use marker::InflowGuard;
pub use node::Node;
pub(crate) use role::RoleChange;
pub use role::VolumeRole;
pub use settings::{CopyKind, LabelChanges, Labels, SettingsPatch, VolumeSettings};
pub use snapshot::{CloneOrigin, Lineage, Schedule, Snapshot, SnapshotLabel, SnapshotStage};
pub use stripe::{Stripe, StripeRef};
pub use trash::{TrashEntry, TrashTerm};
pub use volume::{Attachment, LifecyclePhase, ReplicaMember, ReplicaSet, Volume};
