//! The catalogue: the state machine that the metadata group replicates (ADR 0045).
//!
//! [`model`] declares the records, [`apply`] dispatches commands, and each of the other modules
//! holds the queries and commands of one feature.

mod apply;
mod attachment_generations;
mod backups;
mod compute;
mod creation;
mod deleted;
mod destruction;
mod disk_relocation;
mod drains;
mod drives;
mod epochs;
mod feature_level;
mod giving_way;
mod limits;
mod minimum;
mod model;
mod nodes;
mod outdated;
mod placement_state;
mod preconditions;
mod progress;
mod provisioning;
mod range;
mod recover;
mod repair_state;
mod reservations;
mod restricted;
mod retired;
mod routes;
mod schedules;
mod security;
mod set;
mod settings;
mod snapshots;
mod stripes;
mod succession;
mod table;
mod trash;
mod unconfirmed;
mod usage;
mod volume_table;
mod volumes;
mod write_off;

#[cfg(test)]
pub(crate) mod tests;

pub use attachment_generations::AttachmentGeneration;
pub use backups::{BACKUP_LABEL, BackupChange, BackupCheck, BackupRejection, COPY_LABEL};
pub use compute::ComputeChange;
pub(crate) use compute::STAYS_STORAGE;
pub use creation::{Creation, InitialSetting, VolumeSource};
pub(crate) use deleted::DeletedStripe;
pub use destruction::{Destruction, FoundReplica};
pub use giving_way::{Concession, GivenUp, Surrender};
pub(crate) use limits::COPIES_MAX;
pub use limits::MEMBERS_MAX;
pub use minimum::{MAJORITY_MINIMUM_TAG, default_minimum};
pub(crate) use model::Cluster;
use model::RoleChange;
pub use model::{
    Attachment, BackupJob, BackupKind, BackupListing, BackupSchedule, BackupState, BackupTarget,
    CloneOrigin, CopiedState, CopyKind, Drive, Inflow, InflowGuard, InflowStage, LabelChanges,
    Labels, LifecyclePhase, Lineage, Node, Part, PartRef, Protection, ReplicaMember, ReplicaSet,
    RestorePoint, Schedule, SettingsPatch, Snapshot, SnapshotLabel, SnapshotStage, Stripe,
    StripeRef, TargetKey, TargetName, TargetRecord, TrashEntry, TrashTerm, ViewJobs, Volume,
    VolumeRole, VolumeSettings,
};
pub use outdated::NewerReplica;
pub use placement_state::{
    FillLimits, Fullness, PlacementRules, RebalanceRequest, ReplicaMove, TagOwner, ZonePolicy,
};
pub use preconditions::Precondition;
pub use progress::{Doubt, ProgressChange};
pub(crate) use progress::{NodeProgress, VolumeProgress};
pub use provisioning::ProvisioningChange;
pub(crate) use repair_state::check_numbers;
pub use repair_state::{DroppedReplica, SchedulingState};
pub use reservations::VolumeReservations;
pub use retired::{ReplicaState, RetainReason};
pub use schedules::{
    DrillChange, DrillJob, DrillState, DrillSuccess, RECOVERED_LABEL, ScheduleAction, ScheduleKey,
    ScheduleOptions, ScheduleSpec, Schedules,
};
pub use security::SecurityChange;
pub use snapshots::{
    CLONE_EPOCH, FoundSnapshot, GROUP_VOLUMES_MAX, NewClone, SNAPSHOTS_PER_VOLUME_MAX,
    SnapshotChange, SnapshotPart, SnapshotRejection,
};
pub use succession::{DiskClaim, REINSTALLED_TAG};
pub use trash::TrashChange;
pub use unconfirmed::UnconfirmedVolume;
pub use volume_table::VolumeTotals;
pub use write_off::{Removal, WriteOff};

use crate::VolumeName;
use holdfast_types::{
    AttachmentNo, ClusterId, DiskId, DriveId, NodeId, ReplicaId, StripeId, VolumeId,
};
use snapshots::SnapshotTable;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use table::Table;
use volume_table::{IndexKey, VolumeTable};

