//! What the API says. Field names are part of the interface: `-o json` prints
//! them, scripts read them, `/openapi.json` describes them. Fields are added, never
//! renamed; whoever reads ignores what it does not know.

mod change;
mod cluster;
mod disk;
mod error;
mod event;
mod expect;
mod health;
mod orphan;
mod placement;
mod recovery;
mod security;
mod verify;
mod volume;

pub use change::{
    AddDisk, AttachVolume, Changed, CreateVolume, JoinCluster, MoveVolume, RelayVolume,
    ReleaseVolume, ResizeVolume, SetDuty, SetReplicas,
};
pub use cluster::{Cluster, ClusterExport, NodeDuty, NodeRole, NodeStatus, Status, Version};
pub use disk::{DiskStatus, RecoveryStatus};
pub use error::{ErrorBody, ErrorCode, Reason};
pub use event::Event;
pub use expect::Expect;
pub use health::{FillStatus, Health, HealthState, ScrubStatus};
pub use orphan::StrayVolume;
pub use placement::{
    ChangeTags, DiskFullness, DiskLimits, MovePlan, Placement, PlannedMove, RebalanceCluster,
    SetDiskLimits, SetPlacement, StuckReplica, ZoneRule,
};
pub use recovery::{RecoverVolume, Recovery, RemainingReplica};
pub use security::{
    AuditEntry, CreateClient, CreateToken, GrantStatus, NewClient, NewToken, Rewrapped, Role,
    Secret, Secured, SecurityStatus,
};
pub use verify::{Difference, Verdict, VerifiedReplica, VerifyReport};
pub use volume::{Attachment, ClientStatus, Counters, ReplicaStatus, VolumePhase, VolumeStatus};
