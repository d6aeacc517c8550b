//! Volumes and their replica sets.

use super::{BackupState, ViewJobs, VolumeRole, VolumeSettings};
use crate::{
    AttachmentGeneration, CloneOrigin, Schedules, Stripe, VolumeName, VolumeReservations,
    VolumeSummary,
};
use holdfast_types::{
    AttachmentNo, DiskId, Epoch, Generation, NodeId, ReplicaId, SnapshotId, VolumeId,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Everything that the catalogue records about a volume. `volume_record.rs` stores each field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// The id, which is never reused.
    pub id: VolumeId,
    /// The name, which is unique among active volumes.
    pub name: VolumeName,
    /// The size, a multiple of 4096.
    pub size_bytes: u64,
    /// The sector size, 512 or 4096.
    pub logical_block_bytes: u32,
    /// The epoch that was granted last.
    pub epoch: Epoch,
    /// The node that runs the engine for clients, if the volume is attached.
    pub attached: Option<Attachment>,
    /// The stripes, in order, and at least one. An adoption adds them one by one, and those of a
    /// deleted volume disappear with their last replicas.
    pub stripes: Vec<Stripe>,
    /// What the user has chosen.
    pub settings: VolumeSettings,
    /// Whether the volume is active or being deleted.
    pub phase: LifecyclePhase,
    /// The node that runs an engine to repair the volume while it is detached.
    pub maintenance_node: Option<NodeId>,
    /// The nodes that forward their clients' I/O to the engine.
    pub relays: BTreeSet<NodeId>,
    /// The target of a pending engine move.
    pub engine_move: Option<NodeId>,
    /// The persistent reservations, once an initiator has changed them.
    pub reservations: Option<VolumeReservations>,
    /// The current or, if the volume is detached, the latest numbered attachment.
    pub attachment_generation: Option<AttachmentGeneration>,
    /// The nodes that share the volume, with their attachment numbers. Empty unless it is shared.
    pub shared_attachments: BTreeMap<NodeId, AttachmentNo>,
    /// The restricted nodes among those that hold or share the attachment.
    pub restricted_users: BTreeSet<NodeId>,
    /// The wrapped key of an encrypted volume, until the volume is deleted.
    pub wrapped_key: Option<String>,
    /// The nodes that refuse their clients' writes while others hold the attachment. Each of them
    /// relays the volume or, after a failover, runs its engine.
    pub readers: BTreeSet<NodeId>,
    /// The source of a clone or of a snapshot's view.
    pub origin: Option<CloneOrigin>,
    /// The volume that first had the key, if this is an encrypted clone. See [`Self::key_id`].
    pub key_owner: Option<VolumeId>,
    /// The role of this record, such as a primary volume or a snapshot view.
    pub role: VolumeRole,
    /// The snapshot that an engine has yet to revert the volume to. It cannot be attached
    /// meanwhile.
    pub revert: Option<SnapshotId>,
    /// The target of the last revert, once that has succeeded.
    pub reverted_to: Option<SnapshotId>,
    /// Whether the replicas may have other snapshots than the catalogue lists, because one of the
    /// two was recovered. An engine compares them before any snapshot is used.
    pub snapshots_unchecked: bool,
    /// The schedules of snapshots, backups and restore drills.
    pub schedules: Schedules,
    /// The volume's relation to backup targets.
    pub backups: BackupState,
    /// The jobs that read this volume. Only a snapshot view gets any.
    pub jobs: ViewJobs,
    /// Rises whenever the volume enters or leaves the trash, or gets a new term, and is odd while
    /// it is there. It identifies a stay in the trash, and orders replica labels.
    pub trash_version: u32,
    /// The nodes that began to serve the volume because an NVMe host connected. Even if such a node
    /// runs the engine, it refuses clients without an attachment number, because they may belong to
    /// an earlier attachment.
    pub nvme_paths: BTreeSet<NodeId>,
    /// The first NVMe subsystem whose namespace has identifiers of its own, as its attachment and
    /// whether it is the readers'. Earlier subsystems use the volume's id (ADR 0079).
    pub nvme_ids_from: Option<(AttachmentNo, bool)>,
}

/// The volume has only the summary's stripe, and the fields that a summary lacks get their defaults.
impl From<VolumeSummary> for Volume {
    fn from(summary: VolumeSummary) -> Self {
        let stripe = Stripe::new(summary.id, summary.history, summary.set, summary.min_replicas);
        Self {
            id: summary.id.volume(),
            role: VolumeRole::initial(&summary.name),
            name: summary.name,
            size_bytes: summary.size_bytes,
            logical_block_bytes: summary.logical_block_bytes,
            epoch: summary.epoch,
            attached: summary.attached,
            stripes: vec![stripe],
            settings: VolumeSettings::new(summary.replicas, Some(summary.min_replicas)),
            phase: summary.phase,
            maintenance_node: None,
            relays: BTreeSet::new(),
            engine_move: None,
            reservations: None,
            attachment_generation: None,
            shared_attachments: BTreeMap::new(),
            restricted_users: BTreeSet::new(),
            wrapped_key: None,
            readers: BTreeSet::new(),
            origin: None,
            key_owner: None,
            revert: None,
            reverted_to: None,
            snapshots_unchecked: false,
            schedules: Schedules::default(),
            backups: BackupState::default(),
            jobs: ViewJobs::default(),
            trash_version: 0,
            nvme_paths: BTreeSet::new(),
            nvme_ids_from: None,
        }
    }
}

/// One replica of a volume: a member of its replica set, or a learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaMember {
    /// The replica's id, which is unique in the cluster.
    pub replica: ReplicaId,
    /// The node that holds the replica.
    pub node: NodeId,
    /// The disk that holds the replica.
    pub disk: DiskId,
    /// Whether the replica was created. A ready replica that is missing from its disk is lost.
    pub ready: bool,
}

/// The voting replicas of a volume, and its learners.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSet {
    /// Increases with every change of the set.
    pub generation: Generation,
    /// The replicas that vote.
    pub members: Vec<ReplicaMember>,
    /// The replicas that receive the log but do not vote.
    pub learners: Vec<ReplicaMember>,
}

impl ReplicaSet {
    /// The set of a new volume.
    pub(crate) fn first(members: Vec<ReplicaMember>) -> Self {
        Self { generation: Generation::new(1), members, learners: Vec::new() }
    }

    /// Iterates over the voting members, and then the learners.
    pub fn all(&self) -> impl Iterator<Item = &ReplicaMember> {
        self.members.iter().chain(&self.learners)
    }

    pub(crate) fn all_mut(&mut self) -> impl Iterator<Item = &mut ReplicaMember> {
        self.members.iter_mut().chain(&mut self.learners)
    }
}

/// Where and how a volume is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The node that runs the engine.
    pub node: NodeId,
    /// Whether writes are refused.
    pub read_only: bool,
}

/// The stage of a volume's lifecycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LifecyclePhase {
    /// The volume can be used.
    Active,
    /// The volume was deleted. Its set lists the replicas whose deletion is not yet confirmed.
    Deleting,
}