/// Everything that the metadata group agrees on.
///
/// A clone takes constant time, and versions share the records that did not change between them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalogue {
    pub(crate) cluster: Arc<Cluster>,
    /// This is not part of `cluster`, because an attachment is a change of its volume only.
    pub(crate) last_attachment_no: AttachmentNo,
    pub(crate) nodes: Table<NodeId, Node>,
    pub(crate) drives: Table<DriveId, Drive>,
    pub(crate) volumes: VolumeTable,
    /// Dropped replicas have a table of their own, because they can outlive their volumes.
    pub(crate) dropped: Table<ReplicaId, DroppedReplica>,
    pub(crate) snapshots: SnapshotTable,
    pub(crate) volume_progress: Table<StripeId, VolumeProgress>,
    pub(crate) node_progress: Table<NodeId, NodeProgress>,
    /// See [`Self::has_returned`]. The latest is last.
    pub(crate) unlisted_replicas: Arc<VecDeque<ReplicaId>>,
    /// The latest is last.
    pub(crate) deleted_stripes: Arc<VecDeque<DeletedStripe>>,
}

impl Catalogue {
    /// The cluster's id, once it has one.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster.id
    }

    /// Every peer, by id. [`Self::all_nodes`] also has the restricted nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| !node.is_restricted())
    }

    /// The node with this id.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(id)
    }

    /// The node with this name.
    #[must_use]
    pub fn node_by_name(&self, name: &str) -> Option<&Node> {
        self.nodes.values().find(|node| node.name == name)
    }

    /// Whether this node is among the last 1024 that were removed. Such an id cannot rejoin,
    /// because its replicas and its Raft log may be stale.
    #[must_use]
    pub fn was_removed(&self, id: NodeId) -> bool {
        self.cluster.removed.contains(&id)
    }

    /// The number of removed nodes that are remembered.
    #[must_use]
    pub fn removed_nodes(&self) -> usize {
        self.cluster.removed.len()
    }

    /// Every volume in id order, including those being deleted.
    pub fn volumes(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.by_id().values()
    }

    /// The volume with this id, even if it is being deleted.
    #[must_use]
    pub fn volume(&self, id: VolumeId) -> Option<&Volume> {
        self.volumes.by_id().get(id)
    }

    /// The active volume with this name.
    #[must_use]
    pub fn by_name(&self, name: &VolumeName) -> Option<&Volume> {
        self.volumes.find(IndexKey::Name(Arc::new(name.clone()))).find(|it| it.has_first_stripe())
    }

    /// The number of volumes, including those that are being deleted.
    #[must_use]
    pub fn volume_count(&self) -> usize {
        self.volumes.by_id().len()
    }

    /// The volumes that involve `node`, by id. The node holds a member or learner, runs the engine
    /// for clients or for maintenance, is the target of an engine move, relays the volume, or
    /// shares it. Replicas that were [dropped](Self::dropped) do not count.
    pub fn volumes_on(&self, node: NodeId) -> impl Iterator<Item = &Volume> {
        self.volumes.find(IndexKey::Node(node))
    }

    /// The number of attached volumes whose engine is on `node` or is moving to it.
    #[must_use]
    pub fn engine_count(&self, node: NodeId) -> usize {
        self.volumes.totals(&IndexKey::Engine(node)).volumes
    }

    /// The number and size of [`Self::stripes_on_disk`], without visiting them.
    #[must_use]
    pub fn disk_totals(&self, disk: DiskId) -> VolumeTotals {
        self.volumes.totals(&IndexKey::Disk(disk))
    }

    /// The volumes that were added, removed or changed since `earlier`, each once and by id. A
    /// change of a volume's [dropped](Self::dropped) replicas or snapshots counts, even after its
    /// removal, and so does a change of a clone that [pins](Self::is_pinned) one of its snapshots.
    ///
    /// The cost is proportional to the change if this catalogue descends from `earlier`. The result
    /// is also correct for unrelated catalogues, for which all volumes are compared.
    pub fn changed_volumes(&self, earlier: &Self) -> impl Iterator<Item = VolumeId> + use<> {
        let volumes = self.volumes.by_id().differences(earlier.volumes.by_id());
        let dropped = self.dropped.differences(&earlier.dropped);
        let ids = volumes.iter().map(|it| it.id).chain(dropped.iter().map(|it| it.stripe.volume()));
        let snapshots = self.snapshots.by_id().differences(earlier.snapshots.by_id());
        let origins = volumes.iter().filter_map(|it| it.pinned_origin()).map(|it| it.volume);
        let ids = ids.chain(snapshots.iter().map(|it| it.volume)).chain(origins);
        ids.collect::<BTreeSet<_>>().into_iter()
    }

    /// Whether anything changed since `earlier` that [`Self::changed_volumes`] does not report: a
    /// node, a disk, or the cluster's own state, such as its feature level, trust store or grants.
    #[must_use]
    pub fn changed_beyond_volumes(&self, earlier: &Self) -> bool {
        self.cluster != earlier.cluster
            || !self.nodes.differences(&earlier.nodes).is_empty()
            || !self.drives.differences(&earlier.drives).is_empty()
    }
}
