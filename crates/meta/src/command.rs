//! Commands to the catalogue.
//!
//! They are stored in the Raft log and sent between nodes. A new command needs a handler, and a tag
//! and a [feature level](Command::minimum_level) in `encoding`.

mod arguments;
mod encoding;
mod lowering;
mod released;

pub use arguments::{Access, NewVolume};
pub(crate) use released::Released;

use crate::{
    DiskSpec, FeatureLevel, FillLimits, Fullness, LabelReport, NodeSpec, PlacementRules,
    Precondition, ReplicaMember, SchedulingState, SecurityChange, SnapshotChange, TagOwner, Tags,
};
use holdfast_types::reservations::{InitiatorNexus, ReservationChange, Reservations};
use holdfast_types::{
    ClusterId, DiskId, DriveId, Epoch, Generation, HistoryId, NodeId, ReplicaId, StripeId, VolumeId,
};

/// A proposed change to the catalogue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Sets the id of a new cluster.
    InitCluster {
        /// The cluster's permanent id.
        cluster: ClusterId,
    },
    /// Records how far logs have come, or that one has gone back.
    Progress(crate::ProgressChange),
    /// Registers a storage node, or updates its name, zone and addresses.
    ///
    /// A node with the same name and address as another replaces it, and the older one is renamed
    /// (see [`Catalogue::apply`]).
    ///
    /// [`Catalogue::apply`]: crate::Catalogue::apply
    PutNode(NodeSpec),
    /// Takes a node and its disks out of the catalogue. It must hold no member of a replica
    /// set and no attachment.
    RemoveNode {
        /// The node to remove.
        node: NodeId,
        /// Removes a permanently lost node even if it holds learners, or replicas whose deletion is
        /// unconfirmed. Those are abandoned.
        force: bool,
    },
    /// Registers a disk of a known node, or updates its path and capacity.
    PutDisk(DiskSpec),
    /// Removes a disk that holds no voter. Its learners and replicas of deleted volumes are
    /// abandoned.
    RemoveDisk {
        /// The disk to remove.
        drive: DriveId,
    },
    /// Adds a volume with its stripes, its source and its settings.
    CreateVolume(Box<crate::Creation>),
    /// Deletes a detached volume. Its name is freed at once, but it stays in
    /// [`LifecyclePhase::Deleting`] until the deletion of every replica is confirmed.
    ///
    /// [`LifecyclePhase::Deleting`]: crate::LifecyclePhase::Deleting
    DeleteVolume {
        /// The volume to delete.
        volume: VolumeId,
    },
    /// Moves a volume into or out of the trash, or changes how long volumes stay there.
    Trash(crate::TrashChange),
    /// Confirms that a replica has been created on its disk.
    ReplicaReady {
        /// The replica's stripe.
        stripe: StripeId,
        /// The replica that was created.
        replica: ReplicaId,
    },
    /// Stops listing a dropped replica, or one of a deleted volume. Its node may have deleted it, not
    /// found it, or kept it, so this is no evidence for a deletion (ADR 0122).
    ReplicaGone {
        /// The replica's stripe.
        stripe: StripeId,
        /// The replica that is no longer listed.
        replica: ReplicaId,
    },
    /// Attaches a volume to a node.
    Attach {
        /// The volume to attach.
        volume: VolumeId,
        /// The node to attach it to.
        node: NodeId,
        /// How the node uses the volume.
        access: Access,
    },
    /// Ends a node's use of a volume. Releasing the last user detaches the volume.
    Release {
        /// The attached volume.
        volume: VolumeId,
        /// The node that releases it.
        node: NodeId,
    },
    /// Ends a volume's attachment.
    Detach {
        /// The volume to detach.
        volume: VolumeId,
    },
    /// Grants the next epoch to the engine on `node`, where the volume must be attached.
    GrantEpoch {
        /// The volume that the engine will serve.
        volume: VolumeId,
        /// The engine's node.
        node: NodeId,
        /// The epoch that the proposer believes to be in force.
        expected: Epoch,
    },
    /// Adds or removes one voter, or swaps two replicas on the same node. A removed voter becomes a
    /// learner. The engine enforces the minimum size of the set.
    ChangeSet {
        /// The stripe whose set changes.
        stripe: StripeId,
        /// The proposing engine's epoch.
        epoch: Epoch,
        /// The generation that the proposer believes to be in force.
        generation: Generation,
        /// The new members, out of the members and learners.
        members: Vec<ReplicaId>,
    },
    /// Grows a volume.
    Resize {
        /// The volume to grow.
        volume: VolumeId,
        /// The new size in bytes: a multiple of 4096, and at least the current size.
        size_bytes: u64,
    },
    /// Adds a replica to a volume, as a learner that is yet to be created.
    AddReplica {
        /// The stripe that gets the replica.
        stripe: StripeId,
        /// The generation of its set that the proposer believes to be in force.
        generation: Generation,
        /// The new replica's id and location.
        member: ReplicaMember,
    },
    /// Drops a learner. It is kept as a [`DroppedReplica`](crate::DroppedReplica) until
    /// [`Self::ReplicaGone`] confirms its deletion.
    DropReplica {
        /// The learner's stripe.
        stripe: StripeId,
        /// The generation of its set that the proposer believes to be in force.
        generation: Generation,
        /// The replica to drop.
        replica: ReplicaId,
    },
    /// Starts or stops an engine without clients, so that a detached volume can be repaired.
    /// Attaching the volume also ends it.
    MaintenanceAttach {
        /// The detached volume to repair.
        volume: VolumeId,
        /// The epoch that the proposer believes to be in force.
        epoch: Epoch,
        /// The node that runs the engine during the repair. `None` ends the maintenance attachment.
        node: Option<NodeId>,
    },
    /// Cordons or drains a node, or makes it schedulable again.
    SetSchedulingState {
        /// The node whose scheduling state changes.
        node: NodeId,
        /// The new state.
        state: SchedulingState,
    },
    /// Sets a volume's desired and minimum replica counts.
    SetReplicas {
        /// The volume whose counts change.
        volume: VolumeId,
        /// The desired number of replicas, from 1 to 7.
        replicas: u8,
        /// The minimum number of voters that the engine keeps, from 1 to `replicas`.
        min_replicas: u8,
    },
    /// Requests that an engine move to another node while its clients stay connected. Naming the
    /// engine's current node cancels the move.
    MoveEngine {
        /// The attached volume.
        volume: VolumeId,
        /// The target node.
        to: NodeId,
    },
    /// Completes an engine move. The volume's engine now belongs on `to`, and the old node becomes
    /// a relay.
    HandOver {
        /// The volume whose engine moves.
        volume: VolumeId,
        /// The old engine's epoch.
        epoch: Epoch,
        /// The new engine's node.
        to: NodeId,
    },
    /// Starts or stops a node's relaying of an attached volume. A new attachment or a detach also
    /// ends it.
    Relay {
        /// The relayed volume.
        volume: VolumeId,
        /// The node that starts or stops relaying.
        node: NodeId,
        /// `true` starts relaying, and `false` stops it.
        relays: bool,
    },
    /// Recovers a volume from one replica, accepting the loss of data that only the others had.
    /// Each of those is kept as a [`DroppedReplica`](crate::DroppedReplica) until its deletion is
    /// confirmed.
    RecoverVolume {
        /// The stripe to recover.
        stripe: StripeId,
        /// The epoch that the proposer believes to be in force.
        epoch: Epoch,
        /// The generation of its set that the proposer believes to be in force.
        generation: Generation,
        /// A member or learner, which is the only member from now on.
        replica: ReplicaId,
        /// The volume's history from now on, chosen by the proposer.
        history: HistoryId,
    },
    /// Reassigns a disk and its replicas from a lost node to another node.
    MoveDisk {
        /// The disk as its new node registers it.
        disk: DiskSpec,
        /// The disk's current owner, according to the proposer.
        from: NodeId,
    },
    /// An initiator changes the persistent reservations of a volume.
    Reserve {
        /// The volume whose reservations change.
        volume: VolumeId,
        /// The initiator and its target port.
        by: InitiatorNexus,
        /// The requested change to the reservations.
        change: ReservationChange,
    },
    /// Confirms that a volume's engine enforces all reservation changes up to `fence`.
    Enforce {
        /// The volume that the engine serves.
        volume: VolumeId,
        /// That engine's epoch.
        epoch: Epoch,
        /// The enforced value of
        /// [`Reservations::fence`](holdfast_types::reservations::Reservations::fence).
        fence: u64,
    },
    /// Reports a disk's replica labels to a restored catalogue, which may be older than they are
    /// ([`UnconfirmedVolume`](crate::UnconfirmedVolume)). An unknown disk is registered for the
    /// reporting node.
    ReportReplicas {
        /// The disk that holds the replicas.
        disk: DiskSpec,
        /// Its replicas of unconfirmed volumes.
        replicas: Vec<LabelReport>,
    },
    /// Adopts a volume that only its replicas know, at an operator's request. It starts as
    /// unconfirmed.
    Adopt {
        /// The report of the most up-to-date replica.
        report: Box<LabelReport>,
        /// That replica's location.
        member: ReplicaMember,
        /// The base of this incarnation's epochs, which exceeds all earlier ones.
        floor: Epoch,
    },
    /// Replaces the tags that a node or disk has from the node's configuration.
    DeclareTags {
        /// The node or disk that has the tags.
        owner: TagOwner,
        /// The complete set of configured tags.
        tags: Tags,
    },
    /// Adds and removes an operator's tags on a node or disk. Configured tags are unaffected.
    ChangeTags {
        /// The node or disk whose tags change.
        owner: TagOwner,
        /// The tags to add.
        add: Tags,
        /// The tags to remove.
        remove: Tags,
    },
    /// Replaces a volume's placement rules. Replicas that violate them are moved.
    SetPlacementRules {
        /// The volume that the rules apply to.
        volume: VolumeId,
        /// The new rules.
        rules: PlacementRules,
    },
    /// Marks a replica to be replaced on another disk. It stays until its replacement is in sync.
    /// Naming its current disk cancels the move. From feature level 9 on, a voter's replacement may
    /// be an existing learner.
    MoveReplica {
        /// The replica's stripe.
        stripe: StripeId,
        /// The generation of its set that the proposer believes to be in force.
        generation: Generation,
        /// The replica to move.
        replica: ReplicaId,
        /// The target disk.
        to: DiskId,
    },
    /// Sets or clears a disk's own fill limits.
    SetFillLimits {
        /// The disk that the limits apply to.
        drive: DriveId,
        /// The limits, or `None` to use the configured ones.
        limits: Option<FillLimits>,
    },
    /// Records that a disk's utilisation has crossed a fill limit.
    NoteFullness {
        /// The disk that was measured.
        disk: DiskId,
        /// The highest limit that the disk has reached.
        fullness: Fullness,
    },
    /// Starts or ends a manual rebalance, which uses a tighter margin than automatic balancing.
    Rebalance {
        /// The volume whose replicas may move, or `None` for all volumes.
        volume: Option<VolumeId>,
        /// `true` starts the rebalance, and `false` ends it.
        wanted: bool,
    },
    /// Executes a command if a volume meets a precondition. It also succeeds, and changes nothing,
    /// if the command is already in effect.
    If {
        /// The volume that the precondition refers to.
        volume: VolumeId,
        /// The conditions that the volume must meet.
        expected: Precondition,
        /// The command to execute, which must not be another `If`.
        command: Box<Command>,
    },
    /// Sets whether a volume keeps a replica on the node that uses it.
    KeepLocal {
        /// The volume that the setting applies to.
        volume: VolumeId,
        /// Whether to keep a replica on the node that uses the volume.
        local: bool,
    },
    /// Changes the trust store, an access grant or a volume's key.
    Security(SecurityChange),
    /// Starts or cancels the drain of a disk. A draining disk gets no new replicas, and its
    /// replicas move.
    DrainDisk {
        /// The disk to empty.
        drive: DriveId,
        /// `false` cancels the drain.
        draining: bool,
    },
    /// Adds a learner on a node that already has a replica of the volume, and marks that replica as
    /// moving to the learner's disk.
    MoveWithinNode {
        /// The stripe whose replica moves.
        stripe: StripeId,
        /// The generation of its set that the proposer believes to be in force.
        generation: Generation,
        /// The new replica.
        member: ReplicaMember,
    },
    /// Raises the feature level, and never lowers it. The leader writes this command after every
    /// node has confirmed its support.
    RaiseFeatureLevel {
        /// The new level.
        level: FeatureLevel,
    },
    /// Changes snapshots, clones or schedules.
    Snapshot(SnapshotChange),
    /// Sets and removes labels of a volume.
    LabelVolume {
        /// The volume whose labels change.
        volume: VolumeId,
        /// The new value of each key, or `None` to remove it. Other labels stay.
        changes: crate::LabelChanges,
    },
    /// Changes backup targets, backups, protection, restores or standbys.
    Backup(crate::BackupChange),
    /// Replaces the limits and the weight of a volume.
    SetQos {
        /// The volume that the settings apply to.
        volume: VolumeId,
        /// The new settings.
        qos: holdfast_types::Qos,
    },
    /// Sets whether a volume's reads may overflow to other zones.
    SetCrossZoneReads {
        /// The volume that the setting applies to.
        volume: VolumeId,
        /// Whether they may.
        allowed: bool,
    },
    /// Changes a spread group, reserved space or the limit on overcommitment.
    Provisioning(crate::ProvisioningChange),
    /// Turns a volume's deletion protection on or off.
    SetDeletionProtection {
        /// The volume that the setting applies to.
        volume: VolumeId,
        /// Whether deletions are rejected.
        enabled: bool,
    },
    /// Like [`Self::Reserve`], but rejected as a conflict if the reservations have changed.
    ReserveIfUnchanged {
        /// The volume whose reservations change.
        volume: VolumeId,
        /// The host that requests the change.
        by: InitiatorNexus,
        /// The requested change.
        change: ReservationChange,
        /// The reservations as the proposer has read them.
        expected: Box<Reservations>,
    },
    /// Registers or forgets a compute node.
    Compute(crate::ComputeChange),
    /// Like [`Self::SetReplicas`], but the minimum follows the [default](crate::default_minimum)
    /// until that command sets one.
    SetReplicasWithDefaultMinimum {
        /// The volume to change.
        volume: VolumeId,
        /// The desired number of replicas: 1 to 7.
        replicas: u8,
    },
    /// Sets the defaults for new volumes.
    SetDefaults {
        /// See [`Catalogue::defaults_to_two_copies`](crate::Catalogue::defaults_to_two_copies).
        two_copies: bool,
    },
    /// Like [`Self::RemoveNode`] with `force`, for a machine that has left in the ordinary way. The
    /// join tokens stay valid.
    ForgetNode {
        /// The node to remove.
        node: NodeId,
    },
    /// Changes any settings of a volume at once. Older levels have [a command for each](Self::lower).
    /// The proposer has claimed the space of a new reservation.
    ChangeSettings {
        /// The volume whose settings change.
        volume: VolumeId,
        /// The settings that change.
        patch: Box<crate::SettingsPatch>,
    },
}

impl Command {
    /// Creates an unencrypted volume with all its replicas and without placement rules.
    #[must_use]
    pub fn create(volume: NewVolume) -> Self {
        Self::CreateVolume(Box::new(volume.into()))
    }

    /// Attaches a volume exclusively and for writing, at any feature level.
    #[must_use]
    pub fn attach(volume: VolumeId, node: NodeId) -> Self {
        Self::Attach { volume, node, access: Access::Unnumbered { read_only: false } }
    }

    /// Makes this command [conditional](Self::If) on the state of `volume`.
    #[must_use]
    pub fn only_if(self, volume: VolumeId, expected: Precondition) -> Self {
        Self::If { volume, expected, command: Box::new(self) }
    }
}
